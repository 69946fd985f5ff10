use std::collections::BTreeSet;
use std::sync::Arc;

use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::{OnFailure, Plan, Policy, Purpose, Role};
use liftlock_proto::version::KubernetesVersion;
use proptest::prelude::*;

use super::*;
use crate::fixtures::{
    self, after, blocked, ended, granted, granted_rollback, lease, name, planned, prepared, retry, rollback,
    version,
};
use crate::plan::sequence::under_lease;
use crate::rollout::accepted_orders::AcceptedOrders;
use crate::rollout::decide::{Decision, decide};
use crate::rollout::path_progress::PathProgress;
use crate::rollout::rollback::in_short;

mod blocked;
mod ends;

/// A plan for the control plane n0 and the workers n1, n2, …
fn plan(nodes: usize) -> Plan {
    let to_version = version(20);
    let node = |index| {
        let role = if index == 0 { Role::FirstControlPlane } else { Role::Worker };
        planned(&format!("n{index}"), role, under_lease(role, to_version, &Policy::default(), None))
    };
    let nodes = (0..nodes).map(node).collect();
    Plan { from_version: KubernetesVersion::new(1, 19, 7), to_version, ..fixtures::plan(nodes) }
}

/// A rollout with this number of nodes, all of them prepared.
fn ready(nodes: usize) -> Rollout {
    fixtures::ready(plan(nodes))
}

fn found(node: &str, token: u64) -> Event {
    Event::LeaseFound { node: name(node), lease: lease(token) }
}

const ROLL_BACK_ALL: Event = Event::RollbackOrdered { node: None };

/// The event with which a node reports that it has started `step`.
fn reached(rollout: &Rollout, node: &str, token: u64, step: &str) -> Event {
    let (planned, _) = rollout.node(&name(node)).unwrap();
    let index = planned.steps.iter().position(|planned| planned.name() == step).unwrap();
    let progress = Progress { index: u32::try_from(index).unwrap(), attempt: 1 };
    Event::StepReported { node: name(node), token: FencingToken(token), progress }
}

/// What [`decide`] returns if every agent is connected.
fn orders(rollout: &Rollout) -> Vec<Decision> {
    decide(rollout, &rollout.plan.nodes.iter().map(|node| node.name.clone()).collect(), 0)
}

fn grant(node: &str, purpose: Purpose) -> Decision {
    Decision::Grant { node: name(node), purpose }
}

#[test]
fn no_lease_is_granted_before_every_node_is_prepared() {
    let start = Rollout::start(plan(2), "alice".to_owned(), 0);
    let one = after(&start, &[prepared("n0")]);
    assert_eq!(one.phase(), Phase::Preparing);
    assert!(one.after(&granted("n0", 1)).is_err());
    let both = after(&one, &[prepared("n1")]);
    assert_eq!(both.phase(), Phase::Running);
    assert!(both.after(&granted("n0", 1)).is_ok());
}

#[test]
fn changing_a_rollout_does_not_copy_its_plan() {
    let first = ready(2);
    let next = after(&first, &[granted("n0", 1), reached(&first, "n0", 1, "drain"), ended("n0", 1, None)]);
    assert!(Arc::ptr_eq(&first.plan, &next.plan));
}

#[test]
fn nodes_get_leases_one_by_one_in_the_planned_order() {
    let start = ready(2);
    assert!(start.after(&granted("n1", 1)).is_err());
    let first = after(&start, &[granted("n0", 1)]);
    assert!(first.after(&granted("n1", 2)).is_err());
    let second = after(&first, &[ended("n0", 1, None), granted("n1", 2), ended("n1", 2, None)]);
    assert_eq!(second.phase(), Phase::Raised);
    assert_eq!(second.ended_at_ms, Some(9));
}

// Invariant: LEASE-5
#[test]
fn disconnected_node_keeps_its_lease() {
    let held = after(&ready(2), &[granted("n0", 1)]);
    let others: BTreeSet<NodeName> = [name("n1")].into();
    assert_eq!(decide(&held, &others, 0), []);
    let resume = Decision::Resume { node: name("n0"), lease: lease(1), purpose: Purpose::Raise };
    assert_eq!(orders(&held), [resume]);
}

#[test]
fn report_is_refused_if_the_node_no_longer_holds_the_lease() {
    let failed = after(&ready(1), &[granted("n0", 1), ended("n0", 1, Some("no disk"))]);
    assert_eq!(failed.phase(), Phase::Halted { reason: "n0 failed: no disk".to_owned() });
    let again = after(&failed, &[retry("n0"), granted("n0", 2)]);
    assert!(matches!(again.after(&ended("n0", 1, None)), Err(TransitionError::StaleToken { .. })));
    let step = reached(&again, "n0", 1, "drain");
    assert!(matches!(again.after(&step), Err(TransitionError::StaleToken { .. })));
}

#[test]
fn repeated_report_that_a_lease_has_ended_changes_nothing() {
    let raised = after(&ready(2), &[granted("n0", 1), ended("n0", 1, None)]);
    assert_eq!(raised.after(&ended("n0", 1, None)), Ok(raised.clone()));
    assert_eq!(raised.after(&ended("n0", 1, Some("late"))), Ok(raised));
}

#[test]
fn paused_rollout_finishes_the_current_node_and_then_waits() {
    let paused = after(&ready(2), &[granted("n0", 1), Event::Paused, ended("n0", 1, None)]);
    assert_eq!(paused.phase(), Phase::Paused);
    assert!(orders(&paused).is_empty());
    let resumed = after(&paused, &[Event::Resumed]);
    assert_eq!(orders(&resumed), [grant("n1", Purpose::Raise)]);
}

#[test]
fn aborted_rollout_ends_only_after_the_current_lease_has_ended() {
    let aborting = after(&ready(2), &[granted("n0", 1), Event::Aborted { at_ms: 5 }]);
    assert_eq!(aborting.phase(), Phase::Aborting);
    assert_eq!(aborting.ended_at_ms, None);
    let aborted = after(&aborting, &[ended("n0", 1, None)]);
    assert_eq!(aborted.phase(), Phase::Aborted);
    assert_eq!(aborted.ended_at_ms, Some(9));
    assert!(matches!(aborted.after(&Event::Resumed), Err(TransitionError::Final { .. })));
}

#[test]
fn failed_preparation_halts_the_rollout_before_any_change() {
    let failure = Some("no space".to_owned());
    let start = Rollout::start(plan(2), "alice".to_owned(), 0);
    let unprepared = Event::PrepareReported { node: name("n1"), failure };
    let halted = after(&start, &[prepared("n0"), unprepared]);
    assert_eq!(halted.phase(), Phase::Halted { reason: "n1 failed: no space".to_owned() });
    let retried = after(&halted, &[retry("n1")]);
    assert_eq!(orders(&retried), [Decision::Prepare { node: name("n1") }]);
}

#[test]
fn retried_node_gets_a_lease_without_being_prepared_again() {
    let failed = after(&ready(1), &[granted("n0", 1), ended("n0", 1, Some("no disk"))]);
    let retried = after(&failed, &[retry("n0")]);
    assert_eq!(orders(&retried), [grant("n0", Purpose::Raise)]);
}

/// Three nodes: the first is upgraded, the second failed, the third is unchanged.
fn failed_in_the_middle() -> Rollout {
    let lease_by_lease =
        [granted("n0", 1), ended("n0", 1, None), granted("n1", 2), ended("n1", 2, Some("no disk"))];
    after(&ready(3), &lease_by_lease)
}

#[test]
fn failed_node_is_rolled_back_and_can_be_retried() {
    let ordered = after(&failed_in_the_middle(), &[rollback("n1")]);
    assert_eq!(ordered.phase(), Phase::RollingBack);
    assert_eq!(orders(&ordered), [grant("n1", Purpose::RollBack)]);
    assert!(ordered.after(&granted("n1", 3)).is_err(), "the node is due for a rollback, not an upgrade");
    let back = after(&ordered, &[granted_rollback("n1", 3), ended("n1", 3, None)]);
    let reason = "n1 was rolled back, but other nodes run v1.20.2".to_owned();
    assert_eq!(back.phase(), Phase::Halted { reason });
    assert!(orders(&back).is_empty(), "an operator must decide first");
    let again = after(&back, &[retry("n1"), granted("n1", 4), ended("n1", 4, None)]);
    assert_eq!(again.phase(), Phase::Running);
}

// Invariant: BACK-1
#[test]
fn cluster_is_rolled_back_from_the_last_node_to_the_first() {
    let mut back = after(&failed_in_the_middle(), &[ROLL_BACK_ALL]);
    for (node, token) in [("n1", 3), ("n0", 4)] {
        assert_eq!(orders(&back), [grant(node, Purpose::RollBack)]);
        assert!(!back.is_final());
        back = after(&back, &[granted_rollback(node, token), ended(node, token, None)]);
    }
    assert_eq!(back.phase(), Phase::RolledBack);
    assert_eq!(back.ended_at_ms, Some(9));
    assert!(matches!(back.after(&ROLL_BACK_ALL), Err(TransitionError::Final { .. })));
}

/// A rollout of three nodes with this failure policy. The first node is upgraded, and the second
/// node has failed at `step`.
fn failed_under(policy: OnFailure, step: &str) -> Rollout {
    let mut start = ready(3);
    start.change_plan(|plan| plan.policy.on_failure = policy);
    let began = reached(&start, "n1", 2, step);
    let events =
        [granted("n0", 1), ended("n0", 1, None), granted("n1", 2), began, ended("n1", 2, Some("no disk"))];
    after(&start, &events)
}

#[test]
fn rollout_halts_after_one_node_is_rolled_back_automatically() {
    let failed = failed_under(OnFailure::RollBackNode, "drain");
    assert_eq!(failed.phase(), Phase::RollingBack);
    assert_eq!(orders(&failed), [grant("n1", Purpose::RollBack)]);
    let back = after(&failed, &[granted_rollback("n1", 3), ended("n1", 3, None)]);
    let reason = "n1 was rolled back, but other nodes run v1.20.2. Cause: n1 failed: no disk".to_owned();
    assert_eq!(back.phase(), Phase::Halted { reason });
}

#[test]
fn whole_cluster_is_rolled_back_after_a_node_fails_if_the_policy_requires_it() {
    let failed = failed_under(OnFailure::RollBackCluster, "drain");
    let events =
        [granted_rollback("n1", 3), ended("n1", 3, None), granted_rollback("n0", 4), ended("n0", 4, None)];
    let back = after(&failed, &events);
    assert_eq!((back.phase(), back.answered.as_deref()), (Phase::RolledBack, Some("n1 failed: no disk")));
}

// Invariant: BACK-2
#[test]
fn failed_automatic_rollback_is_not_repeated() {
    let failed = failed_under(OnFailure::RollBackNode, "drain");
    let twice = after(&failed, &[granted_rollback("n1", 3), ended("n1", 3, Some("no files"))]);
    assert_eq!(twice.phase(), Phase::Halted { reason: "n1 failed: no files".to_owned() });
}

// Invariant: ETCD-3
#[test]
fn control_plane_is_not_rolled_back_after_an_etcd_minor_upgrade() {
    let mut start = ready(3);
    start.change_plan(|plan| {
        plan.policy.on_failure = OnFailure::RollBackNode;
        (plan.from_version, plan.to_version) = ("v1.21.1".parse().unwrap(), "v1.22.0".parse().unwrap());
    });
    let began = reached(&start, "n0", 1, "kubeadm-upgrade-apply");
    let failed = after(&start, &[granted("n0", 1), began, ended("n0", 1, Some("no disk"))]);
    assert_eq!(failed.phase(), Phase::Halted { reason: "n0 failed: no disk".to_owned() });
    let Err(TransitionError::NotToRollBack { why, .. }) = failed.after(&rollback("n0")) else { panic!() };
    assert!(why.contains("etcd") && why.contains("liftlock retry"), "{why}");
    // The first attempt may have started the new etcd. So a rollback stays impossible, even if the
    // second attempt fails before it runs kubeadm.
    let again = after(&failed, &[retry("n0"), granted("n0", 2)]);
    for failed_early in [again.clone(), after(&again, &[reached(&again, "n0", 2, "etcd-quorum-gate")])] {
        let failed = after(&failed_early, &[ended("n0", 2, Some("no disk"))]);
        assert_eq!(failed.phase(), Phase::Halted { reason: "n0 failed: no disk".to_owned() });
        assert!(failed.after(&rollback("n0")).is_err());
    }
}

// Invariant: HOST-7
#[test]
fn node_is_not_rolled_back_after_its_operating_system_was_replaced() {
    let mut plan = plan(2);
    plan.policy.on_failure = OnFailure::RollBackNode;
    for node in &mut plan.nodes {
        let command = ["/usr/local/sbin/replace-system".to_owned()];
        node.steps = under_lease(node.role, plan.to_version, &plan.policy, Some(&command));
    }
    let start = after(&fixtures::ready(plan), &[granted("n0", 1)]);
    let failed_at =
        |step: &str| after(&start, &[reached(&start, "n0", 1, step), ended("n0", 1, Some("no kubelet"))]);
    let replaced = failed_at("verify-node");
    assert_eq!(replaced.phase(), Phase::Halted { reason: "n0 failed: no kubelet".to_owned() });
    let Err(TransitionError::NotToRollBack { why, .. }) = replaced.after(&rollback("n0")) else { panic!() };
    assert!(why.contains("operating system of n0 was replaced") && why.contains("liftlock retry"), "{why}");
    let before = failed_at("redeploy");
    assert_eq!(
        before.phase(),
        Phase::RollingBack,
        "only the agent knows whether the command replaced the system"
    );
    let refused = [granted_rollback("n0", 2), ended("n0", 2, Some("the system was replaced")), retry("n0")];
    assert_eq!(orders(&after(&before, &refused)), [grant("n0", Purpose::Raise)], "no rollback can succeed");
    let why = "cannot roll back n0: its whole operating system was replaced";
    for (failure, purpose) in [(why, Purpose::Raise), ("no space", Purpose::RollBack)] {
        let refused = [granted_rollback("n0", 2), ended("n0", 2, Some(failure)), retry("n0")];
        assert_eq!(orders(&after(&failed_at("drain"), &refused)), [grant("n0", purpose)], "{failure}");
    }
}

// Invariant: BACK-4
#[test]
fn operator_cannot_pause_or_abort_a_rollback_that_is_running_normally() {
    let ordered = after(&failed_in_the_middle(), &[ROLL_BACK_ALL]);
    let leased = after(&ordered, &[granted_rollback("n1", 3)]);
    let half_way = after(&leased, &[ended("n1", 3, None)]);
    for rollout in [&ordered, &leased, &half_way] {
        for event in [Event::Paused, Event::Aborted { at_ms: 9 }] {
            let refused = rollout.after(&event).unwrap_err().to_string();
            assert!(refused.contains("must not stop halfway. Hint: `liftlock status --watch`"), "{refused}");
        }
        assert_eq!(rollout.accepted_orders(), AcceptedOrders::default());
    }
    let refused = leased.after(&ROLL_BACK_ALL).unwrap_err().to_string();
    let expected =
        "holds lease 3, so its agent may still be changing the node. Hint: Wait until the current rollback";
    assert!(refused.contains(expected), "{refused}");
}

// Invariant: BACK-4, CRASH-8
#[test]
fn rollback_can_be_aborted_if_the_next_node_is_unreachable() {
    let ordered = after(&failed_in_the_middle(), &[ROLL_BACK_ALL]);
    let lost = |rollout: &Rollout, lost: &str| rollout.rollback_is_stuck(|node| node.as_str() == lost);
    assert!(lost(&ordered, "n1") && !lost(&ordered, "n0"), "n1 is next");
    assert!(!lost(&after(&ordered, &[granted_rollback("n1", 3)]), "n1"), "it holds a lease");
    assert!(!lost(&failed_in_the_middle(), "n1"), "nothing is rolled back");
    let given_up = after(&ordered, &[Event::RollbackGivenUp { at_ms: 9 }]);
    assert_eq!((given_up.phase(), given_up.ended_at_ms), (Phase::Aborted, Some(9)));
}

#[test]
fn rollback_of_the_cluster_includes_a_node_that_waits_for_a_retry() {
    let paused = after(&failed_in_the_middle(), &[Event::Paused, retry("n1")]);
    let back = after(&paused, &[ROLL_BACK_ALL, granted_rollback("n1", 3), ended("n1", 3, None)]);
    assert!(!back.is_final(), "the first node is still upgraded");
    let back = after(&back, &[granted_rollback("n0", 4), ended("n0", 4, None)]);
    assert_eq!(back.phase(), Phase::RolledBack);
}

#[test]
fn rollback_is_not_complete_while_a_node_waits_for_a_retry() {
    let changed = after(&failed_in_the_middle(), &[ROLL_BACK_ALL, found("n2", 3)]);
    let events =
        [granted_rollback("n1", 4), ended("n1", 4, None), granted_rollback("n0", 5), ended("n0", 5, None)];
    let back = after(&changed, &events);
    assert!(matches!(back.phase(), Phase::Halted { .. }), "{:?}", back.phase());
    let again = after(&back, &[ROLL_BACK_ALL, granted_rollback("n2", 6), ended("n2", 6, None)]);
    assert_eq!(again.phase(), Phase::RolledBack);
}

// Invariant: BACK-1
#[test]
fn failed_rollback_is_retried_before_other_nodes_are_rolled_back() {
    let leased = after(&failed_in_the_middle(), &[ROLL_BACK_ALL, granted_rollback("n1", 3)]);
    let revoked = Event::HolderDismissed { node: name("n1"), token: FencingToken(3), at_ms: 9 };
    for failure in [ended("n1", 3, Some("no files")), revoked] {
        let retried = after(&leased, &[failure, retry("n1")]);
        assert_eq!(orders(&retried), [grant("n1", Purpose::RollBack)]);
        let back = after(&retried, &[granted_rollback("n1", 4), ended("n1", 4, None)]);
        assert_eq!(orders(&back), [grant("n0", Purpose::RollBack)]);
    }
}

#[test]
fn rolled_back_node_cannot_be_retried_during_a_cluster_rollback() {
    let failed = failed_under(OnFailure::RollBackCluster, "drain");
    let waits = after(&failed, &[granted_rollback("n1", 3), ended("n1", 3, None)]);
    let leased = after(&waits, &[granted_rollback("n0", 4)]);
    let halted = after(&leased, &[ended("n0", 4, Some("no files"))]);
    for rollout in [&waits, &leased, &halted] {
        let refused = rollout.after(&retry("n1")).unwrap_err().to_string();
        assert!(refused.contains("the rollback has not ended yet"), "{refused}");
    }
    let back = after(&halted, &[retry("n0"), granted_rollback("n0", 5), ended("n0", 5, None)]);
    assert_eq!((back.phase(), back.answered.as_deref()), (Phase::RolledBack, Some("n1 failed: no disk")));
}

#[test]
fn finished_rollout_refuses_a_rollback_and_suggests_another_command() {
    let raised = after(&ready(1), &[granted("n0", 1), ended("n0", 1, None)]);
    let aborted = after(&ready(1), &[Event::Aborted { at_ms: 5 }]);
    for (rollout, command) in [(raised, "`liftlock etcd restore --cluster`"), (aborted, "`liftlock status`")]
    {
        let refused = rollout.after(&ROLL_BACK_ALL).unwrap_err().to_string();
        // The refusal must not suggest `liftlock apply` with the earlier version, because that
        // would be a downgrade.
        assert!(refused.contains(command) && !refused.contains("liftlock apply"), "{refused}");
    }
}

#[test]
fn failed_rollback_halts_the_rollout_until_an_operator_decides() {
    let failed = after(
        &failed_in_the_middle(),
        &[ROLL_BACK_ALL, granted_rollback("n1", 3), ended("n1", 3, Some("no files"))],
    );
    assert_eq!(failed.phase(), Phase::Halted { reason: "n1 failed: no files".to_owned() });
    assert!(orders(&failed).is_empty());
    let again = after(&failed, &[ROLL_BACK_ALL]);
    assert_eq!(orders(&again), [grant("n1", Purpose::RollBack)]);
}

// Invariant: BACK-1
/// The rollback of a control plane is refused if a later node in the plan was changed and is not
/// rolled back yet. A rollback is also refused if the node was not changed, or while any node holds
/// a lease.
#[test]
fn invalid_rollback_is_refused_with_a_reason() {
    let failed = failed_in_the_middle();
    for (event, expected) in
        [(rollback("n0"), "n1 must be rolled back first"), (rollback("n2"), "nothing was changed")]
    {
        let refused = failed.after(&event).unwrap_err().to_string();
        assert!(refused.contains(expected), "{refused}");
    }
    let held = after(&ready(2), &[granted("n0", 1)]);
    let refused = held.after(&ROLL_BACK_ALL).unwrap_err().to_string();
    let expected = "holds lease 1, so its agent may still be changing the node. Hint: Run `liftlock pause`";
    assert!(refused.contains(expected), "{refused}");
    assert!(matches!(held.after(&rollback("n7")), Err(TransitionError::UnknownNode { .. })));
}

/// The error must not suggest `liftlock pause` if the rollout is already paused or is being
/// aborted.
#[test]
fn rollback_error_does_not_suggest_pausing_an_already_paused_rollout() {
    let held = after(&ready(2), &[granted("n0", 1)]);
    for (event, expected) in [
        (Event::Aborted { at_ms: 9 }, "the rollout to v1.20.2 is being aborted"),
        (
            Event::Paused,
            "holds lease 1, so its agent may still be changing the node. Hint: Wait until the lease ends",
        ),
    ] {
        let refused = after(&held, &[event]).after(&rollback("n0")).unwrap_err().to_string();
        assert!(refused.contains(expected) && !refused.contains("liftlock pause"), "{refused}");
    }
}

#[test]
fn second_rollback_of_the_same_node_is_refused() {
    let ordered = after(&failed_in_the_middle(), &[ROLL_BACK_ALL]);
    let back = after(&ordered, &[granted_rollback("n1", 3), ended("n1", 3, None)]);
    for (rollout, event, expected) in [
        (
            &ordered,
            rollback("n0"),
            "node n0 cannot be rolled back. Cause: its rollback was already requested",
        ),
        (
            &ordered,
            ROLL_BACK_ALL,
            "the cluster cannot be rolled back. Cause: its rollback was already requested",
        ),
        (&back, rollback("n1"), "it was already rolled back"),
    ] {
        let refused = rollout.after(&event).unwrap_err().to_string();
        assert!(refused.contains(expected), "{refused}");
    }
}

#[test]
fn retry_is_refused_if_the_node_holds_a_lease_or_is_unknown() {
    let running = after(&ready(1), &[granted("n0", 1)]);
    assert!(matches!(running.after(&retry("n0")), Err(TransitionError::NotFailed { .. })));
    assert!(matches!(running.after(&retry("n7")), Err(TransitionError::UnknownNode { .. })));
}

// Invariant: BACK-1
/// An agent reports a lease that the coordinator has no record of. That agent's node must then be
/// upgraded again or rolled back.
#[test]
fn node_counts_as_partly_upgraded_if_it_reports_a_lease_that_the_coordinator_lost() {
    let lost = after(&ready(2), &[granted("n0", 1), found("n1", 3)]);
    let raised = after(&lost, &[ended("n0", 1, None)]);
    assert_eq!(orders(&raised), [grant("n1", Purpose::Raise)]);
    let back = after(&lost, &[ended("n0", 1, Some("it broke")), ROLL_BACK_ALL]);
    assert_eq!(orders(&back), [grant("n1", Purpose::RollBack)], "a rollback starts with the last node");

    let known = after(&raised, &[granted("n1", 4), ended("n1", 4, None)]);
    assert_eq!(after(&known, &[found("n0", 2)]), known, "a final rollout does not change");
    assert_eq!(after(&lost, &[found("n0", 2)]), lost, "n0 is already known to be changed");
    assert!(matches!(lost.after(&found("n7", 2)), Err(TransitionError::UnknownNode { .. })));
}

/// Returns a rollout whose path has two stops. The rollout has not reached the first stop yet.
fn on_the_way(nodes: usize) -> Rollout {
    ready(nodes).with_path(PathProgress::first(&[plan(nodes)]))
}

/// A rollout that has upgraded every node to the first of two stops.
fn at_the_stop() -> Rollout {
    let raised = after(&on_the_way(1), &[granted("n0", 1), ended("n0", 1, None)]);
    assert_eq!((raised.phase(), raised.ended_at_ms), (Phase::BetweenStops, None));
    assert!(orders(&raised).is_empty(), "backups are kept until the path has ended");
    raised
}

#[test]
fn rollout_for_an_intermediate_version_ends_when_the_next_rollout_starts() {
    let continued = after(&at_the_stop(), &[Event::NextStopStarted { at_ms: 12 }]);
    assert_eq!((continued.phase(), continued.ended_at_ms), (Phase::Raised, Some(12)));
    assert!(matches!(
        continued.after(&Event::NextStopStarted { at_ms: 13 }),
        Err(TransitionError::Final { .. })
    ));
    assert_eq!(
        (continued.path.stops(), continued.path.following().stop, continued.path.following().onward.len()),
        (2, 2, 0)
    );
}

// Invariant: PATH-1
#[test]
fn next_stop_starts_only_after_every_node_is_upgraded() {
    let begins = Event::NextStopStarted { at_ms: 12 };
    let halted = Event::NextStopRefused { why: "w9 has joined".to_owned() };
    assert!(after(&on_the_way(1), &[granted("n0", 1)]).after(&begins).is_err());
    assert!(after(&at_the_stop(), &[Event::Paused]).after(&begins).is_err());
    assert!(after(&at_the_stop(), &[Event::Paused, Event::Resumed]).after(&begins).is_ok());
    let halted = after(&at_the_stop(), &[halted]);
    assert_eq!(halted.phase(), Phase::Halted { reason: "w9 has joined".to_owned() });
    assert!(halted.after(&begins).is_err());
    assert!(after(&halted, &[Event::Resumed]).after(&begins).is_ok(), "the next stop is checked again");
    assert_eq!(after(&halted, &[Event::Aborted { at_ms: 13 }]).phase(), Phase::Aborted);
    let last = after(&ready(1), &[granted("n0", 1), ended("n0", 1, None)]);
    assert!(last.after(&begins).is_err(), "there is no next stop");
}

#[test]
fn rollback_is_refused_once_every_node_runs_the_version_of_the_current_stop() {
    let refused = at_the_stop().after(&ROLL_BACK_ALL).unwrap_err().to_string();
    assert!(refused.contains("only an incomplete upgrade can be rolled back"), "{refused}");
    let failed = after(&on_the_way(1), &[granted("n0", 1), ended("n0", 1, Some("no disk"))]);
    let back = after(&failed, &[ROLL_BACK_ALL, granted_rollback("n0", 2), ended("n0", 2, None)]);
    assert_eq!(back.phase(), Phase::RolledBack, "the current stop is rolled back, and the path ends");
}

fn any_event() -> impl Strategy<Value = Event> {
    let node = prop::sample::select(vec!["n0", "n1", "n2", "n3"]);
    let failure = prop_oneof![Just(None), Just(Some("it broke"))];
    prop_oneof![
        4 => (node.clone(), failure.clone()).prop_map(|(node, failure)| Event::PrepareReported {
            node: name(node),
            failure: failure.map(str::to_owned)
        }),
        4 => (node.clone(), 0..9u64).prop_map(|(node, token)| granted(node, token)),
        4 => (node.clone(), 0..9u64, failure).prop_map(|(node, token, failure)| ended(node, token, failure)),
        1 => (node.clone(), 0..9u64).prop_map(|(node, token)| found(node, token)),
        2 => (node.clone(), 0..9u64).prop_map(|(node, token)| blocked(node, token)),
        1 => (node.clone(), 0..9u64).prop_map(|(node, token)| Event::HolderDismissed {
            node: name(node),
            token: FencingToken(token),
            at_ms: 9
        }),
        1 => node.clone().prop_map(|node| Event::NodeGone { node: name(node), at_ms: 9 }),
        1 => Just(Event::Paused),
        2 => Just(Event::Resumed),
        1 => Just(Event::Aborted { at_ms: 1 }),
        2 => node.clone().prop_map(retry),
        1 => prop::option::of(node.clone()).prop_map(|node| Event::RollbackOrdered { node: node.map(name) }),
        3 => (node, 0..9u64).prop_map(|(node, token)| granted_rollback(node, token)),
        1 => Just(Event::NextStopStarted { at_ms: 2 }),
        1 => Just(Event::NextStopRefused { why: "another plan".to_owned() }),
    ]
}

proptest! {
    // Invariant: LEASE-1
    /// After any sequence of events, at most one node holds a lease. The test also checks that a
    /// rollout's phase never changes after `is_final` has returned true.
    #[test]
    fn at_most_one_node_holds_a_lease_by_default(
        events in proptest::collection::vec(any_event(), 0..60), last_stop in any::<bool>(),
    ) {
        let start = Rollout::start(plan(3), "alice".to_owned(), 0);
        let mut rollout = if last_stop { start } else { start.with_path(PathProgress::first(&[plan(3)])) };
        for event in events {
            let was_final = rollout.is_final();
            let before = rollout.phase();
            if let Ok(next) = rollout.after(&event) {
                rollout = next;
            }
            let leased = rollout.nodes.iter().filter(|state| state.lease().is_some()).count();
            prop_assert!(leased <= 1);
            prop_assert!(!was_final || rollout.phase() == before);
            prop_assert!(rollout.dismissed.is_empty() || rollout.due(0).is_err(), "an operator must decide first");
            let grants = orders(&rollout).into_iter().filter(|d| matches!(d, Decision::Grant { .. })).count();
            prop_assert!(grants + leased <= 1);
        }
    }
}

#[test]
fn long_list_of_node_failures_is_shortened() {
    let failures = |count: usize| vec![format!("w1: {}", "é".repeat(1996)); count];
    assert_eq!(in_short(&failures(1)), failures(1)[0]);
    let many = in_short(&failures(40));
    assert!(many.len() < 4200 && many.ends_with("é. Also: 37 more nodes failed"), "{many}");
}

#[test]
fn automatic_rollback_works_if_an_earlier_rollout_upgraded_the_control_plane() {
    let mut workers_only = plan(3);
    workers_only.nodes.remove(0);
    workers_only.policy.on_failure = OnFailure::RollBackCluster;
    assert!(point_of_no_return::cluster_rollback_refusal(&workers_only).is_some());
    let events = [granted("n1", 1), ended("n1", 1, None), granted("n2", 2), ended("n2", 2, Some("no disk"))];
    let failed = after(&fixtures::ready(workers_only), &events);
    let events =
        [granted_rollback("n2", 3), ended("n2", 3, None), granted_rollback("n1", 4), ended("n1", 4, None)];
    assert_eq!(after(&failed, &events).phase(), Phase::RolledBack);
}
