//! What one stop of a path does.
//!
//! An upgrade and an undo have stops of several kinds. A plan has no field for this, because its hash
//! would change. So this module tells them apart by their steps, and other code matches on the result.

use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::plan::{Plan, PlanKind, PlannedNode};
use liftlock_proto::step::Step;

use crate::plan::membership::Membership;
use crate::plan::undo::Stage;

/// What one plan does to the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopKind {
    /// Nodes get a later version in place.
    Upgrade,
    /// etcd alone gets this release.
    Etcd(EtcdRelease),
    /// Machines join, or nodes leave.
    Membership(Membership),
    /// A part of the cluster returns to the earlier version.
    Undo(Stage),
    /// Nodes are maintained.
    Maintenance,
}

impl StopKind {
    /// Visits every node. A rollout's plan has the answer at hand.
    pub fn of(plan: &Plan) -> Self {
        Self::of_nodes(&plan.policy.kind, &plan.nodes)
    }

    /// Like [`Self::of`]. The first node is enough for all but the lists of a [`Membership`].
    pub fn of_nodes(kind: &PlanKind, nodes: &[PlannedNode]) -> Self {
        let mut steps = nodes.iter().take(1).flat_map(|node| &node.steps);
        match kind {
            PlanKind::Maintenance(_) => Self::Maintenance,
            PlanKind::Undo { .. } => {
                let stage = steps.find_map(|step| match step {
                    Step::KubeadmDowngrade { .. } => Some(Stage::ControlPlanes),
                    Step::DowngradeEtcd { .. } => Some(Stage::Etcd),
                    _ => None,
                });
                Self::Undo(stage.unwrap_or(Stage::Kubelets))
            }
            PlanKind::Upgrade | PlanKind::Replacement(_) => {
                let etcd = steps.find_map(|step| match step {
                    Step::UpgradeEtcd { release, .. } => Some(Self::Etcd(*release)),
                    _ => None,
                });
                etcd.or_else(|| Membership::of_nodes(nodes).map(Self::Membership)).unwrap_or(Self::Upgrade)
            }
        }
    }

    /// The release of a [`Self::Etcd`].
    pub fn etcd(&self) -> Option<EtcdRelease> {
        if let Self::Etcd(release) = self { Some(*release) } else { None }
    }

    /// The nodes of a [`Self::Membership`].
    pub fn membership(&self) -> Option<&Membership> {
        if let Self::Membership(membership) = self { Some(membership) } else { None }
    }

    /// The stage of a [`Self::Undo`].
    pub fn stage(&self) -> Option<Stage> {
        if let Self::Undo(stage) = self { Some(*stage) } else { None }
    }
}
