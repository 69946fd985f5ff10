use liftlock_proto::node_hooks::NodeHooks;

use super::*;
use crate::cluster::ClusterReport;
use crate::fixtures::{cluster_at, version};
use crate::plan::planning::make_plan;

fn policy() -> Policy {
    let hook = |name: &str| NodeHook { name: name.to_owned(), timeout_seconds: 60 };
    let node_hooks = NodeHooks { before: vec![hook("out"), hook("mute")], after: vec![hook("in")] };
    Policy { node_hooks, ..Policy::default() }
}

/// A cluster in which every node has the given hooks. Each pair is (hook name, why the hook cannot
/// run). The reason is `None` if the hook can run.
fn with(hooks: &[(&str, Option<&str>)]) -> ClusterReport {
    let mut report = cluster_at(19);
    for agent in report.nodes.values_mut().filter_map(|node| node.agent.as_mut()) {
        agent.hooks = hooks.iter().map(|(name, why)| ((*name).to_owned(), why.map(str::to_owned))).collect();
    }
    report
}

/// The `beforeNode` hooks run right after the backup. The `afterNode` hooks are the last step.
#[test]
fn node_hooks_run_right_after_the_backup_and_at_the_end_of_the_node_upgrade() {
    let plan =
        make_plan(&with(&[("out", None), ("mute", None), ("in", None)]), version(20), &policy()).unwrap();
    for node in &plan.nodes {
        let steps: Vec<&str> = node.steps.iter().map(Step::name).collect();
        let at = |wanted: &str| steps.iter().position(|step| *step == wanted).unwrap();
        assert_eq!(at("run-hooks-before"), at("back-up-node") + 1, "{steps:?}");
        assert!(at("run-hooks-before") < at("seal-protected-paths") && at("run-hooks-before") < at("drain"));
        assert_eq!(steps.last(), Some(&"run-hooks-after"), "{steps:?}");
    }
    let other = make_plan(&with(&[]), version(20), &Policy::default()).unwrap();
    assert!(
        other.nodes.iter().flat_map(|node| &node.steps).all(|step| !matches!(step, Step::RunHooks { .. }))
    );
    assert_ne!(plan.hash, other.hash, "hooks are part of the plan");
}

#[test]
fn hook_error_says_which_field_contains_the_hook() {
    let refused =
        make_plan(&with(&[("in", None), ("mute", Some("the program is missing"))]), version(20), &policy())
            .unwrap_err();
    let messages: Vec<String> = refused.iter().map(|one| format!("{}: {}", one.rule, one.message)).collect();
    for part in [
        "unknown-hook: the hook `out` in `spec.hooks.beforeNode` is not defined on cp1. Note: That node has \
         these hooks: in, mute",
        "hook-refused: the hook `mute` in `spec.hooks.beforeNode` cannot be run on cp1. Cause: the program \
         is missing. Note: The same applies to cp2, cp3, w1, w2",
    ] {
        assert!(messages.iter().any(|message| message.contains(part)), "{part}: {messages:?}");
    }
    assert_eq!(refused.len(), 2, "one for each hook: {messages:?}");
}
