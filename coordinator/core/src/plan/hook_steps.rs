//! Adds node hooks to each node's steps. Refuses a hook if a node cannot run it.

use liftlock_proto::node_hooks::{NodeHook, NodeMoment};
use liftlock_proto::plan::{PlannedNode, Policy};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

use crate::lists::listed_if_any;
use crate::plan::gates;
use crate::plan::refusal::Refusal;
use crate::plan::situation::{Candidate, Situation};

/// Adds the hooks to each node's steps. The `beforeNode` hooks run after the node's backup and
/// before any change. The `afterNode` hooks are the node's last step.
pub(super) fn insert(
    planned: &mut [PlannedNode],
    policy: &Policy,
    from_version: KubernetesVersion,
    version: KubernetesVersion,
) {
    let step = |moment, hooks: &[NodeHook]| {
        let hooks = hooks.to_vec();
        (!hooks.is_empty()).then_some(Step::RunHooks { moment, hooks, from_version, version })
    };
    for node in planned {
        if let Some(before) = step(NodeMoment::BeforeNode, &policy.node_hooks.before) {
            let backed_up = node.steps.iter().position(|step| matches!(step, Step::BackUpNode { .. }));
            node.steps.insert(backed_up.map_or(0, |position| position + 1), before);
        }
        node.steps.extend(step(NodeMoment::AfterNode, &policy.node_hooks.after));
    }
}

/// Checks the hooks on each node that the plan upgrades, and returns refusals for the hooks that
/// cannot run there.
pub(super) fn refusals(situation: &Situation<'_>, policy: &Policy) -> Vec<Refusal> {
    let lists = [("beforeNode", &policy.node_hooks.before), ("afterNode", &policy.node_hooks.after)];
    let mut refusals = Vec::new();
    for node in situation.to_raise() {
        for (field, hooks) in lists {
            refusals.extend(hooks.iter().filter_map(|hook| Some((node.name, refusal(node, field, hook)?))));
        }
    }
    Refusal::joined(refusals)
}

fn refusal(node: &Candidate<'_>, field: &str, NodeHook { name, .. }: &NodeHook) -> Option<Refusal> {
    // If the node has no agent, report nothing here. Another gate refuses such a node.
    let hooks = &node.agent()?.hooks;
    match hooks.get(name) {
        Some(None) => None,
        Some(Some(why)) => Some(refusal!(
            &gates::request::HOOK_REFUSED,
            "the hook `{name}` in `spec.hooks.{field}` cannot be run on {}. Cause: {why}",
            node.name
        )),
        None => {
            let allowed = listed_if_any(hooks.keys()).map_or_else(
                || "That node has no hooks".to_owned(),
                |names| format!("That node has these hooks: {names}"),
            );
            Some(refusal!(
                &gates::request::UNKNOWN_HOOK,
                "the hook `{name}` in `spec.hooks.{field}` is not defined on {}. Note: {allowed}. Hint: Add \
                 a section [hooks.{name}] with the hook's command to /etc/liftlock/agent.toml on that node. \
                 Then restart liftlock-agent",
                node.name
            ))
        }
    }
}

#[cfg(test)]
mod tests;
