//! Makes a plan from the agents' reports, or lists every reason why no plan can be made.

use liftlock_proto::argv;
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::name::{NodeName, PlanId};
use liftlock_proto::plan::{Plan, PlannedNode, Policy, Role};
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workers::PlannedPool;
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::cluster::{AgentReport, ClusterReport, ControlPlaneReport, Redeploy};
use crate::plan::addons;
use crate::plan::blocked;
use crate::plan::gates::{self, Causes, Gate};
use crate::plan::hook_steps;
use crate::plan::pools::{self, Arrangement};
use crate::plan::refusal::Refusal;
use crate::plan::sequence::{
    prepare, prepare_etcd, prepare_system, under_lease, upgrade_etcd, with_switched_repository, without_etcd,
};
use crate::plan::situation::{Candidate, Situation};
use crate::plan::strategy;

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
    let (target, mut causes) = (situation.target, Causes::new());
    let Some(cluster) = situation.cluster() else {
        // Without facts about the cluster, check only the gates that concern the individual
        // machines.
        let mut refusals: Vec<Refusal> =
            gates::all().flat_map(|gate| gate.on_machines(situation, policy, &mut causes)).collect();
        refusals.push(Refusal::no_report(situation.unreported()));
        return Err(refusals);
    };

    let mut refused = |gate: &Gate| gate.refusals(situation, policy, &mut causes);
    let mut refusals = policy_rules(situation, policy);
    refusals.extend(version_rules(cluster, situation));
    refusals.extend(hook_steps::refusals(situation, policy));
    // The gates advise how to prepare for the target version. That advice cannot help a downgrade.
    if target < cluster.kubeadm_config_version {
        return Err(refusals);
    }
    refusals.extend(gates::GATES.into_iter().flat_map(&mut refused));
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
    refusals.extend(refused(gates::LAST));
    refusals.retain(|refusal| !refusal.is_accepted(policy));
    if !refusals.is_empty() {
        return Err(refusals);
    }
    arranged(situation, cluster, policy)
}

/// Makes the plan without checking any gate.
pub(super) fn arranged(
    situation: &Situation<'_>,
    cluster: &ControlPlaneReport,
    policy: &Policy,
) -> Result<Plan, Vec<Refusal>> {
    let (target, arrangement) = (situation.target, Arrangement::of(situation, &policy.workers));
    let nodes = in_order(situation, &arrangement).into_iter().filter(|(node, _)| situation.raises(node));
    let planned = nodes.map(|(node, role)| {
        let replacement = replacement(node).ok().filter(|_| policy.redeploy);
        let steps =
            fitted(under_lease(role, target, policy, replacement), node, cluster, &arrangement, policy);
        let prepare = prepare(role, target).into_iter().chain(prepare_system(target, policy)).collect();
        let planned = planned_node(node.name, node.agent(), role, target, prepare, steps);
        PlannedNode { place: arrangement.place(node.name), ..planned }
    });
    let mut planned: Vec<PlannedNode> = planned.collect();
    addons::append(situation, &mut planned);
    let from_version = lowest_version(situation, cluster, &planned);
    hook_steps::insert(&mut planned, policy, from_version, target);
    seal(from_version, target, planned, policy, arrangement.pools)
}

/// Fits the steps to the node's own settings for drains, and to an external etcd.
pub(super) fn fitted(
    steps: Vec<Step>,
    node: &Candidate<'_>,
    cluster: &ControlPlaneReport,
    arrangement: &Arrangement<'_>,
    policy: &Policy,
) -> Vec<Step> {
    let on_blocked = blocked::on_blocked(policy, arrangement.on_blocked(node.name), node);
    let mut steps = blocked::with_on_blocked(steps, on_blocked);
    if policy.skips_drain(node.name) {
        steps.retain(|step| !matches!(step, Step::Drain { .. } | Step::RestoreSchedulability {}));
    }
    if gates::has_external_etcd(cluster) { without_etcd(steps) } else { steps }
}

/// All nodes with their roles, in upgrade order. Control planes come first. Workers follow, grouped
/// by pool. The first control plane gets the role `FirstControlPlane`, even if it is already
/// upgraded.
pub(super) fn in_order<'s, 'a>(
    situation: &'s Situation<'a>,
    arrangement: &Arrangement<'_>,
) -> Vec<(&'s Candidate<'a>, Role)> {
    let mut candidates: Vec<&Candidate<'_>> = situation.nodes().collect();
    candidates.sort_by_key(|candidate| arrangement.rank(candidate.name));
    let role = |(position, node): (usize, &'s Candidate<'a>)| match position {
        _ if !node.control_plane() => (node, Role::Worker),
        0 => (node, Role::FirstControlPlane),
        _ => (node, Role::ControlPlane),
    };
    candidates.into_iter().enumerate().map(role).collect()
}

/// Creates the plan's entry for a node. If the node has one package repository for each minor
/// version, the node's steps include a switch to the repository for `version`.
pub(super) fn planned_node(
    name: &NodeName,
    agent: Option<&AgentReport>,
    role: Role,
    version: KubernetesVersion,
    prepare: Vec<Step>,
    steps: Vec<Step>,
) -> PlannedNode {
    let packages = agent.map(|agent| agent.packages.clone()).unwrap_or_default();
    let steps = if packages.split_by_minor { with_switched_repository(steps, version) } else { steps };
    PlannedNode { name: name.clone(), role, prepare, steps, place: None, packages }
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
    let mut causes = Causes::new();
    let mut refusals: Vec<Refusal> =
        gates::GATES.into_iter().flat_map(|gate| gate.refusals(situation, policy, &mut causes)).collect();
    refusals.retain(|refusal| !refusal.is_accepted(policy));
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
    if !refusals.is_empty() {
        return Err(refusals);
    }
    let version = situation.target;
    let arrangement = Arrangement::of(situation, &policy.workers);
    let nodes = in_order(situation, &arrangement).into_iter().filter(|(node, _)| node.control_plane());
    let planned = nodes.map(|(node, role)| {
        let steps = upgrade_etcd(role, version, release, policy);
        planned_node(node.name, node.agent(), role, version, prepare_etcd(role, version, release), steps)
    });
    seal(version, version, planned.collect(), policy, Vec::new())
}

/// Whether the plan's hash and ID match its content. This check ensures that a plan cannot be
/// started if it was changed in transit.
pub fn is_sealed(plan: &Plan) -> bool {
    seal(plan.from_version, plan.to_version, plan.nodes.clone(), &plan.policy, plan.pools.clone())
        .is_ok_and(|sealed| sealed.hash == plan.hash && sealed.id == plan.id)
}

/// Makes a plan and computes its hash from everything that the plan contains.
pub(crate) fn seal(
    from_version: KubernetesVersion,
    to_version: KubernetesVersion,
    nodes: Vec<PlannedNode>,
    policy: &Policy,
    pools: Vec<PlannedPool>,
) -> Result<Plan, Vec<Refusal>> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Content<'a> {
        from_version: KubernetesVersion,
        to_version: KubernetesVersion,
        nodes: &'a [PlannedNode],
        policy: &'a Policy,
        #[serde(skip_serializing_if = "<[PlannedPool]>::is_empty")]
        pools: &'a [PlannedPool],
    }
    let unreadable = |error: String| {
        vec![refusal!(
            &gates::request::UNREADABLE_PLAN,
            "internal error in Liftlock: cannot compute the plan's ID. Cause: {error}. Hint: Please report \
             this error"
        )]
    };
    let content = Content { from_version, to_version, nodes: &nodes, policy, pools: &pools };
    let json = serde_json::to_vec(&content).map_err(|error| unreadable(error.to_string()))?;
    let hash = format!("{:x}", Sha256::digest(json));
    let id = PlanId::of_hash(&hash).map_err(|error| unreadable(error.to_string()))?;
    Ok(Plan { id, hash, from_version, to_version, nodes, policy: policy.clone(), pools })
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

/// Refuses options that are invalid, or that do not fit the cluster.
pub(super) fn policy_rules(situation: &Situation<'_>, policy: &Policy) -> Vec<Refusal> {
    let mut refusals = shared_option_rules(policy);
    refusals.extend(refuse_unknown_gates(policy));
    refusals.extend(pools::policy_rules(policy));
    refusals.extend(strategy::policy_rules(policy));
    refusals.extend(pools::cluster_rules(situation, policy));
    refusals.extend(blocked::refusals(situation, policy));
    refusals.extend(gates::maintenance::refusals(situation, policy));
    refusals
}

/// Refuses invalid values of the options that upgrades and replacements share.
pub(super) fn shared_option_rules(policy: &Policy) -> Vec<Refusal> {
    let mut refusals: Vec<Refusal> = policy
        .ignore_preflight_errors
        .iter()
        .filter(|name| !argv::preflight_check_name(name))
        .map(|name| {
            refusal!(
                &gates::request::PREFLIGHT_NAME,
                "\"{name}\" is not the name of a kubeadm preflight check. Hint: Copy the name from \
                 kubeadm's error, such as CoreDNSMigration"
            )
        })
        .collect();
    refusals.extend(blocked::option_rules(policy));
    if policy.drain_timeout_seconds == 0 {
        refusals.push(Refusal::of(
            &gates::request::DRAIN_TIMEOUT,
            "the drain timeout is 0 s, so every drain would time out. Hint: Set --drain-timeout to at least \
             1s",
        ));
    }
    refusals
}

/// Returns a refusal for each invalid name in `policy.accepted`. Only the names of gates that an
/// operator may accept are valid.
pub fn refuse_unknown_gates(policy: &Policy) -> impl Iterator<Item = Refusal> {
    let acceptable: Vec<&str> = gates::acceptable_names().collect();
    let is_known = |name: &str| acceptable.iter().any(|gate| gate.eq_ignore_ascii_case(name));
    let unknown: Vec<&String> = policy.accepted.iter().filter(|name| !is_known(name)).collect();
    unknown.into_iter().map(move |name| {
        refusal!(
            &gates::request::UNKNOWN_CONSENT,
            "\"{name}\" is not a gate that can be accepted: {}",
            gates::suggestion(name, &acceptable)
        )
    })
}

fn version_rules(cluster: &ControlPlaneReport, situation: &Situation<'_>) -> Vec<Refusal> {
    let (present, target) = (cluster.kubeadm_config_version, situation.target);
    let mut refusals = Vec::new();
    if target < present {
        refusals.push(refusal!(
            &gates::DOWNGRADE,
            "{target} is older than {present}, the cluster's current version. Note: kubeadm does not \
             support downgrades. Hint: Use {present} or later. Hint: To undo a rollout that has not ended, \
             run `liftlock rollback`. Hint: To undo the last upgrade after its end, run `liftlock undo`"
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
fn lowest_version(
    situation: &Situation<'_>,
    cluster: &ControlPlaneReport,
    planned: &[PlannedNode],
) -> KubernetesVersion {
    let control_planes = planned.iter().any(|node| node.role.is_control_plane());
    let counts = |node: &&Candidate<'_>| !node.spared && (node.control_plane() || !control_planes);
    let kubelets = situation.nodes().filter(counts).filter_map(Candidate::kubelet_version);
    kubelets.fold(cluster.kubeadm_config_version, Ord::min)
}

#[cfg(test)]
mod tests;
