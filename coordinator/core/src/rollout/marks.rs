//! Decides which nodes get Liftlock's taint. The taint marks the nodes that are not upgraded yet.
//!
//! The state of the rollout determines which nodes have the taint. The agent of a control plane
//! sets the taints. The coordinator always sends this agent the complete list of nodes to taint. So
//! if a message is lost, the next message corrects the taints. The list is sent whenever the
//! rollout changes, the coordinator starts, or the agent connects.
//!
//! In a blue-green upgrade, all old nodes have the taint, but each node is cordoned only when its
//! own drain starts. There are two reasons not to cordon all old nodes at once. Evicted pods would
//! stay pending if the new nodes had no room for them. Also, Liftlock could not tell its own
//! cordons from those of an operator.

use std::collections::BTreeSet;
use std::sync::Arc;

use liftlock_proto::name::NodeName;

use super::Kind;
use crate::plan::membership::Membership;
use crate::plan::stop_kind::StopKind;
use crate::plan::undo::Stage;
use crate::rollout::path_progress::Stop;
use crate::rollout::{NodeState, Phase, Rollout};

/// Everything that a rollout sets in the cluster outside of leases. The default leaves no trace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    /// The nodes that have the taint.
    pub tainted: BTreeSet<NodeName>,
    /// Whether Liftlock holds kured's lock.
    pub kured_lock: bool,
    /// The nodes whose drain may have stopped half way. No pod on them stays detached from its
    /// Deployment.
    pub stopped: BTreeSet<NodeName>,
}

impl Marks {
    /// Whether two states of rollouts certainly have the same marks. It is much quicker than [`Self::of`].
    pub fn are_same(now: &Rollout, earlier: &Rollout) -> bool {
        let is_under_way = |rollout: &Rollout, position| {
            matches!(
                rollout.nodes.get(position),
                Some(NodeState::Pending | NodeState::Prepared | NodeState::Leased { .. })
            )
        };
        Arc::ptr_eq(&now.plan, &earlier.plan)
            && now
                .nodes
                .changed_since(&earlier.nodes)
                .all(|at| is_under_way(now, at) && is_under_way(earlier, at))
            && now.phase() == earlier.phase()
    }

    /// The marks that the cluster should have now. `taints` is whether the taint is turned on.
    pub fn of(rollout: &Rollout, taints: bool) -> Self {
        let stopped =
            rollout.nodes_that_are(&[Kind::Failed, Kind::ToRetry, Kind::ToRollBack, Kind::RolledBack]);
        Self {
            tainted: if taints { to_mark(rollout) } else { BTreeSet::new() },
            kured_lock: rollout.wants_kured_lock(),
            stopped: stopped.map(|(planned, _)| planned.name.clone()).collect(),
        }
    }
}

/// Returns the nodes that the scheduler should avoid: those that are not upgraded yet. Liftlock
/// taints these nodes. The list is empty until the first node is upgraded, because a taint on every
/// node would have no effect. The list is also empty after the rollout has ended, and during a
/// rollback. Control planes are included, because some pods, such as those of `CoreDNS`, run there
/// too.
pub fn to_mark(rollout: &Rollout) -> BTreeSet<NodeName> {
    match rollout.plan.stop_kind() {
        StopKind::Membership(membership) => return still_to_go(rollout, membership),
        // These move no pods, so no node needs the taint.
        StopKind::Etcd(_) | StopKind::Undo(Stage::ControlPlanes | Stage::Etcd) => return BTreeSet::new(),
        StopKind::Upgrade | StopKind::Undo(Stage::Kubelets) | StopKind::Maintenance => {}
    }
    let has_ended = matches!(
        rollout.phase(),
        Phase::BetweenStops | Phase::Raised | Phase::Aborted | Phase::RollingBack | Phase::RolledBack
    );
    if has_ended || !rollout.nodes.any(&[Kind::Raised]) {
        return BTreeSet::new();
    }
    let waiting = rollout.nodes_that_are(Kind::NOT_DONE);
    waiting.map(|(planned, _)| planned.name.clone()).collect()
}

/// Used for upgrades that replace nodes. Returns the nodes that still have to be drained or
/// removed, under this plan or a later one. These nodes get Liftlock's taint, because any pod
/// scheduled on them would have to move again. They keep the taint between plans.
fn still_to_go(rollout: &Rollout, membership: &Membership) -> BTreeSet<NodeName> {
    if matches!(rollout.phase(), Phase::Raised | Phase::Aborted | Phase::RollingBack | Phase::RolledBack) {
        return BTreeSet::new();
    }
    let here = rollout
        .nodes()
        .filter(|(planned, state)| membership.is_departing(&planned.name) && !state.is_raised());
    let later = rollout.path.onward.iter().filter_map(Stop::membership);
    let later = later.flat_map(|membership| [membership.empties, membership.leaves].concat());
    let nodes: BTreeSet<NodeName> = here.map(|(planned, _)| planned.name.clone()).chain(later).collect();
    // Leave out the machines that have already left the cluster. Such a machine may join again, and
    // a later plan may therefore list it. But until it joins, it has no Node to taint.
    nodes.into_iter().filter(|name| rollout.node(name).is_none_or(|(_, state)| !state.is_raised())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{after, ended, granted, granted_rollback, pool, pooled};
    use crate::rollout::Event;

    fn prepared() -> Rollout {
        pooled(&["cp1", "w1@w", "w2@w"], vec![pool("w", 1)], 0)
    }

    fn raised(node: &str, token: u64) -> [Event; 2] {
        [granted(node, token), ended(node, token, None)]
    }

    fn marked(rollout: &Rollout) -> Vec<String> {
        to_mark(rollout).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn liftlock_taints_the_remaining_nodes_after_the_first_node_is_upgraded() {
        let mut rollout = after(&prepared(), &[granted("cp1", 1)]);
        assert_eq!(marked(&rollout), [""; 0], "no node is upgraded yet");
        rollout = after(&rollout, &[ended("cp1", 1, None)]);
        assert_eq!(marked(&rollout), ["w1", "w2"]);
        rollout = after(&rollout, &[granted("w1", 2)]);
        assert_eq!(marked(&rollout), ["w1", "w2"], "w1 is not upgraded yet");
        rollout = after(&rollout, &[ended("w1", 2, None)]);
        assert_eq!(marked(&rollout), ["w2"]);
        rollout = after(&rollout, &[Event::Paused]);
        assert_eq!(marked(&rollout), ["w2"], "a paused rollout can continue");
        rollout = after(&rollout, &[Event::Resumed]);
        rollout = after(&rollout, &raised("w2", 3));
        assert_eq!(marked(&rollout), [""; 0]);
    }

    // Invariant: NODE-5
    #[test]
    fn taints_are_removed_when_the_rollout_ends_or_starts_to_roll_back() {
        let half = after(&prepared(), &raised("cp1", 1));
        let aborted = after(&half, &[Event::Aborted { at_ms: 9 }]);
        assert_eq!(marked(&aborted), [""; 0]);
        let aborting = after(&half, &[granted("w1", 2), Event::Aborted { at_ms: 9 }]);
        assert_eq!(marked(&aborting), ["w1", "w2"], "w1 still holds its lease");
        let failed = after(&half, &[granted("w1", 2), ended("w1", 2, Some("no"))]);
        assert_eq!(marked(&failed), ["w1", "w2"], "an operator can retry w1");
        let back = after(&failed, &[Event::RollbackOrdered { node: None }]);
        assert_eq!(marked(&back), [""; 0]);
        let back = after(&back, &[granted_rollback("w1", 3), ended("w1", 3, None)]);
        let back = after(&back, &[granted_rollback("cp1", 4), ended("cp1", 4, None)]);
        assert_eq!(back.phase(), Phase::RolledBack);
        assert_eq!(marked(&back), [""; 0]);
    }
}
