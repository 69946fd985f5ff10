//! Simulates the coordinator's hook calls and Prometheus queries. The real coordinator makes these
//! calls outside the `keeper` module.

use std::collections::BTreeMap;
use std::time::Duration;

use liftlock_core::rollout::alerts::Alert;
use liftlock_keeper::{HookOrder, Keeper};

use super::features::Features;
use super::invariants::Invariants;
use super::sabotage::Sabotage;

/// How long Prometheus takes to answer.
const ANSWER: Duration = Duration::from_millis(300);

/// Simulates the hooks and Prometheus, and tracks the calls to them.
pub(super) struct Outside {
    around: Features,
    sabotage: Option<Sabotage>,
    invariants: Invariants,
    began: Duration,
    call: Option<Call>,
    /// The number of finished hook calls at each point of the rollout, such as `before-node:w1`.
    called: BTreeMap<String, u32>,
    /// The time at which Prometheus will answer.
    answers_at: Option<Duration>,
}

/// A running hook.
struct Call {
    order: HookOrder,
    ends_at: Duration,
    failure: Option<&'static str>,
}

impl Outside {
    pub(super) fn new(
        around: &Features,
        sabotage: Option<Sabotage>,
        invariants: &Invariants,
        began: Duration,
    ) -> Self {
        Self {
            around: around.clone(),
            sabotage,
            invariants: invariants.clone(),
            began,
            call: None,
            called: BTreeMap::new(),
            answers_at: None,
        }
    }

    /// Stops any running hook, to simulate the exit of the coordinator's process.
    pub(super) fn end(&mut self) {
        self.call = None;
        self.answers_at = None;
    }

    /// The time of the next event: the end of the running hook, or the answer from Prometheus.
    pub(super) fn next(&self) -> Option<Duration> {
        self.call.iter().map(|call| call.ends_at).chain(self.answers_at).min()
    }

    /// Starts or ends a simulated hook call, and asks the simulated Prometheus for alerts. Returns
    /// whether there was anything to do.
    pub(super) fn go_on(&mut self, keeper: &Keeper, now: Duration) -> bool {
        self.hooks(keeper, now) | self.prometheus(keeper, now)
    }

    fn hooks(&mut self, keeper: &Keeper, now: Duration) -> bool {
        if let Some(call) = self.call.take_if(|call| call.ends_at <= now) {
            let about = String::from(call.order.call.moment.clone());
            *self.called.entry(about.clone()).or_default() += 1;
            if call.failure.is_none() {
                self.invariants.lock().leases.hook_ended_well(&about);
            }
            let reported_failure = call.failure.filter(|_| self.sabotage != Some(Sabotage::HooksUnread));
            let result = keeper.hook_ended(&call.order, reported_failure);
            self.invariants.log(|| format!("the hook {about} has ended: {reported_failure:?}, {result:?}"));
            return true;
        }
        let Some(terms) = self.around.hooks.as_ref().filter(|_| self.call.is_none()) else { return false };
        let Some(order) = keeper.wanted_hook() else { return false };
        // The hook must not run if the coordinator cannot record this call in its store.
        if keeper.hook_begins(&order).ok() != Some(true) {
            return false;
        }
        let about = String::from(order.call.moment.clone());
        let fails = self.called.get(&about).copied().unwrap_or_default() < terms.fails;
        let failure = fails.then_some(if terms.hangs { "it did not end" } else { "it ended with 1" });
        let takes = if fails && terms.hangs { order.limit() } else { terms.takes };
        self.invariants.log(|| format!("the hook {about} is called"));
        self.call = Some(Call { order, ends_at: now + takes, failure });
        true
    }

    fn prometheus(&mut self, keeper: &Keeper, now: Duration) -> bool {
        let Some(alarms) = &self.around.alarms else { return false };
        if self.answers_at.is_none_or(|at| at > now) {
            let asks = self.answers_at.is_none() && keeper.wants_alerts();
            if asks {
                self.answers_at = Some(now + ANSWER);
            }
            return asks;
        }
        self.answers_at = None;
        let since = now.saturating_sub(self.began);
        let goes_on = alarms.iter().find(|alarm| alarm.from <= since && since < alarm.until);
        let alert = || Alert { labels: [("alertname".to_owned(), "KubeAPIDown".to_owned())].into() };
        let answer = match goes_on.filter(|_| self.sabotage != Some(Sabotage::AlertsUnread)) {
            None => Ok(Vec::new()),
            Some(alarm) if alarm.away => Err("connection refused".to_owned()),
            Some(_) => Ok(vec![alert()]),
        };
        self.invariants.log(|| format!("Prometheus answers: {answer:?}"));
        keeper.set_alerts(answer);
        true
    }
}
