//! Checks that a rollout can still end after any sequence of events.

use liftlock_proto::plan::OnFailure;
use liftlock_proto::workers::{Canary, PlannedPool};

use super::*;
use crate::fixtures::{pool, pooled};
use crate::rollout::marks::to_mark;
use crate::rollout::world::{RandomEvent, World};

const NODES: [&str; 6] = ["cp1", "cp2", "g1@gpu/a", "g2@gpu/a", "w1@others/a", "w2@others"];

/// Generates random commands of an operator, such as a pause.
fn operator_command() -> impl Strategy<Value = RandomEvent> {
    let node = || 0..NODES.len();
    prop_oneof![
        2 => Just(RandomEvent::Paused),
        4 => Just(RandomEvent::Resumed),
        1 => Just(RandomEvent::Aborted),
        4 => node().prop_map(RandomEvent::Retried),
        3 => prop::option::weighted(0.8, node()).prop_map(RandomEvent::RollBack),
    ]
}

fn happens() -> impl Strategy<Value = RandomEvent> {
    let node = || 0..NODES.len();
    prop_oneof![
        8 => Just(RandomEvent::Granted),
        8 => (node(), prop::bool::weighted(0.3)).prop_map(|(node, fails)| RandomEvent::Ended(node, fails)),
        3 => node().prop_map(RandomEvent::Blocked),
        1 => node().prop_map(RandomEvent::Dismissed),
        1 => node().prop_map(|node| RandomEvent::Prepared(node, true)),
        1 => node().prop_map(RandomEvent::Found),
        4 => operator_command(),
    ]
}

impl World {
    /// Advances the rollout until it ends or needs an operator. The steps of every lease succeed.
    fn carried_on(mut self) -> Self {
        for _ in 0..200 {
            let before = self.rollout.clone();
            while self.apply(RandomEvent::Granted).is_some() {}
            for index in 0..self.rollout.plan.nodes.len() {
                self.apply(RandomEvent::Ended(index, false));
                if self.rollout.nodes[index] == NodeState::Pending {
                    self.apply(RandomEvent::Prepared(index, false));
                }
            }
            self.now_ms += 60_000;
            if self.rollout == before && self.rollout.due(self.now_ms).is_err() {
                return self;
            }
        }
        panic!("the rollout never ends: {:?}", self.rollout);
    }
}

/// Checks a rollout that no longer advances: it must have ended, or it must be waiting for an
/// operator. Otherwise it is stuck.
fn came_to_rest(world: &World) -> Result<(), TestCaseError> {
    let rollout = &world.rollout;
    let (phase, nodes) = (rollout.phase(), &rollout.nodes);
    let somebody_is_asked = matches!(phase, Phase::Halted { .. } | Phase::Paused);
    prop_assert!(rollout.is_final() || somebody_is_asked, "the rollout is stuck: {phase:?} {nodes:?}");
    prop_assert_eq!(rollout.is_final(), rollout.ended_at_ms.is_some(), "{:?} {:?}", phase, nodes);
    prop_assert!(!rollout.is_final() || to_mark(rollout).is_empty());
    let half_way = rollout.nodes().any(|(planned, state)| {
        rollout.quarantined.contains_key(&planned.name) && matches!(state, NodeState::ToRollBack { .. })
    });
    prop_assert!(
        !half_way || phase == Phase::Aborted || !rollout.dismissed.is_empty(),
        "a skipped worker is not rolled back: {phase:?} {nodes:?}"
    );
    Ok(())
}

proptest! {
    // Invariant: CRASH-8
    /// After any sequence of events, the rollout can still reach an end.
    #[test]
    fn rollout_always_ends_or_waits_for_an_operator(
        happened in prop::collection::vec(happens(), 0..80),
        limits in prop::array::uniform2(1u32..3),
        (canary_nodes, failure_budget, pause_after) in (0u32..2, 0u32..3, any::<bool>()),
        policy in prop::sample::select(vec![OnFailure::Halt, OnFailure::RollBackNode, OnFailure::RollBackCluster]),
        last_command in operator_command(),
    ) {
        let canary = (canary_nodes > 0).then_some(Canary { nodes: canary_nodes, soak_seconds: 60 });
        let pools = vec![
            PlannedPool { canary, pause_after, ..pool("gpu", limits[0]) },
            PlannedPool { pause_after, ..pool("others", limits[1]) },
        ];
        let failure_budget = if policy == OnFailure::Halt { failure_budget } else { 0 };
        let mut start = pooled(&NODES, pools, failure_budget);
        start.change_plan(|plan| plan.policy.on_failure = policy);
        let mut world = World { rollout: start, now_ms: 1 };
        for happens in happened {
            world.apply(happens);
        }
        let left = world.clone().carried_on();
        came_to_rest(&left)?;
        let mut after_command = world.clone();
        after_command.apply(last_command);
        came_to_rest(&after_command.carried_on())?;

        let mut raised = left.clone();
        if !raised.rollout.is_final() {
            for _ in 0..30 {
                raised.apply(RandomEvent::Resumed);
                for index in 0..NODES.len() {
                    raised.apply(RandomEvent::Retried(index));
                }
                raised = raised.carried_on();
            }
            // The rollout may also end in the phase `RolledBack`. If a node's rollback has failed,
            // a retry continues that rollback instead of upgrading the node.
            let phase = raised.rollout.phase();
            prop_assert!(
                matches!(phase, Phase::Raised | Phase::RolledBack),
                "{phase:?} {:?}",
                raised.rollout.nodes
            );
        }
        let mut aborted = left.clone();
        if aborted.apply(RandomEvent::Aborted).is_some() {
            let aborted = aborted.carried_on();
            came_to_rest(&aborted)?;
            prop_assert_eq!(aborted.rollout.phase(), Phase::Aborted);
        }
        let mut back = left;
        if back.apply(RandomEvent::RollBack(None)).is_some() {
            let back = back.carried_on();
            prop_assert_eq!(back.rollout.phase(), Phase::RolledBack, "{:?}", back.rollout.nodes);
        }
    }
}
