//! Keeps a rollback from stopping an etcd member that the quorum needs.
//!
//! An upgrade requires that all members are healthy. A rollback cannot, because it is often what repairs
//! a member. So it asks only whether the others have a quorum, and only if this node's member runs.

use liftlock_proto::name::NodeName;
use liftlock_proto::step::Step;

use super::hold::Hold;
use super::{Kind, NodeState, Rollout};
use crate::cluster::{ClusterReport, NodeReport};
use crate::lists::listed_if_any;

/// With fewer members, every restart is an outage. The operator has accepted that with the plan.
const FEWEST_WITH_A_SPARE: u32 = 3;

impl Rollout {
    /// Whether the node waits for a rollback that may restart its etcd, and no operator has accepted an outage.
    pub fn rollback_needs_quorum(&self, node: &NodeName, report: &ClusterReport) -> bool {
        let Some((planned, NodeState::ToRollBack { progress, .. })) = self.node(node) else { return false };
        let has_finished = progress.attempt == 0;
        let started = (0..).zip(&planned.steps).filter(|(index, _)| has_finished || *index <= progress.index);
        let has_spare_member = |step: &Step| match step {
            Step::EtcdQuorumGate { allow_api_outage } => {
                !allow_api_outage || self.etcd_members(report) >= FEWEST_WITH_A_SPARE
            }
            _ => false,
        };
        planned.steps.iter().any(has_spare_member)
            && started.map(|(_, step)| step).any(may_restart_etcd)
            && !self.despite_quorum.contains(node)
    }

    /// A coordinator that has just started has no report, but it has the plan.
    fn etcd_members(&self, report: &ClusterReport) -> u32 {
        let reported = report.cluster.as_ref().map_or(0, |cluster| cluster.etcd_members);
        reported.max(self.plan.control_planes().len().try_into().unwrap_or(u32::MAX))
    }

    /// Why the next control plane of the rollback could not go back now. Later ones do not count,
    /// because this one's rollback may repair the member that they need.
    pub fn rollback_outage(&self, report: &ClusterReport) -> Option<Hold> {
        let waiting = self.nodes_that_are(&[Kind::ToRollBack]).map(|(planned, _)| &planned.name);
        let next = waiting.filter(|node| self.rollback_needs_quorum(node, report)).last()?;
        Hold::by_quorum(next.clone(), report)
    }

    /// Lets this control plane, or all that wait for their rollback, go back without a quorum.
    pub(super) fn accept_outage(&mut self, node: Option<&NodeName>) {
        let waiting =
            self.nodes_that_are(&[Kind::ToRollBack]).filter(|(planned, _)| planned.role.is_control_plane());
        let names = waiting.map(|(planned, _)| planned.name.clone());
        let accepted: Vec<_> = names.filter(|name| node.is_none_or(|node| node == name)).collect();
        self.despite_quorum.extend(accepted);
    }
}

impl Hold {
    /// Checks that etcd can do without the member on this control plane.
    fn by_quorum(node: NodeName, report: &ClusterReport) -> Option<Self> {
        let is_connected = |other: &NodeReport| other.agent.as_ref().is_some_and(|agent| agent.connected);
        if !report
            .nodes
            .iter()
            .any(|(name, other)| *name != node && other.is_control_plane() && is_connected(other))
        {
            return Some(Self::Quorum {
                node,
                found: "no other control plane has a connected agent".to_owned(),
            });
        }
        let Some(cluster) = report.cluster.as_ref().filter(|cluster| cluster.etcd_members > 0) else {
            // A load balancer can send the agents to the broken control plane. If this node's own API
            // server is ready, the outage has not begun yet.
            let is_ready = report.agent(&node)?.findings.api_server.as_ref().ok()?.unready.is_empty();
            let found = "no control plane can report the state of etcd's members".to_owned();
            return is_ready.then_some(Self::Quorum { node, found });
        };
        let (members, healthy) = (cluster.etcd_members, cluster.etcd_healthy_members);
        let known = cluster.findings.etcd.iter().flat_map(|etcd| &etcd.members);
        let silent: Vec<_> =
            known.filter(|member| member.version.is_empty()).map(|member| member.name.as_str()).collect();
        if silent.contains(&node.as_str()) || healthy.saturating_sub(1) > members / 2 {
            return None;
        }
        let silent = listed_if_any(silent).map_or_default(|silent| format!(" (no answer from {silent})"));
        Some(Self::Quorum {
            node,
            found: format!("only {healthy} of {members} etcd members are healthy{silent}"),
        })
    }
}

/// Whether the rollback of this step can restart the node's static pods.
fn may_restart_etcd(step: &Step) -> bool {
    matches!(
        step,
        Step::KubeadmUpgradeApply { .. }
            | Step::KubeadmUpgradeNode { .. }
            | Step::KubeadmDowngrade { .. }
            | Step::UpgradeEtcd { .. }
            | Step::DowngradeEtcd { .. }
            | Step::InstallKubelet { .. }
            | Step::UpgradeRuntime { .. }
            | Step::RenewCertificates { .. }
    )
}
