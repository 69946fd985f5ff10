//! The coordinator calls hooks before and after the upgrade of a node or a pool, and before and
//! after a whole plan.
//!
//! There are two ways to specify a hook. The first is a name, which the coordinator's own
//! configuration maps to a command or a URL. The second is a URL, which the coordinator calls over
//! HTTP.
//!
//! Before it calls a hook, the coordinator records the call in its store. It also stores the result
//! before acting on it. If the coordinator crashes during a call, it calls the hook again, so a
//! hook must tolerate a second call. A hook that succeeded is not called again.
//!
//! The next node is upgraded only after all due hooks have succeeded. A rollback does not wait for
//! hooks. Neither does the retry of a node whose upgrade has already started.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::PlannedNode;
use serde::{Deserialize, Serialize};

use crate::plan::pools::pool_of;
use crate::rollout::{NodeState, Phase, Rollout, TransitionError};

/// After a rollout has ended, the coordinator calls a hook at most this many times. Further retries
/// are not needed, because nothing waits for the hook's result. Before the rollout ends, there is
/// no such limit.
const CALLS_AFTER_THE_END: u32 = 60;

/// The hooks of a rollout, grouped by when they are called.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Hooks {
    /// Called before the first node of the plan is upgraded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub before_plan: Vec<Hook>,
    /// The hooks to call after the rollout has ended, even if some nodes were not upgraded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after_plan: Vec<Hook>,
    /// Called before the first node of each pool is upgraded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub before_pool: Vec<Hook>,
    /// The hooks to call when a pool has no more nodes to upgrade.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after_pool: Vec<Hook>,
    /// Called before each node is upgraded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub before_node: Vec<Hook>,
    /// Called after a node is upgraded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after_node: Vec<Hook>,
}

/// A hook: a command or URL to call, and a time limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Hook {
    /// The command or URL that the hook calls.
    #[serde(flatten)]
    pub target: Target,
    /// The time limit of one call of the hook.
    pub timeout_seconds: u32,
}

/// What a hook calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    /// The name of a command or URL that is defined in the coordinator's configuration.
    Name(String),
    /// A URL, called with POST. The part after the host may contain a secret and is never shown.
    Url(String),
}

/// A point in a rollout at which hooks are called, such as before a certain node or after a certain
/// pool.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Moment {
    BeforePlan,
    AfterPlan,
    BeforePool(String),
    AfterPool(String),
    BeforeNode(NodeName),
    AfterNode(NodeName),
}

/// The progress of the hooks that run at one [`Moment`] of the rollout, for example before the
/// upgrade of a particular node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// The hooks that will not be called again, because they have succeeded or the coordinator has
    /// stopped retrying them.
    pub settled: Vec<Target>,
    /// The record of the pending hook's calls. `None` if this hook has not been called yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<Run>,
}

/// The record of a hook's calls: how many there were, how many failed, and the last error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Run {
    /// The command or URL that the hook calls.
    pub target: Target,
    /// The sequence number of the hook's most recent call. The first call has number 1.
    pub number: u32,
    /// The time at which the hook's last call started or failed, in milliseconds since the Unix
    /// epoch.
    pub at_ms: u64,
    /// The error of the hook's last failed call. A retry does not clear the error. `None` if no
    /// call has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// How many calls of the hook have failed.
    #[serde(default, skip_serializing_if = "is_none")]
    pub failures: u32,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_none(count: &u32) -> bool {
    *count == 0
}

/// A hook that must succeed before another node is upgraded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The point in the rollout at which the hook is due, such as before a certain node.
    pub moment: Moment,
    /// The hook.
    pub hook: Hook,
    /// The record of this hook's earlier calls. `None` if the hook has not been called yet.
    pub last: Option<Run>,
}

/// The error for a text that cannot be parsed as a [`Moment`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{0}\" does not say when a hook runs. Hint: Use a value such as before-plan or after-node:w1")]
pub struct MomentError(String);

impl Hooks {
    /// Whether there are no hooks.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The hooks to call at this point in the rollout, in order.
    pub fn of(&self, moment: &Moment) -> &[Hook] {
        match moment {
            Moment::BeforePlan => &self.before_plan,
            Moment::AfterPlan => &self.after_plan,
            Moment::BeforePool(_) => &self.before_pool,
            Moment::AfterPool(_) => &self.after_pool,
            Moment::BeforeNode(_) => &self.before_node,
            Moment::AfterNode(_) => &self.after_node,
        }
    }

    /// Each list of hooks, with the name of its field in an `UpgradePlan` document.
    pub fn lists(&self) -> [(&'static str, &[Hook]); 6] {
        [
            ("beforePlan", &self.before_plan),
            ("afterPlan", &self.after_plan),
            ("beforePool", &self.before_pool),
            ("afterPool", &self.after_pool),
            ("beforeNode", &self.before_node),
            ("afterNode", &self.after_node),
        ]
    }
}

impl Moment {
    /// The name of this point in the rollout, such as `before-plan` or `after-pool`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::BeforePlan => "before-plan",
            Self::AfterPlan => "after-plan",
            Self::BeforePool(_) => "before-pool",
            Self::AfterPool(_) => "after-pool",
            Self::BeforeNode(_) => "before-node",
            Self::AfterNode(_) => "after-node",
        }
    }

    /// The node of a `before-node` or `after-node` hook. `None` for other hooks.
    pub fn node(&self) -> Option<&NodeName> {
        match self {
            Self::BeforeNode(node) | Self::AfterNode(node) => Some(node),
            _ => None,
        }
    }

    /// The name of the pool if this is `BeforePool` or `AfterPool`; `None` otherwise.
    pub fn pool(&self) -> Option<&str> {
        match self {
            Self::BeforePool(pool) | Self::AfterPool(pool) => Some(pool),
            _ => None,
        }
    }
}

/// The key that identifies this point of the rollout in the store, such as `before-plan`,
/// `after-pool:gpu` or `before-node:w1`.
impl From<Moment> for String {
    fn from(moment: Moment) -> Self {
        let about = moment.node().map(NodeName::as_str).or(moment.pool());
        about.map_or_else(|| moment.name().to_owned(), |about| format!("{}:{about}", moment.name()))
    }
}

impl FromStr for Moment {
    type Err = MomentError;

    fn from_str(text: &str) -> Result<Self, MomentError> {
        let unknown = || MomentError(text.to_owned());
        let node = |name: &str| name.parse().map_err(|_| unknown());
        match text.split_once(':') {
            None if text == "before-plan" => Ok(Self::BeforePlan),
            None if text == "after-plan" => Ok(Self::AfterPlan),
            Some(("before-pool", pool)) => Ok(Self::BeforePool(pool.to_owned())),
            Some(("after-pool", pool)) => Ok(Self::AfterPool(pool.to_owned())),
            Some(("before-node", name)) => Ok(Self::BeforeNode(node(name)?)),
            Some(("after-node", name)) => Ok(Self::AfterNode(node(name)?)),
            _ => Err(unknown()),
        }
    }
}

impl TryFrom<String> for Moment {
    type Error = MomentError;

    fn try_from(text: String) -> Result<Self, MomentError> {
        text.parse()
    }
}

/// Describes the moment: `at the start of the rollout`, `before the work on node w1`.
impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BeforePlan => f.write_str("at the start of the rollout"),
            Self::AfterPlan => f.write_str("at the end of the rollout"),
            Self::BeforePool(pool) => write!(f, "before the work on pool {pool}"),
            Self::AfterPool(pool) => write!(f, "after the work on pool {pool}"),
            Self::BeforeNode(node) => write!(f, "before the work on node {node}"),
            Self::AfterNode(node) => write!(f, "after the work on node {node}"),
        }
    }
}

/// Shows the hook's name, such as `announce`, or its URL, such as `https://chat.example/…`. The
/// secret part of a URL is left out.
impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Url(url) => f.write_str(&origin(url)),
        }
    }
}

/// Shortens a URL to its scheme and host, because the rest may contain a secret.
pub fn origin(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("https", ""));
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    if host.len() == rest.len() { format!("{scheme}://{host}") } else { format!("{scheme}://{host}/…") }
}

/// Says which hook is called and when. This text is only for messages, and identifies nothing.
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.hook.target {
            Target::Name(name) => write!(f, "the hook `{name}` (which runs {})", self.moment),
            url @ Target::Url(_) => write!(f, "the hook {url} (which is called {})", self.moment),
        }
    }
}

impl Call {
    /// The error of the hook's last failed call, if a call has failed.
    pub fn failure(&self) -> Option<&str> {
        self.last.as_ref()?.failure.as_deref()
    }

    /// Explains to operators why the rollout waits for this hook.
    pub fn waiting(&self) -> String {
        match self.failure() {
            None => format!("the rollout waits for {self}"),
            Some(why) => format!(
                "{self} {}. Cause: {why}. Note: The coordinator retries the hook every minute. No node \
                 upgrade starts until the hook succeeds. Hint: If you cannot fix the hook, remove it from \
                 `spec.hooks` in the UpgradePlan and run `liftlock edit -f FILE`",
                match self.last.as_ref().map_or(1, |last| last.failures) {
                    0 | 1 => "has failed".to_owned(),
                    failures => format!("has failed {failures} times"),
                }
            ),
        }
    }
}

impl Rollout {
    /// The next `after-node`, `after-pool` or `after-plan` hook to call. `None` if no such hook is
    /// due.
    pub fn hook_after(&self) -> Option<Call> {
        let Hooks { after_node, after_pool, after_plan, .. } = &self.conduct.hooks;
        if after_node.is_empty()
            && after_pool.is_empty()
            && (after_plan.is_empty() || self.outcome().is_none())
        {
            return None;
        }
        self.ended_moments().into_iter().find_map(|moment| self.next_of(moment))
    }

    /// The next hook to call before this node gets its first lease.
    fn hook_before(&self, planned: &PlannedNode) -> Option<Call> {
        if self.conduct.hooks.is_default() {
            return None;
        }
        started_moments(planned).into_iter().find_map(|moment| self.next_of(moment))
    }

    /// The hook that must succeed before this node can be upgraded.
    pub fn hook_in_the_way(&self, node: &NodeName) -> Option<Call> {
        match self.node(node)? {
            (planned, NodeState::Prepared) => self.hook_after().or_else(|| self.hook_before(planned)),
            _ => None,
        }
    }

    /// The rollout's result, which is passed to the `after-plan` hooks. `None` if there is no
    /// result yet.
    pub fn outcome(&self) -> Option<&'static str> {
        match self.phase() {
            _ if self.is_raised() => Some("raised"),
            Phase::Aborted => Some("aborted"),
            Phase::RolledBack => Some("rolled-back"),
            _ => None,
        }
    }

    /// The next hook to call for `moment`. Skips the hooks that have succeeded and the hooks that
    /// the coordinator has stopped retrying.
    fn next_of(&self, moment: Moment) -> Option<Call> {
        let progress = self.hooks.get(&moment);
        let is_settled =
            |hook: &&Hook| progress.is_some_and(|progress| progress.settled.contains(&hook.target));
        let hook = self.conduct.hooks.of(&moment).iter().find(|hook| !is_settled(hook))?.clone();
        let last = progress.and_then(|progress| progress.last.clone());
        Some(Call { last: last.filter(|run| run.target == hook.target), moment, hook })
    }

    /// Lists the `after-…` [`Moment`]s that the rollout has already reached: first `after-node`,
    /// then `after-pool`, then `after-plan`. During and after a rollback, the list can contain only
    /// `after-plan`.
    fn ended_moments(&self) -> Vec<Moment> {
        let mut moments = Vec::new();
        if !matches!(self.phase(), Phase::RollingBack | Phase::RolledBack) {
            let raised = self.nodes().filter(|(_, state)| state.is_raised());
            moments.extend(raised.map(|(planned, _)| Moment::AfterNode(planned.name.clone())));
            let pools = self.plan.pools.iter().filter(|pool| self.pool_has_ended(&pool.name));
            moments.extend(pools.map(|pool| Moment::AfterPool(pool.name.clone())));
        }
        if self.outcome().is_some() && self.has_started() {
            moments.push(Moment::AfterPlan);
        }
        moments
    }

    /// Whether the pool has at least one upgraded node, and no node that still needs an upgrade.
    fn pool_has_ended(&self, pool: &str) -> bool {
        let of_pool = || self.nodes_of_pool(pool);
        of_pool().any(|(_, state)| state.is_raised())
            && of_pool().all(|(planned, state)| state.is_raised() || self.is_passed_over(planned, state))
    }

    /// Whether the rollout has done anything yet: granted a lease or called a hook.
    fn has_started(&self) -> bool {
        self.has_started_a_node() || self.hooks.values().any(|progress| *progress != Progress::default())
    }

    /// Records the start of a hook call.
    pub(super) fn begin_hook(
        &mut self,
        moment: &Moment,
        target: &Target,
        at_ms: u64,
    ) -> Result<(), TransitionError> {
        let due = self.next_of(moment.clone()).filter(|call| call.hook.target == *target);
        let call = due.ok_or(TransitionError::NotNow {
            what: "call this hook",
            why: "another hook must run first".into(),
        })?;
        let before =
            call.last.unwrap_or(Run { target: target.clone(), number: 0, at_ms, failure: None, failures: 0 });
        let number = before.number.saturating_add(1);
        let progress = Arc::make_mut(&mut self.hooks).entry(moment.clone()).or_default();
        progress.last = Some(Run { number, at_ms, ..before });
        Ok(())
    }

    /// Records the result of a hook call. Does nothing if an operator has removed the hook since
    /// the call started.
    pub(super) fn end_hook(&mut self, moment: &Moment, target: &Target, failure: Option<&str>, at_ms: u64) {
        let is_final = self.is_final();
        let Some(progress) = Arc::make_mut(&mut self.hooks).get_mut(moment) else { return };
        let Some(run) = progress.last.as_mut().filter(|run| run.target == *target) else { return };
        (run.at_ms, run.failure) = (at_ms, failure.map(str::to_owned));
        run.failures = run.failures.saturating_add(1);
        let given_up = is_final && run.number >= CALLS_AFTER_THE_END;
        if failure.is_none() || given_up {
            progress.settled.push(target.clone());
            progress.last = None;
        }
    }

    /// Ensures that a hook added during a rollout runs only at future [`Moment`]s. Marks the hook
    /// as done for each moment that has already passed. `before` is the rollout as it was before
    /// the operator added the hook.
    pub(super) fn skip_hooks_added_late(&mut self, before: &Self) {
        let started = before.nodes().filter(|(_, state)| state.is_started());
        let mut passed: Vec<Moment> = started.flat_map(|(planned, _)| started_moments(planned)).collect();
        passed.extend(before.ended_moments());
        passed.retain(|moment| before.next_of(moment.clone()).is_none());
        for moment in passed {
            for hook in self.conduct.hooks.of(&moment) {
                let progress = Arc::make_mut(&mut self.hooks).entry(moment.clone()).or_default();
                if !progress.settled.contains(&hook.target) {
                    progress.settled.push(hook.target.clone());
                }
            }
        }
    }

    /// Forgets the calls of a node's hooks. If the node is upgraded again after a rollback, its
    /// hooks are called again.
    pub(super) fn forget_hooks_of(&mut self, node: &NodeName) {
        for moment in [Moment::BeforeNode(node.clone()), Moment::AfterNode(node.clone())] {
            if let Some(progress) = Arc::make_mut(&mut self.hooks).get_mut(&moment) {
                *progress = Progress::default();
            }
        }
    }
}

/// Returns the points at which hooks run before this node's upgrade. They are in this order: the
/// start of the plan, the start of the node's pool (if any), and the start of the node's own
/// upgrade.
fn started_moments(planned: &PlannedNode) -> Vec<Moment> {
    let pool = pool_of(planned).map(|pool| Moment::BeforePool(pool.to_owned()));
    let node = Moment::BeforeNode(planned.name.clone());
    std::iter::once(Moment::BeforePlan).chain(pool).chain([node]).collect()
}

#[cfg(test)]
mod tests;
