//! Tests the rules that apply to all steps. Each rule is tested on every kind of node.

use std::sync::Arc;
use std::time::Duration;

use liftlock_agent_engine::context::TimeSpent;
use liftlock_agent_engine::step::StepFailure;
use liftlock_agent_host::HostError;
use liftlock_agent_host::lease::Lease;
use liftlock_model::{Fault, Meanwhile, Picture};
use liftlock_proto::name::FencingToken;
use liftlock_testing::sample::Sample;

use super::harness::{End, Leased, one_of_each};

/// The faults that a lease must survive. The second value of each pair says whether the agent's
/// commands are still running when the agent restarts.
pub(super) const FAULTS: [(Fault, Meanwhile); 4] = [
    (Fault::Fails, Meanwhile::StillRunning),
    (Fault::AgentDies, Meanwhile::StillRunning),
    (Fault::AgentDies, Meanwhile::Ended),
    (Fault::PowerFails, Meanwhile::StillRunning),
];

/// The points at which the long tests inject faults.
pub(super) fn sample() -> Sample {
    Sample::one_in(11)
}

/// Checks that the node has not changed since `picture` was taken. `when` is for the error message.
pub(super) fn same(leased: &Leased, picture: &Picture, when: &str) {
    let differences = leased.picture().differences(picture);
    assert!(differences.is_empty(), "{when}:\n{}", differences.join("\n"));
}

/// Returns one copy of the simulated node for each step. Each copy has the node's state just before
/// that step. `leased` itself is not changed.
pub(super) fn before_each(leased: &Leased) -> Vec<Leased> {
    let mut leased = leased.fork();
    (0..leased.steps.len())
        .map(|index| {
            let before = leased.fork();
            assert_eq!(leased.carry(&leased.steps[index].clone()), End::Done);
            before
        })
        .collect()
}

#[test]
fn upgraded_node_is_uncordoned_and_its_packages_are_on_hold() {
    for (kind, mut leased) in one_of_each() {
        leased.carry_all();
        leased.picture();
        let world = leased.twin.world();
        let (node, machine) = (&world.cluster.nodes[leased.node], world.machine(leased.node).unwrap());
        assert!(node.ready && !node.unschedulable && node.cordoned_by.is_none(), "{kind}: {node:?}");
        assert_eq!(node.kubelet_version, super::harness::TO, "{kind}");
        for (name, package) in &machine.packages {
            assert!(package.held && package.configured, "{kind}: {name} {package:?}");
            assert_eq!(package.version, "1.31.2-1.1", "{kind}: {name}");
        }
        for (name, container) in &machine.containers {
            let tag = if name == "etcd" { ":3.5.15-0" } else { ":v1.31.2" };
            assert!(container.image.ends_with(tag), "{kind}: {name} runs {}", container.image);
        }
    }
}

/// Runs each step twice. The second run must not change anything.
pub(super) fn run_twice(kind: &str, mut leased: Leased) {
    for step in leased.steps.clone() {
        let when = format!("{kind}: {}", step.name());
        assert_eq!(leased.carry(&step), End::Done, "{when}");
        let once = leased.picture();
        // Skip `kubeadm-join`, because kubeadm refuses to join a second time without a reset.
        // Another test covers that step.
        if leased.captured.contains_key(step.name()) && step.name() != "kubeadm-join" {
            leased.run(&step).done().unwrap().unwrap();
            same(&leased, &once, &when);
            assert_eq!(leased.carry(&step), End::Done, "{when} after its second run");
        }
    }
}

// Invariant: CRASH-4
#[test]
fn every_step_can_run_twice() {
    for (kind, leased) in one_of_each() {
        run_twice(kind, leased);
    }
}

#[test]
fn completed_steps_do_not_run_again() {
    for (kind, mut leased) in one_of_each() {
        leased.carry_all();
        let changes = leased.changes();
        for step in leased.steps.clone() {
            // Skip `drain`. Its effect is gone, because the later step `restore-schedulability` has
            // uncordoned the node.
            if step.name() != "drain" {
                assert_eq!(leased.carry(&step), End::Done, "{kind}: {}", step.name());
            }
        }
        assert_eq!(leased.changes(), changes, "{kind}");
    }
}

// Invariant: CRASH-4
#[test]
fn every_step_can_safely_be_undone_twice() {
    for (kind, leased) in one_of_each() {
        let before = leased.picture();
        let mut leased = leased.fork();
        for last in 0..leased.steps.len() {
            let step = leased.steps[last].clone();
            assert_eq!(leased.carry(&step), End::Done);
            let when = format!("{kind}: from {}", step.name());
            let (once, twice) = (leased.fork(), leased.fork());
            assert_eq!(once.unwind_from(last), Ok(()), "{when}");
            same(&once, &before, &when);
            for step in twice.steps.iter().take(last + 1).rev() {
                assert_eq!(twice.undo(step), End::Done, "{kind}: {}", step.name());
                assert_eq!(twice.undo(step), End::Done, "{kind}: {} again", step.name());
            }
            same(&twice, &before, &when);
        }
    }
}

/// Runs the steps many times, with one fault per run. Each fault in `faults` is injected before
/// each change that the steps make to the node, if `sample` has that point.
///
/// After each run, calls the closure `then` with the interrupted node, the step's index and a
/// description of the fault.
pub(super) fn struck_everywhere(
    leased: &Leased,
    faults: &[(Fault, Meanwhile)],
    mut sample: Sample,
    mut then: impl FnMut(Leased, usize, &str),
) {
    for (index, before) in before_each(leased).iter().enumerate() {
        let step = before.steps[index].clone();
        for &(fault, meanwhile) in faults {
            for nth in sample.points() {
                let mut struck = before.fork();
                struck.twin.inject(struck.node, nth, fault);
                let end = struck.carry(&step);
                let Some(change) = struck.twin.struck() else {
                    assert!(nth == 1 || end == End::Done, "{}: {end:?}", step.name());
                    break;
                };
                assert!(nth < 1000, "{} never finishes", step.name());
                if fault != Fault::Fails {
                    assert_eq!(end, End::Died, "{}: {fault:?} before {change}", step.name());
                    struck.restart(meanwhile);
                }
                then(
                    struck,
                    index,
                    &format!("{fault:?}, {meanwhile:?}, before \"{change}\" in {}", step.name()),
                );
            }
        }
    }
}

/// Injects each fault at every possible point in the steps of a lease. Checks that the steps then
/// continue and reach the same result as without a fault. Returns the number of injected faults.
pub(super) fn continue_after_faults(kind: &str, leased: &Leased, sample: Sample) -> usize {
    let mut undisturbed = leased.fork();
    undisturbed.carry_all();
    let (ended, members) = (undisturbed.picture(), undisturbed.etcd_members());
    let mut strikes = 0;
    struck_everywhere(leased, &FAULTS, sample, |mut struck, index, fault| {
        assert_eq!(struck.carry_from(index), Ok(()), "{kind}: {fault}");
        same(&struck, &ended, &format!("{kind}: {fault}"));
        assert_eq!(struck.etcd_members(), members, "{kind}: {fault}");
        strikes += 1;
    });
    strikes
}

#[test]
fn node_upgrade_completes_after_a_fault_at_any_point() {
    for (kind, leased) in one_of_each() {
        let strikes = continue_after_faults(kind, &leased, sample());
        assert!(strikes > sample().share_of(100), "{kind}: only {strikes} faults struck");
    }
}

/// Checks that a new lease completes an interrupted upgrade. For each of the `faults`, interrupts
/// the upgrade, discards the saved state of the steps, and grants a new lease.
pub(super) fn retry_after_faults(kind: &str, leased: &Leased, faults: &[(Fault, Meanwhile)]) {
    let mut undisturbed = leased.fork();
    undisturbed.carry_all();
    let raised = undisturbed.picture();
    struck_everywhere(leased, faults, sample(), |mut struck, _, fault| {
        struck.captured.clear();
        struck.lease = Arc::new(Lease::new(FencingToken(8), Duration::MAX));
        assert_eq!(struck.carry_from(0), Ok(()), "{kind}: {fault}");
        same(&struck, &raised, &format!("{kind}: {fault}"));
    });
}

#[test]
fn new_lease_can_complete_an_interrupted_upgrade_even_if_the_old_journal_is_missing() {
    for (kind, leased) in &one_of_each() {
        retry_after_faults(kind, leased, &FAULTS[2..]);
    }
}

/// After each fault, undoes the interrupted step and the steps before it, and checks that the node
/// is as it was before the lease.
pub(super) fn undo_after_faults(kind: &str, leased: &Leased) {
    let before = leased.picture();
    struck_everywhere(leased, &FAULTS[1..], sample(), |struck, index, fault| {
        assert_eq!(struck.unwind_from(index), Ok(()), "{kind}: {fault}");
        same(&struck, &before, &format!("{kind}: {fault}"));
    });
}

#[test]
fn interrupted_steps_can_be_undone() {
    for (kind, leased) in &one_of_each() {
        undo_after_faults(kind, leased);
    }
}

/// Checks that an interrupted rollback can still finish. Repeats the rollback of the whole lease
/// many times, and injects a fault at a different point each time.
pub(super) fn interrupt_undo(kind: &str, leased: &Leased) {
    let before = leased.picture();
    let mut raised = leased.fork();
    raised.carry_all();
    interrupt_undo_of(kind, &raised, &before);
}

/// Like [`interrupt_undo`], for a node whose steps have run. Each rollback must lead to `before`.
pub(super) fn interrupt_undo_of(kind: &str, raised: &Leased, before: &Picture) {
    let last = raised.steps.len() - 1;
    let mut sample = sample();
    for (fault, meanwhile) in FAULTS {
        for nth in sample.points() {
            let unwound = raised.fork();
            unwound.twin.inject(unwound.node, nth, fault);
            let end = unwound.unwind_from(last);
            let Some(change) = unwound.twin.struck() else { break };
            let when = format!("{kind}: {fault:?}, {meanwhile:?}, before \"{change}\"");
            if let Err((index, end)) = end {
                if end == End::Died {
                    unwound.restart(meanwhile);
                }
                assert_eq!(unwound.unwind_from(index), Ok(()), "{when}");
            }
            same(&unwound, before, &when);
        }
    }
}

#[test]
fn interrupted_undo_completes_when_it_runs_again() {
    for (kind, leased) in &one_of_each() {
        interrupt_undo(kind, leased);
    }
}

// Invariant: BACKUP-1
#[test]
fn backup_is_complete_before_anything_else_on_the_node_changes() {
    for (kind, mut leased) in one_of_each() {
        leased.carry_all();
        let changes = leased.changes();
        let indexed = changes.iter().position(|change| change.ends_with("/index.json")).unwrap();
        for change in &changes[..indexed] {
            assert!(change.contains("/etc/kubernetes/tmp"), "{kind}: {change}");
        }
        assert!(changes[indexed + 1..].iter().any(|change| change.contains("unpack kubeadm")), "{kind}");
    }
}

/// Tests each step separately: makes the node lose its lease just before the step, then tries to
/// run the step and to undo it. Checks that neither attempt changes anything on the node.
pub(super) fn run_without_lease(kind: &str, leased: &Leased) {
    for (index, mut lost) in before_each(leased).into_iter().enumerate() {
        lost.lease.lose("a higher token was seen");
        let (step, changes) = (lost.steps[index].clone(), lost.changes());
        let when = format!("{kind}: {}", step.name());
        let end = lost.carry(&step);
        assert_eq!(lost.changes(), changes, "{when}");
        let refused = matches!(&end, End::Failed(why) if why.contains("has lost lease"));
        assert!(refused || end == End::Done, "{when}: {end:?}");
        if let Some(pre) = lost.captured.get(step.name()) {
            let cx = lost.context(&step);
            let undone = lost.twin.drive(lost.runner(&step).undo(&cx, pre)).done().unwrap();
            let refused = matches!(undone, Err(StepFailure::Host(HostError::LeaseLost(_))));
            // `kubeadm reset` can never be undone. So the test accepts any error from `undo` for
            // the step `kubeadm-reset`.
            let allowed = refused || undone.is_ok() || step.name() == "kubeadm-reset";
            assert!(allowed, "undo of {when}: {undone:?}");
            assert_eq!(lost.changes(), changes, "undo of {when}");
        }
    }
}

// Invariant: LEASE-4
#[test]
fn steps_change_nothing_without_a_lease() {
    for (kind, leased) in &one_of_each() {
        run_without_lease(kind, leased);
    }
}

#[test]
fn steps_report_how_long_they_ran_commands_waited_or_took_snapshots() {
    let (_, mut leased) = one_of_each().remove(0);
    let started = leased.twin.world().now();
    leased.carry_all();
    let all = leased.since(started);
    let [child, wait, snapshot] =
        [TimeSpent::Child, TimeSpent::Wait, TimeSpent::Snapshot].map(|on| leased.log.spent(on));
    let reported = child + wait + snapshot;
    assert!(child >= Duration::from_secs(2), "kubeadm");
    assert!(wait >= Duration::from_secs(5), "until Ready");
    assert!(all < reported + Duration::from_secs(1), "only {reported:?} of {all:?} were reported");
}
