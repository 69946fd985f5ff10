//! Tells the operator what a path means for the node on which the coordinator runs.

use liftlock_proto::step::Step;

use crate::cluster::ClusterReport;
use crate::plan::path::Path;

/// A note for the plan. `None` if no step stops that machine or takes it out of the cluster.
pub fn note(path: &Path, report: &ClusterReport) -> Option<String> {
    let nodes = path.plans().flat_map(|plan| &plan.nodes);
    nodes.filter(|node| report.coordinator_on.contains(&node.name)).find_map(|node| {
        let consequence = node.steps.iter().find_map(consequence)?;
        Some(format!("{} runs the coordinator. {consequence} Run `liftlock backup` first.", node.name))
    })
}

fn consequence(step: &Step) -> Option<&'static str> {
    match step {
        Step::Reboot { .. } => Some(
            "While this node reboots, Liftlock does not answer, unless a standby takes over. The rollout then \
             continues by itself. If the node does not come back, no notification says so.",
        ),
        Step::Redeploy { .. } => Some(
            "The rollout continues only if the node's new system starts the coordinator with its state, or if a \
             standby takes over.",
        ),
        Step::KubeadmReset { .. } => Some(
            "The node leaves the cluster, but the coordinator stays on its machine. Keep that machine on until you \
             have moved the coordinator.",
        ),
        _ => None,
    }
}
