//! The sessions of agents. The coordinator turns an agent's messages into events, and sends the
//! decisions of `core/` to the agent.
//!
//! A node keeps its lease even if it stops answering or the lease expires. If the lease expires,
//! the agent starts no new work. The coordinator never gives the lease to another node after a
//! timeout, because delaying the upgrade is safer than changing two control planes at the same
//! time.

use std::collections::BTreeSet;

use liftlock_core::cluster::MAX_RECONNECT_S;
use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::plan::blocked::on_blocked_of;
use liftlock_core::plan::membership::{Membership, removed_by};
use liftlock_core::plan::rehearsal;
use liftlock_core::rollout::membership::under_lease;
use liftlock_core::rollout::{Event, Lease, NodeState, Progress, Rollout, Timings};
use liftlock_identity::subject::{Peer, Subject};
use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::frozen;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::{PlannedNode, Purpose};
use liftlock_proto::step::{STEP_LIST_VERSION, Step};
use liftlock_proto::strategy::Part;
use liftlock_proto::v1;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use liftlock_store::records::{Change, Enrolled};
use liftlock_trust::approval::Signers;
use tokio::sync::mpsc;
use tonic::Status;

use super::findings::rewritten_files;
use super::questions::{Unanswered, Waiting};
use super::{Keeper, KeeperError, Result, State};

/// The default time that a lease lasts without renewal, in milliseconds.
pub const LEASE_TTL_MS: u32 = 30_000;

/// The maximum amount by which an agent's fencing token may exceed the highest token that the
/// coordinator knows. If the difference is larger, the agent's data is damaged. A restore and a new
/// leader raise the tokens to the time in milliseconds, which an empty store must still accept.
const MAX_FENCING_TOKEN_GAP: u64 = 1 << 44;

/// The maximum length of a text from an agent, in bytes. Longer texts are cut off.
const TEXT_LIMIT: usize = 2000;

/// Identifies a session of an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionId(u64);

/// The channel for messages to an agent. When the coordinator ends the session, it sends the reason
/// as the last message. If the channel is full, the agent is not reading its messages, and the
/// coordinator disconnects it.
pub type Outbox = mpsc::Sender<Result<ToAgent, Status>>;

pub(super) struct Session {
    id: SessionId,
    outbox: Outbox,
    sent_notices: BTreeSet<Notice>,
    /// A lease that the node no longer holds. The coordinator ignores step reports for this lease.
    over: Option<FencingToken>,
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
enum Notice {
    Prepare { rollout: u64 },
    Lease { token: FencingToken },
    Tidy { rollout: u64 },
}

impl Session {
    /// Ends the session and tries to send the reason to the agent. If the queue of messages for the
    /// agent is full, the reason is dropped.
    fn end(self, why: Status) {
        let _ = self.outbox.try_send(Err(why));
    }
}

impl Keeper {
    /// Starts an agent's session after the agent has sent its `Hello`. Ends any earlier session of
    /// the same node. `certificate` is the agent's client certificate, or `None` in simulations.
    pub fn open_session(
        &self,
        node: &NodeName,
        certificate: Option<Peer>,
        hello: v1::Hello,
        outbox: Outbox,
    ) -> Result<SessionId> {
        if hello.step_list_version != STEP_LIST_VERSION {
            return Err(KeeperError::NotNow(format!(
                "the agent on {node} and the coordinator are incompatible. Cause: the agent runs Liftlock \
                 {} (protocol {}), and the coordinator runs Liftlock {} (protocol {STEP_LIST_VERSION}). \
                 Hint: Install the same version of Liftlock on both machines",
                clipped(&hello.agent_version),
                hello.step_list_version,
                liftlock_proto::VERSION,
            )));
        }
        let mut state = self.lock();
        if state.stopping {
            return Err(KeeperError::NotNow(
                "the coordinator is stopping. Hint: Connect again after it has restarted".to_owned(),
            ));
        }
        let held = hello.held.as_ref().map_or(0, |held| held.fencing_token);
        ignore_store_error(
            node,
            self.raise_fence(&mut state, node, FencingToken(hello.highest_token.max(held))),
        )?;
        ignore_store_error(node, self.agent_has_version(&mut state, node, &hello.agent_version))?;

        state.last_session += 1;
        let id = SessionId(state.last_session);
        let (sent_notices, unanswered) = (BTreeSet::new(), Unanswered::new());
        let (signers, invitation_key) = (hello.signers.map(Into::into), clipped(&hello.invitation_key));
        let session = Session {
            id,
            outbox,
            sent_notices,
            over: None,
            unanswered,
            certificate,
            signers,
            invitation_key,
        };
        let earlier = state.remove_session(node);
        state.sessions.insert(node.clone(), session);
        if let Some(earlier) = earlier {
            earlier.end(Status::aborted(format!(
                "a newer connection from {node} has replaced this one. Hint: If this happens repeatedly, \
                 look for a second machine that uses the certificate of {node}, and stop its agent"
            )));
        }
        let (version, lease) = (clipped(&hello.agent_version), (held != 0).then_some(held));
        tracing::info!(version, unfinished_lease = lease, "the agent on {node} connected");
        state.seen(node, self.clock.unix_ms());
        let coordinator_version = liftlock_proto::VERSION.to_owned();
        state.send(
            node,
            ToAgent::Welcome(v1::Welcome {
                coordinator_version,
                ca_pem: self.authority.trusted_pem(),
                gives_advice: true,
            }),
        );
        state.ask(&[node.clone()].into(), false, 0);
        state.unknown_leases.remove(node);
        state.heard.insert(node.clone());
        state.forget_taint_update_on_reconnect(node);
        if let Some(held) = hello.held {
            self.handle_held_lease(&mut state, node, held);
        }
        self.advance(&mut state);
        self.announce();
        Ok(id)
    }

    /// Handles a message from an agent, and puts any answers into the session's [`Outbox`]. Returns
    /// false if `session` is no longer the node's current session.
    pub fn handle_message(&self, node: &NodeName, session: SessionId, message: FromAgent) -> Result<bool> {
        let mut state = self.lock();
        if state.sessions.get(node).is_none_or(|present| present.id != session) {
            return Ok(false);
        }
        state.seen(node, self.clock.unix_ms());
        let heard = match message {
            FromAgent::Hello(_) => Err(KeeperError::Invalid(format!(
                "the agent on {node} sent its opening message (Hello) twice. Hint: Report this internal \
                 error in Liftlock"
            ))),
            FromAgent::Facts(facts) => {
                state.report_facts(node, *facts, self.clock.unix_ms());
                let settled = self.settle_role(&mut state, node);
                let looked = self.record_file_warning(&mut state, node).and(settled);
                self.announce();
                looked
            }
            FromAgent::PrepareReport(report) => self.prepare_reported(&mut state, node, &report),
            FromAgent::RenewLease(renewal) => {
                state.renew(node, &renewal);
                Ok(())
            }
            FromAgent::StepReport(report) => self.step_reported(&mut state, node, &report),
            FromAgent::OutputLine(line) => {
                let kind = frozen::output_kind(line.kind(), &line.line);
                state.last_output.insert(node.clone(), (kind, clipped(&line.line)));
                self.announce();
                // Return without calling `advance`. No decision depends on a command's output, and
                // a command can print a thousand lines a second.
                return Ok(true);
            }
            FromAgent::LeaseEnd(end) => self.lease_ended(&mut state, node, &end),
            FromAgent::Remark(remark) => self.remarked(&mut state, node, &remark),
            FromAgent::RenewCertificateCsrDer(request) => {
                let certificate = self.renew_certificate(&mut state, node, &request)?;
                state.send(node, ToAgent::CertificatePem(certificate));
                Ok(())
            }
            FromAgent::Answer(answer) => {
                let recorded = self.agent_upgrade_answered(&mut state, node, &answer);
                state.answered(node, answer, self.clock.unix_ms()).and(recorded)
            }
            FromAgent::AskToJoin(asked) => {
                state.ask_to_join(node, &asked, self.clock.unix_ms());
                Ok(())
            }
            FromAgent::AskForAdvice(asked) => {
                state.ask_for_advice(node, asked, self.clock.unix_ms());
                return Ok(true);
            }
            FromAgent::NodesMarked(answer) => {
                state.handle_taint_answer(node, &answer);
                self.announce();
                Ok(())
            }
        };
        ignore_store_error(node, heard)?;
        self.advance(&mut state);
        Ok(true)
    }

    /// Handles the end of a session. A node that holds a lease keeps it.
    pub fn close_session(&self, node: &NodeName, session: SessionId) {
        let mut state = self.lock();
        state.disconnected_at_ms.insert(node.clone(), self.clock.unix_ms());
        if state.sessions.get(node).is_some_and(|present| present.id == session) {
            state.remove_session(node);
            tracing::info!("the agent on {node} disconnected");
            self.advance(&mut state);
            self.announce();
        }
    }

    /// Ends all sessions and refuses new ones, because the coordinator is stopping.
    pub fn stop(&self) {
        let mut state = self.lock();
        state.stopping = true;
        for (_, session) in std::mem::take(&mut state.sessions) {
            session.end(Status::unavailable("the coordinator is stopping"));
        }
        self.announce();
    }

    /// Returns whether [`Keeper::stop`] was called.
    pub fn stopping(&self) -> bool {
        self.lock().stopping
    }

    /// Makes sure that the coordinator never reuses a fencing token that an agent has seen, even if
    /// the store was restored from an old copy.
    ///
    /// If the agent reports a lease that is missing in the store, this function also adds the lease
    /// to the rollout. Otherwise the node would count as unchanged, although its agent may have
    /// changed it under this lease.
    fn raise_fence(&self, state: &mut State, node: &NodeName, reported: FencingToken) -> Result<()> {
        let known = state.saved.fence;
        if reported == FencingToken(0) || state.knows_of(node, reported) {
            return Ok(());
        }
        if reported.0.saturating_sub(known.0) > MAX_FENCING_TOKEN_GAP {
            return Err(KeeperError::Invalid(format!(
                "the agent on {node} has a damaged state folder. Note: The agent reports lease {reported}, \
                 but the coordinator's latest lease is {known}. Hint: On {node}, move the agent's state \
                 folder away and enrol the agent again"
            )));
        }
        let text = format!(
            "{node} reports lease {reported}, which is missing from the coordinator's database. Cause: the \
             database was restored from an older copy. Note: New leases get numbers above {}",
            reported.max(known)
        );
        tracing::warn!("{text}");
        let record = HistoryRecord {
            node: Some(node.clone()),
            token: Some(reported),
            ..self.record(HistoryKind::FenceRaised, text)
        };
        let lease = Lease { token: reported, granted_at_ms: self.clock.unix_ms() };
        let found = Event::LeaseFound { node: node.clone(), lease };
        let after = |(number, rollout): (u64, &Rollout)| {
            Some((number, rollout.after(&found).ok().filter(|after| after != rollout)?))
        };
        let rollouts = state.saved.newest().and_then(after).into_iter().collect();
        let fence = Some(reported.max(known));
        Ok(self.commit(state, Change { fence, rollouts, history: vec![record], ..Change::default() })?)
    }

    /// Handles the lease that a connecting agent has found in its journal. If this is the node's
    /// current lease, [`Keeper::advance`] sends it to the agent again.
    fn handle_held_lease(&self, state: &mut State, node: &NodeName, held: v1::HeldLease) {
        let token = FencingToken(held.fencing_token);
        let result = match held.ended {
            // The agent has finished the steps of this lease, but some step reports may still be
            // missing. So do not record the end of the lease yet. The end is recorded after this
            // exchange:
            // 1. The agent sends the missing reports.
            // 2. The coordinator sends the lease again.
            // 3. The agent reports the end again.
            Some(_) if state.holds(node, token) => Ok(()),
            Some(end) => {
                // This is not the node's current lease, so ignore the step reports that the agent
                // will send for it.
                state.ignore_steps_of(node, token);
                self.lease_ended(state, node, &end)
            }
            None if state.holds(node, token) => {
                let text = format!("{node} has reconnected and still holds lease {token}");
                let record = state.about(node, token, self.record(HistoryKind::LeaseResumed, text));
                let change = Change { history: vec![record], ..Change::default() };
                self.commit(state, change).map_err(KeeperError::from)
            }
            None => {
                if !state.saved.granted(token) {
                    state.unknown_leases.insert(node.clone(), token);
                }
                state.refuse(node, token);
                Ok(())
            }
        };
        if let Err(error) = result {
            tracing::error!(%error, "could not store what the agent on {node} reported about its lease");
        }
    }

    fn step_reported(&self, state: &mut State, node: &NodeName, report: &v1::StepReport) -> Result<()> {
        let token = FencingToken(report.fencing_token);
        let (step, failure) = (clipped(&report.step), clipped(&report.failure));
        let again = if report.attempt > 1 { format!(", attempt {}", report.attempt) } else { String::new() };
        let (kind, text) = match report.state() {
            v1::StepState::Started => (HistoryKind::StepStarted, format!("{node} started {step}{again}")),
            // A step that only checks something has nothing to do if the check passes at once.
            v1::StepState::Adopted if step.ends_with("-gate") || step.starts_with("verify-") => {
                (HistoryKind::StepAdopted, format!("{node} completed {step}"))
            }
            v1::StepState::Adopted => (
                HistoryKind::StepAdopted,
                format!("{node} skipped the step {step}, because it was already done"),
            ),
            v1::StepState::Succeeded => (HistoryKind::StepSucceeded, format!("{node} completed {step}")),
            v1::StepState::Failed => (HistoryKind::StepFailed, format!("{node} failed at {step}: {failure}")),
            v1::StepState::Undone => (HistoryKind::StepUndone, format!("{node} undid {step}")),
            v1::StepState::Unspecified => {
                return Err(KeeperError::Invalid(format!(
                    "{node} reports an unknown state for the step {step}. Hint: Install the same version of \
                     Liftlock on {node} and on the coordinator"
                )));
            }
        };
        if !state.holds(node, token) {
            // The agent no longer holds this lease. Tell the agent only once, even if it sends many
            // reports for the lease.
            if state.sessions.get(node).is_some_and(|session| session.over != Some(token)) {
                state.refuse(node, token);
            }
            return Ok(());
        }
        let mut progress = Progress { index: report.index, attempt: report.attempt };
        if !state.is_next_report(node, token, progress, kind) {
            return Ok(());
        }
        if kind == HistoryKind::StepAdopted {
            // The step was already done, so the agent did not run it and reports 0 attempts. Record
            // 1 attempt instead. With 0, the step would count as not started, and the coordinator
            // could allow a rollback that is no longer possible.
            progress.attempt = 1;
        }
        let last = state.last_step_record(node, token);
        let began_ms = last.filter(|last| last.kind == HistoryKind::StepStarted).map(|last| last.at_ms);
        let age_ms = report.sent_at_ms.saturating_sub(report.at_ms);
        let record = self.record_of_lease(state, node, token, age_ms, kind, text);
        let took_ms = began_ms.map(|began_ms| record.at_ms.saturating_sub(began_ms));
        self.apply_event(state, &Event::StepReported { node: node.clone(), token, progress }, vec![record])?;
        if let Some(took_ms) = took_ms.filter(|_| kind == HistoryKind::StepSucceeded) {
            self.measure_step(state, node, report.index, took_ms);
        }
        Ok(())
    }

    /// Creates a history record for an event that happened `age_ms` ago. Agents report events late
    /// if the coordinator was unavailable. The record's timestamp is the time of the event. If the
    /// lease already has a step record with a later timestamp, that timestamp is used instead.
    fn record_of_lease(
        &self,
        state: &State,
        node: &NodeName,
        token: FencingToken,
        age_ms: u64,
        kind: HistoryKind,
        text: String,
    ) -> HistoryRecord {
        let record = state.about(node, token, self.record(kind, text));
        let granted_ms = state.lease_of(node).map_or(0, |lease| lease.granted_at_ms);
        let earliest_ms = state.last_step_record(node, token).map_or(granted_ms, |last| last.at_ms);
        let at_ms = record.at_ms.saturating_sub(age_ms).max(earliest_ms).min(record.at_ms);
        HistoryRecord { at_ms, ..record }
    }

    /// Adds an agent's remark about a step to the history. Ignores remarks from earlier leases.
    fn remarked(&self, state: &mut State, node: &NodeName, remark: &v1::Remark) -> Result<()> {
        let token = FencingToken(remark.fencing_token);
        if !state.holds(node, token) {
            return Ok(());
        }
        let text = format!("{node} {}: {}", clipped(&remark.step), clipped(&remark.text));
        let age_ms = remark.sent_at_ms.saturating_sub(remark.at_ms);
        let kind = if remark.warning { HistoryKind::Warning } else { HistoryKind::StepRemarked };
        let record = self.record_of_lease(state, node, token, age_ms, kind, text);
        Ok(self.commit(state, Change { history: vec![record], ..Change::default() })?)
    }

    fn lease_ended(&self, state: &mut State, node: &NodeName, end: &v1::LeaseEnd) -> Result<()> {
        let token = FencingToken(end.fencing_token);
        let failure = (!end.failure.is_empty()).then(|| clipped(&end.failure));
        if let Some(lease) = state.lease_of(node).filter(|lease| lease.token == token) {
            let (timings, at_ms) = (timings(end.timings.as_ref()), self.clock.unix_ms());
            // The lease's end time is its grant time plus the duration that the agent reports. A
            // duration of 0 means that the agent could not run the lease's steps. In that case, use
            // the current time.
            let ended_ms = lease.granted_at_ms.saturating_add(timings.lease_ms);
            let age_ms = if timings.lease_ms == 0 { 0 } else { at_ms.saturating_sub(ended_ms) };
            let (kind, text) = match &failure {
                None if state.rolls_back(node) => (HistoryKind::LeaseEnded, format!("{node} is rolled back")),
                None => (HistoryKind::LeaseEnded, state.describe_lease_result(node)),
                Some(failure) => (HistoryKind::LeaseFailed, format!("{node} failed: {failure}")),
            };
            let record = self.record_of_lease(state, node, token, age_ms, kind, text);
            let is_blocked = end.blocked && state.skips_if_drain_fails(node);
            let holder = node.clone();
            let event = match failure {
                Some(failure) if is_blocked => {
                    Event::DrainBlocked { node: holder, token, failure, timings, at_ms }
                }
                failure => Event::LeaseEnded { node: holder, token, failure, timings, at_ms },
            };
            self.apply_event(state, &event, vec![record])?;
            self.measure_lease(state, node, timings);
            // If the plan adds nodes to the cluster or removes nodes from it, the facts of every
            // node may have changed.
            let members = Membership::of(&state.require_rollout()?.1.plan).is_some();
            let changed = if members { state.connected() } else { [node.clone()].into() };
            state.ask_after_lease(changed, self.clock.as_ref());
        }
        // At this point, the end of the lease is stored, or the lease no longer matters. In both
        // cases the agent may close its journal.
        if state.unknown_leases.get(node) == Some(&token) {
            state.unknown_leases.remove(node);
        }
        state.send(node, ToAgent::LeaseEndRecorded(v1::LeaseEndRecorded { fencing_token: token.0 }));
        Ok(())
    }
}

impl State {
    /// Returns a node whose agent holds a lease that the coordinator has no record of.
    pub(super) fn holder_of_unknown_lease(&self) -> Option<NodeName> {
        self.unknown_leases.keys().next().cloned()
    }

    /// Returns a node whose agent has not connected since this coordinator started. Only nodes of
    /// the current rollout count. The coordinator does not know whether such a node holds a lease.
    pub(super) fn node_not_yet_connected(&self) -> Option<NodeName> {
        let mut names = self.rollout()?.nodes().map(|(planned, _)| &planned.name);
        names.find(|node| self.awaits_first_connection(node)).cloned()
    }

    /// Returns true if `node` is part of the current rollout and has not connected since the
    /// coordinator started. Returns false if the node's certificate was revoked.
    pub(super) fn awaits_first_connection(&self, node: &NodeName) -> bool {
        // Call `planned` last, because it is slow: it searches thousands of nodes. Speed matters,
        // because `awaits_first_connection` is called for each node.
        !self.heard.contains(node) && !self.dismissed(node) && self.planned(node).is_some()
    }

    /// Returns whether this coordinator started so recently that agents may still be reconnecting.
    /// `now_ms` is in milliseconds since the Unix epoch.
    pub(super) fn awaits_agents(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.started_at_ms) < MAX_RECONNECT_S * 1000
    }

    /// Returns whether an operator has revoked the node's certificate. If so, the coordinator
    /// expects no more messages from the node.
    pub(super) fn dismissed(&self, node: &NodeName) -> bool {
        let revocation = self.saved.revocations.get(&Subject::agent(node));
        let enrolled_s = self.saved.enrolled.get(node).map_or(0, Enrolled::at_s);
        revocation.is_some_and(|revocation| enrolled_s <= revocation.up_to_s)
    }

    /// Whether the coordinator's store knows this lease. That is the case if the lease was granted,
    /// or if this node has reported it before.
    fn knows_of(&self, node: &NodeName, token: FencingToken) -> bool {
        let reported = |record: &HistoryRecord| {
            record.kind == HistoryKind::FenceRaised && record.node.as_ref() == Some(node)
        };
        self.saved.granted(token) || self.saved.history_of(token).any(reported)
    }

    /// The newest history record about a step that this node ran under this lease.
    fn last_step_record(&self, node: &NodeName, token: FencingToken) -> Option<&HistoryRecord> {
        let newest_first = self.saved.history_of(token).rev();
        let lease = newest_first.take_while(|record| record.kind != HistoryKind::LeaseGranted);
        let mut steps = lease.filter(|record| record.kind.is_of_step());
        steps.find(|record| record.node.as_ref() == Some(node))
    }

    /// Returns true if a step report has not been recorded yet. Reports can repeat because an agent
    /// that reconnects sends all reports of its lease again, in the same order.
    fn is_next_report(
        &self,
        node: &NodeName,
        token: FencingToken,
        progress: Progress,
        kind: HistoryKind,
    ) -> bool {
        let Some(last) = self.last_step_record(node, token) else { return true };
        let Some((_, NodeState::Leased { progress: recorded, .. })) = self.planned(node) else {
            return false;
        };
        // A rollback undoes the steps in reverse order, so a newer report has a lower step index.
        if kind == HistoryKind::StepUndone {
            return progress.index < recorded.index;
        }
        let rank = |kind: HistoryKind| match kind {
            HistoryKind::StepStarted => 0,
            HistoryKind::StepFailed => 1,
            _ => 2,
        };
        (progress, rank(kind)) > (*recorded, rank(last.kind))
    }

    /// Returns the questions that a node's agent has not answered yet. `None` if the agent has no
    /// session.
    pub(super) fn unanswered_of(&mut self, node: &NodeName) -> Option<&mut Unanswered> {
        self.sessions.get_mut(node).map(|session| &mut session.unanswered)
    }

    /// Forgets an agent's session, and tells the drains that wait for its answers to ask again.
    fn remove_session(&mut self, node: &NodeName) -> Option<Session> {
        let session = self.sessions.remove(node)?;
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

    pub(super) fn disconnect(&mut self, node: &NodeName, why: &str) {
        self.heard.remove(node);
        self.unknown_leases.remove(node);
        if let Some(session) = self.remove_session(node) {
            session.end(Status::permission_denied(why));
        }
    }

    /// Makes the coordinator send the `Prepare` message to this node again.
    pub(super) fn forget_prepared(&mut self, node: &NodeName) {
        if let Some(session) = self.sessions.get_mut(node) {
            session.sent_notices.retain(|notice| !matches!(notice, Notice::Prepare { .. }));
        }
    }

    /// Sends a message to a node's agent, if the agent is connected. If the agent has stopped
    /// reading its messages, closes its connection.
    pub(super) fn send(&mut self, node: &NodeName, message: ToAgent) {
        let Some(session) = self.sessions.get(node) else { return };
        if session.outbox.try_send(Ok(message)).is_err() {
            tracing::warn!(
                "the agent on {node} has stopped reading the coordinator's messages, so the coordinator \
                 closes the connection"
            );
            self.remove_session(node);
        }
    }

    pub(super) fn send_prepare(&mut self, number: u64, rollout: &Rollout, node: &NodeName) {
        // Check `first_time` first, because it is the cheaper condition. Speed matters: on every
        // agent message, `send_prepare` runs for every unprepared node.
        if self.first_time(node, Notice::Prepare { rollout: number })
            && let Some((planned, _)) = rollout.node(node)
        {
            let (plan_id, steps) = (rollout.plan.id.to_string(), messages(&planned.prepare));
            let (approval, rehearse) = (self.approval_for(node), rehearsal::is_due(&rollout.plan, planned));
            self.send(node, ToAgent::Prepare(v1::Prepare { plan_id, steps, approval, rehearse }));
        }
    }

    pub(super) fn send_tidy(&mut self, number: u64, rollout: &Rollout, node: &NodeName) {
        if self.first_time(node, Notice::Tidy { rollout: number }) {
            let plan_id = rollout.plan.id.to_string();
            self.send(node, ToAgent::TidyBackups(v1::TidyBackups { plan_id }));
        }
    }

    pub(super) fn send_lease(&mut self, rollout: &Rollout, node: &NodeName, lease: Lease, purpose: Purpose) {
        let Some((planned, state)) = rollout.node(node) else { return };
        if !self.first_time(node, Notice::Lease { token: lease.token }) {
            return;
        }
        let (mut steps, purpose) = under_lease(&rollout.plan, planned, purpose);
        let options = rollout.drain_options_of(node);
        for step in &mut steps {
            options.add_to(step);
        }
        let known = match state {
            NodeState::Leased { files_before, .. } => rewritten_files(files_before),
            _ => Vec::new(),
        };
        let grant = v1::Grant {
            plan_id: rollout.plan.id.to_string(),
            plan_hash: rollout.plan.hash.clone(),
            fencing_token: lease.token.0,
            ttl_ms: self.lease_ttl_ms,
            role: v1::Role::from(planned.role).into(),
            steps: messages(&steps),
            purpose: v1::Purpose::from(purpose).into(),
            known,
            approval: self.approval_for(node),
        };
        self.send(node, ToAgent::Grant(grant));
    }

    fn first_time(&mut self, node: &NodeName, notice: Notice) -> bool {
        self.sessions.get_mut(node).is_some_and(|session| session.sent_notices.insert(notice))
    }

    fn seen(&mut self, node: &NodeName, at_ms: u64) {
        self.last_seen_ms.insert(node.clone(), at_ms);
    }

    /// Returns whether the plan says to skip this node if the node's drain fails.
    fn skips_if_drain_fails(&self, node: &NodeName) -> bool {
        self.planned(node).is_some_and(|(planned, _)| on_blocked_of(planned) == OnBlocked::Skip)
    }

    /// Returns whether the node's current lease is for a rollback.
    fn rolls_back(&self, node: &NodeName) -> bool {
        matches!(self.planned(node), Some((_, NodeState::Leased { purpose: Purpose::RollBack, .. })))
    }

    /// Describes the result of a node's lease, such as `w1 is upgraded`. The caller records this
    /// text in the history.
    fn describe_lease_result(&self, node: &NodeName) -> String {
        let planned = self.planned(node).map(|(planned, _)| planned);
        let ended: Vec<&str> = planned.into_iter().flat_map(removed_by).map(NodeName::as_str).collect();
        let done = match planned.map(PlannedNode::part).unwrap_or_default() {
            Part::Raise => "is upgraded".to_owned(),
            Part::Join => "has joined the cluster".to_owned(),
            Part::Empty => "is drained and stays cordoned".to_owned(),
            Part::Leave => "has left the cluster".to_owned(),
            Part::UpgradeEtcd => "has a newer etcd".to_owned(),
            Part::End if ended.is_empty() => {
                let snapshot = planned.is_some_and(|planned| planned.steps.contains(&Step::EtcdSnapshot {}));
                let saved = if snapshot { "saved an etcd snapshot" } else { "backed up its files" };
                format!("has {saved}; the new machines join the cluster next")
            }
            Part::End => format!("has removed {} from the cluster", ended.join(", ")),
        };
        format!("{node} {done}")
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

    fn renew(&mut self, node: &NodeName, renewal: &v1::RenewLease) {
        let token = FencingToken(renewal.fencing_token);
        if self.holds(node, token) {
            let ttl_ms = self.lease_ttl_ms;
            self.send(node, ToAgent::LeaseRenewed(v1::LeaseRenewed { fencing_token: token.0, ttl_ms }));
        } else {
            self.refuse(node, token);
        }
    }

    fn refuse(&mut self, node: &NodeName, token: FencingToken) {
        let present = self
            .lease_of(node)
            .map_or_else(|| "no lease".to_owned(), |lease| format!("lease {}", lease.token));
        let reason = format!(
            "the coordinator rejected a message from {node} about lease {token}, because this lease is not \
             valid. Note: {node} holds {present}"
        );
        tracing::warn!("{reason}");
        self.ignore_steps_of(node, token);
        self.send(node, ToAgent::LeaseRefused(v1::LeaseRefused { fencing_token: token.0, reason }));
    }

    /// Makes the coordinator ignore further reports about the steps of a lease that is over.
    fn ignore_steps_of(&mut self, node: &NodeName, token: FencingToken) {
        if let Some(session) = self.sessions.get_mut(node) {
            session.over = Some(token);
        }
    }

    pub(super) fn about(&self, node: &NodeName, token: FencingToken, record: HistoryRecord) -> HistoryRecord {
        let plan = self.rollout().map(|rollout| rollout.plan.id.clone());
        HistoryRecord { plan, node: Some(node.clone()), token: Some(token), ..record }
    }
}

/// Returns `result`, but turns a store error into `Ok`.
///
/// The coordinator has already reported the error to operators, and grants no further lease.
/// Ignoring the error keeps the agent's session open. The agent can then renew its lease and finish
/// its work. When the store has recovered, the agent resends its report that the lease has ended.
pub(super) fn ignore_store_error(node: &NodeName, result: Result<()>) -> Result<()> {
    match result {
        Err(KeeperError::Store(error)) => {
            tracing::error!(%error, "could not store what the agent on {node} reported");
            Ok(())
        }
        other => other,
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

fn messages(steps: &[Step]) -> Vec<v1::Step> {
    steps.iter().cloned().map(Into::into).collect()
}

fn timings(message: Option<&v1::Timings>) -> Timings {
    let v1::Timings { lease_ms, child_ms, wait_ms, snapshot_ms } = message.copied().unwrap_or_default();
    Timings { lease_ms, child_ms, wait_ms, snapshot_ms }
}
