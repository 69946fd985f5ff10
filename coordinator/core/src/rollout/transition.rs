//! [`Rollout::after`] is the only function that changes a rollout.

use std::sync::Arc;

use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::plan::Purpose;

use super::health::Baseline;
use super::path_progress::Next;
use super::{Event, Intent, NodeState, Phase, Progress, Rollout, Timings, TransitionError};

/// How many characters of the reason for a blocked drain are stored.
const MAX_REASON_CHARS: usize = 500;

impl Rollout {
    /// Applies the event and returns the new state of the rollout, or the reason why the event is
    /// refused. A duplicate event changes nothing. For example, an agent may send a report again
    /// after a lost connection.
    pub fn after(&self, event: &Event) -> Result<Self, TransitionError> {
        let mut next = self.clone();
        match event {
            Event::PrepareReported { node, failure } => {
                let state = next.state_mut(node)?;
                if matches!(state, NodeState::Pending | NodeState::Unprepared { .. }) {
                    *state = match failure {
                        None => NodeState::Prepared,
                        Some(failure) => NodeState::Unprepared { failure: failure.clone() },
                    };
                }
            }
            Event::LeaseGranted { node, lease, purpose, soak_time_ms, files } => {
                let refused = |why| TransitionError::NotLeasable { node: node.clone(), why };
                let due = self.due(*soak_time_ms).map_err(|wait| refused(wait.to_string()))?;
                if !due.iter().any(|(due, due_for)| due.name == *node && due_for == purpose) {
                    let due: Vec<&str> = due.iter().map(|(due, _)| due.name.as_str()).collect();
                    return Err(refused(format!("{} must get a lease first", due.join(" and "))));
                }
                if let Some(call) = self.hook_in_the_way(node) {
                    return Err(refused(format!("{call} has not succeeded")));
                }
                let (lease, purpose, files_before) = (*lease, *purpose, files.clone());
                let state = next.state_mut(node)?;
                // Remember the progress of the node's earlier leases. The changes made under those
                // leases are still in effect under the new lease.
                let earlier = match state {
                    NodeState::ToRetry { progress, .. } | NodeState::ToRollBack { progress, .. } => *progress,
                    _ => Progress::default(),
                };
                let progress = Progress::default();
                *state = NodeState::Leased { lease, progress, earlier, purpose, files_before };
            }
            Event::StepReported { node, token, progress } => {
                let state = next.state_mut(node)?;
                match state {
                    NodeState::Leased { lease, progress: reported, .. } if lease.token == *token => {
                        *reported = *progress;
                    }
                    _ => return Err(stale(node, *token, state)),
                }
            }
            Event::LeaseEnded { node, token, failure, timings, at_ms } => {
                next.end_lease(node, *token, failure.as_deref(), *timings, *at_ms)?;
            }
            Event::DrainBlocked { node, token, failure, timings, at_ms } => {
                next.quarantine(node, *token, failure, *timings, *at_ms)?;
            }
            // The store has no record of this lease, so the coordinator does not know which steps
            // have changed the node. Put the node into the state `ToRetry`. If the rollout
            // continues, the node gets another lease, and its agent checks which steps are done. If
            // the rollout is rolled back, the node is rolled back too.
            Event::LeaseFound { node, lease } => {
                let (planned, state) = self.node(node).ok_or_else(|| self.unknown(node))?;
                if !state.may_be_changed() && !self.is_final() {
                    let last = planned.steps.len().saturating_sub(1);
                    let progress = Progress { index: u32::try_from(last).unwrap_or(u32::MAX), attempt: 1 };
                    *next.state_mut(node)? = NodeState::ToRetry { lease: *lease, progress };
                }
            }
            Event::HolderDismissed { node, token, at_ms } => next.dismiss(node, *token, *at_ms)?,
            Event::NodeGone { node, at_ms } => next.go_on_without(node, *at_ms)?,
            Event::Paused => next.change_intent(Intent::Pause)?,
            Event::Resumed => {
                // If the upgrade has halted between two stops, its next stop is checked again when
                // an operator resumes the upgrade. The cause of the halt may be gone by now.
                let refused = matches!(self.path.next, Next::Halted { .. });
                if refused {
                    next.path.next = Next::Awaited;
                }
                next.change_intent(Intent::Run)?;
                next.dismissed.clear();
                let changes = !self.dismissed.is_empty() && next.continues();
                if self.intent == Intent::Run && !refused && !changes {
                    let why = self.why_not_to_resume().into();
                    return Err(TransitionError::NotNow { what: "resume this rollout", why });
                }
            }
            Event::Aborted { at_ms } => {
                next.change_intent(Intent::Abort)?;
                next.note_end(*at_ms);
            }
            Event::RollbackGivenUp { at_ms } => {
                next.refuse_final()?;
                (next.intent, next.paused_after) = (Intent::Abort, None);
                next.note_end(*at_ms);
            }
            Event::Retried { node } => next.retry(node)?,
            Event::RetriedWith { node, options } => next.retry_with(node, *options)?,
            Event::HealthRecorded { now } => next.baseline = self.baseline.renewed(now.clone()),
            Event::HarmAccepted { worse } => {
                next.refuse_final()?;
                match worse {
                    Some(worse) => next.baseline.accept(worse),
                    None => next.baseline = Baseline::default(),
                }
            }
            Event::StorageAccepted { node } => {
                next.refuse_final()?;
                next.despite_storage.insert(node.clone());
            }
            Event::LossAccepted { node } => {
                next.refuse_final()?;
                Arc::make_mut(&mut next.known_files).remove(node);
            }
            Event::RollbackOrdered { node } => {
                next.answered = None;
                next.order_rollback(node.as_ref())?;
                next.quarantined.retain(|name, _| node.as_ref().is_some_and(|node| node != name));
                next.dismissed.retain(|name| node.as_ref().is_some_and(|node| node != name));
            }
            Event::RollbackOrderedDespiteOutage { node } => {
                self.refuse_final()?;
                if !self.is_rollback_ordered(node.as_ref()) {
                    next = self.after(&Event::RollbackOrdered { node: node.clone() })?;
                }
                next.accept_outage(node.as_ref());
            }
            Event::NextStopStarted { at_ms } => {
                if self.hook_after().is_some() {
                    let why = "a hook must succeed before the next upgrade starts".into();
                    return Err(TransitionError::NotNow { what: "continue this rollout", why });
                }
                next.leave_the_stop(Next::Started)?;
                next.note_end(*at_ms);
            }
            Event::Edited { conduct } => {
                // A rollout that has ended cannot be edited, unless one of its hooks is still due.
                // In that case, an operator may change the hooks.
                if self.hook_after().is_none() {
                    next.refuse_final()?;
                }
                next.conduct = conduct.clone();
                next.skip_hooks_added_late(self);
            }
            Event::HookBegan { moment, target, at_ms } => next.begin_hook(moment, target, *at_ms)?,
            Event::HookEnded { moment, target, failure, at_ms } => {
                next.end_hook(moment, target, failure.as_deref(), *at_ms);
            }
            Event::NextStopRefused { why } => next.leave_the_stop(Next::Halted { reason: why.clone() })?,
        }
        Ok(next)
    }

    fn leave_the_stop(&mut self, next: Next) -> Result<(), TransitionError> {
        self.refuse_final()?;
        if self.phase() != Phase::BetweenStops {
            return Err(TransitionError::NotNow {
                what: "continue this rollout",
                why: "the rollout is not between two stops".into(),
            });
        }
        self.path.next = next;
        Ok(())
    }

    pub(super) fn end_lease(
        &mut self,
        node: &NodeName,
        token: FencingToken,
        failure: Option<&str>,
        timings: Timings,
        at_ms: u64,
    ) -> Result<(), TransitionError> {
        let state = self.state_mut(node)?;
        let raising = matches!(state, NodeState::Leased { purpose: Purpose::Raise, .. });
        *state = match state {
            NodeState::Leased { lease, progress, earlier, purpose, .. } if lease.token == token => {
                match failure {
                    None if *purpose == Purpose::RollBack => {
                        NodeState::RolledBack { lease: *lease, ended_at_ms: at_ms, timings }
                    }
                    None => NodeState::Raised { lease: *lease, ended_at_ms: at_ms, timings },
                    Some(failure) => NodeState::Failed {
                        lease: *lease,
                        ended_at_ms: at_ms,
                        timings,
                        progress: *progress,
                        earlier: *earlier,
                        failure: failure.to_owned(),
                        purpose: *purpose,
                    },
                }
            }
            NodeState::Raised { lease, .. }
            | NodeState::Failed { lease, .. }
            | NodeState::ToRetry { lease, .. }
            | NodeState::ToRollBack { lease, .. }
            | NodeState::RolledBack { lease, .. }
                if lease.token == token =>
            {
                return Ok(());
            }
            _ => return Err(stale(node, token, state)),
        };
        if raising {
            self.despite_quorum.remove(node);
            self.apply_failure_policy();
        }
        if raising || self.quarantined.contains_key(node) {
            self.pause_after_the_pool_of(node);
        }
        self.note_end(at_ms);
        Ok(())
    }

    /// Pauses the rollout if `node` is the last node of its pool and the plan asks for a pause
    /// after that pool. Call this method once all work on `node` is done.
    pub(super) fn pause_after_the_pool_of(&mut self, node: &NodeName) {
        if self.intent == Intent::Run && self.phase() != Phase::RollingBack {
            self.paused_after = self.to_pause_after(node);
            self.intent = if self.paused_after.is_some() { Intent::Pause } else { Intent::Run };
        }
    }

    /// Skips a worker that could not be drained: ends its lease and marks the worker for a
    /// rollback. Skipping a worker is safe, because no other node depends on it.
    ///
    /// If the node is a control plane, or if the rollout is being aborted, the node is not skipped.
    /// Its lease fails instead.
    fn quarantine(
        &mut self,
        node: &NodeName,
        token: FencingToken,
        failure: &str,
        timings: Timings,
        at_ms: u64,
    ) -> Result<(), TransitionError> {
        let worker = self.node(node).is_some_and(|(planned, _)| !planned.role.is_control_plane());
        let skips = worker && self.intent != Intent::Abort;
        let state = self.state_mut(node)?;
        if let NodeState::Leased { lease, progress, earlier, purpose: Purpose::Raise, .. } = state
            && skips
            && lease.token == token
        {
            *state = NodeState::ToRollBack { lease: *lease, progress: *progress.max(earlier) };
            self.quarantined.insert(node.clone(), failure.chars().take(MAX_REASON_CHARS).collect());
            return Ok(());
        }
        self.end_lease(node, token, Some(failure), timings, at_ms)
    }

    fn change_intent(&mut self, intent: Intent) -> Result<(), TransitionError> {
        self.check_intent(intent)?;
        self.intent = intent;
        self.paused_after = None;
        Ok(())
    }

    pub(super) fn refuse_final(&self) -> Result<(), TransitionError> {
        if self.is_final() { Err(TransitionError::Final { plan: self.plan.id.to_string() }) } else { Ok(()) }
    }

    pub(super) fn note_end(&mut self, at_ms: u64) {
        if self.is_final() {
            self.ended_at_ms = Some(at_ms);
            self.baseline = Baseline::default();
        }
    }

    pub(super) fn state_mut(&mut self, name: &NodeName) -> Result<&mut NodeState, TransitionError> {
        let position = self.plan.position(name);
        let unknown = self.unknown(name);
        position.and_then(|index| self.nodes.get_mut(index)).ok_or(unknown)
    }

    pub(super) fn unknown(&self, name: &NodeName) -> TransitionError {
        TransitionError::UnknownNode { node: name.clone(), plan: self.plan.id.to_string() }
    }
}

fn stale(node: &NodeName, token: FencingToken, state: &NodeState) -> TransitionError {
    let present = state.lease().map_or_else(
        || "The node holds no lease now".to_owned(),
        |lease| {
            format!(
                "The node now holds \
             lease {}",
                lease.token
            )
        },
    );
    TransitionError::StaleToken { node: node.clone(), token, present }
}
