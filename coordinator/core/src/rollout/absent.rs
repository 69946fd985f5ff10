//! Handles nodes whose agent is not connected. The rollout waits for such a node, or continues
//! without it if the Node object no longer exists.

use std::collections::BTreeSet;

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{PlannedNode, Purpose, Role};
use liftlock_proto::step::Step;

use crate::lists::listed_if_any;
use crate::rollout::stuck::REBOOT_THRESHOLD;
use crate::rollout::{NodeState, Phase, Rollout, TransitionError};

/// The maximum number of node names in a message.
const MAX_LISTED_NODES: usize = 3;

impl Rollout {
    /// Explains why the rollout is waiting for disconnected agents. Returns `None` if the rollout
    /// is not waiting for any.
    ///
    /// The rollout waits for a disconnected node that holds a lease or has not finished its
    /// preparation steps. It also waits if all nodes that could get the next lease are
    /// disconnected.
    ///
    /// `is_revoked` says whether an agent's certificate was revoked. `now_ms` is in milliseconds
    /// since the Unix epoch.
    pub fn waits_for_absent(
        &self,
        connected: &BTreeSet<NodeName>,
        is_revoked: impl Fn(&NodeName) -> bool,
        now_ms: u64,
    ) -> Option<String> {
        let absent = |planned: &PlannedNode| !connected.contains(&planned.name);
        if let Some((holder, lease)) =
            self.leased().find(|(holder, _)| absent(holder) && !self.is_rebooting(&holder.name))
        {
            return Some(format!(
                "{} holds lease {} and its agent is not connected. Note: The agent may still be changing \
                 the node. Hint: See `systemctl status liftlock-agent` on the node. Hint: If the node is \
                 lost permanently, first switch the machine off. Then find the ID of its join token with \
                 `liftlock token list`, and run `liftlock token revoke ID --fenced`. The upgrade of this \
                 node then counts as failed, and the rollout halts",
                holder.name, lease.token
            ));
        }
        if matches!(self.phase(), Phase::Preparing | Phase::Running) {
            let pending =
                self.nodes().filter(|(planned, state)| **state == NodeState::Pending && absent(planned));
            if let Some(why) = self.not_connected_message(
                pending.map(|(planned, _)| planned),
                ["must be prepared for the rollout"; 2],
                &is_revoked,
            ) {
                return Some(why);
            }
        }
        let due = self.due(now_ms).unwrap_or_default();
        if due.iter().any(|(planned, _)| !absent(planned)) {
            return None;
        }
        self.not_connected_message(
            due.into_iter().map(|(planned, _)| planned),
            ["is next", "are next"],
            &is_revoked,
        )
    }

    fn is_rebooting(&self, node: &NodeName) -> bool {
        let Some((planned, NodeState::Leased { progress, purpose: Purpose::Raise, .. })) = self.node(node)
        else {
            return false;
        };
        matches!(planned.steps.get(progress.index as usize), Some(Step::Reboot { .. }))
    }

    /// Whether a node has not returned from its reboot in time. It keeps its lease, and no other node
    /// may get one, because it could meet the same fate. `absent_ms` is 0 for a connected agent.
    pub fn has_lost_a_node_in_reboot(&self, absent_ms: impl Fn(&NodeName) -> u64) -> bool {
        self.leased().any(|(holder, _)| {
            self.is_rebooting(&holder.name)
                && i128::from(absent_ms(&holder.name)) >= REBOOT_THRESHOLD.as_millis()
        })
    }

    /// Builds a message for the operator. It says that the agents of `nodes` are not connected, and
    /// what to do. Returns `None` if `nodes` is empty. If the certificate of a node was revoked,
    /// the message is only about that node.
    ///
    /// The arguments `one` and `several` say why the rollout needs the nodes. They are the singular
    /// and the plural form of one phrase, such as `is next` and `are next`.
    fn not_connected_message<'a>(
        &self,
        nodes: impl Iterator<Item = &'a PlannedNode>,
        [one, several]: [&str; 2],
        is_revoked: &impl Fn(&NodeName) -> bool,
    ) -> Option<String> {
        let nodes: Vec<&PlannedNode> = nodes.collect();
        let names: Vec<&NodeName> = nodes.iter().map(|planned| &planned.name).collect();
        let mut message = if let Some(node) = names.iter().find(|node| is_revoked(node)) {
            format!(
                "{node} {one}, but its agent's certificate was revoked. Hint: To enrol the agent again, {}",
                enrol_again(node.as_str())
            )
        } else {
            let (need, place) = if names.len() > 1 { (several, "these nodes") } else { (one, "that node") };
            format!(
                "{} {need}, but no agent is connected there. Hint: Run `systemctl status liftlock-agent` on \
                 {place}",
                named(&names)?
            )
        };
        if names.iter().any(|node| self.can_do_without(node)) {
            message += ". Hint: If a worker is lost permanently, run `kubectl delete node NAME`. The rollout \
                        then continues without it";
        }
        if nodes.iter().any(|planned| planned.role != Role::Worker) {
            message += ". Hint: If a control plane is lost permanently, run `liftlock abort` and `kubectl \
                        delete node NAME`, then plan again";
        }
        Some(message)
    }

    /// Whether the current rollback is stuck, which means that its next node cannot be rolled back.
    /// An operator may abort a stuck rollback. The closure `is_stuck` checks one node. It returns
    /// true if that node's rollback cannot start, for example because the node is lost.
    pub fn rollback_is_stuck(&self, is_stuck: impl Fn(&NodeName) -> bool) -> bool {
        // Pass 0 to `due` as the current time. The time does not affect which node is rolled back
        // next.
        self.phase() == Phase::RollingBack
            && self.due(0).is_ok_and(|due| due.iter().any(|(planned, _)| is_stuck(&planned.name)))
    }

    /// Whether the rollout can continue without this node if its Node object is deleted. This is
    /// true only for a worker that is not upgraded yet and holds no lease. A node with a lease may
    /// still be making changes.
    ///
    /// Always false for a control plane, and for a plan that replaces nodes. In both cases, the
    /// plan cannot be completed without the node.
    pub fn can_do_without(&self, node: &NodeName) -> bool {
        let Some((planned, state)) = self.node(node) else { return false };
        let nothing_to_wait_for = state.lease().is_some() || state.is_raised() || *state == NodeState::Gone;
        !planned.role.is_control_plane()
            && self.plan.membership().is_none()
            && !nothing_to_wait_for
            && !self.is_final()
    }

    pub(super) fn go_on_without(&mut self, node: &NodeName, at_ms: u64) -> Result<(), TransitionError> {
        let can_do_without = self.can_do_without(node);
        let state = self.state_mut(node)?;
        if !can_do_without {
            return Err(TransitionError::Needed { node: node.clone(), state: state.name() });
        }
        *state = NodeState::Gone;
        self.quarantined.remove(node);
        self.dismissed.remove(node);
        self.pause_after_the_pool_of(node);
        self.note_end(at_ms);
        Ok(())
    }
}

/// Tells an operator how to get a new certificate for the agent on this node.
pub fn enrol_again(node: &str) -> String {
    format!("run `liftlock token create --nodes {node}` and run the printed command on {node}")
}

/// Lists the first few nodes by name, followed by "and N more" if there are others. `None` if
/// `names` is empty.
fn named(names: &[&NodeName]) -> Option<String> {
    let first = listed_if_any(names.iter().take(MAX_LISTED_NODES))?;
    match names.len().saturating_sub(MAX_LISTED_NODES) {
        0 => Some(first),
        more => Some(format!("{first} and {more} more")),
    }
}
