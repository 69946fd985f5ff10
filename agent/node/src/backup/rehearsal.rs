//! Tests an etcd snapshot with a trial restore. The agent first reads the snapshot as a database.
//! If the node has a suitable etcdutl or etcdctl, the agent then uses that tool to restore the
//! snapshot to a temporary folder (mode 0700) inside the backup. The agent removes this folder
//! afterwards.
//!
//! Not every node has these tools. The agent cannot use the tools in the running etcd container,
//! because that container cannot read the backup. If the node has neither tool, the agent tests the
//! snapshot only with the module [`bolt`]. That module checks the database's pages, B+ trees,
//! revisions and number of keys. These checks do not prove that etcd's own code can restore the
//! snapshot.
//!
//! The trial restore cannot detect a value that was already damaged on etcd's disk. etcd computes
//! the snapshot's checksum from the damaged value, so the checksum is valid.

use std::time::Duration;

use camino::Utf8Path;
use liftlock_agent_host::{Clearance, Host, HostError, HostResult, Limits, Lines, inspected};
use liftlock_proto::argv;

use super::bolt::{self, Contents};
use super::{Folder, snapshot};

/// The name of the temporary folder for a trial restore. The folder is created inside the backup's
/// folder.
pub const SCRATCH: &str = "rehearsal";
/// The time limit for asking a tool for its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limits of a trial restore. They are long enough to restore an 8 GB database on a slow
/// disk. 8 GB is the maximum size that etcd recommends.
const RESTORE_LIMITS: Limits = Limits { time: Duration::from_mins(15), silence: Duration::from_mins(15) };

/// A snapshot that passed its trial restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rehearsal {
    /// The snapshot's revision and number of keys.
    pub contents: Contents,
    /// The name and version of the program that restored the snapshot, such as `etcdctl 3.4.23`. If
    /// the node has no suitable etcd program, the agent only reads the snapshot, and the value is
    /// `liftlock`.
    pub with: String,
}

/// Tests whether the etcd snapshot in a backup folder can be restored.
///
/// - `etcd` is the version of the etcd member that sent the snapshot, if known. The test skips an
///   etcdutl or etcdctl whose minor version is older than the member's.
/// - `unit` is the name of the systemd unit in which the tool runs.
/// - `clear` returns the permission ([`Clearance`]) to remove the test's temporary folder.
pub async fn rehearse<C: Clearance>(
    host: &Host,
    folder: &Folder,
    etcd: Option<&str>,
    unit: &str,
    clear: impl Fn() -> HostResult<C>,
    lines: &dyn Lines,
) -> HostResult<Rehearsal> {
    let path = snapshot::path(folder);
    let contents = read(host, &path).await?;
    let Some(tool) = Tool::find(host, etcd).await else {
        return Ok(Rehearsal { contents, with: "liftlock".to_owned() });
    };
    let scratch = folder.path().join(SCRATCH);
    let restore = argv::etcd_test_restore(tool.program, path.as_str(), scratch.as_str());
    if host.files.exists(&scratch).await? {
        // The temporary folder is left over from an interrupted trial restore, whose command may
        // still be running. Wait for that command before removing the folder.
        //
        // `run_undisturbing` waits for the command if it is still running, and otherwise starts it
        // again. A second run is harmless: it fails at once, because the folder exists.
        if let Err(error) = host.commands.run_undisturbing(unit, &restore, RESTORE_LIMITS, lines).await {
            tracing::debug!(%error, "a trial restore of the etcd snapshot was interrupted; the agent starts \
                                     it again");
        }
    }
    host.files.remove_tree(&clear()?, &scratch).await?;
    let restored = host.commands.run_undisturbing(unit, &restore, RESTORE_LIMITS, lines).await;
    let found = match restored {
        Ok(()) => read(host, &scratch.join("member/snap/db")).await,
        Err(error) => Err(error),
    };
    host.files.remove_tree(&clear()?, &scratch).await?;
    let found = found?;
    if found != contents {
        return Err(malformed(
            &path,
            &format!(
                "a trial restore with {} produced revision {} with {} keys, but the snapshot contains revision {} \
                 with {} keys",
                tool.name(),
                found.revision,
                found.keys,
                contents.revision,
                contents.keys
            ),
        ));
    }
    Ok(Rehearsal { contents, with: tool.name() })
}

/// Looks for a program on this node that can restore an etcd snapshot. The argument `etcd` is the
/// version of etcd that made the snapshot. Returns the program's name and version. Returns `None`
/// if there is no such program. Also returns `None` if etcdctl is missing, because a real restore
/// needs etcdctl too.
pub async fn tool(host: &Host, etcd: Option<&str>) -> Option<String> {
    host.commands.read(&argv::etcd_tool_version("etcdctl"), VERSION_TIMEOUT).await.ok()?;
    Tool::find(host, etcd).await.map(|tool| tool.name())
}

/// Reads an etcd snapshot as a database, and checks that it is complete.
async fn read(host: &Host, path: &Utf8Path) -> HostResult<Contents> {
    match inspected(host.files.as_ref(), path, bolt::contents).await? {
        None => Err(malformed(path, "it is missing")),
        Some(Err(why)) => Err(malformed(path, &why)),
        Some(Ok(contents)) => Ok(contents),
    }
}

fn malformed(path: &Utf8Path, why: &str) -> HostError {
    HostError::Malformed { what: format!("the etcd snapshot {path} cannot be restored"), why: why.to_owned() }
}

/// An etcd tool (etcdutl or etcdctl) that can restore snapshots.
struct Tool {
    program: &'static str,
    version: String,
}

impl Tool {
    /// Finds etcdutl or etcdctl on this node, for restoring snapshots. `etcd` is the version of the
    /// node's etcd. The tool must have the same minor version or a newer one. etcdctl must be
    /// version 3.4 or 3.5: later versions cannot restore snapshots, and earlier versions use
    /// another API.
    async fn find(host: &Host, etcd: Option<&str>) -> Option<Self> {
        for (program, from, to) in [("etcdutl", 5, u32::MAX), ("etcdctl", 4, 5)] {
            let Ok(output) = host.commands.read(&argv::etcd_tool_version(program), VERSION_TIMEOUT).await
            else {
                continue;
            };
            let version =
                output.lines().find_map(|line| line.strip_prefix(program)?.strip_prefix(" version: "));
            let Some(version) = version.map(str::trim) else {
                continue;
            };
            let new_enough = |minor: u32| etcd.and_then(minor_of_3).is_none_or(|member| minor >= member);
            if minor_of_3(version).is_some_and(|minor| (from..=to).contains(&minor) && new_enough(minor)) {
                return Some(Self { program, version: version.to_owned() });
            }
            tracing::info!(
                program,
                version,
                ?etcd,
                "{program} {version} cannot restore snapshots of this node's etcd, so the agent does not \
                 use {program} for trial restores"
            );
        }
        None
    }

    fn name(&self) -> String {
        format!("{} {}", self.program, self.version)
    }
}

/// The minor number of an etcd version 3.x, such as 5 for `3.5.15`.
fn minor_of_3(version: &str) -> Option<u32> {
    let mut parts = version.split('.');
    (parts.next()? == "3").then(|| parts.next()?.parse().ok())?
}
