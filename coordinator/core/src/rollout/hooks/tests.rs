use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::fixtures::{after, ended, granted, granted_rollback, name, pool, pooled, retry};
use crate::rollout::Event;
use crate::rollout::conduct::Conduct;

fn named(name: &str) -> Hook {
    Hook { target: Target::Name(name.to_owned()), timeout_seconds: 60 }
}

/// One hook for each of the six points: before and after the plan, before and after a pool, and
/// before and after a node.
fn one_each() -> Hooks {
    Hooks {
        before_plan: vec![named("bp")],
        after_plan: vec![named("ap")],
        before_pool: vec![named("bq")],
        after_pool: vec![named("aq")],
        before_node: vec![named("bn")],
        after_node: vec![named("an")],
    }
}

/// Returns a rollout with one control plane and two workers in the same pool. All nodes are
/// prepared.
fn ready(hooks: Hooks) -> Rollout {
    let nodes = ["n0", "n1@others", "n2@others"];
    pooled(&nodes, vec![pool("others", 2)], 0).with_conduct(Conduct { hooks, ..Conduct::default() })
}

fn began(call: &Call) -> Event {
    Event::HookBegan { moment: call.moment.clone(), target: call.hook.target.clone(), at_ms: 5 }
}

fn called(call: &Call, failure: Option<&str>) -> Event {
    let failure = failure.map(str::to_owned);
    Event::HookEnded { moment: call.moment.clone(), target: call.hook.target.clone(), failure, at_ms: 6 }
}

fn calls_well(rollout: &Rollout, call: &Call) -> Rollout {
    after(rollout, &[began(call), called(call, None)])
}

/// Calls every hook that must succeed before this node gets its lease, and returns the calls.
fn clear_the_way(mut rollout: Rollout, node: &str) -> (Rollout, Vec<String>) {
    let mut calls = Vec::new();
    while let Some(call) = rollout.hook_in_the_way(&name(node)) {
        calls.push(call.to_string());
        rollout = calls_well(&rollout, &call);
    }
    (rollout, calls)
}

#[test]
fn each_hook_is_called_once_and_in_order() {
    let mut rollout = ready(one_each());
    let mut all_calls = Vec::new();
    for (token, node) in [(1, "n0"), (2, "n1"), (3, "n2")] {
        let (clear, calls) = clear_the_way(rollout, node);
        all_calls.extend(calls);
        rollout = after(&clear, &[granted(node, token), ended(node, token, None)]);
    }
    assert_eq!((rollout.phase(), rollout.outcome()), (Phase::Raised, Some("raised")));
    while let Some(call) = rollout.hook_after() {
        all_calls.push(call.to_string());
        rollout = calls_well(&rollout, &call);
    }
    let all_calls: Vec<&str> = all_calls.iter().map(|call| call.strip_prefix("the hook ").unwrap()).collect();
    assert_eq!(
        all_calls,
        [
            "`bp` (which runs at the start of the rollout)",
            "`bn` (which runs before the work on node n0)",
            "`an` (which runs after the work on node n0)",
            "`bq` (which runs before the work on pool others)",
            "`bn` (which runs before the work on node n1)",
            "`an` (which runs after the work on node n1)",
            "`bn` (which runs before the work on node n2)",
            "`an` (which runs after the work on node n2)",
            "`aq` (which runs after the work on pool others)",
            "`ap` (which runs at the end of the rollout)",
        ]
    );
}

// Invariant: HOOK-1
#[test]
fn upgrade_of_a_node_waits_until_its_hook_succeeds() {
    let rollout = ready(Hooks { before_node: vec![named("bn")], ..Hooks::default() });
    let refused = rollout.after(&granted("n0", 1)).unwrap_err().to_string();
    assert!(
        refused.contains("the hook `bn` (which runs before the work on node n0) has not succeeded"),
        "{refused}"
    );
    let call = rollout.hook_in_the_way(&name("n0")).unwrap();
    let under_way = rollout.after(&began(&call)).unwrap();
    assert!(under_way.after(&granted("n0", 1)).is_err());
    let failed = under_way.after(&called(&call, Some("no"))).unwrap();
    assert!(failed.after(&granted("n0", 1)).is_err());
    let again = failed.hook_in_the_way(&name("n0")).unwrap();
    assert_eq!((again.failure(), again.last.as_ref().unwrap().number), (Some("no"), 1));
    assert!(calls_well(&failed, &again).after(&granted("n0", 1)).is_ok());
}

#[test]
fn message_shows_why_and_how_often_a_hook_failed() {
    let rollout = ready(Hooks { before_node: vec![named("bn")], ..Hooks::default() });
    let call = rollout.hook_in_the_way(&name("n0")).unwrap();
    assert_eq!(call.waiting(), "the rollout waits for the hook `bn` (which runs before the work on node n0)");
    let once = after(&rollout, &[began(&call), called(&call, Some("no"))]);
    let message = |rollout: &Rollout| rollout.hook_in_the_way(&name("n0")).unwrap().waiting();
    assert!(
        message(&once)
            .starts_with("the hook `bn` (which runs before the work on node n0) has failed. Cause: no."),
        "{}",
        message(&once)
    );
    let again = once.after(&began(&call)).unwrap();
    assert_eq!(message(&again), message(&once), "another call does not change the message");
    let cut_off = again.after(&began(&call)).unwrap();
    assert_eq!(message(&cut_off), message(&once), "neither does an interrupted call");
    let twice = cut_off.after(&called(&call, Some("never"))).unwrap();
    let expected = "the hook `bn` (which runs before the work on node n0) has failed 2 times. Cause: never.";
    assert!(message(&twice).starts_with(expected), "{}", message(&twice));
}

#[test]
fn interrupted_hook_is_called_again_before_the_next_hook() {
    let rollout = ready(Hooks { before_node: vec![named("a"), named("b")], ..Hooks::default() });
    let first = rollout.hook_in_the_way(&name("n0")).unwrap();
    let cut_off = rollout.after(&began(&first)).unwrap();
    let again = cut_off.hook_in_the_way(&name("n0")).unwrap();
    assert_eq!((again.hook.clone(), again.last.as_ref().unwrap().number), (first.hook, 1));
    let second = calls_well(&cut_off, &again).hook_in_the_way(&name("n0")).unwrap();
    assert_eq!(second.hook, named("b"));
    assert!(cut_off.after(&began(&second)).is_err(), "the first hook must succeed first");
}

#[test]
fn retries_and_rollbacks_do_not_wait_for_hooks() {
    let hooks = Hooks { before_node: vec![named("bn")], after_node: vec![named("an")], ..Hooks::default() };
    let (clear, _) = clear_the_way(ready(hooks), "n0");
    let failed = after(&clear, &[granted("n0", 1), ended("n0", 1, Some("kubeadm"))]);
    assert!(after(&failed, &[retry("n0")]).after(&granted("n0", 2)).is_ok());
    let back = after(&failed, &[Event::RollbackOrdered { node: None }]);
    assert_eq!((back.hook_after(), back.phase()), (None, Phase::RollingBack));
    assert!(back.after(&granted_rollback("n0", 2)).is_ok());
}

/// The `afterPlan` hook is called after an abort, but only if the rollout has already granted a
/// lease or called a hook.
#[test]
fn aborting_a_started_rollout_still_calls_the_afterplan_hook() {
    let hooks = Hooks { after_plan: vec![named("ap")], ..Hooks::default() };
    let untouched = ready(hooks.clone()).after(&Event::Aborted { at_ms: 9 }).unwrap();
    assert_eq!((untouched.phase(), untouched.hook_after()), (Phase::Aborted, None));
    let one = after(&ready(hooks), &[granted("n0", 1), ended("n0", 1, None)]);
    let aborted = one.after(&Event::Aborted { at_ms: 9 }).unwrap();
    assert_eq!(aborted.hook_after().map(|call| call.moment), Some(Moment::AfterPlan));
    assert_eq!(aborted.outcome(), Some("aborted"));
}

#[test]
fn failing_hook_is_not_retried_forever_after_the_rollout_ends() {
    let hooks = Hooks { after_node: vec![named("an")], after_plan: vec![named("ap")], ..Hooks::default() };
    let one = after(&ready(hooks), &[granted("n0", 1), ended("n0", 1, None)]);
    let mut rollout = one.after(&Event::Aborted { at_ms: 9 }).unwrap();
    for _ in 0..CALLS_AFTER_THE_END {
        let call = rollout.hook_after().unwrap();
        assert_eq!(call.hook, named("an"));
        rollout = after(&rollout, &[began(&call), called(&call, Some("no"))]);
    }
    assert_eq!(rollout.hook_after().unwrap().hook, named("ap"));
}

// Invariant: HOOK-2
#[test]
fn operator_can_cancel_a_pending_after_plan_hook_of_an_aborted_rollout() {
    let hooks = Hooks { after_plan: vec![named("ap")], ..Hooks::default() };
    let one = after(&ready(hooks), &[granted("n0", 1), ended("n0", 1, None)]);
    let aborted = one.after(&Event::Aborted { at_ms: 9 }).unwrap();
    let without = Event::Edited { conduct: Conduct::default() };
    let edited = aborted.after(&without).unwrap();
    assert_eq!((edited.hook_after(), edited.phase()), (None, Phase::Aborted));
    assert!(matches!(edited.after(&without), Err(TransitionError::Final { .. })));
}

#[test]
fn hook_added_during_a_rollout_is_not_called_retroactively() {
    let before = Hooks { after_node: vec![named("wrong")], ..Hooks::default() };
    let one = after(&ready(before), &[granted("n0", 1), ended("n0", 1, None)]);
    let call = one.hook_after().unwrap();
    let failed = after(&one, &[began(&call), called(&call, Some("no"))]);
    let edited =
        |hooks| failed.after(&Event::Edited { conduct: Conduct { hooks, ..Conduct::default() } }).unwrap();
    let right = edited(Hooks { after_node: vec![named("right")], ..Hooks::default() });
    assert_eq!(right.hook_after().map(|call| (call.hook, call.last)), Some((named("right"), None)));
    let none = edited(Hooks::default());
    assert_eq!(none.hook_in_the_way(&name("n1")), None, "no node waits for a removed hook");
    let conduct = Conduct { hooks: one_each(), ..Conduct::default() };
    let later = none.after(&Event::Edited { conduct }).unwrap();
    let (_, calls) = clear_the_way(later, "n1");
    assert_eq!(
        calls,
        [
            "the hook `bq` (which runs before the work on pool others)",
            "the hook `bn` (which runs before the work on node n1)"
        ],
        "no hook is called for a moment that has passed"
    );
}

// Invariant: HOOK-4
#[test]
fn only_the_host_of_a_hook_url_is_shown() {
    let shown = |url: &str| Target::Url(url.to_owned()).to_string();
    assert_eq!(shown("https://chat.example/T0/s3cret?token=s3cret"), "https://chat.example/…");
    assert_eq!(shown("https://chat.example:8443?s3cret"), "https://chat.example:8443/…");
    assert_eq!(shown("http://10.0.0.5"), "http://10.0.0.5");
}

#[test]
fn hook_moment_round_trips_through_text() {
    let moments = [
        Moment::BeforePlan,
        Moment::AfterPlan,
        Moment::BeforePool("gpu".to_owned()),
        Moment::AfterPool("gpu".to_owned()),
        Moment::BeforeNode("w1.example".parse().unwrap()),
        Moment::AfterNode("w1".parse().unwrap()),
    ];
    let keys: BTreeSet<String> = moments.iter().cloned().map(String::from).collect();
    assert_eq!(keys.len(), moments.len());
    for moment in moments {
        assert_eq!(String::from(moment.clone()).parse(), Ok(moment));
    }
    assert!("before-node:".parse::<Moment>().is_err() && "sometimes".parse::<Moment>().is_err());
}

proptest! {
    // Invariant: HOOK-1
    /// Checks two rules. A node gets its lease only after all hooks that precede its upgrade have
    /// succeeded. A successful hook is not called again. Both rules must hold even if hooks fail or
    /// the coordinator is interrupted repeatedly.
    #[test]
    fn no_hook_is_skipped_and_no_successful_hook_is_called_again(
        answers in proptest::collection::vec(0..3u8, 0..60)
    ) {
        let mut rollout = ready(one_each());
        let mut answers = answers.into_iter();
        let mut well = BTreeSet::new();
        for (token, node) in [(1, "n0"), (2, "n1"), (3, "n2")] {
            while let Some(call) = rollout.hook_in_the_way(&name(node)) {
                prop_assert!(rollout.after(&granted(node, token)).is_err());
                prop_assert!(!well.contains(&call.to_string()), "{call} again");
                rollout = rollout.after(&began(&call)).unwrap();
                match answers.next().unwrap_or(0) {
                    0 => {
                        rollout = rollout.after(&called(&call, None)).unwrap();
                        well.insert(call.to_string());
                    }
                    1 => rollout = rollout.after(&called(&call, Some("no"))).unwrap(),
                    // An interrupted call: its result is unknown.
                    _ => {}
                }
            }
            rollout = after(&rollout, &[granted(node, token), ended(node, token, None)]);
        }
        prop_assert_eq!(well.len(), 7);
    }
}
