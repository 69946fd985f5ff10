//! Decides which hook must be called now, and stores the results of the calls. The calls themselves
//! are made by the `serve` module.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::plan::gates;
use liftlock_core::plan::path::Path;
use liftlock_core::plan::refusal::Refusal;
use liftlock_core::rollout::Event;
use liftlock_core::rollout::IndexedPlan;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::hold::Hold;
use liftlock_core::rollout::hook_urls::HookUrls;
use liftlock_core::rollout::hooks::{Call, Moment, Target};

use super::sessions::clipped;
use super::{Keeper, Result, State};

/// The pause before a failed hook is called again, in milliseconds.
const AGAIN_AFTER_MS: u64 = 60_000;

/// A hook call that must be made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HookOrder {
    /// The number of the rollout.
    pub rollout: u64,
    /// The id of the hook call. No other call has this id, not even on another coordinator. If the
    /// coordinator repeats the call, the id stays the same.
    pub id: String,
    /// Which hook to call, and at which point in the rollout (for example, before a certain node is
    /// upgraded).
    pub call: Call,
    /// The plan of the rollout.
    pub plan: Arc<IndexedPlan>,
    /// The result of the rollout. It is set only for hooks that run after the whole plan.
    pub outcome: Option<&'static str>,
}

impl HookOrder {
    /// The time limit of the hook call.
    pub fn limit(&self) -> Duration {
        Duration::from_secs(self.call.hook.timeout_seconds.into())
    }
}

/// The hooks that the coordinator may call, and the one that it must call now.
#[derive(Default)]
pub(super) struct Hooks {
    /// The names of the hooks in the coordinator's configuration.
    names: BTreeSet<String>,
    /// The URLs that an `UpgradePlan` document is allowed to use as hooks.
    urls: HookUrls,
    due: Option<Call>,
}

impl Hooks {
    /// The next hook to call. The rollout waits until this hook has succeeded.
    pub(super) fn due(&self) -> Option<&Call> {
        self.due.as_ref()
    }

    pub(super) fn set_due(&mut self, call: Option<Call>) {
        self.due = call;
    }

    /// Makes `call` the pending hook call, unless another call is already pending. Returns a
    /// [`Hold`] that makes the next node wait for the pending call, or `None` if no hook is
    /// pending.
    pub(super) fn wait_for(&mut self, call: Option<Call>) -> Option<Hold> {
        if self.due.is_none() {
            self.due = call;
        }
        self.due.as_ref().map(|call| Hold::Hook(call.waiting()))
    }
}

impl Keeper {
    /// Enables hooks. `names` lists the hooks that the coordinator's configuration defines. After
    /// this call, the caller must run each hook that [`Keeper::wanted_hook`] returns.
    #[must_use]
    pub fn with_hooks(self, names: BTreeSet<String>) -> Self {
        self.lock().hooks.names = names;
        self
    }

    /// Sets the URLs that `UpgradePlan` documents may use as hooks.
    #[must_use]
    pub fn with_hook_urls(self, urls: HookUrls) -> Self {
        self.lock().hooks.urls = urls;
        self
    }

    /// Returns the hook call that is due now, if there is one.
    pub fn wanted_hook(&self) -> Option<HookOrder> {
        if !self.published().wants_hook {
            return None;
        }
        let state = self.lock();
        let (rollout, present) = state.saved.newest().filter(|_| state.failure.is_none())?;
        let call = state.hooks.due.clone()?;
        // Wait before calling a failed hook again. If the system time was set back, the time of the
        // last call can be in the future. In that case, do not wait.
        let pause = call.last.as_ref().filter(|last| last.failure.is_some());
        let pauses = pause
            .and_then(|last| self.clock.unix_ms().checked_sub(last.at_ms))
            .is_some_and(|since_ms| since_ms < AGAIN_AFTER_MS);
        let outcome = if call.moment == Moment::AfterPlan { present.outcome() } else { None };
        let id = format!(
            "{}:{rollout}:{}:{}",
            self.authority.fingerprint(),
            String::from(call.moment.clone()),
            call.hook.target
        );
        (!pauses).then(|| HookOrder { rollout, id, call, plan: Arc::clone(&present.plan), outcome })
    }

    /// Records in the store that a hook is about to run. Call this before you run the hook. Returns
    /// false if the hook must no longer run.
    pub fn hook_begins(&self, order: &HookOrder) -> Result<bool> {
        let mut state = self.lock();
        let wanted = state.hooks.due.as_ref() == Some(&order.call);
        if !wanted || state.saved.newest().is_none_or(|(number, _)| number != order.rollout) {
            return Ok(false);
        }
        let Call { moment, hook, last } = order.call.clone();
        let event = Event::HookBegan { moment, target: hook.target, at_ms: self.clock.unix_ms() };
        // Do not record the start of a retry. Otherwise, a hook that fails every minute would fill
        // the history.
        let news = last.is_none_or(|last| last.failure.is_none());
        let record = self.record(HistoryKind::HookBegan, format!("calling {}", order.call));
        let history = if news { vec![about(&order.call, record)] } else { Vec::new() };
        self.apply_event(&mut state, &event, history)?;
        self.advance_for(&mut state, [].into());
        Ok(true)
    }

    /// Stores the result of a hook call. The rollout acts on the result only after it is stored.
    pub fn hook_ended(&self, order: &HookOrder, failure: Option<&str>) -> Result<()> {
        let mut state = self.lock();
        if state.saved.newest().is_none_or(|(number, _)| number != order.rollout) {
            return Ok(());
        }
        let failure = failure.map(clipped);
        let record = match &failure {
            None => self.record(HistoryKind::HookSucceeded, format!("{} succeeded", order.call)),
            Some(why) => self.record(HistoryKind::HookFailed, format!("{} failed. Cause: {why}", order.call)),
        };
        let again = failure.is_some() && order.call.failure() == failure.as_deref();
        let history = if again { Vec::new() } else { vec![about(&order.call, record)] };
        let Call { moment, hook, .. } = order.call.clone();
        let event = Event::HookEnded { moment, target: hook.target, failure, at_ms: self.clock.unix_ms() };
        self.apply_event(&mut state, &event, history)?;
        // The alerts and the gates were last checked before the hook ran, so those results are now
        // outdated.
        state.reset_gate_recheck();
        state.forget_alerts();
        self.advance_for(&mut state, [].into());
        Ok(())
    }
}

fn about(call: &Call, record: HistoryRecord) -> HistoryRecord {
    HistoryRecord { node: call.moment.node().cloned(), ..record }
}

impl State {
    /// Checks the hooks in `conduct`, and returns a refusal for each of these problems:
    /// - A hook's name is not in the coordinator's configuration.
    /// - A hook's URL is not allowed.
    /// - Hooks are set to run before or after a pool, but the plan has no pools.
    pub(super) fn hook_refusals(&self, path: &Path, conduct: &Conduct) -> Vec<Refusal> {
        let mut refusals = Vec::new();
        for (field, hooks) in conduct.hooks.lists() {
            let pools = path.plans().any(|plan| !plan.pools.is_empty());
            if field.ends_with("Pool") && !hooks.is_empty() && !pools {
                refusals.push(Refusal::of(
                    &gates::request::HOOKS_WITHOUT_POOLS,
                    format!(
                        "the hooks in `spec.hooks.{field}` would never run, because this plan has no worker \
                         pools. Hint: Use `beforeNode` or `afterNode` instead. Hint: Or define pools in \
                         `spec.workers` (docs/guides/workers.md)"
                    ),
                ));
            }
            for (index, hook) in hooks.iter().enumerate() {
                let name = match &hook.target {
                    Target::Name(name) => name,
                    Target::Url(url) => {
                        let refused = |why| {
                            Refusal::of(
                                &gates::request::HOOK_URL,
                                format!(
                                    "the URL in `spec.hooks.{field}[{index}].url` is refused. Cause: {why}"
                                ),
                            )
                        };
                        refusals.extend(self.hooks.urls.check(url).err().map(refused));
                        continue;
                    }
                };
                let known = self.hooks.names.iter();
                if !known.clone().any(|known| known == name) {
                    let known: Vec<&str> = known.map(String::as_str).collect();
                    let allowed = if known.is_empty() {
                        "No hooks are configured".to_owned()
                    } else {
                        format!("The configured hooks are {}", known.join(", "))
                    };
                    refusals.push(Refusal::of(
                        &gates::request::UNKNOWN_HOOK,
                        format!(
                            "the hook `{name}` in `spec.hooks.{field}[{index}]` is not defined on the \
                             coordinator. Note: {allowed}. Hint: Add a section [hooks.{name}] with the \
                             hook's command to /etc/liftlock/coordinator.toml and run `systemctl restart \
                             liftlock`"
                        ),
                    ));
                }
            }
        }
        refusals
    }
}
