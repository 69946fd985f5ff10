//! The newest facts of every agent, and the report that the core gets from them. Each message updates
//! only its part of the report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use liftlock_core::cluster::{ClusterReport, NodeReport};
use liftlock_core::etcdctl::CERTIFICATES;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;

use super::inventory::{Inventory, Nodes, differences};
use liftlock_core::messages::findings;

#[derive(Default)]
pub(super) struct Facts {
    reported: BTreeMap<NodeName, Reported>,
    /// The nodes that say that they are control planes, or that report about the cluster.
    control_planes: BTreeSet<NodeName>,
    inventories: BTreeMap<NodeName, Inventory>,
    /// The unfiltered facts of each node whose claim to be a control plane is not confirmed yet.
    unconfirmed: BTreeMap<NodeName, v1::NodeFacts>,
    host: Option<CoordinatorHost>,
    /// The Nodes in `report`.
    nodes: Nodes,
    report: Arc<ClusterReport>,
}

struct Reported {
    /// The facts without their [`Inventory`].
    facts: Box<v1::NodeFacts>,
    at_ms: u64,
    /// The number of the newest request for facts that the agent has answered.
    answered: u64,
    connected: bool,
}

/// What one control plane has reported about the cluster.
#[derive(Clone, Copy)]
pub(super) struct Cluster<'a> {
    pub(super) by: &'a NodeName,
    /// Whether the control plane's agent is connected.
    pub(super) connected: bool,
    /// When the report arrived, in milliseconds since the Unix epoch.
    pub(super) at_ms: u64,
    pub(super) facts: &'a v1::ClusterFacts,
    pub(super) inventory: &'a Inventory,
}

/// The machine that the coordinator runs on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CoordinatorHost {
    /// The coordinator runs on the node with this name.
    Node(NodeName),
    /// The coordinator runs on the machine whose machine-id has this
    /// [hash](liftlock_proto::machine::mark).
    Marked(String),
}

impl CoordinatorHost {
    fn is(&self, node: &NodeName, mark: &str) -> bool {
        match self {
            Self::Node(name) => name == node,
            Self::Marked(own) => own == mark,
        }
    }
}

impl Facts {
    /// All facts in the form that the core needs. A clone is cheap, and does not change later.
    pub(super) fn report(&self) -> &Arc<ClusterReport> {
        &self.report
    }

    /// The Nodes in the newest report about the cluster.
    pub(super) fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// The facts of a node, without the lists of Nodes and workloads.
    pub(super) fn get(&self, node: &NodeName) -> Option<&v1::NodeFacts> {
        Some(&self.reported.get(node)?.facts)
    }

    /// The facts of a node, with those lists.
    pub(super) fn whole(&self, node: &NodeName) -> Option<v1::NodeFacts> {
        let mut facts = self.get(node)?.clone();
        if let Some((cluster, inventory)) = facts.cluster.as_mut().zip(self.inventories.get(node)) {
            inventory.put_into(cluster);
        }
        Some(facts)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&NodeName, &v1::NodeFacts)> {
        self.reported.iter().map(|(node, reported)| (node, &*reported.facts))
    }

    pub(super) fn control_planes(&self) -> impl Iterator<Item = (&NodeName, &v1::NodeFacts)> {
        self.control_planes
            .iter()
            .filter_map(|node| Some((node, self.get(node).filter(|facts| facts.control_plane)?)))
    }

    /// The number of the last request for facts that this node's agent has answered, or 0.
    pub(super) fn answered(&self, node: &NodeName) -> u64 {
        self.reported.get(node).map_or(0, |reported| reported.answered)
    }

    pub(super) fn clusters(&self) -> impl Iterator<Item = Cluster<'_>> {
        self.control_planes.iter().filter_map(|by| {
            let Reported { facts, at_ms, connected, .. } = self.reported.get(by)?;
            let (facts, inventory) = facts.cluster.as_ref().zip(self.inventories.get(by))?;
            Some(Cluster { by, connected: *connected, at_ms: *at_ms, facts, inventory })
        })
    }

    /// The newest report about the cluster that `counts`.
    pub(super) fn newest(&self, counts: impl Fn(&Cluster<'_>) -> bool) -> Option<Cluster<'_>> {
        self.clusters().filter(counts).max_by_key(|cluster| cluster.at_ms)
    }

    /// The newest report about the cluster from any control plane.
    pub(super) fn cluster(&self) -> Option<Cluster<'_>> {
        self.newest(|_| true)
    }

    /// The path of the folder in which each control plane has its certificates. All control planes
    /// use the same path, because kubeadm reads it from `kubeadm-config`.
    pub(super) fn certificates(&self) -> &str {
        let reported = self.newest(|cluster| !cluster.facts.certificates.is_empty());
        reported.map_or(CERTIFICATES, |cluster| cluster.facts.certificates.as_str())
    }

    /// The hashes of the cluster's CA certificates. Empty if no control plane has reported them.
    pub(super) fn cluster_ca(&self) -> Vec<String> {
        let reported = self.newest(|cluster| !cluster.facts.ca_cert_hashes.is_empty());
        reported.map_or_default(|cluster| cluster.facts.ca_cert_hashes.clone())
    }

    /// Moves the Nodes and workloads out of a node's new `facts`. Returns false if they are changes
    /// to a list that is unknown.
    pub(super) fn take_inventory(&mut self, node: &NodeName, facts: &mut v1::NodeFacts) -> bool {
        match &mut facts.cluster {
            None => drop(self.inventories.remove(node)),
            Some(cluster) if cluster.removed.is_some() && !self.inventories.contains_key(node) => {
                return false;
            }
            Some(cluster) => {
                self.inventories.entry(node.clone()).or_default().take_from(cluster, &self.nodes);
            }
        }
        true
    }

    /// Takes the new facts of a connected agent, after [`Self::take_inventory`]. They answer the
    /// request with the number `answers`. `unconfirmed` replaces them on [`Self::confirm`].
    pub(super) fn insert(
        &mut self,
        node: &NodeName,
        facts: v1::NodeFacts,
        unconfirmed: Option<v1::NodeFacts>,
        answers: u64,
        at_ms: u64,
    ) {
        self.unconfirmed.remove(node);
        self.unconfirmed.extend(unconfirmed.map(|facts| (node.clone(), facts)));
        let answered = answers.max(self.answered(node));
        self.reported
            .insert(node.clone(), Reported { facts: Box::new(facts), at_ms, answered, connected: true });
        self.update(node);
    }

    pub(super) fn unconfirmed(&self) -> impl Iterator<Item = &NodeName> {
        self.unconfirmed.keys()
    }

    /// Believes a node's claim to be a control plane.
    pub(super) fn confirm(&mut self, node: &NodeName) {
        if let Some((facts, reported)) = self.unconfirmed.remove(node).zip(self.reported.get_mut(node)) {
            *reported.facts = facts;
            self.update(node);
        }
    }

    pub(super) fn set_connected(&mut self, node: &NodeName, connected: bool) {
        if let Some(reported) = self.reported.get_mut(node) {
            reported.connected = connected;
            self.update(node);
        }
    }

    /// Sets the machine that the coordinator runs on. Call this before the first facts arrive.
    pub(super) fn set_host(&mut self, host: Option<CoordinatorHost>) {
        self.host = host;
    }

    pub(super) fn enrol(&mut self, node: &NodeName) {
        Arc::make_mut(&mut self.report).enrolled.insert(node.clone());
    }

    /// Forgets everything that a node's agent has reported.
    pub(super) fn unenrol(&mut self, node: &NodeName) {
        Arc::make_mut(&mut self.report).enrolled.remove(node);
        self.reported.remove(node);
        self.inventories.remove(node);
        self.unconfirmed.remove(node);
        self.update(node);
    }

    /// Updates the parts of the report that depend on this node's agent.
    fn update(&mut self, node: &NodeName) {
        let was_control_plane = self.control_planes.remove(node);
        let is_control_plane =
            self.get(node).is_some_and(|facts| facts.control_plane || facts.cluster.is_some());
        self.control_planes.extend(is_control_plane.then(|| node.clone()));
        if was_control_plane || is_control_plane {
            self.update_cluster();
        }
        self.update_node(node);
    }

    fn update_cluster(&mut self) {
        let (newest, empty) = (self.cluster(), Nodes::new());
        let cluster = newest.and_then(|newest| {
            // A control plane reports no etcd members in two cases: etcd is external, or the
            // control plane's own member is down. So etcd counts as external only if every
            // connected control plane reports zero members. Reports of disconnected agents are
            // ignored, because they can be outdated.
            let etcd =
                self.newest(|cluster| cluster.connected && cluster.facts.etcd_members > 0).unwrap_or(newest);
            findings::control_plane_report(newest.facts, etcd.facts, self.certificates())
        });
        let nodes = newest.map_or(&empty, |newest| &newest.inventory.nodes);
        let changed: Vec<_> = differences(&self.nodes, nodes)
            .into_iter()
            .map(|name| (nodes.get(&name).cloned(), name))
            .collect();
        Arc::make_mut(&mut self.report).cluster = cluster;
        for (node, name) in changed {
            match node {
                Some(node) => self.nodes.insert(name.clone(), node),
                None => self.nodes.remove(&name),
            };
            self.update_node(&name);
        }
    }

    fn update_node(&mut self, name: &NodeName) {
        let (report, reported) = (Arc::make_mut(&mut self.report), self.reported.get(name));
        report.coordinator_on.remove(name);
        if self
            .host
            .as_ref()
            .zip(reported)
            .is_some_and(|(host, reported)| host.is(name, &reported.facts.machine))
        {
            report.coordinator_on.insert(name.clone());
        }
        let object = self.nodes.get(name).map(|node| node.object());
        // A machine without a Node and without a connected agent is assumed to exist no longer.
        if object.is_none() && !reported.is_some_and(|reported| reported.connected) {
            report.nodes.remove(name);
            return;
        }
        let agent = reported.map(|reported| findings::agent_report(&reported.facts, reported.connected));
        report.nodes.insert(name.clone(), NodeReport { agent, object });
    }
}
