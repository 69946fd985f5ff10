//! Converts an agent's description of the workloads to the input of a forecast.

use std::collections::BTreeMap;

use liftlock_proto::name::NodeName;
use liftlock_proto::v1;

use crate::plan::forecast::{Budget, PodGroup, Requests, Room, Workloads};

/// Converts a report about the cluster's pods. Leaves out nodes
/// with invalid names.
pub fn workloads(description: v1::WorkloadDescription) -> Workloads {
    let names: Vec<Option<NodeName>> =
        description.nodes.iter().map(|node| node.name.parse::<NodeName>().ok()).collect();
    let pods = description.pods.into_iter().map(|group| pod_group(group, &names)).collect();
    let rooms = names.iter().cloned().zip(description.nodes);
    let nodes: BTreeMap<NodeName, Room> =
        rooms.filter_map(|(name, node)| Some((name?, room(node)))).collect();
    let budgets = description.budgets.into_iter().map(budget).collect();
    Workloads {
        nodes,
        budgets,
        pods,
        manifests: description.manifests,
        installed: description.installed.map(Into::into),
        unreportable: description.unreportable,
        ..Workloads::default()
    }
}

fn room(node: v1::NodeRoom) -> Room {
    let v1::Resources { cpu_m, memory_bytes, pods } = node.free.unwrap_or_default();
    let unmoved = node.unmoved.unwrap_or_default();
    Room {
        cpu_m,
        memory_bytes,
        pods,
        schedulable: node.schedulable,
        labels: node.labels.into_iter().collect(),
        taints: node.taints.into_iter().collect(),
        unmoved: Requests { cpu_m: unmoved.cpu_m, memory_bytes: unmoved.memory_bytes, pods: unmoved.pods },
    }
}

fn budget(budget: v1::DisruptionBudget) -> Budget {
    Budget {
        name: format!("{}/{}", budget.namespace, budget.name),
        rule: budget.rule,
        allowed: budget.disruptions_allowed,
        healthy: budget.current_healthy,
        needed: budget.desired_healthy,
        unhealthy_may_go: budget.unhealthy_may_go,
        lifted_on_cordon: budget.lifted_on_cordon,
    }
}

fn pod_group(group: v1::PodGroup, names: &[Option<NodeName>]) -> PodGroup {
    let at = |number: &u32| names.get(usize::try_from(*number).ok()?)?.clone();
    let (kind, name) = group.workload.split_once(' ').unwrap_or(("Pod", &group.pod));
    PodGroup {
        on: group.nodes.iter().filter_map(at).collect(),
        workload: format!("{kind} {}/{name}", group.namespace),
        controlled: !group.workload.is_empty(),
        ready: group.ready,
        cpu_m: group.cpu_m,
        memory_bytes: group.memory_bytes,
        empty_dir: group.empty_dir,
        safe_to_evict: group.safe_to_evict,
        new_pod_first: group.new_pod_first(),
        node_labels: group.node_labels,
        only_on: group.bound_to_nodes.then(|| group.only_on.iter().filter_map(at).collect()),
        tolerates: group.tolerates.into_iter().collect(),
        budgets: group.budgets.into_iter().filter_map(|number| usize::try_from(number).ok()).collect(),
        apart: group.apart,
        host_network: group.host_network,
        bound_otherwise: group.bound_otherwise,
    }
}
