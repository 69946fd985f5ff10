//! Keeps a rollback from making an API server older than a kubelet.
//!
//! A rollback takes back only what the rollout has done. So a worker keeps its kubelet if it has joined,
//! or was upgraded by hand, during the rollout. And the rollback of an undo brings newer kubelets back.

use liftlock_proto::name::NodeName;
use liftlock_proto::version::KubernetesVersion;

use super::hold::Hold;
use super::{Kind, NodeState, Rollout};
use crate::cluster::{ClusterReport, NodeReport};
use crate::lists::listed_if_any;
use crate::plan::stop_kind::StopKind;
use crate::plan::undo::Stage;

impl Rollout {
    /// Why the nodes that wait for their rollback must not go back. A worker that the rollout
    /// has changed counts only after its own rollback.
    pub fn rollback_skew(&self, report: &ClusterReport) -> Option<Hold> {
        self.nodes_that_are(&[Kind::ToRollBack])
            .find_map(|(planned, _)| self.rollback_skew_of(&planned.name, report))
    }

    /// Like [`Self::rollback_skew`], if `node` is one of them.
    pub fn rollback_skew_of(&self, node: &NodeName, report: &ClusterReport) -> Option<Hold> {
        self.kubelets_ahead_of(node, report).or_else(|| self.api_servers_behind(node, report))
    }

    /// A coordinator that was restored from a backup may not know that its undo has reached the control
    /// planes.
    fn api_servers_behind(&self, node: &NodeName, report: &ClusterReport) -> Option<Hold> {
        let later = self.later_minor_of(node)?;
        let configured = report.cluster.iter().map(|cluster| cluster.kubeadm_config_version);
        let installed = report.nodes.values().flat_map(NodeReport::control_plane_versions);
        let oldest = configured.chain(installed).min()?;
        (oldest.minor < later.minor).then_some(Hold::UndoWentOn(oldest))
    }

    fn kubelets_ahead_of(&self, node: &NodeName, report: &ClusterReport) -> Option<Hold> {
        let earlier = self.earlier_minor_of(node)?;
        let ahead = report.nodes.iter().filter(|(name, node)| {
            let kubelet = node.object.as_ref().and_then(|object| object.kubelet_version);
            !node.is_control_plane()
                && kubelet.is_some_and(|kubelet| kubelet.minor > earlier.minor)
                && self.node(name).is_none_or(|(_, state)| !state.may_be_changed())
        });
        Some(Hold::Skew { earlier, ahead: listed_if_any(ahead.map(|(name, _)| name))? })
    }

    /// Whether the node waits for a rollback that needs new facts from the control planes. An operator
    /// who has accepted an outage does not wait for them, unless the last ones show a skew.
    pub fn rollback_needs_facts(&self, node: &NodeName, report: &ClusterReport) -> bool {
        self.rollback_needs_quorum(node, report)
            || self.earlier_minor_of(node).or_else(|| self.later_minor_of(node)).is_some()
                && !self.despite_quorum.contains(node)
            || self.rollback_skew_of(node, report).is_some()
    }

    /// The version that the API servers must still have, if this node waits to get a kubelet of a later
    /// minor back.
    fn later_minor_of(&self, node: &NodeName) -> Option<KubernetesVersion> {
        let (StopKind::Undo(Stage::Kubelets), (_, NodeState::ToRollBack { .. })) =
            (self.plan.stop_kind(), self.node(node)?)
        else {
            return None;
        };
        self.api_servers_before.filter(|later| later.minor > self.plan.to_version.minor)
    }

    /// The version to which this control plane waits to return, if it is of an earlier minor.
    fn earlier_minor_of(&self, node: &NodeName) -> Option<KubernetesVersion> {
        let (planned, NodeState::ToRollBack { .. }) = self.node(node)? else { return None };
        self.api_servers_before
            .filter(|earlier| planned.role.is_control_plane() && earlier.minor < self.plan.to_version.minor)
    }
}
