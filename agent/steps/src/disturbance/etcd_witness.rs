//! Proves that this node's etcd member comes back from a restart with its data.
//!
//! Before a restart, the agent writes a key to etcd: the witness. It records the write and etcd's
//! ids in a file, which outlives a crash, the lease and a replaced operating system. After the
//! restart, etcd must match the record. A revision would prove nothing, because an etcd that starts
//! on old data soon reaches the same revision with other writes.
//!
//! The agent writes the next witness only to an etcd that has the last one. So repeating a step
//! cannot hide a loss.

use camino::Utf8PathBuf;
use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::{EtcdValue, HostError, HostResult};
use liftlock_agent_node::backup::name::BackupName;
use liftlock_agent_node::backup::{Backup, Folder};
use liftlock_proto::message::without_hints;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::components::static_pods::path_of;
use crate::progress::api::retry_transient;

/// The value of the key in etcd.
#[derive(Serialize, Deserialize)]
struct Witness {
    /// The name of the node's backup, which identifies this upgrade of this node.
    backup: String,
    /// Counts the writes. After a crash between the write and its record, etcd is ahead of the
    /// record.
    number: u64,
    /// Tells the other nodes that this one has been rolled back.
    #[serde(default)]
    is_of_rollback: bool,
}

impl Witness {
    /// The number of the last witness that etcd has for this backup; 0 if it has none.
    fn last(found: &EtcdValue, backup: &str) -> u64 {
        let witness = found.value.as_ref().and_then(|json| serde_json::from_slice::<Self>(json).ok());
        witness.filter(|witness| witness.backup == backup).map_or(0, |witness| witness.number)
    }
}

/// What etcd had before its restart.
#[derive(Serialize, Deserialize)]
struct Record {
    cluster_id: u64,
    member_id: u64,
    witness: Witness,
    written_for: Direction,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Direction {
    Upgrade,
    Rollback,
}

impl Record {
    /// The record of this upgrade. That of an earlier upgrade does not count, because an operator
    /// may have restored etcd since.
    async fn read(cx: &Context) -> HostResult<Option<Self>> {
        let Some(json) = cx.host.files.read(&path(cx)).await? else { return Ok(None) };
        let record: Self = serde_json::from_slice(&json).map_err(|error| HostError::Malformed {
            what: format!("cannot parse {}", path(cx)),
            why: format!("{error}. Hint: Check that etcd has its data, then remove this file"),
        })?;
        let folder = Folder::newest(cx).await?;
        Ok(folder.is_some_and(|folder| folder.name() == record.witness.backup).then_some(record))
    }

    fn require(&self, cx: &Context, found: &EtcdValue) -> Result<(), StepFailure> {
        let why = if found.cluster_id != self.cluster_id {
            format!("its cluster ID is {:x} instead of {:x}", found.cluster_id, self.cluster_id)
        } else if found.member_id != self.member_id {
            format!("its member ID is {:x} instead of {:x}", found.member_id, self.member_id)
        } else if Witness::last(found, &self.witness.backup) < self.witness.number {
            format!("the agent's last write to the key {} is missing", key(cx))
        } else {
            return Ok(());
        };
        Err(StepFailure::Refused(format!(
            "etcd on {0} does not have the data that it had before its restart. Cause: {why}. Hint: Check \
             that {1} names the right data folder, and that its disk is mounted. Then run `liftlock retry \
             {0}`. Hint: If the data is gone, see `liftlock etcd restore`. Hint: To accept etcd as it is, \
             for example after a restore, remove {2} on {0} before the retry",
            cx.node,
            path_of("etcd"),
            path(cx)
        )))
    }
}

fn key(cx: &Context) -> String {
    key_of(cx.node.as_str())
}

fn key_of(node: &str) -> String {
    format!("/liftlock/witness/{node}")
}

/// Whether this plan, going in this direction, has yet to disturb the control plane `node`.
pub(super) async fn restarts_later(cx: &Context, node: &str, direction: Direction) -> bool {
    let is_changed = last_direction(cx, node).await == Some(Direction::Upgrade);
    is_changed != (direction == Direction::Upgrade)
}

/// Why this plan has last restarted the member of `node`. `None` if it has not, or if that is unknown.
async fn last_direction(cx: &Context, node: &str) -> Option<Direction> {
    let witness: Witness =
        serde_json::from_slice(&cx.host.etcd.get(&key_of(node)).await.ok()?.value?).ok()?;
    (witness.backup.parse::<BackupName>().ok()?.plan == cx.plan).then_some(if witness.is_of_rollback {
        Direction::Rollback
    } else {
        Direction::Upgrade
    })
}

fn path(cx: &Context) -> Utf8PathBuf {
    cx.host.layout.state_dir.join("etcd-witness.json")
}

/// Writes the next witness, if this node has an etcd member. The outer error says that the attempt
/// failed, and the inner one that etcd does not match the record.
async fn renew(cx: &Context, written_for: Direction) -> HostResult<Result<(), StepFailure>> {
    let has_etcd = |backup: &Backup| {
        backup.index.role.is_control_plane() && backup.files(&path_of("etcd")).next().is_some()
    };
    let Some(backup) = Backup::find(cx).await?.filter(has_etcd) else { return Ok(Ok(())) };
    let found = cx.host.etcd.get(&key(cx)).await?;
    if let Some(lost @ Err(_)) = Record::read(cx).await?.map(|record| record.require(cx, &found)) {
        return Ok(lost);
    }
    let backup = backup.folder.name().to_owned();
    let witness = Witness {
        number: Witness::last(&found, &backup).saturating_add(1),
        backup,
        is_of_rollback: written_for == Direction::Rollback,
    };
    cx.host.etcd.put(&cx.permit()?, &key(cx), json!(witness).to_string().as_bytes()).await?;
    let record = Record { cluster_id: found.cluster_id, member_id: found.member_id, witness, written_for };
    cx.host.files.write(&cx.permit()?, &path(cx), json!(record).to_string().as_bytes(), 0o600).await?;
    Ok(Ok(()))
}

/// Writes a witness before an action that needs a working etcd and restarts it.
pub(super) async fn write(cx: &Context) -> Result<(), StepFailure> {
    retry_transient(cx, || renew(cx, Direction::Upgrade)).await?
}

/// Writes a witness before the kubelet restarts. etcd may be down until then. In that case the last
/// witness stays in force.
pub(super) async fn write_if_running(cx: &Context) -> Result<(), StepFailure> {
    match renew(cx, Direction::Upgrade).await {
        Err(error @ HostError::Api { .. }) => {
            log_unwritten(cx, &error.into());
            Ok(())
        }
        renewed => renewed?,
    }
}

/// Writes a witness before a rollback restarts etcd. No state of etcd prevents the rollback, because
/// the rollback may be what repairs etcd.
pub(super) async fn write_for_rollback(cx: &Context) -> Result<(), StepFailure> {
    match renew(cx, Direction::Rollback).await {
        Ok(Ok(())) => {}
        Ok(Err(lost)) => log_unwritten(cx, &lost),
        Err(error @ (HostError::Api { .. } | HostError::Malformed { .. })) => {
            log_unwritten(cx, &error.into());
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

fn log_unwritten(cx: &Context, failure: &StepFailure) {
    let failure = without_hints(&failure.to_string());
    cx.reporter.line(cx.step, &format!("continuing without a new test write to etcd. Cause: {failure}"));
}

/// Fails unless etcd has the recorded ids and the last witness. Call this after the restart.
pub(crate) async fn verify(cx: &Context) -> Result<(), StepFailure> {
    let Some(record) = Record::read(cx).await? else { return Ok(()) };
    let key = key(cx);
    record.require(cx, &retry_transient(cx, || cx.host.etcd.get(&key)).await?)
}

/// Like [`verify`], but only warns about an etcd that was not intact when the rollback began.
pub(super) async fn verify_after_rollback(cx: &Context) -> Result<(), StepFailure> {
    let Err(failure) = verify(cx).await else { return Ok(()) };
    if Record::read(cx).await?.is_some_and(|record| record.written_for == Direction::Rollback) {
        return Err(failure);
    }
    let failure = without_hints(&failure.to_string());
    let text = format!(
        "the rollback continues, but etcd may have lost data. Cause: {failure}. Hint: If data is missing, \
         see `liftlock etcd restore`"
    );
    cx.reporter.warn(cx.step, &text);
    Ok(())
}

/// Returns `ended`, but replaces a failure with the loss of etcd's data if there is such a loss. On
/// an empty etcd, everything else fails with messages that hide the cause.
pub(super) async fn explain(cx: &Context, ended: Result<(), StepFailure>) -> Result<(), StepFailure> {
    if ended.is_err()
        && cx.permit().is_ok()
        && let Ok(Some(record)) = Record::read(cx).await
        && let Ok(found) = cx.host.etcd.get(&key(cx)).await
    {
        record.require(cx, &found)?;
    }
    ended
}
