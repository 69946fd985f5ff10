//! Handles nodes that leave the cluster during a rollout, for example because an autoscaler removes
//! them. The rollout continues with the other nodes without asking an operator.

use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::rollout::{Event, NodeState};
use liftlock_proto::name::NodeName;

use super::{Keeper, State};

/// The interval at which the coordinator asks a control plane whether disconnected nodes have left
/// the cluster, in milliseconds.
const ASK_AGAIN_MS: u64 = 30_000;

impl Keeper {
    /// Updates the rollout for workers that have left the cluster or returned to it. A worker that
    /// left is marked as gone, and the rollout continues without it. A worker that returned is
    /// added again.
    pub(super) fn sync_departed_workers(&self, state: &mut State) {
        state.request_node_list(self.clock.steady_ms());
        let changes = state.departures(self.clock.unix_ms());
        for (node, event, kind, text) in &changes {
            let record = self.record(*kind, format!("{node} {text}"));
            let record = HistoryRecord { node: Some(node.clone()), ..record };
            tracing::info!("{}", record.text);
            if let Err(error) = self.apply_event(state, event, vec![record]) {
                tracing::error!(%error, "could not store the event \"{node} {text}\" in the database");
                return;
            }
            state.sessions.forget_prepared(node);
        }
    }
}

impl State {
    /// Asks a control plane for the list of Node objects. Does so only if the rollout waits for a
    /// node that may have left the cluster.
    fn request_node_list(&mut self, now_ms: u64) {
        let Some(rollout) = self.rollout() else { return };
        let is_awaited = |node: &NodeName| !self.sessions.has(node) && rollout.can_do_without(node);
        let asked_lately =
            self.recheck.asked_for_absent_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < ASK_AGAIN_MS);
        if asked_lately || !rollout.nodes().any(|(planned, _)| is_awaited(&planned.name)) {
            return;
        }
        self.recheck.asked_for_absent_ms = Some(now_ms);
        let control_plane = self.connected_control_planes().into_iter().next();
        self.ask(control_plane, false, 0);
    }

    /// Returns a function that checks whether a node has left the cluster. A node has left if its
    /// agent is not connected and its Node object is missing in the newest report of a control
    /// plane.
    pub(super) fn has_left(&self) -> impl Fn(&NodeName) -> bool {
        let is_no_node = self.lacks_node_object();
        move |node| !self.sessions.has(node) && is_no_node(node)
    }

    /// Returns a function that checks whether a Node is missing from the newest cluster facts.
    ///
    /// If the facts list no Nodes at all, no Node counts as missing. Such facts are incomplete,
    /// because they should list at least the control plane that sent them.
    fn lacks_node_object(&self) -> impl Fn(&NodeName) -> bool {
        let nodes = self.facts.nodes();
        move |node| !nodes.is_empty() && !nodes.contains_key(node)
    }

    fn departures(&self, at_ms: u64) -> Vec<(NodeName, Event, HistoryKind, &'static str)> {
        let Some(rollout) = self.rollout().filter(|rollout| !rollout.is_final()) else { return Vec::new() };
        let (has_left, is_no_node) = (self.has_left(), self.lacks_node_object());
        let departure = |node: &NodeName, state: &NodeState| {
            let (node, is_back) = (node.clone(), self.sessions.has(node) && !is_no_node(node));
            if *state == NodeState::Gone && is_back {
                let event = Event::Retried { node: node.clone() };
                let text = "is in the cluster again and will be upgraded as planned";
                Some((node, event, HistoryKind::NodeBack, text))
            } else if has_left(&node) && rollout.can_do_without(&node) {
                let event = Event::NodeGone { node: node.clone(), at_ms };
                let text = "has left the cluster (its Node object and its agent are gone), so the rollout \
                            continues without it";
                Some((node, event, HistoryKind::NodeGone, text))
            } else {
                None
            }
        };
        rollout.nodes().filter_map(|(planned, state)| departure(&planned.name, state)).collect()
    }
}
