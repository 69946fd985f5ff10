//! The Nodes and workloads that one control plane has reported. They are the only facts that grow with
//! the cluster, so agents send only their changes ([`liftlock_proto::changes`]).

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use liftlock_core::cluster::{Labels, NodeObject};
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use liftlock_proto::workload::{WorkloadHealth, WorkloadName};

use liftlock_core::messages::findings::node_object;

/// Nodes by name. Control planes that report the same about a Node share its entry.
pub(super) type Nodes = BTreeMap<NodeName, Arc<Node>>;

#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub(super) nodes: Nodes,
    pub(super) workloads: BTreeMap<WorkloadName, WorkloadHealth>,
}

#[derive(Debug, PartialEq)]
pub(super) struct Node {
    without_labels: v1::ClusterNode,
    labels: Arc<Labels>,
}

impl Inventory {
    /// Moves the Nodes and workloads out of `cluster`. A Node that is as in `known` shares that entry.
    pub(super) fn take_from(&mut self, cluster: &mut v1::ClusterFacts, known: &Nodes) {
        match cluster.removed.take() {
            None => *self = Self::default(),
            Some(v1::Removed { nodes, workloads }) => {
                for node in nodes {
                    self.nodes.remove(node.as_str());
                }
                for workload in workloads {
                    self.workloads.remove(&Some(workload).into());
                }
            }
        }
        for mut message in take(&mut cluster.nodes) {
            let Ok(name) = message.name.parse::<NodeName>() else { continue };
            let labels =
                take(&mut message.labels).into_iter().map(|label| (label.key, label.value)).collect();
            let node = Arc::new(Node { without_labels: message, labels: Arc::new(labels) });
            let (name, shared) = known.get_key_value(&name).unwrap_or((&name, &node));
            self.nodes.insert(name.clone(), Arc::clone(if *shared == node { shared } else { &node }));
        }
        let workloads = cluster.health.iter_mut().flat_map(|health| take(&mut health.workloads));
        self.workloads.extend(workloads.map(WorkloadHealth::from).map(|one| (one.workload.clone(), one)));
    }

    /// Puts all Nodes and workloads into `cluster`.
    pub(super) fn put_into(&self, cluster: &mut v1::ClusterFacts) {
        cluster.nodes = self.nodes.values().map(|node| node.message()).collect();
        if let Some(health) = &mut cluster.health {
            health.workloads = self.workloads.values().cloned().map(Into::into).collect();
        }
    }
}

impl Node {
    pub(super) fn message(&self) -> v1::ClusterNode {
        let labels =
            self.labels.iter().map(|(key, value)| v1::Label { key: key.clone(), value: value.clone() });
        v1::ClusterNode { labels: labels.collect(), ..self.without_labels.clone() }
    }

    pub(super) fn object(&self) -> NodeObject {
        node_object(&self.without_labels, &self.labels)
    }
}

/// The names whose entries differ between the two maps, or exist in only one of them.
pub(super) fn differences(one: &Nodes, other: &Nodes) -> Vec<NodeName> {
    let mut others = other.iter().peekable();
    let mut names = Vec::new();
    for (name, node) in one {
        if others.next_if(|(_, other)| Arc::ptr_eq(other, node)).is_some() {
            continue;
        }
        while let Some((lower, _)) = others.next_if(|(other, _)| *other < name) {
            names.push(lower.clone());
        }
        if others.next_if(|(other, _)| *other == name).is_none_or(|(_, other)| other != node) {
            names.push(name.clone());
        }
    }
    names.extend(others.map(|(name, _)| name.clone()));
    names
}
