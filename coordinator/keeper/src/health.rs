//! Gives the core the health of workloads, storage and other objects, as the control planes report it.

use liftlock_core::history::HistoryKind;
use liftlock_core::plan::gates::request::HEALTH_CHECKS;
use liftlock_core::plan::gates::storage;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::health_checks::{HealthCheck, MOST_CHECKS, first_failure};
use liftlock_core::rollout::hold::Hold;
use liftlock_core::rollout::{Event, Rollout};
use liftlock_proto::name::NodeName;
use liftlock_proto::v1::ObjectQuery;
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
    /// Why the node `next` must not go down now. `settled_at_ms` is when a lease last started or
    /// ended, in milliseconds since the Unix epoch.
    pub(super) fn held_by_health(
        &self,
        rollout: &Rollout,
        next: &NodeName,
        settled_at_ms: u64,
    ) -> Option<Hold> {
        let reports = self.facts.iter().filter(|(node, _)| self.sessions.contains_key(*node));
        let reports =
            reports.filter_map(|(_, reported)| Some((reported.at_ms, reported.facts.cluster.as_ref()?)));
        let newest = reports.max_by_key(|(at_ms, cluster)| (cluster.storage.is_some(), *at_ms));
        let by_kured = || {
            let (_, cluster) = newest.filter(|_| rollout.wants_kured_lock())?;
            Hold::by_kured(cluster.kured.as_ref()?, |name| cluster.nodes.iter().any(|node| node.name == name))
        };
        let by_storage = || {
            let is_accepted =
                rollout.plan.policy.accepts(storage::DEGRADED.name) || rollout.despite_storage.contains(next);
            let (at_ms, cluster) = newest.filter(|_| !is_accepted)?;
            Hold::by_storage(next, cluster.storage.as_ref()?, at_ms.abs_diff(settled_at_ms))
        };
        let objects = newest.map(|(_, cluster)| cluster.objects.as_slice()).unwrap_or_default();
        let by_checks = || {
            Some(Hold::Gate {
                name: HEALTH_CHECKS.name,
                found: first_failure(&rollout.conduct.health_checks, objects)?,
            })
        };
        by_kured()
            .or_else(by_storage)
            .or_else(|| Hold::by_workloads(next, self.worse_workloads(rollout)))
            .or_else(by_checks)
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
            let (at, why) =
                checks.iter().enumerate().find_map(|(at, check)| Some((at, check.validate().err()?)))?;
            format!("`spec.healthChecks[{at}]` is invalid. Cause: {why}")
        };
        Some(Refusal::of(&HEALTH_CHECKS, why))
    }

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
