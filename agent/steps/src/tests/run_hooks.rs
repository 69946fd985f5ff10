//! Tests of the hooks that are defined in a node's own configuration.

use std::sync::Arc;

use liftlock_model::hook_program::{PROGRAM, configuration};
use liftlock_model::{Fault, Meanwhile, Twin};
use liftlock_proto::node_hooks::{NodeHook, NodeMoment};
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;

use super::harness::{End, FROM, Leased, TO, assert_contains_all, shape};

pub(super) const OUT: &str = "lb-out";
pub(super) const IN: &str = "lb-in";

/// Adds the hooks in `before` and `after` to the node's configuration and to the steps of its
/// lease.
pub(super) fn name(leased: &mut Leased, before: &[&str], after: &[&str]) {
    let names: Vec<&str> = before.iter().chain(after).copied().collect();
    leased.twin.world().hooks = Arc::new(configuration(&names));
    leased.meddle(|machine| {
        machine.disk.put("/etc/liftlock/agent.toml", "[hooks]", 0o600);
        machine.disk.put(PROGRAM, "#!", 0o755);
    });
    let step = |moment, names: &[&str]| {
        let hook = |name: &&str| NodeHook { name: (*name).to_owned(), timeout_seconds: 60 };
        Step::RunHooks { moment, hooks: names.iter().map(hook).collect(), from_version: FROM, version: TO }
    };
    let first = leased.position("seal-protected-paths");
    leased.steps.insert(first, step(NodeMoment::BeforeNode, before));
    leased.steps.push(step(NodeMoment::AfterNode, after));
}

fn worker(before: &[&str]) -> Leased {
    let twin = Twin::new(shape(1, 1));
    Leased::new(&twin, "cp1", Role::FirstControlPlane).carry_all();
    let mut leased = Leased::new(&twin, "w1", Role::Worker);
    name(&mut leased, before, &[IN]);
    leased.carry_until("run-hooks-before");
    leased
}

fn starts(leased: &Leased, hook: &str) -> usize {
    let changes = leased.changes();
    changes.iter().filter(|change| change.contains("start `/usr/bin/env") && change.contains(hook)).count()
}

#[test]
fn hook_environment_contains_only_the_variables_that_liftlock_sets() {
    let mut leased = worker(&[OUT]);
    assert_eq!(leased.carry(&leased.step("run-hooks-before")), End::Done);
    let changes = leased.changes();
    let call = changes.iter().find(|change| change.contains("/usr/bin/env")).unwrap();
    let variables = ["LIFTLOCK_MOMENT=before-node", "LIFTLOCK_NODE=w1", "LIFTLOCK_TO_VERSION=v1.31.2"];
    assert_contains_all(call, &["env -i PATH=/usr/local/sbin:", PROGRAM]);
    assert_contains_all(call, &variables);
}

// Invariant: HOOK-1
/// If only the agent crashes, the hook's process continues and is not started again.
#[test]
fn hook_is_rerun_after_a_power_cut_but_keeps_running_through_an_agent_crash() {
    for (fault, meanwhile, calls) in [
        (Fault::AgentDies, Meanwhile::StillRunning, 1),
        (Fault::AgentDies, Meanwhile::Ended, 1),
        (Fault::PowerFails, Meanwhile::StillRunning, 2),
    ] {
        let mut leased = worker(&[OUT]);
        let step = leased.step("run-hooks-before");
        // Inject the fault at the second change to the node. The first change is the start of the
        // hook's command. The second is the change that this command makes.
        leased.twin.inject(leased.node, 2, fault);
        assert_eq!(leased.carry(&step), End::Died, "{fault:?}");
        leased.restart(meanwhile);
        assert_eq!(leased.carry(&step), End::Done, "{fault:?}, {meanwhile:?}");
        assert_eq!(starts(&leased, OUT), calls, "{fault:?}, {meanwhile:?}: {:?}", leased.changes());
    }
}

#[test]
fn retrying_a_failed_hook_does_not_repeat_the_successful_hooks() {
    let mut leased = worker(&[OUT, "bad-one"]);
    let why = leased.fail("run-hooks-before");
    assert!(why.contains(&format!("`{PROGRAM} --fail` failed: exit status 1")), "{why}");
    assert_eq!((starts(&leased, OUT), starts(&leased, "--fail")), (1, 3), "{:?}", leased.changes());
    leased.lease_again(8);
    leased.fail("run-hooks-before");
    assert_eq!(starts(&leased, OUT), 1, "a later lease called it again");
}

// Invariant: HOOK-4
/// A hook is unsafe if users other than root can write to its program.
#[test]
fn unconfigured_or_unsafe_hook_is_refused() {
    let mut leased = worker(&[OUT]);
    leased.meddle(|machine| machine.disk.put(PROGRAM, "#!", 0o777));
    let why = leased.fail("run-hooks-before");
    assert_contains_all(&why, &["is writable by users other than root", "`liftlock retry w1`"]);
    leased.twin.world().hooks = Arc::default();
    let why = leased.fail("run-hooks-before");
    assert_contains_all(&why, &["no longer in this node's configuration", "[hooks.lb-out]"]);
}
