//! Makes plans that replace workers: new machines join at the target version, and the old workers
//! leave. [`control_planes`] makes the plans that replace control planes.
//!
//! First, the control planes are upgraded in place, stop by stop, while the workers keep their
//! version. The path is refused if the workers' kubelets would fall too far behind the control
//! planes.
//!
//! The path then continues with plans at the target version. In each plan, some machines join and
//! the same number of workers leave. The path specifies in advance which machine replaces which
//! worker:
//!
//! - Workers leave in the order in which an in-place upgrade would upgrade them.
//! - Machines join in the order in which the operator has listed them. If there is no such list,
//!   they are sorted by name.
//! - The machine of a replaced worker may join again to replace the next worker.
//!
//! With [`Strategy::BlueGreen`], the replacement consists of exactly two plans, with a soak time
//! between them. In the first plan, all machines join and all pods move to them. In the second
//! plan, all old workers leave. Until the old workers leave, everything can be rolled back.

use std::collections::{BTreeSet, VecDeque};

use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlannedNode, Policy, Role};
use liftlock_proto::strategy::Strategy;
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workers::{Share, Workers};

use crate::cluster::{ClusterReport, NodeObject, NodeReport};
use crate::lists::{listed, listed_or_none};
use crate::plan::membership::Membership;
use crate::plan::pipeline::planned_node;
use crate::plan::pools::Arrangement;
use crate::plan::refusal::Refusal;
use crate::plan::replace::replacement::{actor, etcd, new_node, remaining_node_refusals, unjoined_machines};
use crate::plan::seal::seal;
use crate::plan::sequence::{drain_worker, end_memberships, join, keep_a_snapshot, leave, prepare_to_join};
use crate::plan::situation::{Candidate, Situation};
use crate::plan::{blocked, external_etcd, gates};

pub(in crate::plan) mod control_planes;

/// The workers in the cluster.
pub(in crate::plan) fn workers(report: &ClusterReport) -> BTreeSet<NodeName> {
    let is_worker =
        |node: &NodeReport| node.object.is_some() && !node.is_control_plane() && !node.is_raised_by_hand();
    let workers = report.nodes.iter().filter(|(_, node)| is_worker(node));
    workers.map(|(name, _)| name.clone()).collect()
}

/// Returns the plans for replacing the workers with other machines. The plans are in the order in
/// which they run. The list is empty if every worker runs the target version. `report` describes
/// the cluster after the upgrade of its control planes.
///
/// # Errors
///
/// Returns the refusals of all closed gates.
pub(in crate::plan) fn replacements(
    report: &ClusterReport,
    version: KubernetesVersion,
    policy: &Policy,
) -> Result<Vec<Plan>, Vec<Refusal>> {
    let old = to_replace(report, version, &policy.workers);
    if old.is_empty() {
        return Ok(Vec::new());
    }
    let turns = turns(&old, machines(report, &old, &policy.workers)?, &policy.workers);
    plans(&mut report.clone(), version, turns, policy)
}

/// Makes one plan for each turn, in order. A turn is a group of nodes that join or leave the
/// cluster under the same plan. Updates `report`, so that it describes the cluster after the last
/// plan.
///
/// # Errors
///
/// Returns the refusals of all closed gates, without duplicates.
fn plans(
    report: &mut ClusterReport,
    version: KubernetesVersion,
    turns: Vec<Membership>,
    policy: &Policy,
) -> Result<Vec<Plan>, Vec<Refusal>> {
    let (mut plans, mut refusals) = (Vec::new(), Vec::<Refusal>::new());
    for turn in turns {
        match plan(report, version, &turn, policy) {
            Ok(plan) => plans.push(plan),
            Err(found) => {
                let news: Vec<Refusal> = found.into_iter().filter(|one| !refusals.contains(one)).collect();
                refusals.extend(news);
            }
        }
        simulate_replacement(report, version, &turn);
    }
    if refusals.is_empty() { Ok(plans) } else { Err(refusals) }
}

/// The workers that do not run the target version yet, in the order in which they would be
/// upgraded.
fn to_replace(report: &ClusterReport, version: KubernetesVersion, workers: &Workers) -> Vec<NodeName> {
    let situation = Situation::new(report, version);
    let arrangement = Arrangement::of(&situation, workers);
    let goes =
        |node: &&Candidate<'_>| !node.control_plane() && node.object().is_some() && situation.raises(node);
    let mut old: Vec<&Candidate<'_>> = situation.nodes().filter(goes).collect();
    old.sort_by_key(|node| arrangement.rank(node.name));
    old.into_iter().map(|node| node.name.clone()).collect()
}

/// Returns the machines that replace the workers in `old`, in order. If `workers.with` lists
/// machines, returns those machines. Otherwise picks available machines in name order, at most one
/// for each worker.
fn machines(
    report: &ClusterReport,
    old: &[NodeName],
    workers: &Workers,
) -> Result<Vec<NodeName>, Vec<Refusal>> {
    let there: Vec<&NodeName> = unjoined_machines(report).map(|(name, _)| name).collect();
    let listed_there = listed_or_none(&there);
    let find = |name: &String| there.iter().find(|fresh| fresh.as_str() == name).copied();
    let unknown = workers.with.iter().filter(|name| find(name).is_none());
    let refusal = |name| {
        refusal!(
            &gates::request::NO_FRESH_NODE,
            "the new worker {name} cannot join the cluster. Cause: {name} has no connected agent, or is \
             already in a cluster. Hint: Check the names in the option --with or the setting \
             `workers.with`. Note: Spare machines that can join the cluster: {listed_there}"
        )
    };
    let refusals: Vec<Refusal> = unknown.map(refusal).collect();
    if !refusals.is_empty() {
        return Err(refusals);
    }
    let given: Vec<NodeName> = if workers.with.is_empty() {
        there.iter().take(old.len()).copied().cloned().collect()
    } else {
        workers.with.iter().filter_map(find).cloned().collect()
    };
    // A blue-green upgrade runs the old and new nodes side by side. It needs one new machine per
    // old node, unless the operator lists the machines. A surge upgrade needs only one new machine,
    // because each replaced machine can rejoin and replace the next worker.
    let beside = workers.strategy == Strategy::BlueGreen && workers.with.is_empty();
    let needed = if beside { old.len() } else { 1 };
    if given.len() >= needed {
        return Ok(given);
    }
    let (machines, fewer) = match needed {
        1 => ("one spare machine".to_owned(), ""),
        _ => (
            format!("{needed} spare machines"),
            ". Hint: If all pods fit on fewer machines, list these machines in the option --with or the \
             setting `workers.with`",
        ),
    };
    Err(vec![refusal!(
        &gates::request::NO_FRESH_NODE,
        "to replace {}, Liftlock needs {machines} (available: {listed_there}). Hint: To add a spare \
         machine, install kubeadm, kubelet, kubectl and liftlock-agent on a machine outside the cluster. \
         Then run `liftlock token create --nodes NAME`, and run the printed command on that machine{fewer}",
        listed(old)
    )])
}

/// Divides the old workers and the new machines into groups, called turns. Each turn becomes one
/// plan. In that plan, the turn's new machines join the cluster and its old workers leave.
fn turns(old: &[NodeName], machines: Vec<NodeName>, workers: &Workers) -> Vec<Membership> {
    if workers.strategy == Strategy::BlueGreen {
        let moves = Membership { joins: machines, empties: old.to_vec(), leaves: Vec::new() };
        return vec![moves, Membership { leaves: old.to_vec(), ..Membership::default() }];
    }
    let at_most = workers.max_surge.unwrap_or(Share::Nodes(1)).of(old.len());
    let at_most = usize::try_from(at_most).unwrap_or(usize::MAX);
    let (mut machines, mut old) = (VecDeque::from(machines), VecDeque::from(old.to_vec()));
    let mut turns = Vec::new();
    loop {
        let together = at_most.min(machines.len()).min(old.len());
        if together == 0 {
            return turns;
        }
        let joins: Vec<NodeName> = machines.drain(..together).collect();
        let leaves: Vec<NodeName> = old.drain(..together).collect();
        machines.extend(leaves.iter().cloned());
        turns.push(Membership { joins, leaves, empties: Vec::new() });
    }
}

/// Makes the plan for one round of a replacement. `turn` lists the machines that join the cluster
/// in this round, and the nodes that leave it. `version` is the version that the cluster runs.
///
/// # Errors
///
/// Returns a refusal for each closed gate.
pub fn plan(
    report: &ClusterReport,
    version: KubernetesVersion,
    turn: &Membership,
    policy: &Policy,
) -> Result<Plan, Vec<Refusal>> {
    let Some(cluster) = &report.cluster else {
        return Err(vec![Refusal::no_report(report.no_report_message())]);
    };
    let going: Vec<NodeName> = turn.empties.iter().chain(&turn.leaves).cloned().collect();
    let role = role(report, &going);
    let joins = turn.joins.iter();
    let mut refusals = Refusal::joined(
        joins.filter_map(|name| Some((name, new_node(report, version, name, None, policy)?))),
    );
    if let Some(old) = going.first().filter(|_| role.is_control_plane()) {
        refusals.extend(etcd(cluster, old, true));
    }
    refusals
        .extend(Refusal::joined(going.iter().filter_map(|name| Some((name, cannot_leave(report, name)?)))));
    refusals.extend(remaining_node_refusals(report, cluster, version, &going));
    let coming_and_going: Vec<&NodeName> = turn.joins.iter().chain(&going).collect();
    let Some(actor) = actor(report, &coming_and_going) else {
        refusals.push(Refusal::of(
            &gates::request::NO_OTHER_CONTROL_PLANE,
            "no remaining control plane has both a connected agent and a working API server. Note: Liftlock \
             needs such a control plane to add and remove nodes. Hint: See `liftlock nodes`",
        ));
        return Err(refusals);
    };
    if !refusals.is_empty() {
        return Err(refusals);
    }
    seal(version, version, nodes(report, version, turn, role, actor, policy), policy, Vec::new())
}

/// The role of the nodes that leave the cluster (`going`). The machines that replace them get the
/// same role.
fn role(report: &ClusterReport, going: &[NodeName]) -> Role {
    let any = going.iter().any(|name| report.nodes.get(name).is_some_and(NodeReport::is_control_plane));
    if any { Role::ControlPlane } else { Role::Worker }
}

/// The plan's nodes, in the order in which they get their leases. All new machines join before any
/// node leaves. `actor` is the control plane that removes Nodes and etcd members.
fn nodes(
    report: &ClusterReport,
    version: KubernetesVersion,
    turn: &Membership,
    role: Role,
    actor: &NodeName,
    policy: &Policy,
) -> Vec<PlannedNode> {
    let planned = |name: &NodeName, role, prepare, steps| {
        planned_node(name, report.agent(name), role, version, prepare, steps)
    };
    let situation = Situation::new(report, version);
    let going = |name: &NodeName, steps| {
        let candidate = situation.nodes().find(|node| node.name == name);
        let on_blocked = candidate.map_or_default(|node| blocked::on_blocked(policy, None, node));
        // If the drain is blocked, pause the rollout instead of skipping the node. The node must
        // leave, because its replacement has already joined the cluster.
        let on_blocked = if on_blocked == OnBlocked::Skip { OnBlocked::Pause } else { on_blocked };
        planned(name, role, Vec::new(), blocked::with_on_blocked(steps, on_blocked))
    };
    let joins = turn
        .joins
        .iter()
        .map(|name| planned(name, role, prepare_to_join(version), join(role, version, policy)));
    let empties = turn.empties.iter().map(|name| going(name, drain_worker(policy)));
    let leaves = turn.leaves.iter().map(|name| going(name, leave(role, policy)));
    let by_actor = |steps| planned(actor, Role::ControlPlane, Vec::new(), steps);
    let mut nodes: Vec<PlannedNode> = joins.chain(empties).chain(leaves).collect();
    if turn.leaves.is_empty() {
        let backup = external_etcd::fitted(keep_a_snapshot(), &Situation::new(report, version), policy);
        nodes.insert(0, by_actor(backup));
    } else {
        nodes.push(by_actor(end_memberships(&turn.leaves, role, true)));
    }
    nodes
}

/// Returns why this node cannot leave the cluster, or `None` if it can. To leave, the node needs a
/// Node object and a connected agent, and its machine must still be in the cluster. The agent is
/// needed to drain and reset the node.
fn cannot_leave(report: &ClusterReport, name: &NodeName) -> Option<Refusal> {
    if report.object(name).is_none() {
        return Some(refusal!(
            &gates::request::NO_SUCH_NODE,
            "the cluster has no Node {name}. Hint: See `liftlock nodes`"
        ));
    }
    let message = match report.agent(name).filter(|agent| agent.connected) {
        None => format!(
            "{name} cannot be drained and removed from the cluster, because its agent is not connected. \
             Hint: See `systemctl status liftlock-agent` on {name}. Hint: If the machine is permanently \
             lost, use `liftlock replace {name} --with MACHINE`"
        ),
        Some(agent) if agent.not_joined => format!(
            "the Node {name} cannot be drained, because its machine is no longer in the cluster. Note: The \
             machine has no kubelet.conf, so it was probably reset or reinstalled. Hint: First replace this \
             Node with `liftlock replace {name} --with MACHINE`"
        ),
        Some(_) => return None,
    };
    Some(Refusal::of(&gates::AGENT_NOT_CONNECTED, message))
}

/// Changes `report` to describe the cluster after one round of node replacement: the machines in
/// `turn.joins` have joined, and the nodes in `turn.leaves` have left.
fn simulate_replacement(report: &mut ClusterReport, version: KubernetesVersion, turn: &Membership) {
    let control_plane = role(report, &turn.leaves).is_control_plane();
    let joins = turn.joins.iter().map(|name| (name, true));
    for (name, joins) in joins.chain(turn.leaves.iter().map(|name| (name, false))) {
        let Some(node) = report.nodes.get_mut(name) else { continue };
        if let Some(agent) = &mut node.agent {
            agent.not_joined = !joins;
            agent.control_plane = joins && control_plane;
            agent.control_plane_version = agent.control_plane.then_some(version);
            agent.controllers_version = agent.control_plane_version;
        }
        let kubelet_version = Some(version);
        let object = NodeObject { kubelet_version, control_plane, ready: true, ..NodeObject::default() };
        node.object = joins.then_some(object);
    }
}

#[cfg(test)]
mod tests;
