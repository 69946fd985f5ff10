//! Handles plans that replace nodes. Decides the order of the leases, and how the nodes are rolled
//! back.
//!
//! A rollback removes the newly joined machines from the cluster. Each machine's agent drains and
//! resets the machine. A control plane removes the machine's Node and etcd member. If a node was
//! only drained, its agent uncordons it. A node cannot be rolled back after it was reset, or after
//! its Node or etcd member was removed.
//!
//! Undoing the steps in the agent's journal is not enough to roll back a join. The node would not
//! be drained according to the plan's rules, and its Node and etcd member would stay in the
//! cluster.

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlannedNode, Purpose, Role};
use liftlock_proto::step::Step;
use liftlock_proto::strategy::Part;

use super::Kind;
use super::rollback::not_to_roll_back;
use super::{NodeState, Phase, Rollout, TransitionError};
use crate::lists::listed_if_any;
use crate::plan::membership::is_final;
use crate::plan::sequence::{end_memberships, roll_back_join};

/// The first irreversible step that was started on this node, if any.
fn started_irreversible_step<'a>(planned: &'a PlannedNode, state: &NodeState) -> Option<&'a Step> {
    state.started_steps(planned).find(|step| is_final(step))
}

/// Returns the steps to run for a rollback of this node. Returns `None` if the agent only has to
/// undo the steps in its journal.
pub fn rollback_steps(plan: &Plan, planned: &PlannedNode) -> Option<Vec<Step>> {
    match planned.part() {
        Part::Join => Some(roll_back_join(planned.role, &plan.policy)),
        Part::End => {
            let joined = plan.nodes.iter().filter(|node| node.part() == Part::Join);
            let role = joined.clone().map(|node| node.role).next().unwrap_or(Role::Worker);
            let joined: Vec<NodeName> = joined.map(|node| node.name.clone()).collect();
            Some(end_memberships(&joined, role, true))
        }
        Part::Raise | Part::Empty | Part::Leave | Part::UpgradeEtcd => None,
    }
}

/// Returns the steps and the purpose for a node's lease.
///
/// The purpose tells the agent whether to run the steps (`Purpose::Raise`) or to undo them
/// (`Purpose::RollBack`). Most rollbacks undo the steps in the agent's journal. Some run new steps
/// instead, for example to remove a node that has just joined. These rollbacks use
/// `Purpose::Raise`, like an upgrade.
pub fn under_lease(plan: &Plan, planned: &PlannedNode, purpose: Purpose) -> (Vec<Step>, Purpose) {
    match rollback_steps(plan, planned).filter(|_| purpose == Purpose::RollBack) {
        Some(steps) => (steps, Purpose::Raise),
        None => (planned.steps.clone(), purpose),
    }
}

impl Rollout {
    /// Whether a control plane must still clean up after a rollback. A rollback resets the newly
    /// joined machines. A control plane must then delete their Nodes and their etcd members.
    pub(super) fn needs_membership_cleanup(&self) -> bool {
        let parts = || self.nodes().map(|(planned, state)| (planned.part(), state.is_rolled_back()));
        self.plan.membership().is_some()
            && self.nodes.any(&[Kind::RolledBack])
            && parts().any(|part| part == (Part::Join, true))
            && parts().any(|part| part == (Part::End, false))
    }

    /// Returns true if all of these conditions hold:
    /// - The node is waiting for a retry.
    /// - The plan moves the node's pods to new machines.
    /// - The node has not started an irreversible step.
    pub fn is_retrying_drain(&self, node: &NodeName) -> bool {
        let Some((planned, state @ NodeState::ToRetry { .. })) = self.node(node) else { return false };
        matches!(planned.part(), Part::Empty | Part::Leave)
            && started_irreversible_step(planned, state).is_none()
    }

    /// Lists the drained nodes that the next plan will remove from the cluster. Returns `None` if
    /// there are no such nodes, if the current plan is unfinished, or if the next plan has started.
    ///
    /// If an operator starts a different upgrade instead of the next plan, the drained nodes stay
    /// in the cluster and remain cordoned.
    pub fn nodes_that_wait_emptied(&self) -> Option<String> {
        let waits = matches!(self.phase(), Phase::BetweenStops | Phase::Paused) && self.is_raised();
        let emptied = &self.plan.membership().filter(|_| waits)?.empties;
        listed_if_any(emptied)
    }

    /// The control plane that cleans up after nodes have left the cluster. It removes their Node
    /// objects and etcd members.
    pub(super) fn cleanup_control_plane(&self) -> Option<&PlannedNode> {
        self.plan.nodes.iter().find(|planned| planned.part() == Part::End)
    }

    /// Returns the reason why this node must wait for another node, or `None` if it can start. Old
    /// nodes leave only after all new machines have joined. A Node or etcd member is removed only
    /// after its machine has left.
    pub(super) fn too_early(&self, planned: &PlannedNode) -> Option<String> {
        let before = match planned.part() {
            Part::Empty | Part::Leave => Part::Join,
            Part::End => Part::Leave,
            Part::Raise | Part::Join | Part::UpgradeEtcd => return None,
        };
        let mut others = self.nodes().filter(|(other, _)| other.part() == before);
        let (other, _) = others.find(|(_, state)| !state.is_raised())?;
        Some(format!("{} comes first", other.name))
    }

    /// The first node that has started an irreversible step, together with that step.
    fn beyond_return(&self) -> Option<(&PlannedNode, &Step)> {
        self.nodes().find_map(|(planned, state)| {
            started_irreversible_step(planned, state).map(|step| (planned, step))
        })
    }

    /// Starts the rollback of a plan that replaces nodes. Machines that have joined will leave
    /// again, and drained nodes will be uncordoned. If `node` is given, only that node is
    /// uncordoned.
    pub(super) fn order_replacement_rollback(
        &mut self,
        node: Option<&NodeName>,
    ) -> Result<(), TransitionError> {
        let refused = |why: String| Err(not_to_roll_back(node, why));
        if let Some((planned, step)) = self.beyond_return() {
            let about = match step {
                Step::DeleteNode { node, .. } | Step::RemoveEtcdMember { node } => node,
                _ => &planned.name,
            };
            return refused(format!(
                "the removal of {about} from the cluster has already started (step {} on {}), and cannot be \
                 undone. Hint: Let the rollout continue{}. Hint: Or run `liftlock abort`. After an abort, \
                 you can add the machine to the cluster again with `liftlock replace`",
                step.name(),
                planned.name,
                self.with_command()
            ));
        }
        if let Some(node) = node {
            let part = self.plan.nodes.iter().find(|planned| planned.name == *node).map(PlannedNode::part);
            match part {
                None => return Err(self.unknown(node)),
                Some(Part::Join | Part::End) => {
                    let why = "a newly added node cannot be rolled back alone. Hint: Run `liftlock rollback \
                               --cluster` to roll back the whole plan";
                    return refused(why.to_owned());
                }
                Some(Part::Raise | Part::Empty | Part::Leave | Part::UpgradeEtcd) => {}
            }
        }
        self.mark_to_roll_back(node)
    }
}

#[cfg(test)]
mod tests;
