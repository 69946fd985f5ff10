//! Decides which nodes are drained and what happens if a drain is blocked. Refuses invalid settings
//! for both.

use std::collections::BTreeSet;

use liftlock_proto::blocked::{NodePolicy, ON_BLOCKED, OnBlocked};
use liftlock_proto::plan::{PlannedNode, Policy};
use liftlock_proto::step::Step;

use crate::lists::listed_or_none;
use crate::plan::gates;
use crate::plan::refusal::Refusal;
use crate::plan::selector::Selector;
use crate::plan::situation::{Candidate, Situation};

/// Decides what happens if the drain of `node` is blocked. The most specific setting wins, in this
/// order:
/// 1. the plan's setting for this node
/// 2. the Node's annotation
/// 3. the pool's setting
/// 4. the plan's setting for all workers
///
/// For a control plane, only the first of these applies, because other nodes depend on control
/// planes.
pub fn on_blocked(policy: &Policy, pool: Option<OnBlocked>, node: &Candidate<'_>) -> OnBlocked {
    let named = policy.workers.nodes.iter().find(|named| named.name == node.name.as_str());
    if node.control_plane() {
        return named.map_or_default(|named| named.on_blocked);
    }
    let annotated = || annotation(node).and_then(|value| value.parse().ok());
    named.map(|named| named.on_blocked).or_else(annotated).or(pool).unwrap_or(policy.on_blocked)
}

/// Whether the node's lease has a drain.
pub fn drains(node: &PlannedNode) -> bool {
    node.steps.iter().any(|step| matches!(step, Step::Drain { .. }))
}

/// Returns `steps` with the drain step's `on_blocked` set to `setting`. This field says what the
/// agent does if the drain is blocked.
pub fn with_on_blocked(mut steps: Vec<Step>, setting: OnBlocked) -> Vec<Step> {
    for step in &mut steps {
        if let Step::Drain { on_blocked, .. } = step {
            *on_blocked = setting;
        }
    }
    steps
}

/// Returns what the agent does if this node's drain is blocked. The setting comes from the node's
/// drain step.
pub fn on_blocked_of(node: &PlannedNode) -> OnBlocked {
    let setting = node.steps.iter().find_map(|step| match step {
        Step::Drain { on_blocked, .. } => Some(*on_blocked),
        _ => None,
    });
    setting.unwrap_or_default()
}

/// Checks the settings `onBlocked` and `noDrain`. Returns a refusal for each of these problems:
///
/// - A setting names an unknown node or one without a drain, or skips a control plane.
/// - A setting names the same node as an earlier setting.
/// - A Node's annotation `liftlock.dev/on-blocked` has an unknown value.
/// - `noDrain` names a node that is not a control plane.
pub(super) fn refusals(situation: &Situation<'_>, policy: &Policy) -> Vec<Refusal> {
    let (mut refusals, mut seen) = (Vec::new(), BTreeSet::new());
    for NodePolicy { name, on_blocked } in &policy.workers.nodes {
        let why = match situation.nodes().find(|node| node.name.as_str() == name) {
            _ if !seen.insert(name) => "is listed twice. Hint: Remove one of the two entries".to_owned(),
            Some(node) if policy.skips_drain(node.name) => {
                "is upgraded without a drain. Hint: Remove either this setting or --no-drain (`noDrain`)"
                    .to_owned()
            }
            Some(node) if !node.control_plane() || *on_blocked != OnBlocked::Skip => continue,
            Some(_) => {
                "is a control plane. Note: Liftlock never skips a control plane. Hint: Use `force`, or \
                 upgrade the node with --no-drain"
                    .to_owned()
            }
            None => format!(
                "is not a node of this cluster. Note: The cluster's nodes are {}",
                listed_or_none(situation.nodes().map(|node| node.name))
            ),
        };
        refusals
            .push(refusal!(&gates::ON_BLOCKED, "you set --on-blocked (`onBlocked`) for {name}, which {why}"));
    }
    let annotated = situation.to_raise().filter(|node| !node.control_plane()).filter_map(|node| {
        let why = annotation(node)?.parse::<OnBlocked>().err()?;
        Some((
            node.name,
            refusal!(
                &gates::ON_BLOCKED,
                "the Node {} has an invalid annotation {ON_BLOCKED}. Cause: {why}",
                node.name
            ),
        ))
    });
    refusals.extend(Refusal::joined(annotated));
    let control_planes = || situation.control_planes().map(|node| node.name.as_str());
    let others =
        policy.no_drain.iter().filter(|name| !control_planes().any(|known| known.eq_ignore_ascii_case(name)));
    refusals.extend(others.map(|name| {
        refusal!(
            &gates::request::DRAIN_OPTIONS,
            "--no-drain (`noDrain`) names \"{name}\", which is not a control plane. Note: The control planes are {}",
            listed_or_none(control_planes())
        )
    }));
    refusals
}

/// Refuses options for drains that are invalid or contradict each other.
pub(super) fn option_rules(policy: &Policy) -> Vec<Refusal> {
    let invalid = policy.wait_for_jobs.iter().filter_map(|text| text.parse::<Selector>().err());
    let invalid = invalid.map(|error| format!("--wait-for-jobs (`waitForJobs`) is invalid. Cause: {error}"));
    let conflicts = [
        (
            policy.plain_drain && (!policy.wait_for_jobs.is_empty() || policy.job_timeout_seconds.is_some()),
            "a plain drain does not wait for Jobs. Hint: Remove either --plain-drain (`plainDrain`), or \
             --wait-for-jobs (`waitForJobs`) and --job-timeout (`jobTimeoutSeconds`)",
        ),
        (
            policy.plain_drain && policy.new_pod_first,
            "a plain drain does not wait for new pods. Hint: Remove either --plain-drain (`plainDrain`) or \
             --new-pod-first (`newPodFirst`)",
        ),
        (
            policy.job_timeout_seconds == Some(0),
            "the time limit for Jobs is 0 s. Hint: Set --job-timeout to at least 1s",
        ),
        (
            policy.redeploy && !policy.no_drain.is_empty(),
            "a node must be drained before its operating system is replaced. Hint: Remove either --no-drain \
             (`noDrain`) or --redeploy",
        ),
    ];
    let conflicts = conflicts.into_iter().filter(|(found, _)| *found).map(|(_, why)| why.to_owned());
    invalid.chain(conflicts).map(|why| Refusal::of(&gates::request::DRAIN_OPTIONS, why)).collect()
}

fn annotation<'a>(node: &Candidate<'a>) -> Option<&'a str> {
    node.object().and_then(|object| object.on_blocked.as_deref())
}
