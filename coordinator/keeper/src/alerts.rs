//! Caches the list of firing alerts from Prometheus for a short time. When the keeper needs a new
//! list, the code in `serve/` asks Prometheus.

use liftlock_core::plan::gates::alerts::ALERTS_GATE;
use liftlock_core::rollout::Rollout;
use liftlock_core::rollout::alerts::Alert;
use liftlock_core::rollout::hold::Hold;
use liftlock_identity::clock::Clock;
use liftlock_proto::name::FencingToken;

use super::gate_recheck::Clearance;
use super::{Keeper, State};

/// How long an answer from Prometheus stays valid, in milliseconds. This must be long enough for
/// the coordinator to check the next node's gates.
const FRESH_MS: u64 = 15_000;

/// The last answer of Prometheus, and whether the keeper needs a new one.
#[derive(Debug, Default)]
pub(super) struct Alerts {
    /// True if the coordinator is waiting for Prometheus to answer.
    wanted: bool,
    answer: Option<Answer>,
}

#[derive(Debug)]
struct Answer {
    /// The time at which Prometheus answered, in milliseconds, as returned by `Clock::steady_ms`.
    at_ms: u64,
    /// The fencing token of the newest lease at the time when Prometheus answered. The answer
    /// becomes invalid as soon as the coordinator grants another lease.
    after: FencingToken,
    /// The alerts, or why Prometheus could not be asked.
    result: Result<Vec<Alert>, String>,
}

impl Keeper {
    /// Makes the keeper check alerts. Whenever [`Keeper::wants_alerts`] returns true, the caller
    /// must ask Prometheus and pass the answer to [`Keeper::set_alerts`].
    #[must_use]
    pub fn asking_for_alerts(self) -> Self {
        self.lock().alerts = Some(Alerts::default());
        self
    }

    /// Returns whether the caller must query Prometheus for alerts now. Never waits.
    pub fn wants_alerts(&self) -> bool {
        self.published().wants_alerts
    }

    /// Stores the currently firing alerts, or the reason why the Prometheus query failed.
    pub fn set_alerts(&self, result: Result<Vec<Alert>, String>) {
        let mut state = self.lock();
        let answer = Answer { at_ms: self.clock.steady_ms(), after: state.saved.fence, result };
        if let Some(alerts) = &mut state.alerts {
            *alerts = Alerts { wanted: false, answer: Some(answer) };
            self.advance_for(&mut state, [].into());
            self.publish(&state);
        }
    }
}

impl State {
    pub(super) fn wants_alerts(&self) -> bool {
        self.alerts.as_ref().is_some_and(|alerts| alerts.wanted)
    }

    /// Checks whether the firing alerts allow the upgrade of the next node.
    pub(super) fn clearance_from_alerts(&mut self, rollout: &Rollout, clock: &dyn Clock) -> Clearance {
        if rollout.plan.policy.accepts(ALERTS_GATE) {
            return Clearance::Open(());
        }
        let last = self.saved.fence;
        let Some(alerts) = &mut self.alerts else { return Clearance::Open(()) };
        let fresh = |answer: &&Answer| {
            answer.after == last && clock.steady_ms().saturating_sub(answer.at_ms) <= FRESH_MS
        };
        let Some(answer) = alerts.answer.as_ref().filter(fresh) else {
            alerts.wanted = true;
            return Clearance::Awaited;
        };
        let alarm = rollout.conduct.alerts.alarm(&answer.result);
        alarm.map_or(Clearance::Open(()), |alarm| Clearance::Closed(Hold::Alerts(alarm)))
    }

    pub(super) fn forget_alerts(&mut self) {
        if let Some(alerts) = &mut self.alerts {
            alerts.answer = None;
        }
    }
}
