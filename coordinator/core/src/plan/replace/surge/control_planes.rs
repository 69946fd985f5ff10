//! Makes plans that replace control planes.
//!
//! A new control plane can join only at the Kubernetes version in kubeadm-config. The only way to
//! change that version is to run `kubeadm upgrade apply` on an existing control plane. So Liftlock
//! first upgrades all control planes in place, one minor version at a time. When they run the
//! target version, it replaces them one by one. The new etcd member joins first. The old member
//! leaves once every member is healthy.
//!
//! The policy lists all control planes that the cluster will have at the end. New machines join in
//! the order of this list. Any current control plane that is not on the list must leave. These
//! control planes leave in name order. If one of them runs the coordinator, it leaves last.

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, Policy};
use liftlock_proto::version::KubernetesVersion;

use super::plans;
use crate::cluster::ClusterReport;
use crate::lists::{counted, listed_or_none};
use crate::plan::gates;
use crate::plan::membership::Membership;
use crate::plan::refusal::Refusal;
use crate::plan::replace::replacement::unjoined_machines;
use crate::plan::strategy::replaces_control_planes;

/// Makes the plans that replace control planes with other machines, and returns them in order.
/// Returns no plans if the cluster already has the wanted control planes.
///
/// `report` describes the cluster after the upgrade. This function updates `report`, so that it
/// describes the cluster after the last replacement.
///
/// # Errors
///
/// Returns the refusals of all closed gates.
pub(in crate::plan) fn replacements(
    report: &mut ClusterReport,
    version: KubernetesVersion,
    policy: &Policy,
) -> Result<Vec<Plan>, Vec<Refusal>> {
    if !replaces_control_planes(policy) {
        return Ok(Vec::new());
    }
    let turns = turns(report, &policy.control_planes.nodes)?;
    plans(report, version, turns, policy)
}

/// Decides which machine replaces which control plane. Returns one element for each replacement.
fn turns(report: &ClusterReport, wanted: &[String]) -> Result<Vec<Membership>, Vec<Refusal>> {
    let members = report.nodes.iter().filter(|(_, node)| node.object.is_some() && node.is_control_plane());
    let there: Vec<&NodeName> = members.map(|(name, _)| name).collect();
    let machines: Vec<&NodeName> = unjoined_machines(report).map(|(name, _)| name).collect();
    let listed = listed_or_none(&there);
    let is_known = |name: &String| there.iter().chain(&machines).any(|one| one.as_str() == name);
    let unknown = wanted.iter().filter(|name| !is_known(name));
    let refusal = |name| {
        refusal!(
            &gates::request::NO_FRESH_NODE,
            "the setting `controlPlanes.nodes` lists {name}, which cannot join the cluster. Cause: {name} \
             has no connected agent, or is already in a cluster. Hint: List only current control planes \
             ({listed}) and spare machines (available: {})",
            listed_or_none(&machines)
        )
    };
    let mut refusals: Vec<Refusal> = unknown.map(refusal).collect();
    if wanted.len() != there.len() {
        refusals.push(refusal!(
            &gates::request::STRATEGY,
            "the setting `controlPlanes.nodes` lists {}, but the cluster has {} ({listed}). Hint: List \
             exactly {}, because a rollout cannot change the number of control planes",
            counted(wanted.len(), "name"),
            counted(there.len(), "control plane"),
            there.len()
        ));
    }
    if !refusals.is_empty() {
        return Err(refusals);
    }
    let mut leaves = there;
    leaves.retain(|name| !wanted.iter().any(|one| one == name.as_str()));
    leaves.sort_by_key(|name| (report.coordinator_on.contains(*name), name.as_str()));
    let joins = wanted.iter().filter_map(|name| machines.iter().find(|one| one.as_str() == name));
    let turn = |(join, leave): (&&NodeName, &NodeName)| Membership {
        joins: vec![NodeName::clone(join)],
        leaves: vec![leave.clone()],
        empties: Vec::new(),
    };
    Ok(joins.zip(leaves).map(turn).collect())
}

#[cfg(test)]
mod tests;
