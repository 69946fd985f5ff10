//! Predicts what happens during a rollout. Before the first node is cordoned, the forecast
//! simulates every drain at every stop of the upgrade. It uses the current workloads.
//!
//! Nodes are drained in the order that the plans specify. Nodes that can hold a lease at the same
//! time are drained together. A pod moves to a node that has room for it. The simulation does not
//! know the scheduler's preferences, so its choice of node is a guess. But a finding that a pod
//! fits on no node does not depend on such preferences, and is certain. If a pod was ready before
//! it moved, the simulation assumes that it becomes ready on its new node. If a drain is blocked,
//! the blocked pods stay on the node, unless the plan says to delete them. The simulation then
//! continues with the next drain.
//!
//! If new machines replace nodes, pods can move to the machines that have joined. If a node leaves
//! the cluster, the simulation moves all of its pods, including pods that an operator would have to
//! remove by hand ([`membership`]).

use std::collections::{BTreeMap, BTreeSet, HashSet};

use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::installed::Installed;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, Policy};
use liftlock_proto::v1::{ManifestFacts, NewPodFirst};
use liftlock_proto::version::KubernetesVersion;

use crate::plan::batches::batches;
use crate::plan::blocked;
use crate::plan::gates;
use crate::plan::path::Path;
use crate::plan::refusal::Refusal;
use crate::plan::stop_kind::StopKind;
use crate::plan::undo;

mod crowding;
mod free_tree;
mod machine;
mod membership;
mod messages;
mod scheduler;
mod simulation;
#[cfg(test)]
mod tests;

pub use machine::Machine;
use simulation::{DrainFinding, Simulation};

/// The gate `drain-will-halt` shows at most this many findings.
const HALTS_SHOWN: usize = 10;

/// The workloads of the cluster and the rules for evicting them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Workloads {
    /// How much room each Node has for pods that are evicted from other nodes.
    pub nodes: BTreeMap<NodeName, Room>,
    /// Every `PodDisruptionBudget`.
    pub budgets: Vec<Budget>,
    /// The pods that a drain would move.
    pub pods: Vec<PodGroup>,
    /// The CPUs, memory and architecture of each machine, if its agent has reported them. Includes
    /// machines that have not joined the cluster yet.
    pub machines: BTreeMap<NodeName, Machine>,
    /// The nodes whose agents are too old to spare workloads and to honour `safe-to-evict`.
    pub old_agents: BTreeSet<NodeName>,
    /// Helm's releases and kubectl's annotations; `None` if they were not read.
    pub manifests: Option<ManifestFacts>,
    /// What the cluster runs besides Kubernetes; `None` if that was not read.
    pub installed: Option<Installed>,
    /// For each health check, why its objects cannot be read; an empty text if they can.
    pub unreportable: Vec<String>,
}

/// The capacity that a Node has for pods that are evicted from other nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Room {
    /// The CPU that is available for evicted pods, in thousandths of a CPU. This is the allocatable
    /// CPU, minus the requests of the pods that stay on the node during a drain.
    pub cpu_m: u64,
    /// The memory that is available for evicted pods, in bytes. This is the allocatable memory,
    /// minus the requests of the pods that stay on the node during a drain.
    pub memory_bytes: u64,
    /// The number of evicted pods that the node has room for. This is the node's pod limit, minus
    /// the pods that stay on the node during a drain.
    pub pods: u32,
    /// Whether the node is Ready and not cordoned.
    pub schedulable: bool,
    /// The node's labels, each in the form `disk=ssd`.
    pub labels: BTreeSet<String>,
    /// The node's taints that keep pods away. Each taint is identified by a number that is unique
    /// in the cluster.
    pub taints: BTreeSet<u32>,
    /// The resource requests of the pods that stay on the node during a drain, such as `DaemonSet`
    /// pods.
    pub unmoved: Requests,
}

/// The resource requests of pods.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Requests {
    /// The CPU that the pods request, in thousandths of a CPU.
    pub cpu_m: u64,
    /// The memory that the pods request, in bytes.
    pub memory_bytes: u64,
    /// The number of pods whose requests are summed up here.
    pub pods: u32,
}

/// A `PodDisruptionBudget`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Budget {
    /// The namespace and the name: `shop/cart`
    pub name: String,
    /// The limit that the disruption budget sets: `minAvailable: 2`
    pub rule: String,
    /// The number of pods that may be evicted now.
    pub allowed: u32,
    /// The number of healthy pods that this disruption budget covers.
    pub healthy: u32,
    /// The number of pods that must stay healthy.
    pub needed: u32,
    /// Whether the disruption budget always allows the eviction of pods that are not ready.
    pub unhealthy_may_go: bool,
    /// Whether a storage operator lifts the budget when the pod's node is cordoned.
    pub lifted_on_cordon: bool,
}

/// A group of pods that belong to one workload and differ only in the node on which they run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodGroup {
    /// The node of each pod.
    pub on: Vec<NodeName>,
    /// The workload that owns the pods, such as `Deployment shop/cart`. For a pod without a
    /// controller, the field names the pod itself: `Pod shop/debug`.
    pub workload: String,
    /// Whether a controller would recreate the pods after their eviction.
    pub controlled: bool,
    /// Whether the pods are ready.
    pub ready: bool,
    /// The CPU request of one pod, in thousandths of a CPU.
    pub cpu_m: u64,
    /// The memory request of one pod, in bytes.
    pub memory_bytes: u64,
    /// Whether the pods have an `emptyDir` volume, whose data is lost when they are evicted.
    pub empty_dir: bool,
    /// Whether annotations allow the eviction even without a controller, or with an `emptyDir`.
    pub safe_to_evict: bool,
    /// Whether the pods have the addresses of their nodes.
    pub host_network: bool,
    /// Whether the workload's only pod can stay until its replacement is ready.
    pub new_pod_first: NewPodFirst,
    /// The labels that a node must have to run these pods, such as `disk=ssd`.
    pub node_labels: Vec<String>,
    /// The only nodes on which the pods can run, because of a local volume or a scheduling rule;
    /// `None` if the pods are not bound to certain nodes.
    pub only_on: Option<BTreeSet<NodeName>>,
    /// The taints that the pods tolerate. Each taint is identified by a number, as in
    /// [`Room::taints`].
    pub tolerates: BTreeSet<u32>,
    /// The disruption budgets that apply to the pods, as indexes into [`Workloads::budgets`].
    pub budgets: Vec<usize>,
    /// Whether each pod of the workload must run on a different node.
    pub apart: bool,
    /// Whether the pods also have scheduling rules that the forecast ignores, such as affinities.
    pub bound_otherwise: bool,
}

/// A prediction of what will happen during an upgrade, across all of its stops.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forecast {
    /// The predicted problems, in the order in which they will occur. A problem that occurs at
    /// several stops is listed only for the first of them.
    pub findings: Vec<Finding>,
    /// The number of pods with scheduling rules that the forecast ignores, such as affinities.
    pub bound_otherwise: u32,
    /// The new machines whose CPU and memory are unknown. Drains are simulated only if this list is
    /// empty.
    pub unmeasured: Vec<NodeName>,
}

/// Something that will happen during a drain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The node that is drained.
    pub node: NodeName,
    /// The node is drained during the upgrade to this version.
    pub to_version: KubernetesVersion,
    /// The kind, namespace and name of the affected workload: `Deployment shop/cart`
    pub workload: String,
    /// The number of affected pods.
    pub pods: u32,
    /// What happens during the drain.
    pub what: FindingKind,
}

/// What can happen during a drain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FindingKind {
    /// The drain waits because a `PodDisruptionBudget` does not allow an eviction.
    Blocked {
        /// What the agent does if the drain is still blocked at its time limit.
        on_blocked: OnBlocked,
        /// The disruption budgets of the blocked pods, as predicted for the time of the drain. A
        /// pod with two budgets is always blocked, because the API server refuses to evict it.
        budgets: Vec<Budget>,
    },
    /// The drain refuses to start.
    Refused(Forbidden),
    /// The workload has no ready pod, for a while or permanently.
    Downtime(Cause),
    /// No other node can take the evicted pods. They stay pending until the drained node is
    /// uncordoned, or permanently if that node stays cordoned.
    NoRoom {
        /// The CPU request of one pod, in thousandths of a CPU.
        cpu_m: u64,
        /// The memory request of one pod, in bytes.
        memory_bytes: u64,
        /// The reason why no node can take the pods.
        lack: UnschedulableReason,
        /// Whether the node is uncordoned after its upgrade.
        comes_back: bool,
    },
}

/// An action that the plan's policy forbids during a drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forbidden {
    /// The drain must not delete a pod that has no controller to recreate it.
    Unmanaged,
    /// The policy does not allow the drain to delete the data in an `emptyDir` volume.
    EmptyDir,
}

/// Why no pod of a workload is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The workload has only one ready pod.
    OneReplica,
    /// Like [`Self::OneReplica`], but the workload could get its new pod first.
    OldPodFirst,
    /// The only pod gets its new pod first, but clients may know it by the address of its node.
    AddressChanges,
    /// All ready pods of the workload are on the drained node and are evicted together.
    AllOnOneNode,
    /// The workload is a Job. An evicted pod of a Job loses its progress, even if the Job has pods
    /// on other nodes.
    Interrupted,
    /// The pod has no controller that would start it again.
    NoController,
}

/// The reason why no node can take a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnschedulableReason {
    /// No other node is suitable. A suitable node is schedulable, has the required labels, and has
    /// only taints that the pod tolerates.
    Node,
    /// A volume or a scheduling rule restricts the pods to certain nodes. Each of these nodes is
    /// either unschedulable or being drained.
    Bound,
    /// No two pods of the workload may run on the same node, and every suitable node already runs a
    /// pod of this workload.
    Apart,
    /// All suitable nodes are too full.
    Room {
        /// The largest amount of free CPU that a suitable node has, in millicores.
        cpu_m: u64,
        /// The largest amount of free memory that a suitable node has, in bytes.
        memory_bytes: u64,
    },
}

impl FindingKind {
    /// Whether the rollout halts because of this finding.
    pub fn halts(&self) -> bool {
        matches!(self, Self::Blocked { on_blocked: OnBlocked::Pause, .. } | Self::Refused(_))
    }

    /// Whether this finding is always shown, even if there are too many findings to show them all.
    pub fn is_always_shown(&self) -> bool {
        matches!(self, Self::Blocked { .. } | Self::Refused(_))
    }
}

impl Forecast {
    /// Refuses a plan whose rollout is expected to halt at a drain, unless the operator accepts
    /// this. A halt past the point of no return is much worse than a refusal.
    pub fn refusals(&self, policy: &Policy) -> Vec<Refusal> {
        let gate = &gates::request::DRAIN_WILL_HALT;
        let mut halting =
            self.findings.iter().filter(|finding| finding.what.halts() && !policy.accepts(gate.name));
        let mut messages: Vec<String> = halting.by_ref().take(HALTS_SHOWN).map(ToString::to_string).collect();
        match halting.count() {
            0 => {}
            more => messages.push(format!("the forecast has {more} more findings that halt the rollout")),
        }
        let refusal = |why| {
            refusal!(gate, "{why}. Hint: To start anyway, use --accept {}", gate.name).acceptable_if(true)
        };
        messages.into_iter().map(refusal).collect()
    }
}

/// Simulates the drains of all plans of a path, in order, and returns the problems that they will
/// cause.
pub fn forecast(path: &Path, workloads: &Workloads) -> Forecast {
    let unmeasured = membership::unmeasured(path, workloads);
    if !unmeasured.is_empty() {
        return Forecast { unmeasured, ..Forecast::default() };
    }
    let mut simulation = Simulation::of(workloads);
    let mut findings: Vec<Finding> = Vec::new();
    let mut reported = HashSet::new();
    for (number, plan) in path.plans().enumerate() {
        let met = match StopKind::of(plan) {
            // No node is drained when only etcd is upgraded.
            StopKind::Etcd(_) => Vec::new(),
            StopKind::Upgrade | StopKind::Undo(_) | StopKind::Maintenance => {
                raised_in_place(&mut simulation, plan)
            }
            StopKind::Membership(_) => membership::replaced(&mut simulation, path, number, plan, workloads),
        };
        for (name, (workload, pods, what)) in met {
            // Report downtime once for each workload, not for each node, because the simulation
            // only guesses on which nodes the pods run.
            let at = (!matches!(what, FindingKind::Downtime(_))).then_some(name);
            if reported.insert((std::mem::discriminant(&what), workload.clone(), at)) {
                let (node, to_version) = (name.clone(), plan.to_version);
                findings.push(Finding { node, to_version, workload, pods, what });
            }
        }
    }
    let unknown: usize =
        workloads.pods.iter().filter(|group| group.bound_otherwise).map(|group| group.on.len()).sum();
    let bound_otherwise = u32::try_from(unknown).unwrap_or(u32::MAX);
    Forecast { findings, bound_otherwise, unmeasured }
}

/// Simulates a plan that upgrades nodes in place.
fn raised_in_place<'a>(simulation: &mut Simulation<'a>, plan: &'a Plan) -> Vec<(&'a NodeName, DrainFinding)> {
    let mut all = Vec::new();
    simulation.avoid(&BTreeSet::new());
    // No drain starts before these nodes are Ready.
    for node in undo::undrained(plan) {
        simulation.scheduler.set_open(node, true);
    }
    for (number, batch) in batches(plan).into_iter().enumerate() {
        let drains = batch
            .iter()
            .filter(|planned| blocked::drains(planned))
            .map(|planned| (&planned.name, blocked::on_blocked_of(planned)));
        for (name, met) in simulation.drain(drains, &plan.policy) {
            all.extend(met.into_iter().map(|met| (name, met)));
        }
        // The scheduler avoids the nodes that are not upgraded yet, because they have Liftlock's
        // taint. Liftlock sets this taint only after the first node is upgraded.
        if number == 0 {
            simulation.avoid(&plan.nodes.iter().map(|planned| &planned.name).collect());
        }
        for planned in batch {
            simulation.scheduler.set_avoided(&planned.name, false);
        }
    }
    all
}
