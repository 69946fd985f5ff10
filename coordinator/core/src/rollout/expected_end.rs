//! Estimates when a rollout ends, from the durations of earlier leases.

use crate::plan::batches::{batches, soaks};
use crate::rollout::duration::Expected;
use crate::rollout::{NodeState, Phase, Rollout};

impl Rollout {
    /// Estimates when the last node's upgrade will end, in milliseconds since the Unix epoch. Each
    /// lease is assumed to take as long as earlier, similar leases (same node role, same kind of
    /// work). `progressed_at_ms` is the time of the rollout's last progress or last operator
    /// command.
    ///
    /// Returns `None` in these cases:
    /// - No lease has been granted yet.
    /// - The phase is not `Running`.
    /// - The duration of a lease cannot be estimated, because no similar lease has run before.
    pub fn expected_end_ms(&self, expected: &Expected, progressed_at_ms: u64) -> Option<u64> {
        if self.phase() != Phase::Running || !self.nodes.iter().any(NodeState::is_started) {
            return None;
        }
        let mut end_ms: u64 = 0;
        for (planned, state) in self.nodes() {
            end_ms = end_ms.max(match state {
                NodeState::Leased { lease, .. } => {
                    lease.granted_at_ms.saturating_add(expected.median_ms(planned)?)
                }
                NodeState::Raised { ended_at_ms, .. } => *ended_at_ms,
                _ => 0,
            });
        }
        if self.nodes.iter().any(waits) {
            // A waiting node's upgrade cannot start before `progressed_at_ms`. That is the time of
            // the rollout's latest progress or of the latest operator command, such as `liftlock
            // resume`.
            end_ms = end_ms.max(progressed_at_ms);
        }
        let mut states = self.nodes.iter();
        for batch in batches(&self.plan) {
            let batch: Vec<_> = batch.iter().zip(states.by_ref()).collect();
            // Skip the batches that have already started. A batch's nodes are upgraded at the same
            // time, so the batch has started if any of them holds a lease.
            let has_started = batch.iter().any(|(_, state)| state.lease().is_some());
            if let Some((planned, _)) = batch.iter().find(|(_, state)| waits(state))
                && !has_started
            {
                end_ms = end_ms.saturating_add(expected.median_ms(planned)?);
            }
        }
        let ahead = soaks(&self.plan).filter(|(next, _)| {
            self.node(&next.name).is_some_and(|(_, state)| matches!(state, NodeState::Prepared))
        });
        Some(ahead.fold(end_ms, |end_ms, (_, soak_ms)| end_ms.saturating_add(soak_ms)))
    }
}

/// Whether the node still needs a lease.
fn waits(state: &NodeState) -> bool {
    matches!(state, NodeState::Pending | NodeState::Prepared | NodeState::ToRetry { .. })
}

#[cfg(test)]
mod tests {
    use liftlock_proto::workers::{Canary, PlannedPool};

    use super::*;
    use crate::fixtures::{after, ended_at, granted, pool, pooled};

    #[test]
    fn remaining_time_is_estimated_from_earlier_leases() {
        let first = [granted("cp1", 1), ended_at("cp1", 1, None, 100)];
        let second = [granted("w1", 2), ended_at("w1", 2, None, 40)];
        let without_workers = after(&pooled(&["cp1", "w1@w"], vec![pool("w", 1)], 0), &first);
        let earlier = after(&without_workers, &second);
        let canary = Some(Canary { nodes: 1, soak_seconds: 1 });
        let of = |pool: PlannedPool, events: &[_], earlier| {
            let rollout = pooled(&["cp1", "w1@w", "w2@w", "w3@w"], vec![pool], 0);
            let expected = Expected::of(&rollout.plan.policy, [earlier]);
            after(&rollout, events).expected_end_ms(&expected, 0)
        };
        let two_at_a_time = || pool("w", 2);
        assert_eq!(of(two_at_a_time(), &[], &earlier), None);
        assert_eq!(of(two_at_a_time(), &first[..1], &without_workers), None);
        assert_eq!(of(two_at_a_time(), &first[..1], &earlier), Some(100 + 40 + 40));
        let w1_started = [granted("cp1", 1), ended_at("cp1", 1, None, 90), granted("w1", 2)];
        assert_eq!(of(two_at_a_time(), &w1_started, &earlier), Some(90 + 40));
        let with_canary = PlannedPool { canary, ..two_at_a_time() };
        assert_eq!(of(with_canary, &first[..1], &earlier), Some(100 + 40 + 40 + 1000));
    }

    #[test]
    fn estimated_end_of_a_rollout_is_later_if_the_next_node_starts_late() {
        let upgraded = [granted("w1", 1), ended_at("w1", 1, None, 40)];
        let rollout = after(&pooled(&["w1@w", "w2@w"], vec![pool("w", 1)], 0), &upgraded);
        let expected = Expected::of(&rollout.plan.policy, [&rollout]);
        assert_eq!(rollout.expected_end_ms(&expected, 5000), Some(5000 + 40));
        let last = after(&rollout, &[granted("w2", 2)]);
        let in_time = last.expected_end_ms(&expected, 0);
        assert_eq!(last.expected_end_ms(&expected, 5000), in_time, "the last node is late");
    }
}
