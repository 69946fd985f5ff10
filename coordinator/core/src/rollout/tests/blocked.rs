//! Tests of rollouts that skip a worker because it cannot be drained.

use super::*;

/// Returns a rollout with one control plane and two workers. The control plane is upgraded. The
/// drain of the first worker is blocked.
fn first_worker_blocked() -> Rollout {
    after(&ready(3), &[granted("n0", 1), ended("n0", 1, None), granted("n1", 2), blocked("n1", 2)])
}

// Invariant: DRAIN-2
#[test]
fn worker_is_rolled_back_and_skipped_if_its_drain_is_blocked() {
    let rollout = first_worker_blocked();
    assert_eq!(rollout.phase(), Phase::Running);
    assert_eq!(orders(&rollout), [grant("n1", Purpose::RollBack)]);
    assert_eq!(rollout.after(&blocked("n1", 2)).unwrap(), rollout, "a repeated report changes nothing");
    let rollout = after(&rollout, &[granted_rollback("n1", 3)]);
    assert_eq!(rollout.phase(), Phase::Running);
    let rollout = after(&rollout, &[ended("n1", 3, None)]);
    assert_eq!(orders(&rollout), [grant("n2", Purpose::Raise)]);
    let rollout = after(&rollout, &[granted("n2", 4), ended("n2", 4, None)]);
    let Phase::Halted { reason } = rollout.phase() else { panic!("{:?}", rollout.phase()) };
    assert_eq!(
        reason,
        "some nodes are not upgraded, because they could not be drained. Cause: the drain of n1 was \
         blocked. Cause: a budget"
    );
    assert_eq!(rollout.ended_at_ms, None);
}

// Invariant: DRAIN-2
/// After a worker was skipped, an operator can either retry the worker or abort the rollout.
#[test]
fn operator_can_retry_a_skipped_worker() {
    let done = after(
        &first_worker_blocked(),
        &[granted_rollback("n1", 3), ended("n1", 3, None), granted("n2", 4), ended("n2", 4, None)],
    );
    let retried = after(&done, &[retry("n1"), granted("n1", 5), ended("n1", 5, None)]);
    assert_eq!((retried.phase(), retried.quarantined.len()), (Phase::Raised, 0));
    assert_eq!(after(&done, &[Event::Aborted { at_ms: 9 }]).phase(), Phase::Aborted);
    let again = after(&done, &[retry("n1"), granted("n1", 5), blocked("n1", 5)]);
    assert_eq!(orders(&again), [grant("n1", Purpose::RollBack)], "the worker can be skipped again");
}

// Invariant: DRAIN-2
/// If the drain of a control plane is blocked, the rollout halts. The test also checks that an
/// aborted rollout does not skip a worker whose drain is blocked.
#[test]
fn control_plane_with_a_blocked_drain_is_not_skipped() {
    let held = after(&ready(2), &[granted("n0", 1)]);
    let first = after(&held, &[blocked("n0", 1)]);
    assert!(matches!(first.phase(), Phase::Halted { .. }) && first.quarantined.is_empty());
    let worker = after(
        &held,
        &[ended("n0", 1, None), granted("n1", 2), Event::Aborted { at_ms: 9 }, blocked("n1", 2)],
    );
    assert_eq!((worker.phase(), worker.quarantined.len()), (Phase::Aborted, 0));
}

#[test]
fn rollout_halts_if_the_rollback_after_a_blocked_drain_fails() {
    let rollout =
        after(&first_worker_blocked(), &[granted_rollback("n1", 3), ended("n1", 3, Some("no disk"))]);
    assert_eq!(rollout.phase(), Phase::Halted { reason: "n1 failed: no disk".to_owned() });
    let rollout = after(&rollout, &[retry("n1"), granted_rollback("n1", 4), ended("n1", 4, None)]);
    assert_eq!(orders(&rollout), [grant("n2", Purpose::Raise)], "the rollout continues without n1");
}

#[test]
fn cluster_rollback_counts_skipped_workers_as_rolled_back() {
    let rollout =
        after(&first_worker_blocked(), &[granted_rollback("n1", 3), ended("n1", 3, None), ROLL_BACK_ALL]);
    assert_eq!(rollout.phase(), Phase::RollingBack);
    let rollout = after(&rollout, &[granted_rollback("n0", 4), ended("n0", 4, None)]);
    assert_eq!(rollout.phase(), Phase::RolledBack);
}

#[test]
fn rollout_continues_if_the_first_worker_is_skipped() {
    let mut workers = plan(3);
    workers.nodes.remove(0);
    let rollout = after(
        &fixtures::ready(workers),
        &[granted("n1", 1), blocked("n1", 1), granted_rollback("n1", 2), ended("n1", 2, None)],
    );
    assert_eq!(rollout.phase(), Phase::Running, "the other worker has not started yet");
}
