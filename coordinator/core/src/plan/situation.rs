//! The input for planning and for the gates. It consists of the upgrade's target version and the
//! cluster state that the agents report.

use std::collections::BTreeSet;

use liftlock_proto::name::NodeName;
use liftlock_proto::version::KubernetesVersion;

use crate::cluster::{AgentReport, ClusterReport, ControlPlaneReport, Fact, NodeObject, NodeReport};
use crate::plan::catalogue::{Catalogue, OPEN};

/// A cluster and the version that it is upgraded to.
pub struct Situation<'a> {
    report: &'a ClusterReport,
    /// The version to reach.
    pub target: KubernetesVersion,
    nodes: Vec<Candidate<'a>>,
    catalogue: &'a Catalogue,
    ahead: bool,
    /// Whether the plan also changes nodes that run the target version.
    changes_all: bool,
}

/// A node that can be upgraded.
pub struct Candidate<'a> {
    /// The node's name.
    pub name: &'a NodeName,
    /// Whether the plan leaves this node at its current version.
    pub spared: bool,
    /// Whether the gates ignore the state of this node. They ignore it if the rollout itself may
    /// have made the node unavailable, or if an undo may mend it.
    pub excused: bool,
    node: &'a NodeReport,
}

impl<'a> Situation<'a> {
    /// Combines the current state of the cluster with a target version.
    pub fn new(report: &'a ClusterReport, target: KubernetesVersion) -> Self {
        let nodes = report.nodes.iter().filter(|(_, node)| !node.is_unjoined());
        let nodes = nodes.map(|(name, node)| {
            let spared = node.is_raised_by_hand();
            Candidate { name, spared, excused: false, node }
        });
        let nodes = nodes.collect();
        Self { report, target, nodes, catalogue: &OPEN, ahead: false, changes_all: false }
    }

    /// Marks the nodes in `spared` as nodes that keep their current version.
    #[must_use]
    pub fn sparing(mut self, spared: &BTreeSet<NodeName>) -> Self {
        for node in &mut self.nodes {
            node.spared = node.raised_by_hand() || spared.contains(node.name);
        }
        self
    }

    /// Like [`Self::sparing`], but the plan changes every other node, whichever version it runs.
    #[must_use]
    pub fn changing_all_but(self, spared: &BTreeSet<NodeName>) -> Self {
        Self { changes_all: true, ..self.sparing(spared) }
    }

    /// Makes the gates ignore the state of these nodes.
    #[must_use]
    pub fn excusing(mut self, away: &BTreeSet<NodeName>) -> Self {
        for name in away {
            if let Some(node) = self.position(name).and_then(|position| self.nodes.get_mut(position)) {
                node.excused = true;
            }
        }
        self
    }

    /// Sets the catalogue of versions.
    #[must_use]
    pub fn with_catalogue(self, catalogue: &'a Catalogue) -> Self {
        Self { catalogue, ..self }
    }

    /// Marks this situation as a prediction for a later stop of an upgrade path. The situation's
    /// `report` then describes the cluster as it will be after the previous stop.
    #[must_use]
    pub fn predicted(self) -> Self {
        Self { ahead: true, ..self }
    }

    /// Whether this `Situation` is for a later stop of an upgrade path. The cluster state in it is
    /// then only a prediction.
    pub fn is_predicted(&self) -> bool {
        self.ahead
    }

    /// The operator's catalogue of versions.
    pub fn catalogue(&self) -> &'a Catalogue {
        self.catalogue
    }

    /// The newest report about the cluster from any control plane.
    pub fn cluster(&self) -> Option<&'a ControlPlaneReport> {
        self.report.cluster.as_ref()
    }

    /// A message that explains why no control plane has reported the state of the cluster, and what
    /// the operator should do.
    pub fn unreported(&self) -> String {
        self.report.no_report_message()
    }

    /// All nodes, ordered by name.
    pub fn nodes(&self) -> impl Iterator<Item = &Candidate<'a>> {
        self.nodes.iter()
    }

    /// The node with this name.
    pub fn node(&self, name: &NodeName) -> Option<&Candidate<'a>> {
        self.nodes.get(self.position(name)?)
    }

    fn position(&self, name: &NodeName) -> Option<usize> {
        self.nodes.binary_search_by(|node| node.name.cmp(name)).ok()
    }

    /// The nodes to upgrade. A node is excluded if it already runs the target version, or if the
    /// plan leaves it at its current version.
    pub fn to_raise(&self) -> impl Iterator<Item = &Candidate<'a>> {
        self.nodes().filter(|node| self.raises(node))
    }

    /// Whether this node is to be upgraded.
    pub fn raises(&self, node: &Candidate<'_>) -> bool {
        !node.spared && (self.changes_all || !node.runs(self.target))
    }

    /// Whether the coordinator runs on this node.
    pub fn runs_coordinator(&self, node: &Candidate<'_>) -> bool {
        self.report.coordinator_on.contains(node.name)
    }

    /// Whether the node's agent has enrolled.
    pub fn is_enrolled(&self, node: &Candidate<'_>) -> bool {
        self.report.enrolled.contains(node.name)
    }

    /// The control planes, ordered by name.
    pub fn control_planes(&self) -> impl Iterator<Item = &Candidate<'a>> {
        self.nodes().filter(|node| node.control_plane())
    }
}

impl<'a> Candidate<'a> {
    /// The report of this node's agent.
    pub fn agent(&self) -> Option<&'a AgentReport> {
        self.node.agent.as_ref()
    }

    /// The Node object.
    pub fn object(&self) -> Option<&'a NodeObject> {
        self.node.object.as_ref()
    }

    /// Whether the node's system asks for a reboot; `None` without an agent that reports this.
    pub fn needs_reboot(&self) -> Option<&'a Fact<bool>> {
        self.agent()?.findings.needs_reboot.as_ref()
    }

    /// Whether an operator must upgrade this node by hand.
    pub fn raised_by_hand(&self) -> bool {
        self.node.is_raised_by_hand()
    }

    /// Whether the node is a control plane: it has an API server, or it has the control plane
    /// label.
    pub fn control_plane(&self) -> bool {
        self.node.is_control_plane()
    }

    /// The version that the kubelet reports.
    pub fn kubelet_version(&self) -> Option<KubernetesVersion> {
        self.node.kubelet_version()
    }

    /// The minor version of the node's kubelet, or 0 if that version is unknown. The kubelet's
    /// minor can differ from the control plane's minor.
    pub(super) fn kubelet_minor(&self) -> u16 {
        self.kubelet_version().map_or(0, |version| version.minor)
    }

    /// Whether the node runs the version `target`. On a worker, the kubelet must have this version.
    /// On a control plane, the API server and the controllers must have it too.
    pub fn runs(&self, target: KubernetesVersion) -> bool {
        let control_plane = !self.control_plane()
            || (self.agent().is_some_and(|agent| agent.control_plane_version.is_some())
                && self.node.control_plane_versions().all(|version| version == target));
        control_plane && self.kubelet_version() == Some(target)
    }
}
