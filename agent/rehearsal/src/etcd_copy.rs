//! Copies etcd's data into the sandbox.

use async_trait::async_trait;
use camino::Utf8PathBuf;
use liftlock_agent_host::sandbox::{Mount, Program, Sandbox};
use liftlock_agent_host::{ChunkSink, HostResult};
use liftlock_proto::argv::{self, Argv};

use crate::stage::{Attempt, MIB, Stage, Trouble, in_sandbox, too_little_memory};
use crate::static_pods::ETCD;

/// Where an etcd with the flags [`ALONE`] reports its health.
pub(crate) const HEALTH: &str = "http://127.0.0.1:2381";

/// Where etcd's containers see their folder of the sandbox.
pub(crate) const DATA: &str = "/liftlock";

/// The memory that etcd and the API server need without data, beside the unpacked kubeadm and kubelet.
pub(crate) const SERVERS_MEMORY: u64 = 900 * MIB;

/// The snapshot and its restored copy exist at once. Later, the API server caches some kinds.
const COPIES_IN_MEMORY: u64 = 3;

/// Makes etcd the only member of a cluster, which is what `argv::etcd_test_restore` restores.
pub(crate) const ALONE: [&str; 12] = [
    "name=default",
    "initial-cluster=default=http://localhost:2380",
    "initial-advertise-peer-urls=http://localhost:2380",
    "listen-peer-urls=http://127.0.0.1:2380",
    "listen-client-urls=https://127.0.0.1:2379",
    "advertise-client-urls=https://127.0.0.1:2379",
    "listen-metrics-urls=http://127.0.0.1:2381",
    "listen-client-http-urls",
    "initial-cluster-state",
    "initial-cluster-token",
    "log-outputs",
    "wal-dir",
];

/// Lets a program in an image see etcd's folder at [`DATA`].
pub(crate) fn with_data(mut program: Program) -> Program {
    program.mounts.push(Mount { from: in_sandbox(ETCD), to: DATA.into() });
    program
}

/// The command with which `tool` restores the snapshot, if it sees etcd's folder at `folder`.
pub(crate) fn restore(tool: &str, folder: &str) -> Argv {
    argv::etcd_test_restore(tool, &format!("{folder}/snapshot"), &format!("{folder}/copy"))
}

/// Takes a snapshot, and restores it into the folder `copy` with the first of `tools` that exists.
pub(crate) async fn make(stage: &Stage<'_>, tools: &[Program]) -> Attempt {
    let members = stage.host.etcd.members().await?;
    let is_stacked = members.iter().any(|member| member.local);
    let sources = members.into_iter().filter(|member| member.local || !is_stacked);
    let size = sources.filter_map(|member| Some(member.status.ok()?.db_size)).max();
    let needed = SERVERS_MEMORY + COPIES_IN_MEMORY * size.unwrap_or_default();
    if stage.memory < needed {
        return Err(Trouble::Hindered(too_little_memory(needed, stage.memory)));
    }
    let path = in_sandbox(ETCD).join("snapshot");
    let mut copy = Copy { sandbox: stage.sandbox.as_ref(), path, waiting: Vec::new() };
    stage.host.etcd.snapshot(&mut copy).await?;
    copy.flush().await?;
    let is_missing =
        |output: &str| ["chroot: ", "setpriv: "].iter().any(|starter| output.starts_with(starter));
    let mut restored = Ok(String::new());
    for tool in tools {
        restored = stage.succeeds(tool).await;
        if !matches!(&restored, Err(Trouble::Exited(output)) if is_missing(output)) {
            break;
        }
    }
    stage.sandbox.remove(&copy.path).await?;
    restored.map(drop)
}

/// Writes a snapshot to the sandbox, in pieces that are worth a request.
struct Copy<'a> {
    sandbox: &'a dyn Sandbox,
    path: Utf8PathBuf,
    waiting: Vec<u8>,
}

impl Copy<'_> {
    async fn flush(&mut self) -> HostResult<()> {
        self.sandbox.append(&self.path, &std::mem::take(&mut self.waiting)).await
    }
}

#[async_trait]
impl ChunkSink for Copy<'_> {
    async fn chunk(&mut self, bytes: &[u8]) -> HostResult<()> {
        self.waiting.extend(bytes);
        if self.waiting.len() as u64 >= MIB { self.flush().await } else { Ok(()) }
    }
}
