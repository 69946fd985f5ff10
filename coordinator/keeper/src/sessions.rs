//! Which agents are connected, and what each has been sent.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_core::cluster::MAX_RECONNECT_S;
use liftlock_identity::subject::Peer;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::v1;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use liftlock_trust::approval::Signers;
use tokio::sync::mpsc;
use tonic::Status;

use super::Result;
use super::questions::Unanswered;

/// The maximum length of a text from an agent, in bytes. Longer texts are cut off.
const TEXT_LIMIT: usize = 2000;

/// Identifies a session of an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionId(u64);

/// The channel for messages to an agent. When the coordinator ends the session, it sends the reason
/// as the last message. If the channel is full, the agent is not reading its messages, and the
/// coordinator disconnects it.
///
/// The messages are boxed, because even an empty channel has room for 32 of them.
pub type Outbox = mpsc::Sender<Result<Box<ToAgent>, Status>>;

pub(super) struct Session {
    id: SessionId,
    outbox: Outbox,
    sent_notices: BTreeSet<Notice>,
    /// A lease that the node no longer holds. The coordinator ignores step reports for this lease.
    over: Option<FencingToken>,
    /// The highest fencing token that the agent had seen when it connected.
    pub(super) highest_token: FencingToken,
    pub(super) unanswered: Unanswered,
    /// The certificate with which the agent has connected. `None` in simulations.
    pub(super) certificate: Option<Peer>,
    /// The operators whose signatures the agent requires. `None` if it accepts unsigned plans.
    pub(super) signers: Option<Signers>,
    /// The public key of the agent's machine. When that machine joins the cluster, a control plane
    /// encrypts the join credentials with this key. Empty for an older agent.
    pub(super) invitation_key: String,
}

/// A message that the coordinator sends to an agent at most once per session.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Notice {
    Prepare { rollout: u64 },
    Lease { token: FencingToken },
    Tidy { rollout: u64 },
}

impl Session {
    /// Queues a message for the agent. Returns false if the agent does not read its messages.
    pub(super) fn send(&self, message: ToAgent) -> bool {
        self.outbox.try_send(Ok(Box::new(message))).is_ok()
    }

    /// Ends the session and tries to send the reason to the agent. If the queue of messages for the
    /// agent is full, the reason is dropped.
    pub(super) fn end(self, why: Status) {
        let _ = self.outbox.try_send(Err(why));
    }
}

/// The sessions of all agents. Times are in milliseconds since the Unix epoch.
#[derive(Default)]
pub(super) struct Sessions {
    open: BTreeMap<NodeName, Session>,
    last_session: u64,
    /// The number of the newest question or request for facts.
    last_question: u64,
    /// Messages that depend on staged changes.
    once_stored: Vec<(NodeName, ToAgent)>,
    started_at_ms: u64,
    disconnected_at_ms: BTreeMap<NodeName, u64>,
    /// Nodes whose agents have reported their lease since this coordinator started.
    heard: BTreeSet<NodeName>,
    /// Nodes whose agents are expected to do so.
    unheard: BTreeSet<NodeName>,
    /// Leases that agents hold but the store does not contain. This happens if the store was
    /// restored from an older copy.
    unknown_leases: BTreeMap<NodeName, FencingToken>,
    stopped: bool,
}

impl Sessions {
    pub(super) fn new(started_at_ms: u64) -> Self {
        Self { started_at_ms, ..Self::default() }
    }

    /// Adds the session of a node that has none.
    pub(super) fn open(
        &mut self,
        node: &NodeName,
        certificate: Option<Peer>,
        hello: v1::Hello,
        outbox: Outbox,
    ) -> SessionId {
        self.last_session += 1;
        let id = SessionId(self.last_session);
        let session = Session {
            id,
            outbox,
            sent_notices: BTreeSet::new(),
            over: None,
            highest_token: FencingToken(hello.highest_token),
            unanswered: Unanswered::new(),
            certificate,
            signers: hello.signers.map(Into::into),
            invitation_key: clipped(&hello.invitation_key),
        };
        self.open.insert(node.clone(), session);
        self.unknown_leases.remove(node);
        self.unheard.remove(node);
        self.heard.insert(node.clone());
        id
    }

    pub(super) fn remove(&mut self, node: &NodeName) -> Option<Session> {
        let session = self.open.remove(node)?;
        self.once_stored.retain(|(to, _)| to != node);
        Some(session)
    }

    /// Forgets what an agent has said about its lease.
    pub(super) fn forget(&mut self, node: &NodeName) {
        self.heard.remove(node);
        self.unheard.insert(node.clone());
        self.unknown_leases.remove(node);
    }

    /// Ends all sessions for good.
    pub(super) fn stop(&mut self) {
        self.stopped = true;
        for session in std::mem::take(&mut self.open).into_values() {
            session.end(Status::unavailable("the coordinator is stopping"));
        }
    }

    pub(super) fn are_stopped(&self) -> bool {
        self.stopped
    }

    pub(super) fn get(&self, node: &NodeName) -> Option<&Session> {
        self.open.get(node)
    }

    pub(super) fn has(&self, node: &NodeName) -> bool {
        self.open.contains_key(node)
    }

    pub(super) fn is_current(&self, node: &NodeName, id: SessionId) -> bool {
        self.get(node).is_some_and(|session| session.id == id)
    }

    /// The sessions by node.
    pub(super) fn all(&self) -> &BTreeMap<NodeName, Session> {
        &self.open
    }

    /// The nodes whose agents are connected.
    pub(super) fn nodes(&self) -> BTreeSet<NodeName> {
        self.open.keys().cloned().collect()
    }

    /// Sets the nodes whose agents must report their leases.
    pub(super) fn wait_for<'a>(&mut self, nodes: impl Iterator<Item = &'a NodeName>) {
        self.unheard = nodes.filter(|node| !self.heard.contains(*node)).cloned().collect();
    }

    /// The nodes from [`Self::wait_for`] or [`Self::forget`] that have not connected yet.
    pub(super) fn unheard(&self) -> impl Iterator<Item = &NodeName> {
        self.unheard.iter()
    }

    /// Returns whether this coordinator started so recently that agents may still be reconnecting.
    /// `now_ms` is in milliseconds since the Unix epoch.
    pub(super) fn awaits_agents(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.started_at_ms) < MAX_RECONNECT_S * 1000
    }

    /// The time at which the agent of a disconnected node was last connected, in milliseconds since
    /// the Unix epoch. If the agent has not connected since the coordinator started, returns the
    /// time at which the coordinator started.
    pub(super) fn absent_since_ms(&self, node: &NodeName) -> u64 {
        self.disconnected_at_ms.get(node).copied().unwrap_or(self.started_at_ms)
    }

    /// When the node's last session ended.
    pub(super) fn disconnected_at_ms(&self, node: &NodeName) -> Option<u64> {
        self.disconnected_at_ms.get(node).copied()
    }

    pub(super) fn note_disconnection(&mut self, node: &NodeName, at_ms: u64) {
        self.disconnected_at_ms.insert(node.clone(), at_ms);
    }

    /// Returns a node whose agent holds a lease that the coordinator has no record of.
    pub(super) fn holder_of_unknown_lease(&self) -> Option<&NodeName> {
        self.unknown_leases.keys().next()
    }

    pub(super) fn unknown_lease(&self, node: &NodeName) -> Option<FencingToken> {
        self.unknown_leases.get(node).copied()
    }

    pub(super) fn note_unknown_lease(&mut self, node: &NodeName, token: FencingToken) {
        self.unknown_leases.insert(node.clone(), token);
    }

    pub(super) fn end_unknown_lease(&mut self, node: &NodeName, token: FencingToken) {
        if self.unknown_lease(node) == Some(token) {
            self.unknown_leases.remove(node);
        }
    }

    pub(super) fn last_question(&self) -> u64 {
        self.last_question
    }

    /// Numbers a question or a request for facts. The number is new, and not below `least`.
    pub(super) fn next_question(&mut self, least: u64) -> u64 {
        self.last_question = least.max(self.last_question.saturating_add(1));
        self.last_question
    }

    /// Keeps a message until the staged changes are stored. If they cannot be, it is never sent.
    pub(super) fn send_once_stored(&mut self, node: &NodeName, message: ToAgent) {
        self.once_stored.push((node.clone(), message));
    }

    pub(super) fn take_kept_messages(&mut self) -> Vec<(NodeName, ToAgent)> {
        std::mem::take(&mut self.once_stored)
    }

    /// Returns the questions that a node's agent has not answered yet. `None` if the agent has no
    /// session.
    pub(super) fn unanswered_of(&mut self, node: &NodeName) -> Option<&mut Unanswered> {
        self.open.get_mut(node).map(|session| &mut session.unanswered)
    }

    /// Makes the coordinator send the `Prepare` message to this node again.
    pub(super) fn forget_prepared(&mut self, node: &NodeName) {
        if let Some(session) = self.open.get_mut(node) {
            session.sent_notices.retain(|notice| !matches!(notice, Notice::Prepare { .. }));
        }
    }

    pub(super) fn first_time(&mut self, node: &NodeName, notice: Notice) -> bool {
        self.open.get_mut(node).is_some_and(|session| session.sent_notices.insert(notice))
    }

    /// Makes the coordinator ignore further reports about the steps of a lease that is over.
    pub(super) fn ignore_steps_of(&mut self, node: &NodeName, token: FencingToken) {
        if let Some(session) = self.open.get_mut(node) {
            session.over = Some(token);
        }
    }

    pub(super) fn ignores_steps_of(&self, node: &NodeName, token: FencingToken) -> bool {
        self.get(node).is_none_or(|session| session.over == Some(token))
    }
}

/// Shortens a text from an agent, and replaces its control characters with spaces. Line breaks are
/// kept.
pub(super) fn clipped(text: &str) -> String {
    let mut kept: String =
        text.chars().map(|c| if c.is_control() && c != '\n' { ' ' } else { c }).take(TEXT_LIMIT).collect();
    while kept.len() > TEXT_LIMIT {
        kept.pop();
    }
    kept
}
