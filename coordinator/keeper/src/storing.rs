//! The only functions that change stored data.

use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::rollout::{Event, Phase, Rollout};
use liftlock_proto::name::NodeName;
use liftlock_store::StoreError;
use liftlock_store::records::Change;

use super::{Keeper, KeeperError, Result, State};

impl Keeper {
    /// Stores a change, and applies it to the state.
    pub(super) fn commit(&self, state: &mut State, change: Change) -> Result<(), StoreError> {
        self.stage(state, change)?;
        self.flush(state)
    }

    /// Applies a change to the state. The caller must [`Self::flush`] before it sends anything that
    /// depends on the change, and before it releases the state.
    pub(super) fn stage(&self, state: &mut State, change: Change) -> Result<(), StoreError> {
        let (revocations, unenrolled) = (change.revocations.clone(), change.unenrolled.clone());
        let enrolled = change.enrolled.as_ref().map(|(node, _)| node.clone());
        let starts_rollout = change.rollouts.keys().any(|number| !state.saved.rollouts.contains_key(number));
        state.saved.stage(self.store.as_ref(), change).inspect_err(|error| self.fail(state, error))?;
        self.revoke(revocations);
        if let Some(node) = enrolled {
            state.facts.enrol(&node);
        }
        for node in &unenrolled {
            state.disconnect(node, "this machine has left the cluster, so its certificate was revoked");
            state.facts.unenrol(node);
        }
        if starts_rollout {
            state.expect_planned_nodes();
            state.heartbeats.forget_output();
        }
        Ok(())
    }

    /// Stores the staged changes, and sends the messages that have waited for them. After an error,
    /// the changes are taken back.
    pub(super) fn flush(&self, state: &mut State) -> Result<(), StoreError> {
        state.saved.flush(self.store.as_ref()).inspect_err(|error| self.fail(state, error))?;
        self.publish(state);
        state.ask_after_leases();
        for (node, message) in state.sessions.take_kept_messages() {
            state.send(&node, message);
        }
        Ok(())
    }

    fn fail(&self, state: &mut State, error: &StoreError) {
        drop((state.sessions.take_kept_messages(), state.recheck.take_changed()));
        if state.failure.is_none() {
            tracing::error!(%error, "the coordinator cannot write to its database, so it upgrades no node \
                                     until the cause is fixed");
            state.failure = Some(error.to_string());
        }
        self.publish(state);
    }

    /// Applies an event to the current rollout. Stores the changed rollout together with the
    /// records in `history`.
    pub(super) fn apply_event(
        &self,
        state: &mut State,
        event: &Event,
        history: Vec<HistoryRecord>,
    ) -> Result<()> {
        self.apply_event_with(state, event, Change { history, ..Change::default() })
    }

    /// Applies an event to the current rollout. Stores the updated rollout and `change` in the same
    /// batch.
    pub(super) fn apply_event_with(&self, state: &mut State, event: &Event, change: Change) -> Result<()> {
        let change = self.change_by(state, event, change)?;
        Ok(self.commit(state, change)?)
    }

    /// Like [`Self::apply_event`], but only [stages](Self::stage) the change.
    pub(super) fn stage_event(
        &self,
        state: &mut State,
        event: &Event,
        history: Vec<HistoryRecord>,
    ) -> Result<()> {
        let change = self.change_by(state, event, Change { history, ..Change::default() })?;
        Ok(self.stage(state, change)?)
    }

    /// Adds everything that an event changes to `change`.
    fn change_by(&self, state: &State, event: &Event, mut change: Change) -> Result<Change> {
        let (number, before) = state.require_rollout()?;
        let after = before.after(event)?;
        if let Event::LeaseGranted { lease, .. } = event {
            change.fence = Some(lease.token);
        }
        if after.answered != before.answered
            && let Some(failure) = &after.answered
        {
            let text = format!(
                "a failure has triggered an automatic rollback (the setting `onFailure` is {}). \
                 Cause: {failure}",
                after.plan.policy.on_failure
            );
            change.history.push(self.record(HistoryKind::RollbackOrdered, text));
        }
        if after.paused_after != before.paused_after
            && let Some(pool) = &after.paused_after
        {
            let text = format!("the rollout is paused as planned after the pool `{pool}`");
            change.history.push(self.record(HistoryKind::Paused, text));
        }
        for node in after.quarantined.keys().filter(|node| !before.quarantined.contains_key(*node)) {
            let text = format!(
                "{node} could not be drained, so it is rolled back. The rollout continues without this \
                 node. Hint: When nothing blocks the drain any more, run `liftlock retry {node}`"
            );
            let record = self.record(HistoryKind::NodeQuarantined, text);
            change.history.push(HistoryRecord { node: Some(node.clone()), ..record });
        }
        if after.is_final() && !before.is_final() {
            self.revoke_removed_nodes(state, number, &after, &mut change);
            change.history.push(self.ended(&after));
        }
        change.enrolled = change.enrolled.or_else(|| state.role_after(event));
        for record in &mut change.history {
            record.plan = Some(after.plan.id.clone());
        }
        if after != *before {
            change.rollouts.insert(number, after);
        }
        Ok(change)
    }

    /// The history record for the end of a rollout.
    pub(super) fn ended(&self, rollout: &Rollout) -> HistoryRecord {
        let end = match rollout.phase() {
            Phase::Aborted => "aborted",
            Phase::RolledBack => "rolled back",
            _ => rollout.plan.policy.kind.done_as(),
        };
        let text = format!("the rollout has ended: {end}");
        HistoryRecord { plan: Some(rollout.plan.id.clone()), ..self.record(HistoryKind::RolloutEnded, text) }
    }

    pub(super) fn record(&self, kind: HistoryKind, text: String) -> HistoryRecord {
        HistoryRecord {
            at_ms: self.clock.unix_ms(),
            kind,
            plan: None,
            node: None,
            token: None,
            operator: None,
            text,
        }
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
