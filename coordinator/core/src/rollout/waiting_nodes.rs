//! Finds the nodes of a rollout that still wait for a lease.

use liftlock_proto::plan::Plan;
use liftlock_proto::workers::PlannedPool;

use super::{NodeState, Rollout};
use crate::plan::path::Path;
use crate::plan::pools::pool_of;

impl Rollout {
    /// Returns a [`Path`] with a single plan. This plan is a copy of the current plan, and has only
    /// the nodes that are still waiting for a lease.
    pub fn not_started(&self) -> Path {
        let Plan { id, hash, from_version, to_version, nodes: _, policy, pools } = &**self.plan;
        let nodes = self.nodes().filter(|(_, state)| waits(state)).map(|(planned, _)| planned.clone());
        // If a pool's upgrade has already started, omit its canaries and their soak time.
        let has_started = |pool: &PlannedPool| {
            let mut states = self.nodes().filter(|(planned, _)| pool_of(planned) == Some(pool.name.as_str()));
            states.any(|(_, state)| !waits(state) && *state != NodeState::Gone)
        };
        let pools = pools
            .iter()
            .map(|pool| PlannedPool { canary: pool.canary.filter(|_| !has_started(pool)), ..pool.clone() });
        let first = Plan {
            id: id.clone(),
            hash: hash.clone(),
            from_version: *from_version,
            to_version: *to_version,
            nodes: nodes.collect(),
            policy: policy.clone(),
            pools: pools.collect(),
        };
        Path { first, onward: Vec::new() }
    }
}

/// Whether a node in this state will get a lease for its upgrade.
fn waits(state: &NodeState) -> bool {
    matches!(
        state,
        NodeState::Pending | NodeState::Prepared | NodeState::Unprepared { .. } | NodeState::ToRetry { .. }
    )
}

#[cfg(test)]
mod tests {
    use liftlock_proto::workers::Canary;

    use super::*;
    use crate::fixtures::{after, ended_at, granted, order, pool, pooled};

    #[test]
    fn plan_for_the_remaining_work_omits_upgraded_nodes() {
        let canary = Some(Canary { nodes: 1, soak_seconds: 5 });
        let start = pooled(&["w1@w", "w2@w", "w3@w"], vec![PlannedPool { canary, ..pool("w", 1) }], 0);
        assert_eq!(start.not_started().first.pools[0].canary, canary);
        let one = after(&start, &[granted("w1", 1), ended_at("w1", 1, None, 60_000)]);
        let left = one.not_started().first;
        assert_eq!((order(&left), left.pools[0].canary), (vec!["w2", "w3"], None));
    }
}
