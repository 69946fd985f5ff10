//! Makes a plan in which one machine replaces a node.
//!
//! The new node joins before the old node leaves, so that the cluster never has too few nodes. For
//! a control plane, this order is safe only if every etcd member is healthy. For example, adding a
//! fourth member increases the quorum from two to three. If the three old members are healthy, they
//! form a quorum even if the fourth fails. If one of them is dead, etcd has no quorum until the
//! fourth has started. So a dead member is removed before the new one is added
//! (<https://etcd.io/docs/v3.5/faq/#should-i-add-a-member-before-removing-an-unhealthy-member>).
//!
//! The old node's agent gets a lease to drain and reset that node. Removing the old node's etcd
//! member and Node object requires the administrator's credentials. So one of the remaining control
//! planes gets a separate lease to remove them.

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlannedNode, Policy, Replacement, Role};
use liftlock_proto::strategy::Part;
use liftlock_proto::version::KubernetesVersion;

use crate::cluster::{AgentReport, ClusterReport, ControlPlaneReport, Etcd, NodeReport};
use crate::lists::listed_or_none;
use crate::plan::external_etcd::has_external_etcd;
use crate::plan::gates::{self, cannot_join_on_cgroup_v1, etcd_alarm, not_ready};
use crate::plan::membership::Membership;
use crate::plan::pipeline::{self, planned_node, shared_option_rules};
use crate::plan::refusal::Refusal;
use crate::plan::seal::seal;
use crate::plan::sequence::{end_memberships, join, leave, prepare_to_join};
use crate::plan::situation::Situation;

/// The name of the gate that refuses to replace a node whose agent is disconnected. Such a node may
/// still run its pods. By accepting this gate, the operator confirms that the machine is
/// permanently off.
pub const NODE_IS_GONE: &str = gates::request::NODE_IS_GONE.name;

/// Makes a plan that replaces one node with another machine. The machine joins at the Kubernetes
/// version that the cluster runs.
///
/// # Errors
///
/// All closed gates that the operator did not accept.
pub fn plan(
    report: &ClusterReport,
    target: KubernetesVersion,
    Replacement { old, with }: &Replacement,
    policy: &Policy,
) -> Result<Plan, Vec<Refusal>> {
    let cluster = pipeline::cluster(&Situation::new(report, target), policy)?;
    let mut refusals = shared_option_rules(policy);
    refusals.extend(new_node(report, target, with, Some(old), policy));
    let Some(node) = report.nodes.get(old).filter(|node| node.object.is_some()) else {
        refusals.push(refusal!(
            &gates::request::NO_SUCH_NODE,
            "the cluster has no Node {old}. Hint: See `liftlock nodes`"
        ));
        return Err(refusals);
    };
    let agent = node.agent.as_ref().filter(|agent| agent.connected);
    // Whether the agent can drain and reset the node.
    let answers = agent.is_some_and(|agent| !agent.not_joined);
    if agent.is_none() {
        refusals.push(disconnected_refusal(old, node));
    }
    let leaving = std::slice::from_ref(old);
    refusals.extend(remaining_node_refusals(report, cluster, target, leaving));
    if node.is_control_plane() {
        refusals.extend(etcd(cluster, old, answers));
    }
    if report.coordinator_on.contains(old) {
        refusals.push(coordinator_refusal(old));
    }
    let actor = actor(report, &[old, with]).ok_or_else(|| {
        refusal!(
            &gates::request::NO_OTHER_CONTROL_PLANE,
            "no remaining control plane has both a connected agent and a working API server. Note: Liftlock \
             needs such a control plane to add {with} to the cluster and to remove {old}. Hint: See \
             `liftlock nodes`"
        )
    });
    refusals.extend(actor.clone().err());
    pipeline::admit(refusals, policy)?;
    let actor = actor.map_err(|refusal| vec![refusal])?;

    let role = if node.is_control_plane() { Role::ControlPlane } else { Role::Worker };
    let planned = |name: &NodeName, role, prepare, steps| {
        planned_node(name, report.agent(name), role, target, prepare, steps)
    };
    let new = planned(with, role, prepare_to_join(target), join(role, target, policy));
    let end = planned(actor, Role::ControlPlane, Vec::new(), end_memberships(leaving, role, answers));
    let nodes = if answers {
        vec![new, planned(old, role, Vec::new(), leave(role, policy)), end]
    } else if role.is_control_plane() || old == with {
        vec![end, new]
    } else {
        vec![new, end]
    };
    seal(target, target, nodes, policy, Vec::new())
}

/// The coordinator survives the reset of its node. But people switch a replaced machine off.
fn coordinator_refusal(old: &NodeName) -> Refusal {
    let gate = &gates::request::RUNS_COORDINATOR;
    refusal!(
        gate,
        "{old} runs Liftlock's coordinator, which does not move to the new machine. Note: Without its CA and \
         its database, every agent must enrol again, and no upgrade can be undone. Hint: First move it with \
         `liftlock backup` and `liftlock restore` (docs/guides/upkeep.md). Hint: If the machine stays on, \
         or a standby can take over, use --accept {}",
        gate.name
    )
    .acceptable_if(true)
}

/// The machines that have not joined any cluster and whose agents are connected.
pub(super) fn unjoined_machines(report: &ClusterReport) -> impl Iterator<Item = (&NodeName, &AgentReport)> {
    let agents = report.nodes.iter().filter_map(|(name, node)| Some((name, node.agent.as_ref()?)));
    agents.filter(|(_, agent)| agent.connected && agent.not_joined)
}

/// Returns the reason why the new machine cannot join the cluster, or `None` if it can join. `with`
/// is the name of the new machine. `old` is the node that it replaces, if there is one.
pub(super) fn new_node(
    report: &ClusterReport,
    version: KubernetesVersion,
    with: &NodeName,
    old: Option<&NodeName>,
    policy: &Policy,
) -> Option<Refusal> {
    let Some((_, agent)) = unjoined_machines(report).find(|(name, _)| *name == with) else {
        let others = listed_or_none(unjoined_machines(report).map(|(name, _)| name));
        let why = match report.agent(with) {
            None => format!(
                "{with} has no agent. Hint: Install kubeadm, kubelet, kubectl and liftlock-agent on {with}. \
                 Then run `liftlock token create --nodes {with}`, and run the printed command on {with}"
            ),
            Some(agent) if !agent.connected => format!(
                "{with}'s agent is not connected. Hint: To see why, run `journalctl -u liftlock-agent` on \
                 {with}"
            ),
            Some(_) => format!("{with} is already in a cluster. Hint: Choose another machine"),
        };
        return Some(refusal!(
            &gates::request::NO_FRESH_NODE,
            "{why}. Note: Spare machines that can join the cluster: {others}"
        ));
    };
    if report.object(with).is_some() && old != Some(with) {
        return Some(refusal!(
            &gates::request::NODE_NAME_TAKEN,
            "the new machine {with} cannot join the cluster, because an old Node still has the name \
             {with}. Hint: Choose a machine with another name. Hint: Or, if the new machine should replace \
             the old Node {with}, run `liftlock replace {with} --with {with}`"
        ));
    }
    if !agent.offered.contains(&version) {
        return Some(refusal!(
            &gates::VERSION_NOT_OFFERED,
            "{with}'s package repositories do not offer {version} of kubeadm, kubelet and kubectl. Note: A \
             new node must run the same version as the cluster. Hint: Add {} on that machine",
            agent.missing_repository(version)
        ));
    }
    cannot_join_on_cgroup_v1(with, agent, version, policy).map(|why| Refusal::of(&gates::CGROUP_V1, why))
}

/// Explains why the node `old` cannot be replaced while its agent is not connected.
fn disconnected_refusal(old: &NodeName, node: &NodeReport) -> Refusal {
    if node.object.as_ref().is_some_and(|object| object.ready) {
        return refusal!(
            &gates::AGENT_NOT_CONNECTED,
            "{old} cannot be drained and reset, because its agent is not connected. Note: The Node is \
             Ready, so the machine is still running. Hint: See `systemctl status liftlock-agent` on {old}"
        );
    }
    refusal!(
        &gates::request::NODE_IS_GONE,
        "Liftlock cannot tell whether {old} is powered off or only unreachable. Cause: {old} is not \
         Ready and its agent is not connected. Note: The node's pods may still be running. Hint: If the \
         machine is permanently powered off, confirm this with --accept {NODE_IS_GONE}"
    )
    .acceptable_if(true)
}

/// Before a replacement, checks the nodes that will stay in the cluster. Returns refusals if these
/// nodes have problems, or if the cluster does not run the version `target`.
pub(super) fn remaining_node_refusals(
    report: &ClusterReport,
    cluster: &ControlPlaneReport,
    target: KubernetesVersion,
    leaving: &[NodeName],
) -> Vec<Refusal> {
    let mut refusals = Vec::new();
    let present = cluster.kubeadm_config_version;
    if present != target {
        refusals.push(refusal!(
            &gates::request::VERSION,
            "a new node must run the same version as the cluster. Hint: Use {present} instead of {target}"
        ));
    }
    let address = |old: &NodeName| {
        let server = report.agent(old)?.findings.api_server.as_ref().ok()?;
        Some(server.address.clone()).filter(|address| !address.is_empty())
    };
    let stays = |name: &NodeName| !leaving.contains(name);
    for (name, node) in report.nodes.iter().filter(|(name, node)| stays(name) && node.object.is_some()) {
        if node.object.as_ref().is_some_and(|object| !object.ready) {
            refusals.push(Refusal::of(&gates::NODE_NOT_READY, not_ready(name)));
        }
        let Some(agent) = &node.agent else { continue };
        if let Some(version) = agent.control_plane_version.filter(|version| *version != present) {
            refusals.push(refusal!(
                &gates::request::CONTROL_PLANE_BEHIND,
                "an earlier upgrade is incomplete. Cause: the API server of {name} runs {version}, but the \
                 ConfigMap kubeadm-config says {present}. Hint: First complete the upgrade with `liftlock \
                 apply {}`",
                version.max(present)
            ));
        }
        let Ok(server) = &agent.findings.kubelet_api_server else { continue };
        if let Some(old) = leaving.iter().find(|old| address(old).as_ref() == Some(server)) {
            refusals.push(refusal!(
                &gates::request::WAY_IN,
                "the kubelet of {name} would lose its API connection when {old} leaves the cluster. \
                 Cause: the kubelet connects to {server}, the API server of {old}. Hint: First set `server` \
                 in /etc/kubernetes/kubelet.conf on {name} to the address of a load balancer. Then set \
                 `controlPlaneEndpoint` in the ConfigMap kubeadm-config to the same address"
            ));
        }
    }
    refusals
}

/// The etcd members that count as unhealthy: those that did not answer, and learners.
fn unhealthy_members(etcd: &Etcd) -> impl Iterator<Item = &str> {
    etcd.members
        .iter()
        .filter(|member| member.version.is_empty() || member.learner)
        .map(|member| member.name.as_str())
}

/// Checks that etcd is healthy enough for two changes: adding a new member, and removing the member
/// on the node `old`. Returns the refusals if etcd is not healthy enough. `answers` is true if the
/// agent on `old` is connected.
pub(super) fn etcd(cluster: &ControlPlaneReport, old: &NodeName, answers: bool) -> Vec<Refusal> {
    let ControlPlaneReport { etcd_members: members, etcd_healthy_members: healthy, .. } = *cluster;
    if has_external_etcd(cluster) {
        return vec![Refusal::of(
            &gates::EXTERNAL_ETCD,
            "Liftlock cannot replace a control plane in a cluster with an external etcd. Hint: Replace the \
             control plane by hand with kubeadm",
        )];
    }
    let known = match &cluster.findings.etcd {
        Ok(etcd) => etcd,
        Err(why) => {
            return vec![refusal!(
                &gates::QUORUM,
                "the state of the etcd members is unknown. Cause: {why}. Hint: See etcd's log in \
                 /var/log/pods/kube-system_etcd-… on each control plane"
            )];
        }
    };
    let mut refusals = Vec::new();
    for member in unhealthy_members(known).filter(|member| answers || *member != old.as_str()) {
        refusals.push(refusal!(
            &gates::QUORUM,
            "etcd's member {member} is not healthy. Note: With an unhealthy member, etcd could lose its \
             quorum when Liftlock adds or removes a member. Hint: To see the problem, run `{} endpoint \
             health --cluster`",
            known.etcdctl()
        ));
    }
    let quorum = members / 2 + 1;
    if !answers && healthy < quorum {
        refusals.push(refusal!(
            &gates::QUORUM,
            "only {healthy} of {members} etcd members are healthy, but {quorum} must be healthy before a \
             member can be removed. Hint: Repair the unhealthy members. Hint: Or restore etcd with the \
             commands that `liftlock etcd restore --cluster` prints"
        ));
    }
    refusals.extend(etcd_alarm(known).map(|why| Refusal::of(&gates::ETCD_ALARM, why)));
    refusals
}

/// Chooses the control plane that will remove Node objects and etcd members. Picks the first
/// control plane that is connected and can reach its API server. The nodes in `others_than` are
/// excluded.
pub(super) fn actor<'a>(report: &'a ClusterReport, others_than: &[&NodeName]) -> Option<&'a NodeName> {
    let can =
        |agent: &AgentReport| agent.connected && agent.control_plane && agent.control_plane_version.is_some();
    let mut stay =
        report.nodes.iter().filter(|(name, node)| !others_than.contains(name) && node.object.is_some());
    stay.find(|(_, node)| node.agent.as_ref().is_some_and(can)).map(|(name, _)| name)
}

/// Returns why a prepared node must wait for its lease, or `None` if it can start. Used only for
/// plans that replace nodes. The rollout continues as soon as the problem is solved.
pub fn closed_before(
    report: &ClusterReport,
    plan: &Plan,
    planned: &PlannedNode,
    membership: &Membership,
) -> Option<String> {
    let Some(cluster) = &report.cluster else {
        return Some(
            "no control plane can report the state of the cluster. Hint: See `liftlock nodes`".to_owned(),
        );
    };
    let unready = report.nodes.iter().find(|(name, node)| {
        // Ignore nodes that are joining or leaving, because their Node objects may not be Ready.
        !membership.includes(name) && node.object.as_ref().is_some_and(|object| !object.ready)
    });
    if let Some((name, _)) = unready {
        return Some(format!("{name} is not Ready"));
    }
    let closed = etcd_closed(cluster, plan, planned, membership)
        .or_else(|| servers_closed(report, planned, membership))
        .or_else(|| closed_before_retry(report, planned, membership));
    if closed.is_some() {
        return closed;
    }
    // An operator may have confirmed that an old machine is off. If its agent is still connected,
    // the machine is running, so wait. Do not check machines that get a lease in this plan: their
    // own steps verify that they have left the cluster.
    let back = |old: &&NodeName| {
        plan.nodes.iter().all(|node| node.name != **old)
            && report.agent(old).is_some_and(|agent| agent.connected && !agent.not_joined)
    };
    let back = membership.leaves.iter().find(back).filter(|_| planned.part() == Part::End);
    back.map(|old| {
        format!(
            "{old} is still running (its agent is connected). Note: The plan assumes that {old} is \
             permanently powered off. Hint: Power off {old}"
        )
    })
}

/// Checks whether an etcd member may be added or removed now. Returns `None` if so, and otherwise
/// the reason why not.
///
/// To add a member, all members must be healthy: an unhealthy member and a member that has not
/// started yet both count towards the size of the quorum, but cannot vote. To remove a member, only
/// the members that stay must be healthy.
fn etcd_closed(
    cluster: &ControlPlaneReport,
    plan: &Plan,
    planned: &PlannedNode,
    membership: &Membership,
) -> Option<String> {
    let changes_members = plan
        .nodes
        .iter()
        .any(|node| node.role.is_control_plane() && matches!(node.part(), Part::Join | Part::Leave));
    let etcd = match &cluster.findings.etcd {
        Ok(etcd) => etcd,
        Err(why) => {
            return changes_members
                .then(|| format!("the state of the etcd members is unknown. Cause: {why}"));
        }
    };
    let leaves = |member: &str| membership.leaves.iter().any(|old| member == old.as_str());
    let may_be_dead = |member: &str| planned.part() != Part::Join && leaves(member);
    if let Some(member) = unhealthy_members(etcd).find(|member| !may_be_dead(member)) {
        return Some(format!("etcd's member {member} is not healthy"));
    }
    (changes_members && !etcd.alarms.is_empty())
        .then(|| format!("etcd has raised an alarm ({})", etcd.alarms.join(", ")))
}

/// Returns the reason why a control plane cannot leave the cluster yet, or `None` if it can. It can
/// leave only when all remaining API servers are known to be ready.
fn servers_closed(report: &ClusterReport, planned: &PlannedNode, membership: &Membership) -> Option<String> {
    if !planned.role.is_control_plane() || planned.part() != Part::Leave {
        return None;
    }
    let mut stay =
        report.nodes.iter().filter(|(name, node)| !membership.is_departing(name) && node.object.is_some());
    stay.find_map(|(name, node)| {
        match &node.agent.as_ref().filter(|_| node.is_control_plane())?.findings.api_server {
            Ok(server) if server.unready.is_empty() => None,
            Ok(server) => Some(format!("the API server of {name} is not ready. Cause: {}", server.unready)),
            Err(why) => {
                Some(format!("it is unknown whether the API server of {name} is ready. Cause: {why}"))
            }
        }
    })
}

/// Checks that every new machine can take over pods from the old node (`planned`). If a machine
/// cannot, returns the reason.
///
/// Before the retry of a failed node, only this check runs. The other checks in [`closed_before`]
/// are skipped, because they could report problems that the failed node itself has caused.
pub fn closed_before_retry(
    report: &ClusterReport,
    planned: &PlannedNode,
    membership: &Membership,
) -> Option<String> {
    let moves_pods = matches!(planned.part(), Part::Empty | Part::Leave);
    let mut joins = membership.joins.iter().filter(|_| moves_pods);
    joins.find_map(|with| takes_no_pods(report, with, &planned.name))
}

/// Returns why the new machine `with` cannot take over the pods of the node `old`, or `None` if it
/// can.
pub fn takes_no_pods(report: &ClusterReport, with: &NodeName, old: &NodeName) -> Option<String> {
    let Some(new) = report.object(with) else { return lost(report, with) };
    if !new.ready {
        return Some(format!("{with} has joined the cluster but is not Ready"));
    }
    if new.unschedulable {
        return Some(format!(
            "{with} has joined the cluster but is cordoned, so it cannot take over the pods of {old}. \
             Hint: Run `kubectl uncordon {with}`"
        ));
    }
    // For a few seconds after a new Node becomes Ready, it still has the not-ready taint. Evicted
    // pods cannot move to the Node until this taint is gone.
    let keeps_away = new.tainted && report.object(old).is_some_and(|old| !old.tainted);
    keeps_away.then(|| {
        format!(
            "{with} cannot take over the pods of {old}, because {with} has a taint. Hint: Find the taint \
             with `kubectl describe node {with}`. If the taint does not disappear by itself, remove it with \
             `kubectl taint`. Note: kubeadm's control plane taint never disappears by itself"
        )
    })
}

/// Returns an error message if the Node of a newly joined machine was deleted. The machine then
/// cannot take pods. The Node does not come back by itself, because a kubelet registers its Node
/// only at startup (`registerWithAPIServer` in `kubelet_node_status.go`).
pub fn lost(report: &ClusterReport, with: &NodeName) -> Option<String> {
    report.object(with).is_none().then(|| {
        format!(
            "the Node object of {with} was deleted after {with} joined the cluster. Note: The old nodes \
             stay in the cluster until {with} can run pods. Hint: To create the Node again, run `systemctl \
             restart kubelet` on {with}"
        )
    })
}

#[cfg(test)]
mod tests;
