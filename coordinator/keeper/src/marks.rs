//! Manages the taint on nodes that are not upgraded yet. Whenever the set of these nodes may have
//! changed, the coordinator orders one control plane to update the taint. The coordinator repeats
//! the order until the update is confirmed, even after the rollout has ended. Each order says how
//! long the agent must wait before the update. This delay grows after each failure.
//!
//! The taint is only a hint for the scheduler. So the next node's upgrade waits for only one
//! attempt to update the taint, and starts even if that attempt fails. The wait lasts at most
//! [`TAINT_UPDATE_TIMEOUT_MS`].
//!
//! The same orders carry the rollout's other [`Marks`].

use std::collections::BTreeSet;
use std::sync::Arc;

use liftlock_core::rollout::marks::Marks;
use liftlock_core::rollout::{NodeState, Rollout};
use liftlock_proto::name::NodeName;
use liftlock_proto::not_raised;
use liftlock_proto::v1;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;

use super::sessions::clipped;
use super::{Keeper, State};

/// The longest time that the next lease waits for an update of Liftlock's taint, in milliseconds.
/// This taint marks the nodes that are not upgraded yet.
const TAINT_UPDATE_TIMEOUT_MS: u64 = 30_000;

/// The time that an agent waits before it repeats a failed update of the taint, in milliseconds.
/// This pause doubles after each further failure.
const FIRST_PAUSE_MS: u32 = 5000;

/// The longest pause before an agent repeats a failed update of the taint, in milliseconds.
const LONGEST_PAUSE_MS: u32 = 60_000;

/// The state of Liftlock's taint, which marks nodes that are not upgraded yet.
#[derive(Debug, Default)]
pub(super) struct TaintState {
    /// Whether Liftlock's taint is enabled. If true, a node should have the taint during a rollout
    /// until the node is upgraded. If false, no node should have the taint.
    wished: bool,
    /// The pending request that tells an agent to update the taint. `None` if no request is waiting
    /// for an answer.
    pending: Option<Order>,
    last_id: u64,
    /// The marks that were last computed, and the state of the rollout at that time.
    computed: Option<(Rollout, Arc<Marks>)>,
    /// The nodes that have Liftlock's taint, according to the last taint update. `None` if that
    /// update failed, or if no update has run since the coordinator started.
    confirmed: Option<Arc<Marks>>,
    /// Agents that may still be carrying out an earlier order to update the taint. An agent enters
    /// this set when it connects or gets such an order. It leaves the set when it answers.
    unsettled: BTreeSet<NodeName>,
    /// The agent whose last update of the taint failed, and why. The reason is `None` if a control plane
    /// held a lease, because its API server may have been restarting.
    trouble: Option<(NodeName, Option<String>)>,
    pause_ms: u32,
}

#[derive(Debug)]
struct Order {
    id: u64,
    node: NodeName,
    wanted: Arc<Marks>,
    /// When the order was sent, in milliseconds on the monotonic clock.
    at_ms: u64,
    /// True while the keeper waits for the agent's answer to this taint update. The wait lasts at
    /// most [`TAINT_UPDATE_TIMEOUT_MS`]. No node starts its upgrade in the meantime.
    awaited: bool,
}

impl TaintState {
    pub(super) fn new(wished: bool) -> Self {
        Self { wished, ..Self::default() }
    }

    /// The marks that the cluster should have now.
    fn wanted(&mut self, rollout: &Rollout) -> Arc<Marks> {
        let known = self.computed.take().filter(|(earlier, _)| Marks::are_same(rollout, earlier));
        let marks = known.map_or_else(|| Arc::new(Marks::of(rollout, self.wished)), |(_, marks)| marks);
        self.computed = Some((rollout.clone(), Arc::clone(&marks)));
        marks
    }
}

impl Keeper {
    /// Stops waiting for an agent if its taint update takes too long. The update then no longer
    /// delays the next node's upgrade.
    pub(super) fn time_out_taint_update(&self, state: &mut State) {
        let Some(order) = state.marks.as_mut().and_then(|marks| marks.pending.as_mut()) else { return };
        if !order.awaited || self.clock.steady_ms().saturating_sub(order.at_ms) < TAINT_UPDATE_TIMEOUT_MS {
            return;
        }
        tracing::warn!(
            "the agent on {} did not update the taint {} in time. Note: This taint marks the nodes that are \
             not upgraded yet. The rollout continues without the update",
            order.node,
            not_raised::KEY
        );
        order.awaited = false;
    }

    /// Tells a control plane's agent to update Liftlock's taint, which marks the nodes that are not
    /// upgraded yet. Does nothing if the same request is still pending or has already succeeded.
    pub(super) fn request_taint_update(&self, state: &mut State) {
        state.forget_taint_update_if_disconnected();
        let wanted =
            state.marks.as_mut().zip(state.saved.newest()).map(|(marks, (_, rollout))| marks.wanted(rollout));
        let (Some(marks), wanted) = (&state.marks, wanted.unwrap_or_default()) else { return };
        if marks.pending.as_ref().is_some_and(|order| order.wanted == wanted) {
            return;
        }
        let due_ms = state.soak.time_ms(self.clock.as_ref());
        let is_done =
            |node: &NodeName| marks.confirmed.as_ref() == Some(&wanted) && !marks.unsettled.contains(node);
        let node = match &marks.pending {
            Some(order) => Some(order.node.clone()),
            None => state.choose_taint_updater(due_ms).filter(|node| !is_done(node)),
        };
        let Some(node) = node else { return };
        let (id, at_ms) = (self.clock.unix_ms().max(marks.last_id.saturating_add(1)), self.clock.steady_ms());
        let pause_ms = marks.pause_ms;
        let [nodes, stopped] = [&wanted.tainted, &wanted.stopped]
            .map(|nodes| nodes.iter().map(|node| node.as_str().to_owned()).collect());
        let order = v1::MarkNodes { id, nodes, pause_ms, hold_kured_lock: wanted.kured_lock, stopped };
        if let Some(marks) = &mut state.marks {
            marks.last_id = id;
            marks.unsettled.insert(node.clone());
            marks.pending = Some(Order { id, node: node.clone(), wanted, at_ms, awaited: pause_ms == 0 });
        }
        state.send(&node, ToAgent::MarkNodes(order));
    }
}

impl State {
    /// Returns whether the first lease of a node must wait for a pending taint update.
    pub(super) fn awaits_taint_update(&self) -> bool {
        self.marks.as_ref().and_then(|marks| marks.pending.as_ref()).is_some_and(|order| order.awaited)
    }

    /// Makes the coordinator send its last order again, because the cluster no longer matches it.
    pub(super) fn repeat_marks(&mut self) {
        if let Some(marks) = &mut self.marks {
            marks.confirmed = None;
        }
    }

    /// Forgets any unanswered taint update when the node's agent starts a new session. The agent
    /// may still be applying that update, or may never have received it.
    pub(super) fn forget_taint_update_on_reconnect(&mut self, node: &NodeName) {
        if let Some(marks) = &mut self.marks {
            marks.pending.take_if(|order| order.node == *node);
            marks.unsettled.insert(node.clone());
        }
    }

    /// Forgets an unanswered taint update if its agent has disconnected. The update can then be
    /// sent to another agent.
    fn forget_taint_update_if_disconnected(&mut self) {
        let Self { marks, sessions, .. } = self;
        if let Some(marks) = marks {
            marks.pending.take_if(|order| !sessions.has(&order.node));
        }
    }

    /// Handles an agent's answer to a taint update. Ignores answers to all but the latest update.
    pub(super) fn handle_taint_answer(&mut self, node: &NodeName, answer: &v1::NodesMarked) {
        // An old agent sets only the taints. So the newer agents must get the order too.
        let mut newer = self.connected_control_planes();
        newer.retain(|other| self.has_sparing_agent(other) && !self.has_sparing_agent(node));
        let is_expected = self.control_planes().iter().any(|name| self.lease_of(name).is_some());
        let Some(marks) = &mut self.marks else { return };
        let Some(order) = marks.pending.take_if(|order| order.id == answer.id && order.node == *node) else {
            return;
        };
        marks.unsettled.remove(node);
        marks.unsettled.extend(newer);
        if answer.failure.is_empty() {
            let names = |names: &[String]| clipped(&names.join(", "));
            if !answer.added.is_empty() {
                let nodes = names(&answer.added);
                tracing::info!(
                    nodes,
                    "the agent on {node} added the taint {} to nodes that are not upgraded yet",
                    not_raised::KEY
                );
            }
            if !answer.removed.is_empty() {
                let nodes = names(&answer.removed);
                tracing::info!(nodes, "the agent on {node} removed the taint {}", not_raised::KEY);
            }
            marks.confirmed = Some(order.wanted);
            marks.trouble = None;
            marks.pause_ms = 0;
        } else {
            let failure = clipped(&answer.failure);
            tracing::warn!(failure, "the agent on {node} could not update the taint {}", not_raised::KEY);
            // The failed update may have changed the taint on some nodes, so it is no longer known
            // which nodes have it.
            marks.confirmed = None;
            marks.trouble = Some((node.clone(), (!is_expected).then_some(failure)));
            marks.pause_ms = marks.pause_ms.saturating_mul(2).clamp(FIRST_PAUSE_MS, LONGEST_PAUSE_MS);
        }
    }

    /// Returns a message for operators about a problem with Liftlock's taint. This taint marks the
    /// nodes that are not upgraded yet. There are two possible problems:
    /// - The last update of the taint has failed, although no control plane held a lease.
    /// - The rollout has ended and nodes may still have the taint, but no control plane is
    ///   connected to remove it.
    pub(super) fn taint_warning(&self, now_ms: u64) -> Option<String> {
        let marks = self.marks.as_ref()?;
        if let Some((node, Some(failure))) = &marks.trouble {
            return Some(format!(
                "the agent on {node} could not update the taint {}, which marks the nodes that are not \
                 upgraded yet. Cause: {failure}. Note: Liftlock will try again",
                not_raised::KEY
            ));
        }
        let rollout = self.rollout()?;
        let raised = |state: &NodeState| matches!(state, NodeState::Raised { .. });
        let may_be_there = match &marks.confirmed {
            Some(confirmed) => !confirmed.tainted.is_empty(),
            None => marks.wished && !rollout.is_raised() && rollout.nodes.iter().any(raised),
        };
        let left = rollout.is_final() && may_be_there && self.choose_taint_updater(now_ms).is_none();
        left.then(|| {
            format!(
                "the rollout has ended, but some nodes may still have the taint {}. Note: The taint makes \
                 new pods prefer other nodes. Liftlock will remove it when an agent on a control plane \
                 connects",
                not_raised::KEY
            )
        })
    }

    /// Chooses which connected control plane updates the taint next.
    ///
    /// The first choice is an agent that may still be working on an earlier update. The second
    /// choice is an agent that is new enough for all marks, and then one that holds no lease and is
    /// not about to get one. The agent whose update failed most recently is always the last choice.
    fn choose_taint_updater(&self, now_ms: u64) -> Option<NodeName> {
        let marks = self.marks.as_ref()?;
        let rollout = self.rollout();
        // A plan from `liftlock replace` may give nodes roles that they do not have now. So ignore
        // the roles in such a plan, and use only the roles that the agents report.
        let planned = rollout.filter(|rollout| rollout.plan.policy.kind.replacement().is_none());
        let planned = planned.into_iter().flat_map(|rollout| rollout.plan.control_planes());
        let control_planes: BTreeSet<&NodeName> =
            planned.chain(self.facts.control_planes().map(|(node, _)| node)).collect();
        let due = rollout.and_then(|rollout| rollout.due(now_ms).ok()).unwrap_or_default();
        let is_busy = |node: &NodeName| {
            self.lease_of(node).is_some() || due.iter().any(|(planned, _)| planned.name == *node)
        };
        let failed = marks.trouble.as_ref().map(|(node, _)| node);
        control_planes
            .into_iter()
            .filter(|node| self.sessions.has(node))
            .min_by_key(|node| {
                (
                    Some(*node) == failed,
                    !marks.unsettled.contains(*node),
                    !self.has_sparing_agent(node),
                    is_busy(node),
                )
            })
            .cloned()
    }
}
