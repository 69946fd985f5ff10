//! Makes the records of an old backup safe to use.
//!
//! The cluster may have changed since the backup, and the records do not show these changes. So a
//! restored coordinator upgrades no node until an operator tells it to. It also does not reuse any
//! fencing token or join token that may have been used since the backup.

use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::rollout::{Event, Intent, NodeState, Phase, Rollout};
use liftlock_identity::token::TokenRecord;
use liftlock_proto::name::FencingToken;
use liftlock_proto::version::KubernetesVersion;

use crate::records::{Change, Saved};
use crate::{Store, StoreError};

/// If its clock is of no use, a restored coordinator skips this many fencing tokens. In practice,
/// far fewer leases are granted between a backup and its restore.
const SKIPPED_TOKENS: u64 = 1_000_000;

/// How a restore has stopped the unfinished rollout that was in the backup. Each variant contains
/// the rollout's target version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stopped {
    /// The rollout is paused.
    Paused(KubernetesVersion),
    /// The rollout had already halted, for example because a node had failed. After the restore, it
    /// is both halted and paused.
    Halted(KubernetesVersion),
    /// The coordinator's backup was made during a rollback, so restoring the backup ended the
    /// rollout. Continuing the rollback would be unsafe, because nodes may have been upgraded since
    /// the backup was made.
    Ended(KubernetesVersion),
}

/// Makes a restored store safe to use. Pauses the stored rollout, or ends it if it was being rolled
/// back. Advances the counter of fencing tokens, so that no token is used twice. Revokes unused
/// join tokens.
///
/// Returns how the rollout was stopped, or `None` if no rollout was stopped. `now_ms` is in
/// milliseconds since the Unix epoch.
pub fn settle(store: &dyn Store, now_ms: u64) -> Result<Option<Stopped>, StoreError> {
    let mut saved = Saved::load(store)?;
    let record = |kind, text: &str| HistoryRecord {
        at_ms: now_ms,
        kind,
        plan: None,
        node: None,
        token: None,
        operator: None,
        text: format!("{text}, because the coordinator was restored from a backup"),
    };
    // Leases are rarer than milliseconds, so the time is ahead of every token. That includes the
    // tokens of an earlier restore of the same backup, which a fixed step would issue again.
    let is_clock_ahead = now_ms > saved.fence.0.max(SKIPPED_TOKENS);
    let fence =
        FencingToken(if is_clock_ahead { now_ms } else { saved.fence.0.saturating_add(SKIPPED_TOKENS) });
    let skipped = format!("new leases are now numbered above {fence}");
    let history = vec![record(HistoryKind::FenceRaised, &skipped)];
    let mut change = Change { fence: Some(fence), history, ..Change::default() };
    let mut stopped = None;
    if let Some((number, rollout)) = saved.newest()
        && let Some((how, after)) = stop(rollout, now_ms)
    {
        let (kind, text) = match how {
            Stopped::Paused(_) | Stopped::Halted(_) => (HistoryKind::Paused, "the rollout is paused"),
            Stopped::Ended(_) => (HistoryKind::Aborted, "the rollout is aborted"),
        };
        change.history.push(HistoryRecord { plan: Some(after.plan.id.clone()), ..record(kind, text) });
        change.rollouts.insert(number, after);
        stopped = Some(how);
    }
    // Revoke all join tokens that the backup lists as usable. Tokens are single-use, and somebody
    // may have used them since the backup was made.
    let usable =
        |token: &TokenRecord| token.used_for.is_none() && !token.revoked && token.expires_at_ms > now_ms;
    let tokens = saved.tokens.iter().filter(|(_, token)| usable(token));
    change.tokens =
        tokens.map(|(id, token)| (id.clone(), TokenRecord { revoked: true, ..token.clone() })).collect();
    saved.commit(store, change)?;
    Ok(stopped)
}

/// Pauses a rollout that was restored from a backup. If the rollout is rolling back, ends it
/// instead, because a rollback cannot be paused. Returns `None` if the rollout has already ended or
/// is being aborted.
fn stop(rollout: &Rollout, now_ms: u64) -> Option<(Stopped, Rollout)> {
    let version = rollout.plan.to_version;
    if rollout.intent == Intent::Abort {
        return None;
    }
    if rollout.phase() == Phase::RollingBack || rollout.nodes.iter().any(NodeState::is_rolling_back) {
        let ended = rollout.after(&Event::RollbackGivenUp { at_ms: now_ms }).ok()?;
        return Some((Stopped::Ended(version), ended));
    }
    let paused = rollout.after(&Event::Paused).ok()?;
    let is_halted = matches!(paused.phase(), Phase::Halted { .. });
    Some((if is_halted { Stopped::Halted(version) } else { Stopped::Paused(version) }, paused))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use liftlock_core::rollout::{Lease, Progress, Timings};
    use liftlock_identity::subject::{Role as Kind, Subject};
    use liftlock_proto::plan::{Purpose, Role};
    use liftlock_testing::{plan, planned};

    use super::*;
    use crate::memory::MemoryStore;

    const NOW: u64 = 1_000;

    /// A store with one rollout, whose only node is in this state.
    fn with(state: NodeState) -> Arc<MemoryStore> {
        let store = Arc::new(MemoryStore::default());
        let mut rollout =
            Rollout::start(plan(vec![planned("w1", Role::Worker, Vec::new())]), "alice".to_owned(), 1);
        rollout.nodes = vec![state].into();
        let change =
            Change { fence: Some(FencingToken(7)), rollouts: [(1, rollout)].into(), ..Change::default() };
        Saved::load(&store).unwrap().commit(&store, change).unwrap();
        store
    }

    fn settled(store: &Arc<MemoryStore>) -> (Option<Stopped>, Saved) {
        let stopped = settle(store, NOW).unwrap();
        (stopped, Saved::load(store).unwrap())
    }

    const LEASE: Lease = Lease { token: FencingToken(7), granted_at_ms: 1 };

    // Invariant: LEASE-2
    #[test]
    fn restoring_the_coordinator_pauses_the_rollout_and_increases_the_fencing_token() {
        let (stopped, saved) = settled(&with(NodeState::Prepared));
        assert_eq!(stopped, Some(Stopped::Paused(KubernetesVersion::new(1, 31, 2))));
        assert_eq!(saved.rollouts[&1].intent, Intent::Pause);
        assert_eq!(saved.fence, FencingToken(1_000_007));
        assert_eq!(saved.history.len(), 2);
    }

    /// A node whose upgrade or rollback failed.
    fn failed(purpose: Purpose) -> NodeState {
        NodeState::Failed {
            lease: LEASE,
            ended_at_ms: 2,
            timings: Timings::default(),
            progress: Progress::default(),
            earlier: Progress::default(),
            failure: "it broke".to_owned(),
            purpose,
        }
    }

    #[test]
    fn halted_rollout_is_also_marked_as_paused_when_a_coordinator_backup_is_restored() {
        let (stopped, saved) = settled(&with(failed(Purpose::Raise)));
        assert_eq!(stopped, Some(Stopped::Halted(KubernetesVersion::new(1, 31, 2))));
        assert_eq!(saved.rollouts[&1].intent, Intent::Pause);
    }

    #[test]
    fn restoring_a_backup_aborts_an_unfinished_rollback() {
        let waits = NodeState::ToRollBack { lease: LEASE, progress: Progress::default() };
        // The backup may say that the node's rollback has failed. Even then, `liftlock retry` must
        // not roll the node back, because the node may have been upgraded since the backup was
        // made.
        for state in [waits, failed(Purpose::RollBack)] {
            let (stopped, saved) = settled(&with(state));
            assert_eq!(stopped, Some(Stopped::Ended(KubernetesVersion::new(1, 31, 2))));
            assert_eq!(saved.rollouts[&1].phase(), Phase::Aborted);
        }
    }

    #[test]
    fn restoring_the_coordinator_leaves_a_finished_rollout_unchanged() {
        let raised = NodeState::Raised { lease: LEASE, ended_at_ms: 2, timings: Timings::default() };
        let store = with(raised);
        let before = Saved::load(&store).unwrap().rollouts;
        let (stopped, saved) = settled(&store);
        assert_eq!((stopped, saved.rollouts), (None, before));
    }

    // Invariant: ACCESS-3
    #[test]
    fn restore_revokes_unused_join_tokens() {
        let store = with(NodeState::Prepared);
        let subject = Subject { kind: Kind::Operator, name: "bob".to_owned() };
        for (number, expires_at_ms) in [(1, NOW + 1), (2, NOW)] {
            let (token, record) =
                TokenRecord::new([number; 36], "0".repeat(64), subject.clone(), expires_at_ms);
            let change = Change { tokens: [(token.id, record)].into(), ..Change::default() };
            Saved::load(&store).unwrap().commit(&store, change).unwrap();
        }
        let (_, saved) = settled(&store);
        let revoked: Vec<bool> = saved.tokens.values().map(|token| token.revoked).collect();
        assert_eq!(revoked, [true, false], "an expired token cannot be used anyway");
    }
}
