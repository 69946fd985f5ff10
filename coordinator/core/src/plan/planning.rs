//! Plans an upgrade in place from the agents' reports, or lists every reason why no plan can be made.

use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::plan::{Plan, Policy};
use liftlock_proto::version::KubernetesVersion;

use crate::cluster::{ClusterReport, ControlPlaneReport, Redeploy};
use crate::plan::gates;
pub use crate::plan::pipeline::refuse_unknown_gates;
use crate::plan::pipeline::{self, Draft, in_order, planned_node};
use crate::plan::pools::Arrangement;
use crate::plan::refusal::Refusal;
pub use crate::plan::seal::is_sealed;
use crate::plan::seal::seal;
use crate::plan::sequence::{prepare, prepare_etcd, prepare_system, under_lease, upgrade_etcd};
use crate::plan::situation::{Candidate, Situation};

/// Makes the plan that upgrades this cluster to the target version.
///
/// The same inputs always give the same plan and the same hash.
///
/// # Errors
///
/// Returns a refusal for each closed gate that the operator has not accepted. The problem that
/// would block the upgrade first is listed first.
pub fn make_plan(
    report: &ClusterReport,
    target: KubernetesVersion,
    policy: &Policy,
) -> Result<Plan, Vec<Refusal>> {
    plan_for(&Situation::new(report, target), policy)
}

/// Makes the plan that upgrades the cluster to the target version in `situation`. Unlike
/// [`make_plan`], this function can leave some nodes at their current version.
///
/// # Errors
///
/// Returns the same errors as [`make_plan`].
pub fn plan_for(situation: &Situation<'_>, policy: &Policy) -> Result<Plan, Vec<Refusal>> {
    let (target, cluster) = (situation.target, pipeline::cluster(situation, policy)?);
    let mut refusals = version_rules(cluster, situation);
    // The gates advise how to prepare for the target version. That advice cannot help a downgrade.
    if target < cluster.kubeadm_config_version {
        return Err(refusals);
    }
    refusals.extend(pipeline::refusals(situation, policy));
    if policy.redeploy {
        let found = situation.to_raise().filter_map(|node| Some((node.name, replacement(node).err()?)));
        refusals.extend(Refusal::joined(found));
    }
    let raised = situation.to_raise().next().is_none() && cluster.kubeadm_config_version == target;
    if raised && refusals.iter().all(|refusal| refusal.acceptable) {
        return Err(vec![refusal!(
            &gates::NOTHING_TO_DO,
            "every node already runs {target}: there is nothing to upgrade"
        )]);
    }
    pipeline::admit(refusals, policy)?;
    arranged(situation, cluster, policy)
}

/// Makes the plan without checking any gate.
pub(super) fn arranged(
    situation: &Situation<'_>,
    cluster: &ControlPlaneReport,
    policy: &Policy,
) -> Result<Plan, Vec<Refusal>> {
    let (target, mut draft) = (situation.target, Draft::new(situation, policy));
    for (node, role) in draft.nodes_to_change() {
        let replacement = replacement(node).ok().filter(|_| policy.redeploy);
        let prepare = prepare(role, target).into_iter().chain(prepare_system(target, policy)).collect();
        draft.push(node, role, prepare, under_lease(role, target, policy, replacement));
    }
    draft.apply_addons();
    draft.seal(lowest_version(situation, cluster))
}

/// Makes the plan that upgrades every etcd member to `release`. The cluster keeps its Kubernetes
/// version.
///
/// # Errors
///
/// Returns every refusal that the operator has not accepted with `--accept`.
pub fn plan_for_etcd(
    situation: &Situation<'_>,
    release: EtcdRelease,
    policy: &Policy,
) -> Result<Plan, Vec<Refusal>> {
    let mut refusals = pipeline::closed_gates(situation, policy);
    // Refuse the plan if the agents do not report whether kubeadm-config pins the etcd version.
    // Such agents are too old to run the plan's steps.
    if let Some(Err(why)) = situation.cluster().map(|cluster| &cluster.findings.etcd_pin) {
        refusals.push(refusal!(
            &gates::ETCD_VERSION,
            "etcd must first be upgraded to {release}, but Liftlock cannot read etcd's version setting in \
             the ConfigMap kubeadm-config. Cause: {why}. Hint: If the control planes' agents are older than \
             the coordinator, upgrade these agents"
        ));
    }
    pipeline::admit(refusals, policy)?;
    let version = situation.target;
    let arrangement = Arrangement::of(situation, &policy.workers);
    let nodes = in_order(situation, &arrangement).into_iter().filter(|(node, _)| node.control_plane());
    let planned = nodes.map(|(node, role)| {
        let steps = upgrade_etcd(role, version, release, policy);
        planned_node(node.name, node.agent(), role, version, prepare_etcd(role, version, release), steps)
    });
    seal(version, version, planned.collect(), policy, Vec::new())
}

/// Returns the command that replaces a node's operating system. If the system cannot be replaced,
/// the error gives the reason.
fn replacement<'a>(node: &Candidate<'a>) -> Result<&'a [String], Refusal> {
    let name = node.name;
    match node.agent().and_then(|agent| agent.redeploy.as_ref()) {
        None => Err(refusal!(
            &gates::request::REDEPLOY_NOT_CONFIGURED,
            "--redeploy cannot replace the operating system of {name}, because the node's agent is not \
             configured for this. Hint: Add the section [redeploy] with the settings `command` and `store` \
             to /etc/liftlock/agent.toml on {name}. Then restart liftlock-agent. Hint: Or plan without \
             --redeploy"
        )),
        Some(Redeploy { refusal: Some(why), .. }) => Err(refusal!(
            &gates::request::REDEPLOY_REFUSED,
            "--redeploy cannot replace the operating system of {name}. Cause: {why}"
        )),
        Some(Redeploy { command, refusal: None }) => Ok(command),
    }
}

fn version_rules(cluster: &ControlPlaneReport, situation: &Situation<'_>) -> Vec<Refusal> {
    let (present, target) = (cluster.kubeadm_config_version, situation.target);
    let mut refusals = Vec::new();
    if target < present {
        refusals.push(refusal!(
            &gates::DOWNGRADE,
            "{target} is older than {present}, the cluster's current version. Note: kubeadm does not \
             support downgrades. Hint: Use {present} or later. `liftlock plan {present}` shows whether a node \
             is behind. Hint: To undo a rollout that has not ended, run `liftlock rollback`. Hint: To undo \
             the last upgrade after its end, run `liftlock undo`"
        ));
    } else if target.minor > present.minor + 1 {
        refusals.push(refusal!(
            &gates::request::SKIPPED_MINOR,
            "the upgrade from {present} to {target} would skip a minor version, which kubeadm does not \
             allow. Hint: Upgrade the cluster to {} first",
            KubernetesVersion::new(1, present.minor + 1, 0).minor_name()
        ));
    }
    if situation.control_planes().next().is_none() {
        refusals.push(Refusal::of(
            &gates::NO_CONTROL_PLANE,
            "Liftlock has found no control plane. Hint: Start liftlock-agent on the control planes. Then \
             check with `liftlock nodes`",
        ));
    }
    refusals
}

/// The version that the plan starts from. This is the version of the oldest kubelet or the version
/// in kubeadm-config, whichever is lower. If the plan upgrades a control plane, the workers'
/// kubelets are ignored, because a worker may be several minor versions behind.
fn lowest_version(situation: &Situation<'_>, cluster: &ControlPlaneReport) -> KubernetesVersion {
    let control_planes = situation.to_raise().any(Candidate::control_plane);
    let counts = |node: &&Candidate<'_>| !node.spared && (node.control_plane() || !control_planes);
    let kubelets = situation.nodes().filter(counts).filter_map(Candidate::kubelet_version);
    kubelets.fold(cluster.kubeadm_config_version, Ord::min)
}

#[cfg(test)]
mod tests;
