//! Gives the core the health of the workloads, as the control planes report it.

use liftlock_core::history::HistoryKind;
use liftlock_core::rollout::{Event, Rollout};
use liftlock_proto::workload::WorkloadHealth;

use super::{Keeper, Result, State};

impl Keeper {
    /// Stores the health of the workloads, if no node has had a lease yet. The start of the rollout
    /// would be too early, because a maintenance window may open days later.
    pub(super) fn record_baseline(&self, state: &mut State) -> Result<()> {
        if state.rollout().is_none_or(Rollout::has_started_a_node) {
            return Ok(());
        }
        match state.workload_health() {
            Ok(now) if now.is_empty() => Ok(()),
            Ok(now) => self.apply_event(state, &Event::HealthRecorded { now }, Vec::new()),
            Err(why) => {
                let text = format!("the rollout may not notice if it harms workloads. Cause: {why}");
                let record = self.record(HistoryKind::Warning, text);
                self.apply_event(state, &Event::HealthRecorded { now: Vec::new() }, vec![record])
            }
        }
    }
}

impl State {
    /// The newest report about the workloads from a connected control plane, or why there is none.
    /// The list is empty if these agents are too old to send one.
    pub(super) fn workload_health(&self) -> Result<Vec<WorkloadHealth>, String> {
        let reports = self.facts.iter().filter(|(node, _)| self.sessions.contains_key(*node));
        let reports = reports.filter_map(|(_, reported)| {
            Some((reported.at_ms, reported.facts.cluster.as_ref()?.health.as_ref()?))
        });
        match reports.max_by_key(|(at_ms, health)| (health.unread.is_empty(), *at_ms)) {
            Some((_, health)) if !health.unread.is_empty() => Err(health.unread.clone()),
            Some((_, health)) => Ok(health.workloads.iter().cloned().map(Into::into).collect()),
            None => Ok(Vec::new()),
        }
    }

    /// The workloads that keep the next node waiting, or why their health is unknown.
    pub(super) fn worse_workloads(&self, rollout: &Rollout) -> Result<Vec<WorkloadHealth>, String> {
        if !rollout.watches_workloads() {
            return Ok(Vec::new());
        }
        Ok(rollout.worse_workloads(self.workload_health()?, |workload| self.is_moving(workload)))
    }
}
