use liftlock_proto::plan::OnFailure;
use proptest::prelude::*;

use super::*;
use crate::cluster::edits::RewrittenFiles;
use crate::fixtures::{
    after, blocked, due, due_at, ended, ended_at, failed, granted, granted_rollback, lease, name, pool,
    pooled, retry, rollback,
};
use crate::rollout::Event;
use crate::rollout::decide::{Decision, decide};
use crate::rollout::world::{RandomEvent, World};

/// One control plane and four workers in two zones. Two workers may be unavailable.
fn two_zones() -> Rollout {
    pooled(&["cp1", "w1@w/a", "w3@w/a", "w2@w/b", "w4@w/b"], vec![pool("w", 2)], 0)
}

// Invariant: WORKER-1
#[test]
fn only_workers_of_the_same_zone_are_upgraded_in_parallel() {
    let start = two_zones();
    assert_eq!(due(&start), ["cp1"]);
    let control_plane = after(&start, &[granted("cp1", 1)]);
    assert_eq!(due(&control_plane), [""; 0], "nothing runs beside a control plane");
    let workers = after(&control_plane, &[ended("cp1", 1, None)]);
    assert_eq!(due(&workers), ["w1", "w3"]);
    let both = after(&workers, &[granted("w3", 2), granted("w1", 3)]);
    assert_eq!(due(&both), [""; 0]);
    let one = after(&both, &[ended("w3", 2, None)]);
    assert_eq!(due(&one), [""; 0], "w1 still holds a lease in another zone");
    assert!(one.after(&granted("w2", 4)).is_err());
    let next = after(&one, &[ended("w1", 3, None)]);
    assert_eq!(due(&next), ["w2", "w4"]);
}

/// The next worker is upgraded only after the blocked worker was rolled back.
#[test]
fn worker_with_a_blocked_drain_is_rolled_back_before_the_next_worker_is_upgraded() {
    let start = pooled(&["w1@w", "w2@w", "w3@w"], vec![pool("w", 2)], 1);
    let both = after(&start, &[granted("w1", 1), granted("w2", 2), blocked("w1", 1)]);
    assert_eq!(due(&both), [""; 0], "w2 holds its lease");
    let two = after(&both, &[failed("w2", 2)]);
    assert_eq!((due(&two), two.phase()), (vec!["w1"], Phase::Running));
    let back = after(&two, &[granted_rollback("w1", 3)]);
    assert_eq!(due(&back), [""; 0], "nothing runs beside a rollback");
    let rest = after(&back, &[ended("w1", 3, None)]);
    assert_eq!(due(&rest), ["w3"]);
    let Phase::Halted { reason } = after(&rest, &[granted("w3", 4), ended("w3", 4, None)]).phase() else {
        panic!("an operator must decide about w1 and w2");
    };
    assert!(
        reason.contains("w2 failed: it broke")
            && reason.contains("the drain of w1 was blocked. Cause: a budget"),
        "{reason}"
    );
}

// Invariant: WORKER-1
#[test]
fn no_worker_is_upgraded_during_a_rollback() {
    let start = pooled(&["w1@w", "w2@w", "w3@w"], vec![pool("w", 2)], 0);
    let back = after(&start, &[granted("w1", 1), blocked("w1", 1), granted_rollback("w1", 2)]);
    assert_eq!((due(&back), back.phase()), (vec![], Phase::Running));
    assert!(back.after(&granted("w2", 3)).is_err());
    assert_eq!(due(&after(&back, &[ended("w1", 2, None)])), ["w2", "w3"]);
}

// Invariant: WORKER-1
#[test]
fn next_worker_becomes_the_canary_if_a_canary_is_skipped() {
    let canary = Some(Canary { nodes: 1, soak_seconds: 60 });
    let start = pooled(&["w1@w", "w2@w", "w3@w", "w4@w"], vec![PlannedPool { canary, ..pool("w", 2) }], 0);
    let back =
        after(&start, &[granted("w1", 1), blocked("w1", 1), granted_rollback("w1", 2), ended("w1", 2, None)]);
    assert_eq!(due(&back), ["w2"]);
    let next = after(&back, &[granted("w2", 3)]);
    assert_eq!(due(&next), [""; 0], "nothing runs beside a canary");
    let raised = after(&next, &[ended_at("w2", 3, None, 1000)]);
    assert_eq!((due_at(&raised, 60_999), due_at(&raised, 61_000)), (vec![], vec!["w3", "w4"]));
}

// Invariant: WORKER-3
#[test]
fn workers_get_leases_one_at_a_time_by_default() {
    let mut default_budget = pool("w", 1);
    default_budget.max_unavailable = None;
    let start = pooled(&["w1@w", "w2@w"], vec![default_budget], 0);
    assert_eq!(due(&start), ["w1"]);
    assert!(after(&start, &[granted("w1", 1)]).after(&granted("w2", 2)).is_err());
}

/// The pool allows two unavailable workers, so the second worker need not wait for the first.
#[test]
fn disconnected_worker_does_not_delay_other_workers_of_its_pool() {
    let start = pooled(&["w1@w", "w2@w", "w3@w"], vec![pool("w", 2)], 0);
    let others = [name("w2"), name("w3")].into();
    let grant = |node| Decision::Grant { node: name(node), purpose: Purpose::Raise };
    assert_eq!(decide(&start, &others, 0), [grant("w2")], "w1 keeps its share of the budget");
}

#[test]
fn node_upgrades_in_progress_can_finish_after_the_rollout_halts() {
    let both = after(
        &pooled(&["w1@w", "w2@w", "w3@w"], vec![pool("w", 2)], 0),
        &[granted("w1", 1), granted("w2", 2)],
    );
    let halted = after(&both, &[failed("w1", 1)]);
    assert_eq!(halted.phase(), Phase::Halted { reason: "w1 failed: it broke".to_owned() });
    assert_eq!(due(&halted), [""; 0]);
    let ended = after(&halted, &[ended("w2", 2, None)]);
    let again = after(&ended, &[retry("w1")]);
    assert_eq!(due(&again), ["w1", "w3"]);
}

// Invariant: WORKER-2
/// The rollout upgrades all remaining nodes, and only then halts because of the failed node.
#[test]
fn rollout_continues_while_failures_are_within_the_failure_budget() {
    let start = pooled(&["w1@w", "w2@w", "w3@w", "w4@w"], vec![pool("w", 2)], 1);
    let one = after(&start, &[granted("w1", 1), failed("w1", 1)]);
    assert_eq!((one.phase(), due(&one)), (Phase::Running, vec!["w2"]), "w1 is still unavailable");
    let mut end = one;
    for (token, node) in [(2, "w2"), (3, "w3"), (4, "w4")] {
        end = after(&end, &[granted(node, token), ended(node, token, None)]);
    }
    assert_eq!(end.phase(), Phase::Halted { reason: "w1 failed: it broke".to_owned() });
    let back = after(&end, &[rollback("w1")]);
    let due: Vec<_> =
        back.due(0).unwrap().into_iter().map(|(node, purpose)| (node.name.as_str(), purpose)).collect();
    assert_eq!(due, [("w1", Purpose::RollBack)], "only w1 is rolled back");
    let retried = after(&end, &[retry("w1"), granted("w1", 5), ended("w1", 5, None)]);
    assert_eq!(retried.phase(), Phase::Raised);
}

// Invariant: WORKER-2
/// The rollout halts if the failures exceed the failure budget, or if the failed workers use up the
/// pool's `maxUnavailable`.
#[test]
fn rollout_halts_if_too_many_workers_fail() {
    let start = pooled(&["w1@w", "w2@w", "w3@w"], vec![pool("w", 2)], 1);
    let both = after(&start, &[granted("w1", 1), granted("w2", 2), failed("w1", 1), failed("w2", 2)]);
    assert_eq!(both.phase(), Phase::Halted { reason: "w1 failed: it broke".to_owned() });
    let narrow =
        after(&pooled(&["w1@w", "w2@w"], vec![pool("w", 1)], 1), &[granted("w1", 1), failed("w1", 1)]);
    let Phase::Halted { reason } = narrow.phase() else { panic!("{:?}", narrow.phase()) };
    assert!(
        reason.contains("w1 failed: it broke") && reason.contains("`maxUnavailable` of this pool is 1"),
        "{reason}"
    );
}

// Invariant: WORKER-2
#[test]
fn failed_control_plane_or_canary_halts_the_rollout_despite_the_failure_budget() {
    let control_plane =
        after(&pooled(&["cp1", "w1@w"], vec![pool("w", 2)], 5), &[granted("cp1", 1), failed("cp1", 1)]);
    assert!(matches!(control_plane.phase(), Phase::Halted { .. }));
    let canary = after(&soaking(), &[granted("w1", 1), failed("w1", 1)]);
    assert!(matches!(canary.phase(), Phase::Halted { .. }));
}

/// Returns a rollout with four workers. Two of them are canaries, with a soak time of 60 s.
fn soaking() -> Rollout {
    let canary = Some(Canary { nodes: 2, soak_seconds: 60 });
    pooled(&["w1@w/a", "w2@w/a", "w3@w/a", "w4@w/a"], vec![PlannedPool { canary, ..pool("w", 4) }], 3)
}

// Invariant: WORKER-1
#[test]
fn workers_wait_until_the_soak_time_of_the_canaries_has_passed() {
    let start = soaking();
    assert_eq!(due(&start), ["w1"]);
    let first = after(&start, &[granted("w1", 1)]);
    assert!(first.after(&granted("w2", 2)).is_err());
    let second = after(&first, &[ended("w1", 1, None), granted("w2", 2)]);
    assert_eq!(due(&second), [""; 0]);
    let soaks = after(&second, &[ended_at("w2", 2, None, 100_000)]);
    assert_eq!(soaks.phase(), Phase::Running);
    let wait = soaks.due(100_500).unwrap_err();
    assert_eq!(wait, Wait::Soaking { pool: "w".to_owned(), left_ms: 59_500 });
    assert_eq!(wait.to_string(), "the canary nodes of pool w must run for another 1 min (the soak time)");
    let grant_at = |soak_time_ms| {
        let (node, purpose, files) = (name("w3"), Purpose::Raise, RewrittenFiles::new());
        soaks.after(&Event::LeaseGranted { node, lease: lease(3), purpose, soak_time_ms, files })
    };
    assert!(grant_at(159_999).is_err());
    assert_eq!(due_at(&soaks, 160_000), ["w3", "w4"]);
    assert!(grant_at(160_000).is_ok());
}

#[test]
fn rollout_can_pause_between_two_pools() {
    let pools = vec![PlannedPool { pause_after: true, ..pool("gpu", 2) }, pool("others", 2)];
    let start = pooled(&["w9@gpu", "w1@others", "w2@others"], pools, 0);
    assert_eq!(due(&start), ["w9"]);
    let held = after(&start, &[granted("w9", 1)]);
    assert!(held.after(&granted("w1", 2)).is_err(), "w1 belongs to another pool");
    let paused = after(&held, &[ended("w9", 1, None)]);
    assert_eq!((paused.phase(), paused.paused_after.as_deref()), (Phase::Paused, Some("gpu")));
    let resumed = after(&paused, &[Event::Resumed]);
    assert_eq!((due(&resumed), resumed.paused_after.clone()), (vec!["w1", "w2"], None));
    let end =
        after(&resumed, &[granted("w1", 2), granted("w2", 3), ended("w1", 2, None), ended("w2", 3, None)]);
    assert_eq!(end.phase(), Phase::Raised, "no pause after the last node");
}

#[test]
fn rollout_finishes_pending_rollbacks_before_it_pauses_between_pools() {
    let pools = vec![PlannedPool { pause_after: true, ..pool("gpu", 2) }, pool("others", 2)];
    let start = pooled(&["w8@gpu", "w9@gpu", "w1@others"], pools, 0);
    let both = after(&start, &[granted("w8", 1), granted("w9", 2), blocked("w8", 1), ended("w9", 2, None)]);
    assert_eq!((both.phase(), due(&both)), (Phase::Running, vec!["w8"]));
    let back = after(&both, &[granted_rollback("w8", 3), ended("w8", 3, None)]);
    assert_eq!((back.phase(), back.paused_after.as_deref()), (Phase::Paused, Some("gpu")));
    assert_eq!(due(&after(&back, &[Event::Resumed])), ["w1"]);
}

// Invariant: DRAIN-2
#[test]
fn paused_rollout_still_rolls_back_a_node_after_a_blocked_drain() {
    let start = pooled(&["w1@w", "w2@w", "w3@w"], vec![pool("w", 2)], 0);
    let both = after(&start, &[granted("w1", 1), granted("w2", 2), blocked("w1", 1)]);
    let paused = after(&both, &[Event::Paused, ended("w2", 2, None)]);
    assert_eq!((paused.phase(), due(&paused)), (Phase::Paused, vec!["w1"]));
    let halted = after(&both, &[failed("w2", 2)]);
    assert!(matches!(halted.phase(), Phase::Halted { .. }));
    let back = after(&halted, &[granted_rollback("w1", 3), ended("w1", 3, None)]);
    assert!(
        matches!(back.phase(), Phase::Halted { .. }) && due(&back).is_empty(),
        "an operator must decide about w2"
    );
}

// Invariant: CRASH-8
#[test]
fn zone_with_a_recovered_lease_is_upgraded_first() {
    let start = pooled(&["w1@w/a", "w2@w/b"], vec![pool("w", 1)], 0);
    let found = after(&start, &[Event::LeaseFound { node: name("w2"), lease: lease(1) }]);
    assert_eq!(due(&found), ["w2"]);
    let end = after(&found, &[granted("w2", 2), ended("w2", 2, None)]);
    assert_eq!(due(&end), ["w1"]);
}

#[test]
fn automatic_rollback_waits_until_every_lease_has_ended() {
    let mut start = pooled(&["w1@w", "w2@w", "w3@w"], vec![pool("w", 2)], 0);
    start.change_plan(|plan| plan.policy.on_failure = OnFailure::RollBackNode);
    let halted = after(&start, &[granted("w1", 1), granted("w2", 2), failed("w1", 1)]);
    assert!(matches!(halted.phase(), Phase::Halted { .. }));
    let answered = after(&halted, &[ended("w2", 2, None)]);
    assert_eq!(answered.phase(), Phase::RollingBack);
    assert_eq!(due(&answered), ["w1"], "w2 stays upgraded");
    assert_eq!(answered.answered.as_deref(), Some("w1 failed: it broke"));
}

fn happens() -> impl Strategy<Value = RandomEvent> {
    let node = || 0..8usize;
    prop_oneof![
        8 => node().prop_map(|node| RandomEvent::Tried(node, Purpose::Raise)),
        6 => (node(), prop::bool::weighted(0.25)).prop_map(|(node, fails)| RandomEvent::Ended(node, fails)),
        2 => node().prop_map(RandomEvent::Blocked),
        2 => node().prop_map(RandomEvent::Retried),
        1 => prop::option::of(node()).prop_map(RandomEvent::RollBack),
        2 => node().prop_map(|node| RandomEvent::Tried(node, Purpose::RollBack)),
        1 => Just(RandomEvent::Paused),
        2 => Just(RandomEvent::Resumed),
        2 => (0..50_000u64).prop_map(RandomEvent::Later),
    ]
}

const NODES: [&str; 8] =
    ["cp1", "cp2", "g1@gpu/a", "g2@gpu/a", "g3@gpu/b", "w1@others/a", "w2@others/a", "w3@others"];

proptest! {
    // Invariant: WORKER-1
    #[test]
    fn rollout_always_respects_max_unavailable_and_the_soak_time(
        happened in prop::collection::vec(happens(), 0..120),
        limits in prop::array::uniform2(1u32..4),
        (canary_nodes, failure_budget, pause_after) in (0u32..3, 0u32..3, any::<bool>()),
    ) {
        let canary = (canary_nodes > 0).then_some(Canary { nodes: canary_nodes, soak_seconds: 60 });
        let pools = vec![
            PlannedPool { canary, pause_after, ..pool("gpu", limits[0]) },
            PlannedPool { canary, ..pool("others", limits[1]) },
        ];
        let mut world = World { rollout: pooled(&NODES, pools, failure_budget), now_ms: 0 };
        for happened in happened {
            let before = world.rollout.clone();
            let Some(event) = world.apply(happened) else { continue };
            let World { rollout, now_ms } = &world;
            let held: Vec<(&PlannedNode, &NodeState)> =
                rollout.nodes().filter(|(_, state)| state.lease().is_some()).collect();
            let alone = held.iter().any(|(planned, state)| {
                let back = matches!(state, NodeState::Leased { purpose: Purpose::RollBack, .. });
                planned.role.is_control_plane() || back || rollout.is_canary(planned)
            });
            prop_assert!(!alone || held.len() == 1, "{held:?}");
            prop_assert!(held.iter().all(|(planned, _)| planned.place == held[0].0.place), "{held:?}");
            let Event::LeaseGranted { node, purpose: Purpose::Raise, .. } = &event else { continue };
            let (planned, _) = rollout.node(node).unwrap();
            let control_planes_left = rollout.nodes().any(|(planned, state)| {
                planned.role.is_control_plane() && !matches!(state, NodeState::Raised { .. })
            });
            let Some(pool) = rollout.pool(planned) else { continue };
            prop_assert!(!control_planes_left, "{planned:?} before a control plane");
            let away = rollout.unavailable_in_pool(planned).count();
            let had_been_away = before.unavailable_in_pool(planned).any(|away| away == node);
            prop_assert!(had_been_away || away <= pool.max_unavailable.unwrap() as usize, "{away} are unavailable");
            let fresh = matches!(before.node(node), Some((_, NodeState::Prepared)));
            if fresh && !rollout.is_canary(planned) {
                for (canary, state) in rollout.canaries(pool) {
                    let soaked = matches!(state, NodeState::Raised { ended_at_ms, .. } if *now_ms >= ended_at_ms + 60_000);
                    prop_assert!(soaked, "{} is too early after {}: {state:?}", planned.name, canary.name);
                }
            }
        }
    }
}
