//! Decides what happens if a worker cannot be drained, and refuses invalid settings for this case.

use std::collections::BTreeSet;

use liftlock_proto::blocked::{NodePolicy, ON_BLOCKED, OnBlocked};
use liftlock_proto::plan::{PlannedNode, Policy};
use liftlock_proto::step::Step;

use crate::lists::listed_or_none;
use crate::plan::gates;
use crate::plan::refusal::Refusal;
use crate::plan::situation::{Candidate, Situation};

/// Decides what happens if the drain of `node` is blocked. The most specific setting wins, in this
/// order:
/// 1. the plan's setting for this node
/// 2. the Node's annotation
/// 3. the pool's setting
/// 4. the plan's setting for all workers
///
/// For a control plane, the result is always [`OnBlocked::Pause`], because other nodes depend on
/// control planes.
pub fn on_blocked(policy: &Policy, pool: Option<OnBlocked>, node: &Candidate<'_>) -> OnBlocked {
    if node.control_plane() {
        return OnBlocked::Pause;
    }
    let named = policy.workers.nodes.iter().find(|named| named.name == node.name.as_str());
    let annotated = || annotation(node).and_then(|value| value.parse().ok());
    named.map(|named| named.on_blocked).or_else(annotated).or(pool).unwrap_or(policy.on_blocked)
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

/// Checks the `onBlocked` settings. Returns a refusal for each of these problems:
///
/// - A setting names an unknown node or a control plane.
/// - A setting names the same node as an earlier setting.
/// - A Node's annotation `liftlock.dev/on-blocked` has an unknown value.
pub(super) fn refusals(situation: &Situation<'_>, policy: &Policy) -> Vec<Refusal> {
    let (mut refusals, mut seen) = (Vec::new(), BTreeSet::new());
    for NodePolicy { name, .. } in &policy.workers.nodes {
        let why = match situation.nodes().find(|node| node.name.as_str() == name) {
            _ if !seen.insert(name) => "is listed twice. Hint: Remove one of the two entries".to_owned(),
            Some(node) if !node.control_plane() => continue,
            Some(_) => {
                "is a control plane. Hint: Set `onBlocked` only for workers, because Liftlock never skips a \
                 control plane or force-deletes its pods"
                    .to_owned()
            }
            None => {
                let workers = situation.nodes().filter(|node| !node.control_plane());
                format!(
                    "is not a node of this cluster. Note: The cluster's workers are {}",
                    listed_or_none(workers.map(|node| node.name))
                )
            }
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
    refusals
}

fn annotation<'a>(node: &Candidate<'a>) -> Option<&'a str> {
    node.object().and_then(|object| object.on_blocked.as_deref())
}
