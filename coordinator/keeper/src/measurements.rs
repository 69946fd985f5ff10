//! The durations and states that the coordinator measures for Prometheus.

use std::collections::BTreeMap;
use std::time::Duration;

use liftlock_core::rollout::membership::under_lease;
use liftlock_core::rollout::{NodeState, Timings};
use liftlock_proto::metrics::Durations;
use liftlock_proto::name::NodeName;
use liftlock_proto::step::Step;

use super::{Keeper, State};

/// The durations of the leases and steps that have run since the coordinator started.
#[derive(Debug, Clone)]
pub struct Measured {
    /// The durations of leases, grouped by the node's role.
    pub leases: Durations,
    /// The durations of completed steps, grouped by the step's name.
    pub steps: Durations,
}

/// The state of the coordinator and its agents at one moment.
#[derive(Debug, Clone)]
pub struct Health {
    /// True if the coordinator can store changes.
    pub can_store: bool,
    /// The number of connected agents.
    pub connected: usize,
    /// For each disconnected node, the time since its agent disconnected, in milliseconds. Excludes
    /// nodes that have left the cluster or have a revoked certificate.
    pub disconnected_ms: BTreeMap<NodeName, u64>,
    /// The time at which the last rollout ended, in milliseconds since the Unix epoch. `None` if no
    /// rollout has ended yet.
    pub last_end_ms: Option<u64>,
}

impl Default for Measured {
    fn default() -> Self {
        Self { leases: Durations::by("role"), steps: Durations::by("step") }
    }
}

impl Keeper {
    /// Returns the durations of the leases and steps that have run since the coordinator started.
    pub fn measured(&self) -> &Measured {
        &self.measured
    }

    /// The current state of the coordinator and its agents.
    pub fn health(&self) -> Health {
        let (state, now_ms) = (self.lock(), self.clock.unix_ms());
        let has_left = state.has_left();
        let absent = state.saved.enrolled.keys().filter(|node| !state.sessions.has(node));
        let absent = absent.filter(|node| !has_left(node) && !state.dismissed(node));
        Health {
            can_store: state.failure.is_none(),
            connected: state.sessions.all().len(),
            disconnected_ms: absent
                .map(|node| (node.clone(), now_ms.saturating_sub(state.sessions.absent_since_ms(node))))
                .collect(),
            last_end_ms: state.saved.rollouts.values().filter_map(|rollout| rollout.ended_at_ms).max(),
        }
    }

    /// Adds the duration of a node's last lease to the metrics. Ignores a lease without a measured
    /// duration.
    pub(super) fn measure_lease(&self, state: &State, node: &NodeName, timings: Timings) {
        if let Some((planned, _)) = state.planned(node).filter(|_| timings.lease_ms > 0) {
            self.measured.leases.add(planned.role.name(), seconds(timings.lease_ms));
        }
    }

    /// Adds the duration of a step to the metrics. `index` is the step's position in the node's
    /// lease.
    ///
    /// The metric is labelled with the step's name. The name comes from the plan, not from the
    /// agent's report, so that agents cannot create unlimited label values.
    pub(super) fn measure_step(&self, state: &State, node: &NodeName, index: u32, took_ms: u64) {
        let Some((planned, NodeState::Leased { purpose, .. })) = state.planned(node) else { return };
        let Some(rollout) = state.rollout() else { return };
        let (steps, _) = under_lease(&rollout.plan, planned, *purpose);
        if let Some(step) = usize::try_from(index).ok().and_then(|index| steps.get(index)) {
            self.measured.steps.add(Step::name(step), seconds(took_ms));
        }
    }
}

fn seconds(ms: u64) -> f64 {
    Duration::from_millis(ms).as_secs_f64()
}
