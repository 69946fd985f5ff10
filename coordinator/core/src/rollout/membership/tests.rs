use std::collections::BTreeSet;

use liftlock_proto::name::FencingToken;
use liftlock_proto::plan::{Policy, Role};
use proptest::prelude::*;

use super::*;
use crate::fixtures::{
    after, ended, granted, granted_rollback, name, plan, planned, prepared, ready, retry, rollback, version,
};
use crate::plan::sequence::{drain_worker, join, keep_a_snapshot, leave};
use crate::rollout::{Event, Phase, Progress};

fn rollout(nodes: &[(&str, Role, Vec<Step>)]) -> Rollout {
    ready(plan(nodes.iter().map(|(node, role, steps)| planned(node, *role, steps.clone())).collect()))
}

fn joins() -> Vec<Step> {
    join(Role::Worker, version(31), &Policy::default())
}

/// A rollout that replaces the workers w1 and w2 with the new machines n1 and n2.
fn surge() -> Rollout {
    let leaves = || leave(Role::Worker, &Policy::default());
    let ends = end_memberships(&["w1", "w2"].map(name), Role::Worker, true);
    rollout(&[
        ("n1", Role::Worker, joins()),
        ("n2", Role::Worker, joins()),
        ("w1", Role::Worker, leaves()),
        ("w2", Role::Worker, leaves()),
        ("cp1", Role::ControlPlane, ends),
    ])
}

/// A blue-green rollout that moves the pods of w1 and w2 to the new machine n1. w1 and w2 are
/// drained but stay in the cluster.
fn blue_green() -> Rollout {
    let empties = || drain_worker(&Policy::default());
    rollout(&[
        ("cp1", Role::ControlPlane, keep_a_snapshot()),
        ("n1", Role::Worker, joins()),
        ("w1", Role::Worker, empties()),
        ("w2", Role::Worker, empties()),
    ])
}

fn due(rollout: &Rollout) -> Vec<(String, Purpose)> {
    let due = rollout.due(0).unwrap_or_default();
    due.into_iter().map(|(planned, purpose)| (planned.name.to_string(), purpose)).collect()
}

/// Grants the next lease, reports that the node has reached step number `index`, and ends the
/// lease. The lease fails if `failure` is set.
fn lease(rollout: &Rollout, failure: Option<&str>, index: u32) -> Rollout {
    let (node, purpose) = due(rollout).into_iter().next().unwrap();
    let token = rollout.nodes.iter().map(token_of).max().unwrap_or(0) + 1;
    let granted = match purpose {
        Purpose::Raise => granted(&node, token),
        Purpose::RollBack => granted_rollback(&node, token),
    };
    let (progress, ended) = (Progress { index, attempt: 1 }, ended(&node, token, failure));
    let reached = Event::StepReported { node: name(&node), token: FencingToken(token), progress };
    after(rollout, &[granted, reached, ended])
}

fn token_of(state: &NodeState) -> u64 {
    match state {
        NodeState::Raised { lease, .. }
        | NodeState::Failed { lease, .. }
        | NodeState::ToRetry { lease, .. }
        | NodeState::ToRollBack { lease, .. }
        | NodeState::RolledBack { lease, .. } => lease.token.0,
        _ => 0,
    }
}

fn after_leases(rollout: &Rollout, leases: usize) -> Rollout {
    (0..leases).fold(rollout.clone(), |rollout, _| lease(&rollout, None, 0))
}

fn back(rollout: &Rollout) -> Result<Rollout, TransitionError> {
    rollout.after(&Event::RollbackOrdered { node: None })
}

/// Runs the whole rollback, and returns the nodes in the order in which they got a lease.
fn way_back(mut rollout: Rollout) -> Vec<String> {
    let mut leased = Vec::new();
    while let Some((node, purpose)) = due(&rollout).into_iter().next() {
        assert_eq!(purpose, Purpose::RollBack);
        leased.push(node);
        rollout = lease(&rollout, None, 0);
    }
    assert_eq!(rollout.phase(), Phase::RolledBack);
    leased
}

#[test]
fn status_does_not_suggest_kubectl_delete_node_if_a_replacement_machine_is_offline() {
    let reason = surge().waits_for_absent(&BTreeSet::new(), |_| false, 0).unwrap();
    assert!(reason.starts_with("n1 is next") && !reason.contains("kubectl delete node"), "{reason}");
}

// Invariant: REPLACE-2
#[test]
fn new_machines_join_before_any_old_node_leaves() {
    let mut rollout = surge();
    let mut order = Vec::new();
    while let Some((node, _)) = due(&rollout).into_iter().next() {
        order.push(node);
        rollout = lease(&rollout, None, 0);
    }
    assert_eq!(order, ["n1", "n2", "w1", "w2", "cp1"]);
    assert_eq!(rollout.phase(), Phase::Raised);
}

// Invariant: REPLACE-3
#[test]
fn rollback_removes_a_newly_joined_machine_from_the_cluster() {
    let failed = lease(&after_leases(&surge(), 2), Some("blocked"), 1);
    assert_eq!(way_back(back(&failed).unwrap()), ["w1", "n2", "n1", "cp1"]);
    let (plan, joined) = (&failed.plan, &failed.plan.nodes[0]);
    let names = |steps: Vec<Step>| steps.iter().map(Step::name).collect::<Vec<_>>();
    let (steps, purpose) = under_lease(plan, joined, Purpose::RollBack);
    assert_eq!((names(steps), purpose), (vec!["drain", "kubeadm-reset"], Purpose::Raise));
    let (steps, _) = under_lease(plan, &plan.nodes[4], Purpose::RollBack);
    assert_eq!(steps, [Step::DeleteNode { node: name("n1"), also: vec![name("n2")] }]);
    let (_, purpose) = under_lease(plan, &plan.nodes[2], Purpose::RollBack);
    assert_eq!(purpose, Purpose::RollBack, "its agent uncordons it");
}

#[test]
fn retry_after_a_failed_rollback_continues_the_rollback() {
    let failed = lease(&after_leases(&surge(), 1), Some("no"), 3);
    let failed = lease(&back(&failed).unwrap(), Some("blocked"), 0);
    assert!(matches!(failed.phase(), Phase::Halted { .. }));
    assert_eq!(way_back(after(&failed, &[retry("n2")])), ["n2", "n1", "cp1"]);
}

// Invariant: REPLACE-3
#[test]
fn retry_is_refused_for_a_machine_that_a_rollback_removed_from_the_cluster() {
    let failed = lease(&after_leases(&surge(), 2), Some("blocked"), 0);
    let left = after_leases(&back(&failed).unwrap(), 3);
    assert!(left.after(&retry("n1")).is_err() && left.after(&retry("n2")).is_err());
    assert_eq!(way_back(left), ["cp1"]);
}

// Invariant: REPLACE-3
#[test]
fn rollback_is_refused_once_a_node_has_started_to_leave_the_cluster() {
    let reset = lease(&after_leases(&surge(), 2), Some("no"), 2);
    let why = back(&reset).unwrap_err().to_string();
    let expected = "the removal of w1 from the cluster has already started (step kubeadm-reset on w1)";
    assert!(why.contains(expected), "{why}");
    let retried = reset.after(&retry("w1")).unwrap();
    assert_eq!(due(&retried), [("w1".to_owned(), Purpose::Raise)]);
    assert!(back(&after_leases(&surge(), 3)).is_err());
}

/// If the drain of an old node has failed, this node can be rolled back individually. In contrast,
/// a new machine that has joined the cluster requires a rollback of the whole cluster.
#[test]
fn failed_drain_during_a_node_replacement_can_be_undone_without_a_cluster_rollback() {
    let failed = lease(&after_leases(&surge(), 2), Some("blocked"), 1);
    let alone = |node: &str| failed.after(&rollback(node));
    assert!(alone("n1").unwrap_err().to_string().contains("--cluster"));
    let opened = lease(&alone("w1").unwrap(), None, 0);
    assert!(matches!(opened.phase(), Phase::Halted { .. }), "an operator must decide about the others");
    assert_eq!(due(&opened), []);
}

#[test]
fn blue_green_rollback_uncordons_the_old_workers_before_it_removes_the_new_worker() {
    let mut emptied = after_leases(&blue_green(), 4);
    assert_eq!(emptied.phase(), Phase::Raised);
    emptied.path.onward = vec![crate::rollout::path_progress::Stop::of(&surge().plan)];
    assert_eq!(emptied.phase(), Phase::BetweenStops);
    assert!(emptied.new_nodes_soaking(9).is_some());
    assert!(emptied.new_nodes_soaking(9 + 600_000).is_none());
    assert_eq!(way_back(back(&emptied).unwrap()), ["w2", "w1", "n1", "cp1"]);
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Lease(Option<u32>),
    Retry(usize),
    RollBack(Option<usize>),
    Pause,
    Resume,
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => prop::option::weighted(0.3, 0_u32..5).prop_map(Action::Lease),
        2 => (0_usize..5).prop_map(Action::Retry),
        1 => prop::option::of(0_usize..5).prop_map(Action::RollBack),
        1 => Just(Action::Pause),
        1 => Just(Action::Resume),
    ]
}

proptest! {
    // Invariant: REPLACE-2
    /// The test checks two rules. A Node is deleted only after `kubeadm reset` has run on its
    /// machine. At least two workers run at all times.
    #[test]
    fn node_object_is_never_deleted_before_kubeadm_reset(
        green in any::<bool>(),
        actions in prop::collection::vec(action(), 0..40),
    ) {
        let mut rollout = if green { blue_green() } else { surge() };
        // `nodes` are the Nodes in the cluster, `running` are those with a working kubelet.
        let mut nodes: BTreeSet<String> = ["w1", "w2"].map(str::to_owned).into();
        let mut running = nodes.clone();
        for action in actions {
            let at = |index: usize| rollout.plan.nodes.get(index).map(|planned| planned.name.clone());
            match action {
                Action::Lease(failure) => {
                    let Some((node, purpose)) = due(&rollout).into_iter().next() else { continue };
                    let (planned, _) = rollout.node(&name(&node)).unwrap();
                    let (steps, _) = under_lease(&rollout.plan, planned, purpose);
                    let steps_started =
                        failure.map_or(steps.len(), |at| usize::try_from(at).unwrap() + 1).min(steps.len());
                    let undoes = purpose == Purpose::RollBack && steps == planned.steps;
                    for step in steps.iter().take(steps_started).filter(|_| !undoes) {
                        match step {
                            Step::KubeadmJoin { .. } => {
                                nodes.insert(node.clone());
                                running.insert(node.clone());
                            }
                            Step::KubeadmReset { .. } => {
                                running.remove(&node);
                                prop_assert!(running.len() >= 2, "{running:?}");
                            }
                            Step::DeleteNode { node, also } => {
                                for node in std::iter::once(node).chain(also) {
                                    prop_assert!(!running.contains(node.as_str()), "{node} is deleted but has not left");
                                    nodes.remove(node.as_str());
                                }
                            }
                            _ => {}
                        }
                    }
                    let index = u32::try_from(steps_started.saturating_sub(1)).unwrap();
                    rollout = lease(&rollout, failure.map(|_| "no"), index);
                }
                Action::Retry(index) => {
                    let Some(node) = at(index) else { continue };
                    rollout = rollout.after(&Event::Retried { node }).unwrap_or(rollout);
                    let all: Vec<Event> = rollout.plan.nodes.iter().map(|planned| prepared(planned.name.as_str())).collect();
                    rollout = after(&rollout, &all);
                }
                Action::RollBack(index) => {
                    let node = index.and_then(at);
                    rollout = rollout.after(&Event::RollbackOrdered { node }).unwrap_or(rollout);
                }
                Action::Pause => rollout = rollout.after(&Event::Paused).unwrap_or(rollout),
                Action::Resume => rollout = rollout.after(&Event::Resumed).unwrap_or(rollout),
            }
        }
        match rollout.phase() {
            Phase::RolledBack => {
                let before: BTreeSet<String> = ["w1", "w2"].map(str::to_owned).into();
                prop_assert_eq!(&nodes, &before);
                prop_assert_eq!(&running, &before);
            }
            Phase::Raised if !green => prop_assert_eq!(&nodes, &running),
            _ => {}
        }
    }
}
