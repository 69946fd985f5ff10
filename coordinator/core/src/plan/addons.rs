//! Decides which add-ons are applied at the end of an upgrade, and which node applies them.

use liftlock_proto::plan::{Plan, PlannedNode};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

use crate::cluster::Addons;
use crate::plan::situation::{Candidate, Situation};

/// Returns the name of the add-on set to apply. The function prefers a set whose name is the full
/// target version (`v1.31.2`). Otherwise it uses the set whose name is the minor version (`v1.31`).
/// Returns `None` if no control plane has either set, or if the plan upgrades no control plane.
pub fn set_of(situation: &Situation<'_>) -> Option<String> {
    let raises = situation.to_raise().any(Candidate::control_plane);
    let target = situation.target;
    let names = [target.to_string(), target.minor_name()];
    let there = |name: &String| situation.control_planes().any(|node| addons(node, name).is_some());
    names.into_iter().find(there).filter(|_| raises)
}

/// Returns the set of add-on manifests that a control plane has in the folder `name`, such as
/// `v1.20`.
pub fn addons<'a>(node: &Candidate<'a>, name: &str) -> Option<&'a Addons> {
    node.agent()?.findings.addons.as_ref().ok()?.get(name)
}

/// Adds the step that applies the add-ons. This step runs on the plan's last control plane, after
/// that node's other steps.
pub fn append(situation: &Situation<'_>, planned: &mut [PlannedNode]) {
    let Some(name) = set_of(situation) else { return };
    let Some(last) = planned.iter_mut().rev().find(|node| node.role.is_control_plane()) else { return };
    let candidate = situation.control_planes().find(|node| *node.name == last.name);
    if let Some(Addons::Whole { digest }) = candidate.and_then(|node| addons(node, &name)) {
        last.steps.push(Step::ApplyAddons { version: situation.target, digest: digest.clone() });
    }
}

/// Returns the node that applies this plan's add-ons, together with the version and the digest of
/// the add-ons.
pub fn applied_by(plan: &Plan) -> Option<(&PlannedNode, KubernetesVersion, &str)> {
    plan.nodes.iter().find_map(|node| {
        node.steps.iter().find_map(|step| match step {
            Step::ApplyAddons { version, digest } => Some((node, *version, digest.as_str())),
            _ => None,
        })
    })
}
