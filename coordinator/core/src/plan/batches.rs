//! Predicts which nodes of a plan are drained at the same time. The prediction assumes that the
//! upgrade takes the same time on every node of a pool.

use std::collections::BTreeMap;

use liftlock_proto::plan::{Plan, PlannedNode};

use crate::plan::pools::pool_of;

/// Splits the nodes into groups that can be drained at the same time. The nodes stay in the order
/// in which they get their leases.
pub fn batches(plan: &Plan) -> Vec<&[PlannedNode]> {
    let mut batches = Vec::new();
    let mut canaries_left: BTreeMap<&str, usize> = plan
        .pools
        .iter()
        .filter_map(|pool| Some((pool.name.as_str(), usize::try_from(pool.canary?.nodes).ok()?)))
        .collect();
    let together = |one: &PlannedNode, next: &PlannedNode| one.place.is_some() && one.place == next.place;
    for group in plan.nodes.chunk_by(together) {
        let pool = group.first().and_then(pool_of);
        let limit = plan.pools.iter().find(|planned| Some(planned.name.as_str()) == pool);
        let limit = limit.and_then(|pool| usize::try_from(pool.max_unavailable?).ok()).unwrap_or(1).max(1);
        let left = pool.and_then(|pool| canaries_left.get_mut(pool));
        let first = left.map_or(0, |left| {
            let first = group.len().min(*left);
            *left -= first;
            first
        });
        let (canaries, others) = group.split_at(first);
        batches.extend(canaries.chunks(1).chain(others.chunks(limit)));
    }
    batches
}

/// Returns one pair for each pool with canaries: the first node after the canaries, and the soak
/// time in milliseconds. The soak time is the pause between the upgrade of the last canary and the
/// upgrade of that node. No node is upgraded during this pause.
pub fn soaks(plan: &Plan) -> impl Iterator<Item = (&PlannedNode, u64)> {
    plan.pools.iter().filter_map(move |pool| {
        let canary = pool.canary?;
        let mut of_the_pool = plan.nodes.iter().filter(|planned| pool_of(planned) == Some(&pool.name));
        let next = of_the_pool.nth(usize::try_from(canary.nodes).ok()?)?;
        Some((next, u64::from(canary.soak_seconds).saturating_mul(1000)))
    })
}

/// The total soak time of all canaries, in milliseconds.
pub fn soaks_ms(plan: &Plan) -> u64 {
    soaks(plan).map(|(_, soak_ms)| soak_ms).sum()
}

#[cfg(test)]
mod tests {
    use liftlock_proto::workers::{Canary, PlannedPool};

    use super::*;
    use crate::fixtures::{pool, pooled};

    fn names(plan: &Plan) -> Vec<Vec<&str>> {
        let batches = batches(plan).into_iter();
        batches.map(|batch| batch.iter().map(|planned| planned.name.as_str()).collect()).collect()
    }

    /// Workers in the same pool and zone are drained together, except for a canary, which is
    /// drained alone.
    #[test]
    fn workers_that_share_a_pool_and_a_zone_are_drained_together() {
        let nodes = ["cp1", "cp2", "w1@w/a", "w2@w/a", "w3@w/a", "w4@w/a", "w5@w/b", "v1@v", "v2@v"];
        let canary = Some(Canary { nodes: 1, soak_seconds: 60 });
        let pools = vec![PlannedPool { canary, ..pool("w", 2) }, pool("v", 3)];
        let plan = pooled(&nodes, pools, 0).plan;
        let expected: [&[&str]; 7] =
            [&["cp1"], &["cp2"], &["w1"], &["w2", "w3"], &["w4"], &["w5"], &["v1", "v2"]];
        assert_eq!(names(&plan), expected);
        assert_eq!(soaks_ms(&plan), 60_000);
    }

    #[test]
    fn nodes_are_drained_one_by_one_if_the_plan_has_no_pools() {
        let mut plan = Plan::clone(&pooled(&["cp1", "w1@w", "w2@w"], vec![pool("w", 2)], 0).plan);
        plan.pools.clear();
        plan.nodes.iter_mut().for_each(|planned| planned.place = None);
        assert_eq!((names(&plan).len(), soaks_ms(&plan)), (3, 0));
    }
}
