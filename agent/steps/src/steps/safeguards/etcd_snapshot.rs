//! Takes a snapshot of etcd and tests it:
//!
//! 1. Verifies the checksum while the snapshot is received.
//! 2. Does a trial restore, and compares the restored data with etcd's data.
//! 3. Later verifies the file on the disk again.
//!
//! If the snapshot cannot be restored, the upgrade stops before it changes anything.

use std::io::ErrorKind;

use async_trait::async_trait;
use liftlock_agent_engine::context::{Context, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure, StepPolicy, StepRunner};
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::backup::Folder;
use liftlock_agent_node::backup::digest::{SnapshotVerifier, SnapshotWriter};
use liftlock_agent_node::backup::rehearsal::{Rehearsal, rehearse};
use liftlock_agent_node::backup::snapshot::{self, SnapshotFacts};
use liftlock_agent_node::etcd::etcdctl;

use super::back_up_node::{choose_folder, chosen_folder};
use crate::components::static_pods;
use crate::disturbance::quorum;
use crate::progress::api::retry_transient;
use crate::software::space::{Need, room_for_a_snapshot, too_full};

pub(crate) enum EtcdSnapshot {
    /// Of the member on this node.
    Stacked,
    /// Of an external etcd, once all its members are healthy.
    External,
}

impl EtcdSnapshot {
    /// Whether the snapshot on the disk is valid. `None` if there is no snapshot.
    async fn proven(cx: &Context, folder: &Folder) -> HostResult<Option<bool>> {
        let mut proof = SnapshotVerifier::default();
        let there = cx.host.files.stream(&snapshot::path(folder), &mut proof).await?;
        if !there {
            return Ok(None);
        }
        let known = SnapshotFacts::read(&cx.host, folder).await?.map(|facts| facts.digest());
        Ok(Some(proof.finish().is_ok_and(|proof| known == Some(proof))))
    }

    /// Takes a snapshot of etcd and checks that the snapshot can be restored. Also compares the
    /// snapshot's revision and key count with those of the running etcd.
    async fn take(cx: &Context, folder: &Folder) -> Result<(), StepFailure> {
        // Retry the request, because after a power cut the agent may start before etcd does.
        let before = retry_transient(cx, || cx.host.etcd.head()).await?;
        let file = cx.host.files.create(&cx.permit()?, &snapshot::path(folder)).await?;
        let mut writer = SnapshotWriter::new(file);
        cx.host.etcd.snapshot(&mut writer).await?;
        let digest = writer.finish().await?;
        let rehearsal =
            rehearse(&cx.host, folder, Some(&before.version), &cx.unit("rehearsal"), || Ok(cx.permit()?), cx)
                .await;
        let Rehearsal { contents, with } = match rehearsal {
            Ok(rehearsal) => rehearsal,
            Err(error) if suggests_damage(&error) => {
                return Err(unsafe_to_go_on(cx, &error.to_string()).await);
            }
            Err(error) => return Err(error.into()),
        };
        let keys = retry_transient(cx, || cx.host.etcd.keys(contents.revision)).await?;
        let found = format!("the snapshot {} has revision {}", snapshot::path(folder), contents.revision);
        if contents.revision < before.revision {
            let why = format!(
                "{found}, but etcd was already at revision {} before the snapshot was taken",
                before.revision
            );
            return Err(unsafe_to_go_on(cx, &why).await);
        }
        if contents.keys != keys {
            let why =
                format!("{found} and {} keys, but etcd has {keys} keys at that revision", contents.keys);
            return Err(unsafe_to_go_on(cx, &why).await);
        }
        cx.reporter.line(
            cx.step,
            &format!(
                "the etcd snapshot passed a trial restore with {with}: revision {}, {keys} keys",
                contents.revision
            ),
        );
        let facts = SnapshotFacts {
            size: digest.size,
            sha256: digest.sha256,
            revision: contents.revision,
            keys,
            rehearsed_with: with,
        };
        Ok(facts.write(cx, folder).await?)
    }
}

#[async_trait]
impl StepRunner for EtcdSnapshot {
    /// The step is done if the snapshot is valid, or if it is for a member that this node lacks.
    async fn check(&self, cx: &Context) -> Result<Observed, StepFailure> {
        let proof = match Folder::newest(cx).await? {
            Some(folder) => cx.timed(TimeSpent::Snapshot, Self::proven(cx, &folder)).await?,
            None => None,
        };
        Ok(match proof {
            Some(false) => Observed::Partial,
            None if matches!(self, Self::External) || static_pods::etcd_is_local(cx, None).await? => {
                Observed::Absent
            }
            Some(true) | None => Observed::Done,
        })
    }

    async fn capture(&self, cx: &Context) -> Result<PreState, StepFailure> {
        choose_folder(cx).await
    }

    async fn run(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        if matches!(self, Self::External) {
            cx.timed(TimeSpent::Wait, quorum::wait_for_external(cx)).await?;
            require_room(cx).await?;
        }
        let folder = chosen_folder(cx, pre)?;
        folder.create(cx).await?;
        cx.timed(TimeSpent::Snapshot, Self::take(cx, &folder)).await
    }

    /// A rollback does not delete the etcd snapshot. A later upgrade takes a new snapshot.
    async fn undo(&self, cx: &Context, pre: &PreState) -> Result<(), StepFailure> {
        Ok(chosen_folder(cx, pre)?.close(cx).await?)
    }

    /// Retrying this step is safe, because the upgrade has not changed the node yet. But if the
    /// snapshot fails verification, the engine does not retry.
    fn policy(&self) -> StepPolicy {
        StepPolicy { attempts: 3, ..StepPolicy::default() }
    }
}

/// Only this step knows that the plan takes a snapshot of an external etcd, so `measure-space` leaves it out.
async fn require_room(cx: &Context) -> Result<(), StepFailure> {
    let members = cx.host.etcd.members().await?;
    let largest = members.into_iter().filter_map(|member| Some(member.status.ok()?.db_size)).max();
    let need =
        Need { path: cx.host.layout.backups(), bytes: room_for_a_snapshot(largest.unwrap_or_default()) };
    let Some(lack) = too_full(&cx.host, vec![need]).await?.pop() else { return Ok(()) };
    Err(StepFailure::Refused(format!(
        "there is no room for a snapshot of the external etcd: {lack}. Hint: Free some space, then run `liftlock \
         retry {}`",
        cx.node
    )))
}

/// Whether a failed trial restore suggests that the snapshot is damaged. A lost lease, a killed
/// command and a full disk say nothing about the snapshot.
fn suggests_damage(error: &HostError) -> bool {
    match error {
        HostError::LeaseLost(_) | HostError::CommandKilled { .. } => false,
        HostError::File { source, .. } => {
            !matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        }
        // etcdutl and etcdctl print these texts for ENOSPC and EDQUOT.
        HostError::Command { output, .. } => {
            !["no space left on device", "disk quota exceeded"].iter().any(|text| output.contains(text))
        }
        _ => true,
    }
}

async fn unsafe_to_go_on(cx: &Context, why: &str) -> StepFailure {
    StepFailure::Refused(format!(
        "the new etcd snapshot failed verification. Cause: {why}. Note: Nothing on {0} was changed. \
         Hint: Check the node's disk and etcd for faults. To compare the etcd members, run `{1} endpoint \
         hashkv --cluster`. Then run `liftlock retry {0}`",
        cx.node,
        etcdctl::command(&cx.host, cx.node.as_str()).await
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_is_not_mistaken_for_a_damaged_snapshot() {
        let failed = |output: &str| HostError::Command {
            argv: liftlock_proto::argv::etcd_test_restore("etcdutl", "snapshot.db", "rehearsal"),
            status: "exit status 1".to_owned(),
            output: output.to_owned(),
        };
        assert!(!suggests_damage(&failed("Error: write rehearsal/member/snap/db: no space left on device")));
        assert!(!suggests_damage(&failed("Error: write rehearsal/member/snap/db: disk quota exceeded")));
        let unwritten = |kind: ErrorKind| HostError::File {
            doing: "cannot write",
            path: "db".into(),
            source: kind.into(),
        };
        assert!(!suggests_damage(&unwritten(ErrorKind::StorageFull)));
        assert!(!suggests_damage(&unwritten(ErrorKind::QuotaExceeded)));
        assert!(suggests_damage(&failed("Error: snapshot missing hash but --skip-hash-check=false")));
    }
}
