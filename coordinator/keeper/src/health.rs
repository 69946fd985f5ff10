//! Gives the core the health of workloads, storage and other objects, as the control planes report it.

use liftlock_core::history::HistoryKind;
use liftlock_core::plan::gates::request::HEALTH_CHECKS;
use liftlock_core::plan::gates::storage;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::health_checks::{HealthCheck, MOST_CHECKS, first_failure, first_invalid};
use liftlock_core::rollout::hold::Hold;
use liftlock_core::rollout::{Event, Rollout};
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::ObjectQuery;
use liftlock_proto::workload::WorkloadHealth;

use super::facts::Cluster;
use super::{Keeper, Result, State};

impl Keeper {
    /// Stores the health of the workloads, if the next lease needs this. The start of the rollout
    /// would be too early, because a maintenance window may open days later.
    pub(super) fn record_baseline(&self, state: &mut State) -> Result<()> {
        if !state.rollout().is_some_and(Rollout::needs_baseline) {
            return Ok(());
        }
        match state.workload_health(|_| true) {
            Ok(now) if now.is_empty() => Ok(()),
            Ok(now) => self.stage_event(state, &Event::HealthRecorded { now }, Vec::new()),
            Err(why) => {
                let text = format!("the rollout may not notice if it harms workloads. Cause: {why}");
                let record = self.record(HistoryKind::Warning, text);
                self.stage_event(state, &Event::HealthRecorded { now: Vec::new() }, vec![record])
            }
        }
    }
}

impl State {
    /// Why the node `next` must not go down now. `settled_at_ms` is when a lease last started or
    /// ended, in milliseconds since the Unix epoch; `None` if that was after the request for facts.
    pub(super) fn held_by_health(
        &self,
        rollout: &Rollout,
        next: &NodeName,
        settled_at_ms: Option<u64>,
    ) -> Option<Hold> {
        let newest = self.health_report();
        let by_kured = || {
            let cluster = newest.filter(|_| rollout.wants_kured_lock())?;
            Hold::by_kured(cluster.facts.kured.as_ref()?, |name| cluster.inventory.nodes.contains_key(name))
        };
        let objects = newest.map_or_default(|cluster| cluster.facts.objects.as_slice());
        let errors = newest
            .and_then(|cluster| Some(cluster.facts.health.as_ref()?.errors.as_slice()))
            .unwrap_or_default();
        let by_checks = || {
            Some(Hold::Gate {
                name: HEALTH_CHECKS.name,
                found: first_failure(&rollout.conduct.health_checks, objects)?,
            })
        };
        by_kured()
            .or_else(|| self.held_by_storage(rollout, next, settled_at_ms))
            .or_else(|| Hold::by_workloads(next, self.worse_workloads(rollout), errors))
            .or_else(by_checks)
    }

    /// The part of [`Self::held_by_health`] that is about storage.
    pub(super) fn held_by_storage(
        &self,
        rollout: &Rollout,
        next: &NodeName,
        settled_at_ms: Option<u64>,
    ) -> Option<Hold> {
        let is_accepted =
            rollout.plan.policy.accepts(storage::DEGRADED.name) || rollout.despite_storage.contains(next);
        let cluster = self
            .health_report()
            .filter(|_| !is_accepted && storage::DEGRADED.applies_to(&rollout.plan.policy))?;
        let settled_ms = settled_at_ms.map_or(0, |at_ms| cluster.at_ms.abs_diff(at_ms));
        Hold::by_storage(next, cluster.facts.storage.as_ref()?, settled_ms)
    }

    fn health_report(&self) -> Option<Cluster<'_>> {
        let reports = self.facts.clusters().filter(|cluster| cluster.connected);
        reports.max_by_key(|cluster| (cluster.facts.storage.is_some(), cluster.at_ms))
    }

    /// The objects that the health checks of the active rollout need.
    pub(super) fn checked_objects(&self) -> Vec<ObjectQuery> {
        let active = self.rollout().filter(|rollout| !rollout.is_final());
        active.iter().flat_map(|rollout| &rollout.conduct.health_checks).map(HealthCheck::query).collect()
    }

    /// Refuses health checks that could never pass.
    pub(super) fn health_check_refusal(&self, conduct: &Conduct) -> Option<Refusal> {
        let checks = &conduct.health_checks;
        let why = if checks.len() > MOST_CHECKS {
            format!("`spec.healthChecks` has {} checks, but may have {MOST_CHECKS}", checks.len())
        } else if !checks.is_empty() && !self.has_describer() {
            "the agents of the control planes are too old for `spec.healthChecks`. Hint: Run `liftlock \
             upgrade-agents`"
                .to_owned()
        } else {
            first_invalid(checks)?
        };
        Some(Refusal::of(&HEALTH_CHECKS, why))
    }

    /// The `wanted` workloads in the newest report from a connected control plane, or why there is none.
    /// The list is empty if these agents are too old to send one.
    fn workload_health(&self, wanted: fn(&&WorkloadHealth) -> bool) -> Result<Vec<WorkloadHealth>, String> {
        let reports = self.facts.clusters().filter(|cluster| cluster.connected);
        let reports = reports.filter_map(|cluster| Some((cluster, &cluster.facts.health.as_ref()?.unread)));
        match reports.max_by_key(|(cluster, unread)| (unread.is_empty(), cluster.at_ms)) {
            Some((_, unread)) if !unread.is_empty() => Err(unread.clone()),
            Some((cluster, _)) => Ok(cluster.inventory.workloads.values().filter(wanted).cloned().collect()),
            None => Ok(Vec::new()),
        }
    }

    /// The workloads that keep the next node waiting, or why their health is unknown.
    pub(super) fn worse_workloads(&self, rollout: &Rollout) -> Result<Vec<WorkloadHealth>, String> {
        if !rollout.watches_workloads() {
            return Ok(Vec::new());
        }
        let incomplete = self.workload_health(|workload| workload.missing() > 0)?;
        Ok(rollout.worse_workloads(incomplete, |workload| self.drains.are_moving(workload)))
    }
}
