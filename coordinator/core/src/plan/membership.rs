//! Determines from a plan's steps which machines join and leave the cluster.
//!
//! The plan has no separate field for this, because such a field could contradict the steps.

use std::fmt;

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlannedNode};
use liftlock_proto::step::{Reversal, Step};
use liftlock_proto::strategy::Part;

use crate::lists::listed;

/// The nodes that one plan adds to the cluster, drains, or removes from the cluster. Each list is
/// in the order in which its nodes get their leases.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Membership {
    /// The machines that join.
    pub joins: Vec<NodeName>,
    /// The nodes that this plan drains but does not remove. They stay in the cluster until the next
    /// plan removes them.
    pub empties: Vec<NodeName>,
    /// The nodes that leave the cluster. The list includes nodes that cannot be reset because their
    /// agents are not connected.
    pub leaves: Vec<NodeName>,
}

impl Membership {
    /// The nodes that join and leave in this plan; `None` if it upgrades nodes in place.
    pub fn of(plan: &Plan) -> Option<Self> {
        Self::of_nodes(&plan.nodes)
    }

    pub(super) fn of_nodes(nodes: &[PlannedNode]) -> Option<Self> {
        let parts = nodes.iter().map(|node| (&node.name, node.part()));
        let mut membership = Self::of_parts(parts)?;
        for node in nodes.iter().flat_map(removed_by) {
            if !membership.leaves.contains(node) {
                membership.leaves.push(node.clone());
            }
        }
        Some(membership)
    }

    /// Divides nodes into three groups: nodes that join, nodes that are only drained, and nodes
    /// that leave. Each item of `parts` is a node's name and what the plan does with this node.
    /// Returns `None` if the nodes are upgraded in place.
    pub fn of_parts<'a>(parts: impl Iterator<Item = (&'a NodeName, Part)>) -> Option<Self> {
        let (mut membership, mut any) = (Self::default(), false);
        for (name, part) in parts {
            any |= !matches!(part, Part::Raise | Part::UpgradeEtcd);
            match part {
                Part::Join => membership.joins.push(name.clone()),
                Part::Empty => membership.empties.push(name.clone()),
                Part::Leave => membership.leaves.push(name.clone()),
                Part::Raise | Part::End | Part::UpgradeEtcd => {}
            }
        }
        any.then_some(membership)
    }

    /// Whether the plan adds this node to the cluster, moves all pods off it, or removes it.
    pub fn includes(&self, node: &NodeName) -> bool {
        self.joins.contains(node) || self.is_departing(node)
    }

    /// Whether the plan moves all pods off this node or removes the node from the cluster.
    pub fn is_departing(&self, node: &NodeName) -> bool {
        self.empties.contains(node) || self.leaves.contains(node)
    }
}

/// Whether the plan moves all pods to new nodes, so that the old nodes can leave in the next plan.
pub(crate) fn moves_pods_first(plan: &Plan) -> bool {
    plan.nodes.iter().any(|node| node.part() == Part::Empty)
}

/// Describes which nodes join and which leave, for example `n1 takes the place of w1`.
impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (joins, empties, leaves) = (listed(&self.joins), listed(&self.empties), listed(&self.leaves));
        let s = |names: &[NodeName]| if names.len() == 1 { "s" } else { "" };
        match (self.joins.len(), self.empties.is_empty(), self.leaves.len()) {
            (1, true, 1) => write!(f, "{joins} takes the place of {leaves}"),
            (0, true, _) => write!(f, "{leaves} leave{} the cluster", s(&self.leaves)),
            (_, true, _) => write!(f, "{joins} take the places of {leaves}"),
            (_, false, _) => {
                write!(
                    f,
                    "{joins} join{} the cluster and take{} over the pods of {empties}",
                    s(&self.joins),
                    s(&self.joins)
                )
            }
        }
    }
}

/// The nodes that this control plane removes from the cluster by deleting their Node objects and
/// etcd members.
pub fn removed_by(planned: &PlannedNode) -> impl Iterator<Item = &NodeName> {
    let ended = planned.steps.iter().filter_map(|step| match step {
        Step::DeleteNode { node, also } => Some(std::iter::once(node).chain(also)),
        _ => None,
    });
    ended.flatten()
}

/// Whether this step is final: no rollback and no other plan can undo it.
pub(crate) fn is_final(step: &Step) -> bool {
    // Another plan can replace a node's system again, and updates do not keep Kubernetes from going back.
    step.reversal() == Reversal::Never && !matches!(step, Step::Redeploy { .. } | Step::UpdateSystem {})
}
