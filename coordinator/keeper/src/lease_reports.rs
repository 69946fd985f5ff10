//! Turns what an agent reports about its lease into events.
//!
//! A node keeps its lease even if it stops answering or the lease expires. If the lease expires,
//! the agent starts no new work. The coordinator never gives the lease to another node after a
//! timeout, because delaying the upgrade is safer than changing two control planes at the same
//! time.

use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::plan::blocked::on_blocked_of;
use liftlock_core::plan::membership::removed_by;
use liftlock_core::rollout::{Event, Lease, NodeState, Progress, Rollout, Timings};
use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::{PlannedNode, Purpose};
use liftlock_proto::step::Step;
use liftlock_proto::strategy::Part;
use liftlock_proto::v1;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use liftlock_store::records::Change;

use super::sessions::clipped;
use super::{Keeper, KeeperError, Result, State};

/// The maximum amount by which an agent's fencing token may exceed the highest token that the
/// coordinator knows. If the difference is larger, the agent's data is damaged. A restore and a new
/// leader raise the tokens to the time in milliseconds, which an empty store must still accept.
const MAX_FENCING_TOKEN_GAP: u64 = 1 << 44;

impl Keeper {
    /// Makes sure that the coordinator never reuses a fencing token that an agent has seen, even if
    /// the store was restored from an old copy.
    ///
    /// If the agent reports a lease that is missing in the store, this function also adds the lease
    /// to the rollout. Otherwise the node would count as unchanged, although its agent may have
    /// changed it under this lease.
    pub(super) fn raise_fence(
        &self,
        state: &mut State,
        node: &NodeName,
        reported: FencingToken,
    ) -> Result<()> {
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
        Ok(self.stage(state, Change { fence, rollouts, history: vec![record], ..Change::default() })?)
    }

    /// Handles the lease that a connecting agent has found in its journal. If this is the node's
    /// current lease, [`Keeper::advance`] sends it to the agent again.
    pub(super) fn handle_held_lease(&self, state: &mut State, node: &NodeName, held: v1::HeldLease) {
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
                state.sessions.ignore_steps_of(node, token);
                self.lease_ended(state, node, &end)
            }
            None if state.holds(node, token) => {
                let text = format!("{node} has reconnected and still holds lease {token}");
                let record = state.about(node, token, self.record(HistoryKind::LeaseResumed, text));
                let change = Change { history: vec![record], ..Change::default() };
                self.stage(state, change).map_err(KeeperError::from)
            }
            None => {
                if !state.saved.granted(token) {
                    state.sessions.note_unknown_lease(node, token);
                }
                state.refuse(node, token);
                Ok(())
            }
        };
        if let Err(error) = result {
            tracing::error!(%error, "could not store what the agent on {node} reported about its lease");
        }
    }

    pub(super) fn step_reported(
        &self,
        state: &mut State,
        node: &NodeName,
        report: &v1::StepReport,
    ) -> Result<()> {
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
            if !state.sessions.ignores_steps_of(node, token) {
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
        self.stage_event(state, &Event::StepReported { node: node.clone(), token, progress }, vec![record])?;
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
    pub(super) fn remarked(&self, state: &mut State, node: &NodeName, remark: &v1::Remark) -> Result<()> {
        let token = FencingToken(remark.fencing_token);
        if !state.holds(node, token) {
            return Ok(());
        }
        let text = format!("{node} {}: {}", clipped(&remark.step), clipped(&remark.text));
        let age_ms = remark.sent_at_ms.saturating_sub(remark.at_ms);
        let kind = if remark.warning { HistoryKind::Warning } else { HistoryKind::StepRemarked };
        let record = self.record_of_lease(state, node, token, age_ms, kind, text);
        Ok(self.stage(state, Change { history: vec![record], ..Change::default() })?)
    }

    pub(super) fn lease_ended(&self, state: &mut State, node: &NodeName, end: &v1::LeaseEnd) -> Result<()> {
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
            self.stage_event(state, &event, vec![record])?;
            self.measure_lease(state, node, timings);
            // If the plan adds nodes to the cluster or removes nodes from it, the facts of every
            // node may have changed.
            let members = state.require_rollout()?.1.plan.membership().is_some();
            let changed = if members { state.sessions.nodes() } else { [node.clone()].into() };
            state.recheck.note_changed(changed);
        }
        // The agent may close its journal when the end is stored, or if the lease no longer matters.
        state.sessions.end_unknown_lease(node, token);
        state.sessions.send_once_stored(
            node,
            ToAgent::LeaseEndRecorded(v1::LeaseEndRecorded { fencing_token: token.0 }),
        );
        Ok(())
    }
}

impl State {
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
        let done = match planned.map_or_default(PlannedNode::part) {
            Part::Raise => {
                format!("is {}", self.rollout().map_or("done", |rollout| rollout.plan.policy.kind.done_as()))
            }
            Part::Join => "has joined the cluster".to_owned(),
            Part::Empty => "is drained and stays cordoned".to_owned(),
            Part::Leave => "has left the cluster".to_owned(),
            Part::UpgradeEtcd => "has a newer etcd".to_owned(),
            Part::End if ended.is_empty() => {
                let mut steps = planned.into_iter().flat_map(|planned| &planned.steps);
                let snapshot =
                    steps.any(|step| matches!(step, Step::EtcdSnapshot {} | Step::ExternalEtcdSnapshot {}));
                let saved = if snapshot { "saved an etcd snapshot" } else { "backed up its files" };
                format!("has {saved}; the new machines join the cluster next")
            }
            Part::End => format!("has removed {} from the cluster", ended.join(", ")),
        };
        format!("{node} {done}")
    }

    pub(super) fn refuse(&mut self, node: &NodeName, token: FencingToken) {
        let present = self
            .lease_of(node)
            .map_or_else(|| "no lease".to_owned(), |lease| format!("lease {}", lease.token));
        let reason = format!(
            "the coordinator rejected a message from {node} about lease {token}, because this lease is not \
             valid. Note: {node} holds {present}"
        );
        tracing::warn!("{reason}");
        self.sessions.ignore_steps_of(node, token);
        self.sessions.send_once_stored(
            node,
            ToAgent::LeaseRefused(v1::LeaseRefused { fencing_token: token.0, reason }),
        );
    }
}

fn timings(message: Option<&v1::Timings>) -> Timings {
    let v1::Timings { lease_ms, child_ms, wait_ms, snapshot_ms } = message.copied().unwrap_or_default();
    Timings { lease_ms, child_ms, wait_ms, snapshot_ms }
}
