//! Tests of hooks. A node gets no lease until the hooks that run before its upgrade have succeeded.

use liftlock_core::rollout::hooks::{Hook, Hooks, Moment, Target};
use liftlock_document::UpgradePlan;

use super::*;

fn named(name: &str) -> Hook {
    Hook { target: Target::Name(name.to_owned()), timeout_seconds: 60 }
}

fn before_and_after() -> Hooks {
    Hooks { before_node: vec![named("before")], after_node: vec![named("after")], ..Hooks::default() }
}

fn after_the_plan() -> Hooks {
    Hooks { after_plan: vec![named("after")], ..Hooks::default() }
}

impl Coordinator {
    fn calling_hooks(self) -> Self {
        self.with(|keeper| keeper.with_hooks(["before", "after"].map(str::to_owned).into()))
    }

    /// Simulates the next hook call, and asserts that its description equals `wanted`. If `failure`
    /// is `None`, the hook succeeds. Otherwise the hook fails with that error.
    fn calls(&self, wanted: &str, failure: Option<&str>) {
        let order = self.keeper.wanted_hook().unwrap();
        assert_eq!(order.call.to_string(), wanted);
        assert!(self.keeper.hook_begins(&order).unwrap());
        self.keeper.hook_ended(&order, failure).unwrap();
    }
}

/// Creates a rollout that uses `hooks`. The rollout is ready for its first lease.
fn ready(hooks: Hooks) -> (Coordinator, Vec<Agent>) {
    let conduct = Conduct { hooks, ..Conduct::default() };
    prepared_with(Coordinator::new().calling_hooks(), &Policy::default(), &conduct)
}

/// The `afterNode` hooks of the previous node run first, then the `beforeNode` hooks of the next
/// node.
#[test]
fn next_lease_waits_until_all_due_hooks_have_run() {
    let (coordinator, mut agents) = ready(before_and_after());
    assert_eq!(agents[0].grants(), []);
    assert_eq!(
        coordinator.reason(),
        "the rollout waits for the hook `before` (which runs before the work on node cp1)"
    );
    coordinator.calls("the hook `before` (which runs before the work on node cp1)", None);
    assert_eq!(agents[0].grants().len(), 1);
    assert_eq!((coordinator.reason().as_str(), coordinator.keeper.wanted_hook()), ("", None));
    agents[0].ends(&coordinator, 1, "");
    assert_eq!(
        coordinator.reason(),
        "the rollout waits for the hook `after` (which runs after the work on node cp1)"
    );
    coordinator.calls("the hook `after` (which runs after the work on node cp1)", None);
    assert_eq!(agents[1].grants(), []);
    coordinator.calls("the hook `before` (which runs before the work on node cp2)", None);
    assert_eq!(agents[1].grants().len(), 1);
    let kinds = coordinator.kinds();
    let hooks: Vec<&str> = kinds.into_iter().filter(|kind| kind.starts_with("hook")).collect();
    assert_eq!(hooks, ["hook-began", "hook-succeeded"].repeat(3));
}

#[test]
fn next_node_waits_until_a_failed_hook_is_retried_successfully() {
    let (coordinator, mut agents) = ready(before_and_after());
    coordinator.calls("the hook `before` (which runs before the work on node cp1)", Some("exit status 7"));
    assert_eq!(agents[0].grants(), []);
    let reason = coordinator.reason();
    let failed =
        "the hook `before` (which runs before the work on node cp1) has failed. Cause: exit status 7";
    assert_has(&reason, &[failed, "every minute", "liftlock edit"]);
    assert_eq!(coordinator.keeper.wanted_hook(), None, "the hook is not called again at once");
    // After a failed call, the hook is retried only after a pause. Poll until the pause is over.
    // The test's clock advances each time it is read.
    let called_again = (0..200).find_map(|_| coordinator.keeper.wanted_hook()).unwrap();
    assert!(coordinator.keeper.hook_begins(&called_again).unwrap());
    assert!(!coordinator.keeper.hook_begins(&called_again).unwrap(), "the call has already started");
    assert_eq!(coordinator.reason(), reason, "a repeated call does not change the reason");
    coordinator.keeper.hook_ended(&called_again, None).unwrap();
    assert_eq!(agents[0].grants().len(), 1);
}

// Invariant: HOOK-1
#[test]
fn interrupted_hook_is_called_again_after_a_restart() {
    let (coordinator, _) = ready(before_and_after());
    let order = coordinator.keeper.wanted_hook().unwrap();
    assert!(coordinator.keeper.hook_begins(&order).unwrap());
    let coordinator = coordinator.restarted().calling_hooks();
    let mut agents = coordinator.connect_all();
    assert_eq!(agents[0].grants(), []);
    coordinator.calls("the hook `before` (which runs before the work on node cp1)", None);
    assert_eq!(agents[0].grants().len(), 1);
    let coordinator = coordinator.restarted().calling_hooks();
    let _agents = coordinator.connect_all();
    assert_eq!(coordinator.keeper.wanted_hook(), None, "a hook that succeeded is not called again");
}

// Invariant: HOOK-1
#[test]
fn coordinator_records_the_start_of_a_hook_before_it_calls_the_hook() {
    let (coordinator, _) = ready(before_and_after());
    let order = coordinator.keeper.wanted_hook().unwrap();
    coordinator.keeper.hook_begins(&order).unwrap();
    let saved = Saved::load(&coordinator.store.copy()).unwrap();
    let (_, rollout) = saved.newest().unwrap();
    let progress = &rollout.hooks[&Moment::BeforeNode("cp1".parse().unwrap())];
    assert_eq!(progress.last.as_ref().map(|run| (run.number, run.failure.clone())), Some((1, None)));
}

/// While the rollout is paused, the next node's hook is not called.
#[test]
fn paused_rollout_still_calls_the_after_node_hook_when_a_node_finishes() {
    let (coordinator, agents) = ready(before_and_after());
    coordinator.calls("the hook `before` (which runs before the work on node cp1)", None);
    coordinator.order(&Order::Pause);
    agents[0].ends(&coordinator, 1, "");
    coordinator.calls("the hook `after` (which runs after the work on node cp1)", None);
    assert_eq!(coordinator.keeper.wanted_hook(), None);
}

// Invariant: HOOK-4
#[test]
fn error_about_an_unknown_hook_lists_the_allowed_hooks() {
    let coordinator = Coordinator::new().calling_hooks();
    let _agents = coordinator.connect_all();
    let unknown = Hooks { after_plan: vec![named("before"), named("announce")], ..Hooks::default() };
    let pool = Hooks { before_pool: vec![named("before")], ..Hooks::default() };
    for (hooks, parts) in [
        (
            unknown,
            [
                "unknown-hook",
                "the hook `announce` in `spec.hooks.afterPlan[1]`",
                "The configured hooks are after, before",
            ],
        ),
        (pool, ["hooks-without-pools", "spec.hooks.beforePool", "Use `beforeNode`"]),
    ] {
        let conduct = Conduct { hooks, ..Conduct::default() };
        let refused = coordinator.keeper.plan_with_conduct(TARGET, &Policy::default(), &conduct).unwrap_err();
        assert_has(&format!("{}: {}", refused[0].rule, refused[0].message), &parts);
        assert!(coordinator.keeper.apply_with_conduct(&coordinator.plan(), &conduct, None, "alice").is_err());
    }
}

#[test]
fn rollout_continues_if_an_operator_removes_the_failed_hook() {
    let (coordinator, mut agents) = ready(before_and_after());
    coordinator.calls("the hook `before` (which runs before the work on node cp1)", Some("exit status 7"));
    let document = UpgradePlan::new(TARGET, Policy::default());
    coordinator.keeper.edit(&document, "alice").unwrap();
    assert_eq!(agents[0].grants().len(), 1);
}

// Invariant: HOOK-2
#[test]
fn new_plan_is_refused_until_the_hooks_of_the_previous_plan_have_finished() {
    for failure in [None, Some("exit status 7")] {
        let (coordinator, agents) = ready(after_the_plan());
        agents[0].ends(&coordinator, 1, "kubeadm broke");
        coordinator.order(&Order::Abort);
        assert!(coordinator.keeper.unfinished().is_some(), "followed documents wait too");
        let refused = |parts: &[&str]| assert_fails(coordinator.apply_path(&coordinator.plan()), parts);
        refused(&[
            "until the hooks of the previous rollout",
            "is waiting for the hook `after` (which runs at the end of the rollout)",
            "liftlock edit",
            "spec.hooks",
        ]);
        coordinator.calls("the hook `after` (which runs at the end of the rollout)", failure);
        if failure.is_some() {
            refused(&[
                "retries the hook `after` (which runs at the end of the rollout). Cause: exit status 7",
            ]);
            coordinator.keeper.edit(&UpgradePlan::new(TARGET, Policy::default()), "alice").unwrap();
        }
        assert_eq!((coordinator.keeper.wanted_hook(), coordinator.keeper.unfinished()), (None, None));
        coordinator.apply();
    }
}

#[test]
fn hook_runner_is_notified_when_a_hook_must_be_called() {
    let (coordinator, agents) = ready(before_and_after());
    coordinator.calls("the hook `before` (which runs before the work on node cp1)", None);
    let changes = coordinator.keeper.changes();
    assert!(!changes.has_changed().unwrap());
    agents[0].ends(&coordinator, 1, "");
    assert!(changes.has_changed().unwrap() && coordinator.keeper.wanted_hook().is_some());
}
