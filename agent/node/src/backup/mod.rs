//! The backup of a node, which is made before a plan changes anything on the node. It is in
//! `/etc/kubernetes/tmp/liftlock-<plan>-<node>-<UTC time>/` (0700):
//!
//! ```text
//! etcd-snapshot.db     on control planes
//! etcd-snapshot.json   size, digest, revision and number of keys of the tested snapshot
//! files/…              copies of files, below their absolute paths
//! configmaps/*.yaml    on control planes
//! workloads/*.json     CoreDNS and kube-proxy, on control planes
//! node.json            fields of the Node that kubeadm may remove
//! packages.json        installed versions and holds
//! patches/*.json       the operator's changes to files that kubeadm rewrites, as kubeadm patches
//! protected.json       the state of the protected paths
//! protected.pack       the contents of small sealed files
//! earlier/…            the earlier versions of protected files that have changed
//! written-*.json       what the plan has written, so that a rollback takes back nothing else
//! written-by-lease-<n> empty; names a lease that has made this backup
//! found-<time>/…       files as they were before the agent restored them
//! index.json           size and SHA-256 of every file, with a checksum; written last
//! addons.json          the objects that add-ons change, on the control plane that applies them
//! closed               exists after a rollback: the next lease makes a new backup
//! ```
//!
//! A folder belongs to one node and one plan, even if the plan needs several leases. A lease that
//! continues or retries the work uses the same folder, because only this folder has the node's
//! state from before the plan. The agent changes the node only if the folder has a valid index
//! ([`Backup::require`]).

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{Host, HostError, HostResult};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub mod bolt;
pub mod digest;
pub mod index;
pub mod inventory;
pub mod kubeadm_folders;
pub mod leases;
pub mod name;
pub mod packages;
pub mod prune;
pub mod rehearsal;
pub mod snapshot;
pub mod verification;
pub mod workloads;

use digest::FileDigest;
use index::{Entry, Index};
use name::BackupName;

/// The kubelet's files that kubeadm or a package may change.
pub const KUBELET_FILES: [&str; 4] = [
    "/var/lib/kubelet/config.yaml",
    "/var/lib/kubelet/instance-config.yaml",
    "/var/lib/kubelet/kubeadm-flags.env",
    "/etc/default/kubelet",
];

/// The name of etcd's snapshot in a backup folder.
pub const SNAPSHOT: &str = "etcd-snapshot.db";

/// The name of the folder with patches for kubeadm.
pub const PATCHES: &str = "patches";

/// The folder that takes its place after an edit since the backup.
pub const LATE_PATCHES: &str = "patches-late";

const CLOSED: &str = "closed";

/// The name of the backup file with copies of the Kubernetes objects that the add-ons may change.
/// The agent writes this file after the backup's index, and before it applies the add-ons.
pub const ADDONS: &str = "addons.json";

/// The folder with the earlier versions of protected files that have changed.
pub const EARLIER: &str = "earlier";

/// The prefix of the files that record what the plan has written.
pub const WRITTEN_PREFIX: &str = "written-";

/// The prefix of folder names such as `found-<time>`. The agent saves a file in such a folder before
/// it restores an earlier version.
const MODIFIED_FILES_PREFIX: &str = "found-";

/// A backup folder. It may be incomplete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Folder {
    path: Utf8PathBuf,
}

impl Folder {
    /// The backup folder with this name.
    pub fn of(host: &Host, name: &BackupName) -> Self {
        Self { path: host.layout.backups().join(name.to_string()) }
    }

    /// The newest backup folder of this node and this plan. Skips folders with the marker file
    /// `closed`, which the agent writes after a rollback.
    pub async fn newest(cx: &Context) -> HostResult<Option<Self>> {
        let backups = cx.host.layout.backups();
        for name in cx.host.files.list(&backups).await?.iter().rev() {
            let folder = Self { path: backups.join(name) };
            if is_name_of(cx, name) && !cx.host.files.exists(&folder.path.join(CLOSED)).await? {
                return Ok(Some(folder));
            }
        }
        Ok(None)
    }

    /// All backup folders of this node, the newest first. This includes folders of other plans, and
    /// folders that were marked as `closed` after a rollback.
    pub async fn all(cx: &Context) -> HostResult<Vec<Self>> {
        let backups = cx.host.layout.backups();
        let mut names = cx.host.files.list(&backups).await?;
        names.retain(|name| name.parse::<BackupName>().is_ok_and(|name| name.node == cx.node));
        let time = |name: &str| name.rsplit_once('-').map(|(_, time)| time.to_owned());
        names.sort_by_key(|name| std::cmp::Reverse(time(name)));
        Ok(names.iter().map(|name| Self { path: backups.join(name) }).collect())
    }

    /// Returns the name of the backup folder for this node and this plan. Prefers the newest
    /// existing folder that was not closed by a rollback. If there is none, returns a new name that
    /// contains the current time. If the new name is already taken, uses a later time.
    pub async fn choose(cx: &Context) -> HostResult<String> {
        if let Some(folder) = Self::newest(cx).await? {
            return Ok(folder.name().to_owned());
        }
        let taken = cx.host.files.list(&cx.host.layout.backups()).await?;
        let mut unix_ms = cx.host.clock.unix_ms();
        loop {
            let name = BackupName::at(&cx.plan, &cx.node, unix_ms).to_string();
            if !taken.contains(&name) {
                return Ok(name);
            }
            unix_ms = unix_ms.saturating_add(1000);
        }
    }

    /// Returns the backup folder `name`. The name must come from [`Folder::choose`].
    pub fn named(cx: &Context, name: &str) -> HostResult<Self> {
        if is_name_of(cx, name) {
            Ok(Self { path: cx.host.layout.backups().join(name) })
        } else {
            Err(HostError::Malformed {
                what: format!("cannot use the backup folder \"{name}\""),
                why: format!("the name is not a valid backup name for node {} and plan {}", cx.node, cx.plan),
            })
        }
    }

    /// Creates the folder (0700) if it does not exist, and records the lease in it.
    pub async fn create(&self, cx: &Context) -> HostResult<()> {
        cx.host.files.create_dir(&cx.permit()?, &self.path, 0o700).await?;
        leases::record(cx, self).await
    }

    /// The folder's name.
    pub fn name(&self) -> &str {
        self.path.file_name().unwrap_or_default()
    }

    /// The folder's path.
    pub fn path(&self) -> &Utf8Path {
        &self.path
    }

    /// The path of a file's copy in this backup. `path` is the file's absolute path on the node.
    pub fn copy_of(&self, path: &str) -> Utf8PathBuf {
        self.path.join("files").join(path.trim_start_matches('/'))
    }

    /// Saves a version of the node's file `path` in a subfolder, and returns the path of the copy.
    pub async fn keep(
        &self,
        cx: &Context,
        subfolder: &str,
        path: &str,
        content: &[u8],
    ) -> HostResult<Utf8PathBuf> {
        let copy = self.path.join(subfolder).join(path.trim_start_matches('/'));
        cx.host.files.create_dir(&cx.permit()?, copy.parent().unwrap_or(&self.path), 0o700).await?;
        cx.host.files.write(&cx.permit()?, &copy, content, 0o600).await?;
        Ok(copy)
    }

    /// Saves the node's file `path`, which the agent is about to replace, unless it is missing or empty.
    pub async fn keep_found(&self, cx: &Context, path: &str) -> HostResult<()> {
        let content = cx.host.files.read(&cx.host.layout.at(path)).await?.unwrap_or_default();
        if content.is_empty() { Ok(()) } else { self.keep_replaced(cx, path, &content).await }
    }

    /// Saves, under `name`, something that the agent is about to replace.
    pub async fn keep_replaced(&self, cx: &Context, name: &str, content: &[u8]) -> HostResult<()> {
        let found = format!("{MODIFIED_FILES_PREFIX}{}", cx.host.clock.unix_ms() / 1000);
        let copy = self.keep(cx, &found, name, content).await?;
        cx.reporter.line(cx.step, &format!("saved {copy}"));
        Ok(())
    }

    /// Reads the JSON file `name` in the backup's folder. Returns `None` if the file does not
    /// exist.
    pub async fn read_json<T: DeserializeOwned>(&self, host: &Host, name: &str) -> HostResult<Option<T>> {
        let path = self.path.join(name);
        let json = host.files.read(&path).await?;
        let parsed = json.map(|json| serde_json::from_slice(&json)).transpose();
        parsed.map_err(|error| malformed(&path, error.to_string()))
    }

    /// Writes `value` as JSON to the file `name` in the backup folder. Returns the bytes that were
    /// written.
    pub async fn write_json(&self, cx: &Context, name: &str, value: &impl Serialize) -> HostResult<Vec<u8>> {
        let path = self.path.join(name);
        let json = serde_json::to_vec_pretty(value).map_err(|error| malformed(&path, error.to_string()))?;
        cx.host.files.write(&cx.permit()?, &path, &json, 0o600).await?;
        Ok(json)
    }

    /// After a rollback, marks this backup as closed, so that it is not reused. The folder is kept.
    /// If the node is upgraded again under the same plan, the agent makes a new backup.
    pub async fn close(&self, cx: &Context) -> HostResult<()> {
        if cx.host.files.exists(&self.path).await? {
            let closed = self.path.join(CLOSED);
            cx.host.files.write(&cx.permit()?, &closed, b"", 0o600).await?;
        }
        Ok(())
    }
}

/// A backup with a valid index. The backup holds the node's state from before the plan changed
/// anything.
#[derive(Debug, Clone)]
pub struct Backup {
    /// The backup's folder.
    pub folder: Folder,
    /// The list of the backup's files.
    pub index: Index,
}

impl Backup {
    /// Returns the newest backup for this plan, or `None` if that backup is unfinished or does not
    /// exist. Ignores a backup if a rollback has marked it with the file `closed`.
    ///
    /// If the backup's index is damaged, returns an error, not `None`. With `None`, the agent would
    /// make a new backup of a node that the plan has already changed.
    pub async fn find(cx: &Context) -> HostResult<Option<Self>> {
        let Some(folder) = Folder::newest(cx).await? else {
            return Ok(None);
        };
        let index = Index::read(&cx.host, &folder).await?;
        Ok(index.map(|index| Self { folder, index }))
    }

    /// Returns the backup as [`Self::find`] does, but fails if there is no finished backup. A step
    /// needs a finished backup before it changes anything.
    pub async fn require(cx: &Context) -> Result<Self, StepFailure> {
        Self::find(cx).await?.ok_or_else(|| {
            StepFailure::Refused(format!(
                "{0} has no complete backup for plan {1} in {2}, so the agent cannot run this step. Hint: \
                 If you have a copy of the backup, put it back and run `liftlock retry {0}`. Hint: If you \
                 have no copy and the node is being upgraded, run `liftlock retry {0}`. The upgrade then \
                 continues with a new backup. Note: Without the original backup, the node cannot be rolled \
                 back",
                cx.node,
                cx.plan,
                cx.host.layout.backups()
            ))
        })
    }

    /// Returns the backup that was made before the plan changed the node. A rollback restores the
    /// node from this backup. Fails if there is no such backup. Without this error, a rollback
    /// could report success while the node still has the new version.
    pub async fn original(cx: &Context) -> Result<Self, StepFailure> {
        Self::find(cx).await?.filter(|backup| !backup.index.late).ok_or_else(|| {
            StepFailure::Refused(format!(
                "{0} has no complete backup from before the upgrade, so the agent cannot restore the \
                 earlier state. Hint: If you have a copy of the folder {1}/liftlock-{2}-{0}-*, restore this \
                 folder and run `liftlock retry {0}`. Hint: Otherwise, repair {0} by hand. Then move the \
                 files /var/lib/liftlock/journal/{2}-* to another folder, and run `liftlock abort`",
                cx.node,
                cx.host.layout.backups(),
                cx.plan
            ))
        })
    }

    /// Reads every file that the backup's index lists, and fails if one is missing or damaged.
    pub async fn verify(&self, host: &Host) -> HostResult<()> {
        for entry in &self.index.entries {
            let path = self.folder.path.join(&entry.path);
            let found = FileDigest::of_file(host, &path).await?;
            match found {
                None => return Err(malformed(&path, "it is missing".to_owned())),
                Some(found) if found != entry.digest => {
                    return Err(malformed(&path, found.describe_mismatch(&entry.digest)));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Lists the backed-up files whose original path starts with the prefix `below`. Each item
    /// contains the file's absolute path on the node, and its entry in the index.
    pub fn files<'a>(&'a self, below: &'a str) -> impl Iterator<Item = (String, &'a Entry)> + 'a {
        self.index.entries.iter().filter_map(move |entry| {
            let path = format!("/{}", entry.path.strip_prefix("files").ok()?);
            path.starts_with(below).then_some((path, entry))
        })
    }

    /// Reads a file of the backup, such as `node.json` or `files/etc/kubernetes/admin.conf`. Returns
    /// `None` if the index does not list it.
    pub async fn read(&self, cx: &Context, path: &str) -> Result<Option<Vec<u8>>, StepFailure> {
        let Some(entry) = self.index.entries.iter().find(|entry| entry.path == path) else { return Ok(None) };
        let file = self.folder.path.join(path);
        let content = cx.host.files.read(&file).await?.unwrap_or_default();
        if FileDigest::of(&content) == entry.digest {
            return Ok(Some(content));
        }
        Err(StepFailure::Unproven(format!(
            "the backup file {file} is damaged (wrong checksum), so the agent cannot restore from it. \
             Hint: Restore its data by hand from another source"
        )))
    }
}

fn malformed(path: &Utf8Path, why: String) -> HostError {
    HostError::Malformed { what: format!("cannot use the backup file {path}"), why }
}

/// Whether the backup folder with this name belongs to this node and this plan.
fn is_name_of(cx: &Context, name: &str) -> bool {
    name.parse::<BackupName>().is_ok_and(|name| (&name.plan, &name.node) == (&cx.plan, &cx.node))
}
