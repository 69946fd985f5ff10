//! Estimates how long an upgrade path will take. The estimate is based on the durations of earlier
//! leases in this cluster.

use std::collections::BTreeMap;

use liftlock_proto::plan::{Plan, PlannedNode, Policy, Role};
use liftlock_proto::strategy::Part;
use liftlock_proto::workers::SOAK_SECONDS;

use crate::plan::batches::{batches, soaks_ms};
use crate::plan::membership::moves_pods_first;
use crate::plan::path::Path;
use crate::rollout::{NodeState, Rollout};

/// The expected duration of a path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Durations {
    /// The expected lease durations for this path. There is one entry for each combination of node
    /// role and kind of work, such as upgrading or joining. An entry is omitted if this cluster has
    /// had no such lease before.
    pub roles: Vec<RoleDuration>,
    /// The expected duration of the whole upgrade, including all soak times, in milliseconds. The
    /// estimate assumes that each pool upgrades as many workers at once as its budget allows.
    /// `None` if the duration of any lease is unknown, because the field `roles` has no entry for
    /// it.
    pub total_ms: Option<u64>,
}

/// The expected duration of a lease, for one role and one kind of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoleDuration {
    /// The role of the node that holds the lease.
    pub role: Role,
    /// The kind of work that is done on the node during the lease.
    pub part: Part,
    /// The median duration of earlier leases, in milliseconds. Only leases with the same node role
    /// and the same kind of work count.
    pub lease_ms: u64,
    /// The number of earlier leases from which the median `lease_ms` was calculated.
    pub leases: u32,
}

/// The assumed duration of a lease in milliseconds, not counting the drain. The value is used if no
/// node with the same role has been upgraded yet, so no measurement exists. It is deliberately
/// longer than any observed lease. With a lower value, the first node's upgrade could start in a
/// maintenance window that is too short.
const ASSUMED_MS: u64 = 30 * 60 * 1000;

/// How long the next lease of a node is expected to take, for each node role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expected {
    medians: BTreeMap<(Role, Part), RoleDuration>,
    assumed_ms: u64,
}

impl Expected {
    /// Estimates the duration of a lease from earlier rollouts. Replacing a node's whole system
    /// takes longer than an ordinary upgrade. So only rollouts with the same kind of work as
    /// `policy` are used. An undo does not count, because it splits a node's work into several leases.
    pub fn of<'a>(policy: &Policy, earlier: impl IntoIterator<Item = &'a Rollout>) -> Self {
        let drain_ms = u64::from(policy.drain_timeout_seconds).saturating_mul(1000);
        Self { medians: medians(policy, earlier), assumed_ms: drain_ms.saturating_add(ASSUMED_MS) }
    }

    /// The expected time to upgrade a node with this role, in milliseconds. It is the median of
    /// earlier upgrades. If there were none, it is the drain timeout plus 30 minutes.
    pub fn lease_ms(&self, role: Role) -> u64 {
        self.medians.get(&(role, Part::Raise)).map_or(self.assumed_ms, |median| median.lease_ms)
    }

    /// The median duration of earlier, similar leases, in milliseconds. A lease is similar if its
    /// node had the same role as `planned` and did the same kind of work, such as upgrading or
    /// joining. `None` if there was no similar lease.
    pub fn median_ms(&self, planned: &PlannedNode) -> Option<u64> {
        self.medians.get(&(planned.role, planned.part())).map(|median| median.lease_ms)
    }

    /// How many times nodes with this role were upgraded in earlier rollouts.
    pub fn leases(&self, role: Role) -> u32 {
        self.medians.get(&(role, Part::Raise)).map_or(0, |median| median.leases)
    }
}

/// Estimates how long an upgrade path takes, based on earlier rollouts. Ignores rollouts whose
/// `redeploy` setting differs from the path's.
pub fn durations<'a>(path: &Path, earlier: impl IntoIterator<Item = &'a Rollout>) -> Durations {
    let medians = medians(&path.first.policy, earlier);
    let kind = |planned: &PlannedNode| (planned.role, planned.part());
    let kinds = || path.plans().flat_map(|plan| &plan.nodes).map(kind);
    let turns = path.plans().flat_map(batches).filter_map(<[_]>::first).map(kind);
    let leases_ms: Option<u64> = turns.map(|kind| medians.get(&kind).map(|median| median.lease_ms)).sum();
    let looked_at_ms = |plan: &Plan| soaks_ms(plan).saturating_add(new_nodes_ms(plan));
    let total_ms = leases_ms.map(|leases_ms| leases_ms.saturating_add(path.plans().map(looked_at_ms).sum()));
    let mut known: Vec<RoleDuration> = medians.values().copied().collect();
    known.retain(|known| kinds().any(|kind| kind == (known.role, known.part)));
    Durations { roles: known, total_ms }
}

/// Returns the plan's soak time, in milliseconds: how long the new nodes are observed after all
/// pods have moved to them. Returns 0 if the plan does not move all pods to new nodes.
fn new_nodes_ms(plan: &Plan) -> u64 {
    let soak_seconds = plan.policy.workers.soak_seconds.unwrap_or(SOAK_SECONDS);
    if moves_pods_first(plan) { u64::from(soak_seconds).saturating_mul(1000) } else { 0 }
}

fn medians<'a>(
    policy: &Policy,
    earlier: impl IntoIterator<Item = &'a Rollout>,
) -> BTreeMap<(Role, Part), RoleDuration> {
    let mut taken: BTreeMap<(Role, Part), Vec<u64>> = BTreeMap::new();
    let alike = |rollout: &&Rollout| {
        let work = |policy: &Policy| {
            (policy.redeploy, policy.kind.is_maintenance(), policy.system_updates, policy.reboot)
        };
        work(&rollout.plan.policy) == work(policy) && !rollout.plan.policy.kind.is_undo()
    };
    for (planned, state) in earlier.into_iter().filter(alike).flat_map(Rollout::nodes) {
        if let NodeState::Raised { lease, ended_at_ms, timings } = state {
            // Either time can be far too long. The coordinator may have recorded the end late, and a
            // clock may have jumped, as at a node's reboot. One such lease could outlast every window.
            let measured_ms = [timings.lease_ms, ended_at_ms.saturating_sub(lease.granted_at_ms)];
            let lease_ms = measured_ms.into_iter().filter(|measured| *measured > 0).min().unwrap_or(0);
            taken.entry((planned.role, planned.part())).or_default().push(lease_ms);
        }
    }
    taken
        .into_iter()
        .filter_map(|((role, part), mut taken)| {
            taken.sort_unstable();
            let lease_ms = *taken.get(taken.len() / 2)?;
            let leases = u32::try_from(taken.len()).unwrap_or(u32::MAX);
            Some(((role, part), RoleDuration { role, part, lease_ms, leases }))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use liftlock_proto::step::Step;
    use liftlock_proto::workers::{Canary, PlannedPool, Workers};

    use super::*;
    use crate::fixtures::{lease, name, plan, planned, pool, pooled, version};
    use crate::plan::sequence::{drain_worker, end_memberships, join, keep_a_snapshot, leave};
    use crate::rollout::Timings;

    /// Returns a rollout with one upgraded node for each entry of `lease_ms`. The entry is the
    /// duration of that node's lease.
    fn ended(plan: &Plan, lease_ms: &[u64]) -> Rollout {
        let mut rollout = Rollout::start(plan.clone(), "alice".to_owned(), 0);
        let (lease, timings) = (lease(1), Timings::default());
        let raised = |ended_at_ms: &u64| NodeState::Raised { lease, ended_at_ms: *ended_at_ms, timings };
        rollout.nodes = lease_ms.iter().map(raised).collect();
        rollout
    }

    /// Creates an upgrade path that has one plan. The plan upgrades `nodes`, and its workers are in
    /// `pool`.
    fn path(nodes: &[&str], pool: PlannedPool) -> Path {
        Path { first: Plan::clone(&pooled(nodes, vec![pool], 0).plan), onward: Vec::new() }
    }

    #[test]
    fn duration_estimate_uses_the_median_of_earlier_leases() {
        let raised = |node: &str, lease_ms| ended(&path(&[node], pool("w", 1)).first, &[lease_ms]);
        let mut all = [9000, 60_000, 70_000].map(|lease_ms| raised("w1@w", lease_ms)).to_vec();
        let one_by_one = path(&["cp1", "w1@w", "w2@w"], pool("w", 1));
        let worker = RoleDuration { role: Role::Worker, part: Part::Raise, lease_ms: 60_000, leases: 3 };
        assert_eq!(durations(&one_by_one, &all), Durations { roles: vec![worker], total_ms: None });
        all.push(raised("cp1", 100_000));
        assert_eq!(durations(&one_by_one, &all).total_ms, Some(220_000));
        let three_workers = ["cp1", "w1@w", "w2@w", "w3@w"];
        let at_once = path(&three_workers, pool("w", 2));
        assert_eq!(durations(&at_once, &all).total_ms, Some(220_000), "three workers in two batches");
        let canary = Some(Canary { nodes: 1, soak_seconds: 7 });
        let soaks = path(&three_workers, PlannedPool { canary, ..pool("w", 2) });
        assert_eq!(durations(&soaks, &all).total_ms, Some(227_000));
        let mut replaced = path(&["w1@w"], pool("w", 1));
        replaced.first.policy.redeploy = true;
        assert_eq!(
            durations(&replaced, &all),
            Durations::default(),
            "rollouts that replace hosts are separate"
        );
    }

    #[test]
    fn estimated_duration_includes_the_join_time_and_soak_time_of_new_nodes() {
        let workers = Workers { soak_seconds: Some(7), ..Workers::default() };
        let policy = Policy { workers, ..Policy::default() };
        let of = |nodes: Vec<(&str, Role, Vec<Step>)>| {
            let nodes = nodes.into_iter().map(|(node, role, steps)| planned(node, role, steps));
            Plan { policy: policy.clone(), ..plan(nodes.collect()) }
        };
        let moves_pods = of(vec![
            ("cp1", Role::ControlPlane, keep_a_snapshot()),
            ("n1", Role::Worker, join(Role::Worker, version(31), &policy)),
            ("w1", Role::Worker, drain_worker(&policy)),
        ]);
        let leaves = of(vec![
            ("w1", Role::Worker, leave(Role::Worker, &policy)),
            ("cp1", Role::ControlPlane, end_memberships(&[name("w1")], Role::Worker, true)),
        ]);
        let first = ended(&moves_pods, &[1000, 20_000, 3000]);
        let second = ended(&leaves, &[4000, 500]);
        let path = Path { first: moves_pods, onward: vec![leaves] };
        let unknown = durations(&path, [&first]);
        let known: Vec<(Part, u64)> = unknown.roles.iter().map(|one| (one.part, one.lease_ms)).collect();
        assert_eq!(known, [(Part::End, 1000), (Part::Join, 20_000), (Part::Empty, 3000)]);
        assert_eq!(unknown.total_ms, None, "no node has left this cluster before");
        let Durations { roles, total_ms } = durations(&path, [&first, &second]);
        // If there are exactly two earlier durations, the longer one counts as their median.
        assert_eq!(total_ms, Some(1000 + 20_000 + 3000 + 7000 + 4000 + 1000));
        assert!(roles.iter().all(|RoleDuration { part, .. }| !part.is_raise()));
    }
}
