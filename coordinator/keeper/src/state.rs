//! The keeper's state. Each part has one module that changes it, and this module keeps the parts in step.

use std::sync::Arc;

use liftlock_core::history::HistoryRecord;
use liftlock_core::rollout::{Lease, NodeState, Rollout};
use liftlock_identity::subject::Subject;
use liftlock_proto::message;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::PlannedNode;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use liftlock_store::records::{Enrolled, Saved};
use tonic::Status;

use super::follow::Announcements;
use super::questions::Waiting;
use super::{KeeperError, Result};
use super::{
    advice, alerts, facts, gate_recheck, heartbeats, hold, hook_orders, marks, path, sessions, soak,
};

/// What is in the store, and what the coordinator knows only while it runs.
#[derive(Default)]
pub(super) struct State {
    pub(super) saved: Saved,
    /// The error of the first commit that failed.
    pub(super) failure: Option<String>,
    pub(super) sessions: sessions::Sessions,
    pub(super) heartbeats: Arc<heartbeats::Heartbeats>,
    pub(super) facts: facts::Facts,
    pub(super) recheck: gate_recheck::GateRecheck,
    pub(super) holding: hold::Holding,
    pub(super) drains: advice::Drains,
    pub(super) hooks: hook_orders::Hooks,
    pub(super) soak: soak::SoakClock,
    /// `None` if no Prometheus is configured.
    pub(super) alerts: Option<alerts::Alerts>,
    /// `None` if the coordinator does not manage Liftlock's taint.
    pub(super) marks: Option<marks::TaintState>,
    /// `None` unless an upgrade path is between two stops.
    pub(super) look: Option<path::StopCheck>,
    /// Messages for operators about the `UpgradePlan` documents that the coordinator watches.
    pub(super) plans: Vec<String>,
    pub(super) announcements: Announcements,
}

impl State {
    /// The state of a coordinator that starts at `now_ms`, in milliseconds since the Unix epoch.
    pub(super) fn new(saved: Saved, now_ms: u64) -> Self {
        let mut state = Self { saved, sessions: sessions::Sessions::new(now_ms), ..Self::default() };
        state.saved.enrolled.keys().for_each(|node| state.facts.enrol(node));
        state.expect_planned_nodes();
        state
    }

    /// Call this when another rollout has become the newest.
    pub(super) fn expect_planned_nodes(&mut self) {
        let planned = self.saved.newest().into_iter().flat_map(|(_, rollout)| &rollout.plan.nodes);
        self.sessions.wait_for(planned.map(|planned| &planned.name));
    }

    /// The newest rollout.
    pub(super) fn rollout(&self) -> Option<&Rollout> {
        self.saved.newest().map(|(_, rollout)| rollout)
    }

    /// A node's entry in the plan of the newest rollout, and the node's state in that rollout.
    pub(super) fn planned(&self, node: &NodeName) -> Option<(&PlannedNode, &NodeState)> {
        self.rollout()?.node(node)
    }

    /// Returns the newest rollout and its number. Returns an error if no rollout exists.
    pub(super) fn require_rollout(&self) -> Result<(u64, &Rollout)> {
        self.saved.newest().ok_or_else(|| {
            let none = "there is no rollout yet. Hint: Start one with `liftlock apply VERSION`";
            let parts = std::iter::once(none)
                .chain(self.plans.iter().chain(&self.announcements.shown).map(String::as_str));
            KeeperError::NotFound(message::joined(&parts.collect::<Vec<_>>()))
        })
    }

    pub(super) fn lease_of(&self, node: &NodeName) -> Option<Lease> {
        self.planned(node)?.1.lease()
    }

    /// Returns whether the node currently holds the lease with this fencing token.
    pub(super) fn holds(&self, node: &NodeName, token: FencingToken) -> bool {
        self.lease_of(node).is_some_and(|lease| lease.token == token)
    }

    /// Returns whether the current rollout belongs to this plan and has not ended.
    pub(super) fn is_running(&self, plan: &str) -> bool {
        self.rollout().is_some_and(|rollout| !rollout.is_final() && rollout.plan.id.as_str() == plan)
    }

    pub(super) fn about(&self, node: &NodeName, token: FencingToken, record: HistoryRecord) -> HistoryRecord {
        let plan = self.rollout().map(|rollout| rollout.plan.id.clone());
        HistoryRecord { plan, node: Some(node.clone()), token: Some(token), ..record }
    }

    /// Returns whether an operator has revoked the node's certificate. If so, the coordinator
    /// expects no more messages from the node.
    pub(super) fn dismissed(&self, node: &NodeName) -> bool {
        let revocation = self.saved.revocations.get(&Subject::agent(node));
        let enrolled_s = self.saved.enrolled.get(node).map_or(0, Enrolled::at_s);
        revocation.is_some_and(|revocation| enrolled_s <= revocation.up_to_s)
    }

    /// Whether this node's agent is disconnected and its certificate was revoked by an operator.
    /// Such an agent needs a new certificate.
    pub(super) fn is_revoked(&self, node: &NodeName) -> bool {
        !self.sessions.has(node) && self.dismissed(node)
    }

    /// The nodes of the current rollout whose agents have not connected since this coordinator
    /// started, and whose certificates are not revoked. It is unknown whether they hold leases.
    pub(super) fn not_yet_connected(&self) -> impl Iterator<Item = &NodeName> {
        self.sessions.unheard().filter(|node| !self.dismissed(node) && self.planned(node).is_some())
    }

    /// Sends a message to a node's agent, if the agent is connected. If the agent has stopped
    /// reading its messages, closes its connection.
    pub(super) fn send(&mut self, node: &NodeName, message: ToAgent) {
        if self.sessions.get(node).is_some_and(|session| !session.send(message)) {
            tracing::warn!(
                "the agent on {node} has stopped reading the coordinator's messages, so the coordinator \
                 closes the connection"
            );
            self.remove_session(node);
        }
    }

    /// Ends the session of an agent whose certificate was revoked.
    pub(super) fn disconnect(&mut self, node: &NodeName, why: &str) {
        self.sessions.forget(node);
        if let Some(session) = self.remove_session(node) {
            session.end(Status::permission_denied(why));
        }
    }

    /// Forgets an agent's session, and tells the drains that wait for its answers to ask again.
    pub(super) fn remove_session(&mut self, node: &NodeName) -> Option<sessions::Session> {
        let session = self.sessions.remove(node)?;
        self.facts.set_connected(node, false);
        for waiting in session.unanswered.values() {
            if let Waiting::Draining(draining, asked) = waiting {
                self.send_advice(
                    draining,
                    asked.number,
                    Err(format!("{node}'s agent disconnected before it answered")),
                );
            }
        }
        Some(session)
    }
}
