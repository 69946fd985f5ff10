//! Tests the lease invariants with invented rollout histories. Each invariant must reject a history
//! that violates it, and must accept a similar history without the violation.

use liftlock_core::cluster::edits::RewrittenFiles;
use liftlock_core::rollout::{Lease, Progress, Timings};
use liftlock_proto::name::FencingToken;

use super::*;

/// One control plane and four workers. Three workers are in one pool, spread over two zones. The
/// fourth is in another pool.
const NODES: [&str; 5] = ["cp1", "w1", "w2", "w3", "w4"];

fn bounds() -> Bounds {
    let worker = |pool, zone: &str| Worker { pool, zone: Some(zone.to_owned()) };
    let workers = [worker(0, "east"), worker(0, "east"), worker(0, "west"), worker(1, "east")];
    let bound = |limit, pause_after| Bound { limit: Some(limit), canary: None, pause_after };
    Bounds {
        workers: NODES.iter().skip(1).map(|name| (*name).to_owned()).zip(workers).collect(),
        pools: vec![bound(2, false), bound(1, false)],
        ..Bounds::default()
    }
}

fn lease(token: u64) -> Lease {
    Lease { token: FencingToken(token), granted_at_ms: 0 }
}

fn leased(token: u64) -> NodeState {
    under(lease(token), Purpose::Raise)
}

fn going_back(token: u64) -> NodeState {
    under(lease(token), Purpose::RollBack)
}

fn under(lease: Lease, purpose: Purpose) -> NodeState {
    let progress = Progress::default();
    NodeState::Leased { lease, progress, earlier: progress, purpose, files_before: RewrittenFiles::new() }
}

fn raised() -> NodeState {
    NodeState::Raised { lease: lease(1), ended_at_ms: 0, timings: Timings::default() }
}

fn rolled_back() -> NodeState {
    NodeState::RolledBack { lease: lease(1), ended_at_ms: 0, timings: Timings::default() }
}

fn failed() -> NodeState {
    NodeState::Failed {
        lease: lease(1),
        ended_at_ms: 0,
        timings: Timings::default(),
        progress: Progress::default(),
        earlier: Progress::default(),
        failure: "it broke".to_owned(),
        purpose: Purpose::Raise,
    }
}

struct Forged {
    leases: LeaseInvariants,
    now: Duration,
}

impl Forged {
    /// Starts a rollout with these limits. In its initial state, the control plane is already
    /// upgraded and all workers are prepared.
    fn under(bounds: Bounds) -> Self {
        let mut forged = Self { leases: LeaseInvariants::new(bounds, Duration::ZERO), now: Duration::ZERO };
        forged.leases.begin(NODES.map(str::to_owned).into());
        let mut states: Vec<(usize, NodeState)> = (1..5).map(|node| (node, NodeState::Prepared)).collect();
        states.push((0, raised()));
        assert_eq!(forged.commit(states, None), []);
        forged
    }

    fn commit(&mut self, states: Vec<(usize, NodeState)>, rollout: Option<RolloutState>) -> Vec<Invariant> {
        let broken = self.leases.written(self.now, Written { states, rollout });
        broken.into_iter().map(|violation| violation.invariant).collect()
    }

    /// Sets the state of one node. Returns the invariants that the change violates.
    fn then(&mut self, node: usize, state: NodeState) -> Vec<Invariant> {
        self.commit(vec![(node, state)], None)
    }

    /// Returns the invariants that would be broken if the node changed to `state`. Does not
    /// actually change the node.
    fn would(&self, node: usize, state: NodeState) -> Vec<Invariant> {
        let mut other = Self { leases: self.leases.clone(), now: self.now };
        other.then(node, state)
    }

    fn commit_rollout(&mut self, intent: Intent, passed_over: &[&str]) -> Vec<Invariant> {
        let passed_over = passed_over.iter().map(|name| (*name).to_owned()).collect();
        self.commit(Vec::new(), Some(RolloutState { intent, passed_over }))
    }
}

#[test]
fn only_workers_in_the_same_pool_and_zone_may_hold_leases_together() {
    let mut forged = Forged::under(bounds());
    assert_eq!(forged.then(1, leased(2)), []);
    assert_eq!(forged.would(2, leased(3)), []);
    assert_eq!(forged.would(3, leased(3)), [Invariant::OneLease], "w3 is in another zone");
    assert_eq!(forged.would(4, leased(3)), [Invariant::OneLease], "w4 is in another pool");
}

/// A node must be the only one with a lease in three cases: it is a control plane, it is a canary,
/// or it is being rolled back.
#[test]
fn no_other_node_may_hold_a_lease_while_a_control_plane_is_upgraded() {
    let mut forged = Forged::under(bounds());
    assert_eq!(forged.then(1, going_back(2)), []);
    assert_eq!(forged.would(2, leased(3)), [Invariant::OneLease]);

    let mut canary = bounds();
    canary.pools[0].canary = Some(Canary { nodes: 2, soak_seconds: 60 });
    let mut forged = Forged::under(canary);
    assert_eq!(forged.then(1, leased(2)), []);
    assert_eq!(forged.then(2, leased(3)), [Invariant::OneLease]);

    let mut forged = Forged::under(bounds());
    assert_eq!(forged.then(0, leased(2)), []);
    let broken = forged.then(1, leased(3));
    assert_eq!(broken, [Invariant::OneLease, Invariant::ControlPlanesFirst]);
}

#[test]
fn failed_workers_count_as_unavailable() {
    let mut forged = Forged::under(Bounds { failure_budget: 2, ..bounds() });
    assert_eq!(forged.then(1, failed()), []);
    assert_eq!(forged.would(2, leased(2)), []);
    assert_eq!(forged.then(2, failed()), []);
    assert_eq!(forged.would(3, leased(2)), [Invariant::Budget]);
    let retried = NodeState::ToRetry { lease: lease(1), progress: Progress::default() };
    assert_eq!(forged.then(2, retried), []);
    assert_eq!(forged.then(2, leased(2)), [], "w2 is unavailable already");
}

#[test]
fn simulation_reports_a_violation_if_a_lease_is_granted_during_the_soak_time() {
    let mut canary = bounds();
    canary.pools[0].canary = Some(Canary { nodes: 1, soak_seconds: 60 });
    let mut forged = Forged::under(canary);
    assert_eq!(forged.would(2, leased(2)), [Invariant::CanaryFirst], "the canary is w1");
    assert_eq!(forged.then(1, raised()), []);
    forged.now = Duration::from_secs(59);
    assert_eq!(forged.would(2, leased(2)), [Invariant::CanaryFirst]);
    forged.now = Duration::from_mins(1);
    assert_eq!(forged.then(2, leased(2)), []);
}

#[test]
fn simulation_reports_a_violation_if_a_lease_is_granted_during_the_pause_between_pools() {
    let mut pause = bounds();
    pause.pools[0].pause_after = true;
    let mut forged = Forged::under(pause);
    for worker in 1..4 {
        assert_eq!(forged.then(worker, raised()), []);
    }
    assert_eq!(forged.would(4, leased(2)), [Invariant::PauseKept]);
    assert_eq!(forged.commit_rollout(Intent::Pause, &[]), []);
    assert_eq!(forged.would(4, leased(2)), [Invariant::PauseKept]);
    assert_eq!(forged.commit_rollout(Intent::Run, &[]), []);
    assert_eq!(forged.then(4, leased(2)), []);
}

#[test]
fn granting_a_lease_after_too_many_failures_is_reported_as_a_violation() {
    let mut forged = Forged::under(bounds());
    assert_eq!(forged.then(3, failed()), []);
    assert_eq!(forged.would(1, leased(2)), [Invariant::FailuresBorne], "the budget allows no failure");
    let mut forged = Forged::under(Bounds { failure_budget: 1, ..bounds() });
    assert_eq!(forged.then(3, failed()), []);
    assert_eq!(forged.would(1, leased(2)), []);
    assert_eq!(forged.then(4, failed()), []);
    assert_eq!(forged.would(1, leased(2)), [Invariant::FailuresBorne]);
    let mut forged = Forged::under(Bounds { failure_budget: 1, ..bounds() });
    assert_eq!(forged.then(0, failed()), []);
    assert_eq!(
        forged.then(1, leased(2)),
        [Invariant::FailuresBorne, Invariant::ControlPlanesFirst],
        "the budget never covers a control plane"
    );
}

#[test]
fn simulation_detects_a_new_lease_granted_before_a_blocked_drain_is_undone() {
    let mut forged = Forged::under(bounds());
    assert_eq!(forged.then(1, leased(2)), []);
    let waits = NodeState::ToRollBack { lease: lease(2), progress: Progress::default() };
    assert_eq!(forged.then(1, waits), []);
    assert_eq!(forged.commit_rollout(Intent::Run, &["w1"]), []);
    assert_eq!(forged.would(2, leased(3)), [Invariant::PutBackFirst]);
    assert_eq!(forged.then(1, rolled_back()), []);
    assert_eq!(forged.leases.passed_over().collect::<Vec<_>>(), ["w1"]);
    assert_eq!(forged.then(2, leased(3)), []);
}

#[test]
fn simulation_reports_a_violation_if_a_lease_could_outlast_its_maintenance_window() {
    let mut forged = Forged::under(Bounds { windows: true, ..bounds() });
    let at = |token, minutes: u64| {
        let lease = Lease { token: FencingToken(token), granted_at_ms: minutes * 60_000 };
        under(lease, Purpose::Raise)
    };
    assert_eq!(forged.would(1, at(2, 59)), []);
    assert_eq!(
        forged.would(1, at(2, 60)),
        [Invariant::InWindow],
        "the lease may take half an hour and end outside"
    );
    let mut known = Forged { leases: forged.leases.clone(), now: forged.now };
    assert_eq!(known.then(2, raised()), []);
    assert_eq!(known.would(1, at(2, 89)), [], "the duration for a worker is known");
    assert_eq!(known.would(1, at(2, 90)), [Invariant::InWindow]);
    let retried = NodeState::ToRetry { lease: lease(1), progress: Progress::default() };
    assert_eq!(forged.then(1, retried), []);
    assert_eq!(forged.then(1, at(2, 90)), []);
}
