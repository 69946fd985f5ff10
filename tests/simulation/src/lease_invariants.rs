//! After every commit, checks that the stored leases obey the invariants. The invariants say how
//! many nodes may hold a lease at once, which nodes may hold one, and what must happen before each
//! lease. The checks do not use the coordinator's code. They use only the simulated run's policy
//! and cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use liftlock_core::rollout::{Intent, NodeState};
use liftlock_proto::plan::Purpose;
use liftlock_proto::workers::{Canary, Share};

use super::features::Alarm;
use super::schedule::{Schedule, ScheduledFault};
use super::violation::{Invariant, Violation};
use super::workload::{ends_inside, inside};

/// The maximum age of an answer from Prometheus. The coordinator does not use older answers.
const ANSWER_COUNTS: Duration = Duration::from_secs(16);

/// The limits that the simulated rollout must respect. They come from the settings of this
/// simulated run.
#[derive(Debug, Clone, Default)]
pub(super) struct Bounds {
    workers: BTreeMap<String, Worker>,
    pools: Vec<Bound>,
    failure_budget: usize,
    windows: bool,
    /// Whether hooks are called.
    hooks: bool,
    /// The periods in which Prometheus alerts fire and block upgrades.
    alarms: Vec<Alarm>,
    /// Whether the rollout replaces nodes instead of upgrading them. If so, workers may get leases
    /// before control planes.
    replaces: bool,
    /// True if a fault changes the coordinator's clock. In that case the checks cannot use this
    /// clock to measure how much time has passed.
    clock_is_set: bool,
}

/// The pool and the zone of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Worker {
    pool: usize,
    zone: Option<String>,
}

/// The limits of a pool.
#[derive(Debug, Clone)]
struct Bound {
    /// The maximum number of workers that may be unavailable at once. `None` if only one worker may
    /// have a lease at a time.
    limit: Option<usize>,
    canary: Option<Canary>,
    pause_after: bool,
}

/// The parts of the newest rollout's state that are needed to check the invariants.
#[derive(Debug, Clone, Default)]
pub(super) struct LeaseInvariants {
    bounds: Bounds,
    /// The nodes, in the order of the plan.
    entries: Vec<NodeEntry>,
    goes_on: bool,
    passed_over: BTreeSet<String>,
    /// The finished pools that still require a pause, because they have the setting `pause_after`.
    /// While this set is not empty, the rollout must stay paused. The set is emptied when an
    /// operator resumes the rollout.
    owed: BTreeSet<usize>,
    /// The time at which the simulation started.
    began: Duration,
    /// Whether an operator has added maintenance windows with `liftlock edit`.
    pub(super) edited: bool,
    /// Whether workers may come before control planes, as in an undo.
    pub(super) workers_first: bool,
    /// The hooks that have succeeded in this rollout.
    hooked: BTreeSet<String>,
    /// The hooks that have succeeded in any rollout.
    ever_hooked: BTreeSet<String>,
    /// The roles of the nodes that the coordinator has already upgraded. For these roles, the
    /// coordinator knows how long an upgrade takes. `c` stands for control plane, and `w` for
    /// worker.
    known: BTreeSet<char>,
}

#[derive(Debug, Clone)]
struct NodeEntry {
    name: String,
    state: NodeState,
    raised_at: Option<Duration>,
}

/// The changes that one store commit makes to the newest rollout.
#[derive(Debug, Clone, Default)]
pub(super) struct Written {
    /// The new states of nodes, each with the node's position in the plan.
    pub(super) states: Vec<(usize, NodeState)>,
    /// The new state of the rollout as a whole, if it has changed.
    pub(super) rollout: Option<RolloutState>,
}

/// The state of a rollout as a whole.
#[derive(Debug, Clone)]
pub(super) struct RolloutState {
    pub(super) intent: Intent,
    /// The workers that were skipped because their drain was blocked.
    pub(super) passed_over: BTreeSet<String>,
}

impl Bounds {
    pub(super) fn of(schedule: &Schedule) -> Self {
        let sets_clock = |one: &ScheduledFault| matches!(one, ScheduledFault::ClockSet { node: None, .. });
        let common = Self {
            hooks: schedule.around.hooks.is_some(),
            alarms: schedule.around.alarms.clone().unwrap_or_default(),
            replaces: schedule.wanted.joins().is_some(),
            clock_is_set: schedule.faults.iter().any(sets_clock),
            ..Self::default()
        };
        let names = (1..=schedule.workers).map(|number| format!("w{number}"));
        let Some(pools) = schedule.wanted.pools() else {
            let together = |name| (name, Worker { pool: 0, zone: None });
            let limit = usize::try_from(schedule.max_unavailable).ok().filter(|limit| *limit > 1);
            let pools = vec![Bound { limit, canary: None, pause_after: false }];
            return Self { workers: names.map(together).collect(), pools, ..common };
        };
        let workers = names.zip(&pools.workers).map(|(name, standing)| {
            (name, Worker { pool: standing.pool, zone: standing.zone.map(str::to_owned) })
        });
        let workers: BTreeMap<String, Worker> = workers.collect();
        let bound = |(position, terms): (usize, &super::workload::PoolSettings)| {
            let size = workers.values().filter(|worker| worker.pool == position).count();
            let limit = match terms.max_unavailable {
                Share::Nodes(nodes) => usize::try_from(nodes).unwrap_or(usize::MAX),
                Share::Percent(percent) => size * usize::try_from(percent).unwrap_or_default() / 100,
            };
            Bound { limit: Some(limit.max(1)), canary: terms.canary, pause_after: terms.pause_after }
        };
        Self {
            pools: pools.pools.iter().enumerate().map(bound).collect(),
            failure_budget: usize::try_from(pools.failure_budget).unwrap_or(usize::MAX),
            windows: pools.windows,
            workers,
            ..common
        }
    }

    /// Whether `node` and `other` are two workers that are allowed to hold leases at the same time.
    pub(super) fn side_by_side(&self, node: &str, other: &str) -> bool {
        let (worker, beside) = (self.workers.get(node), self.workers.get(other));
        node != other && worker.is_some() && worker == beside && self.at_once(node) > 1
    }

    /// The maximum number of simultaneous leases while `node` holds a lease. The number includes
    /// the lease of `node`.
    pub(super) fn at_once(&self, node: &str) -> usize {
        self.pool(node).and_then(|pool| pool.limit).unwrap_or(1)
    }

    fn pool(&self, node: &str) -> Option<&Bound> {
        self.pools.get(self.workers.get(node)?.pool)
    }
}

impl LeaseInvariants {
    pub(super) fn new(bounds: Bounds, began: Duration) -> Self {
        Self { bounds, began, ..Self::default() }
    }

    pub(super) fn bounds(&self) -> &Bounds {
        &self.bounds
    }

    /// Records the start of a rollout. `nodes` lists the rollout's nodes in the order of the plan.
    pub(super) fn begin(&mut self, nodes: Vec<String>) {
        let entry = |name| NodeEntry { name, state: NodeState::Pending, raised_at: None };
        self.entries = nodes.into_iter().map(entry).collect();
        (self.goes_on, self.passed_over, self.owed) = (true, BTreeSet::new(), BTreeSet::new());
        (self.edited, self.hooked) = (false, BTreeSet::new());
    }

    /// Records that a hook has succeeded. `about` names the point in the rollout at which the hook
    /// ran, such as `before-node:w1`.
    pub(super) fn hook_ended_well(&mut self, about: &str) {
        self.hooked.insert(about.to_owned());
        self.ever_hooked.insert(about.to_owned());
    }

    /// Records the changes that one commit makes to the store. Returns the invariants that these
    /// changes break.
    pub(super) fn written(&mut self, now: Duration, written: Written) -> Vec<Violation> {
        let done_before = self.done();
        let mut granted = Vec::new();
        for (position, state) in written.states {
            let Some(entry) = self.entries.get_mut(position) else { continue };
            let is_raised = |state: &NodeState| matches!(state, NodeState::Raised { .. });
            if is_raised(&state) && !is_raised(&entry.state) {
                entry.raised_at = Some(now);
                self.known.extend(entry.name.chars().next());
            }
            let before = std::mem::replace(&mut entry.state, state);
            if let Some(lease) = entry.state.lease()
                && before.lease() != Some(lease)
            {
                granted.push((position, matches!(before, NodeState::Prepared), lease.granted_at_ms));
            }
        }
        if let Some(RolloutState { intent, passed_over }) = written.rollout {
            let goes_on = intent == Intent::Run;
            if goes_on && !self.goes_on {
                self.owed.clear();
            }
            (self.goes_on, self.passed_over) = (goes_on, passed_over);
        }
        let done = self.done();
        self.owed.retain(|pool| done.contains(pool));
        let new = done.difference(&done_before).copied().filter(|pool| self.waits_beside(*pool));
        self.owed.extend(new.collect::<Vec<_>>());
        let mut broken = Vec::new();
        for (position, fresh, at_ms) in granted {
            self.judge(position, fresh, at_ms, now, &mut broken);
        }
        broken
    }

    /// Records that the coordinator's store was restored from a copy. `written` is the state of the
    /// rollout in that copy.
    pub(super) fn put_back(&mut self, now: Duration, written: Written) {
        let goes_on = written.rollout.as_ref().is_none_or(|rollout| rollout.intent == Intent::Run);
        self.hooked.clone_from(&self.ever_hooked);
        _ = self.written(now, written);
        if goes_on {
            self.owed.clear();
        }
    }

    /// The workers that were skipped and rolled back.
    pub(super) fn passed_over(&self) -> impl Iterator<Item = &str> {
        let back = |entry: &&NodeEntry| matches!(entry.state, NodeState::RolledBack { .. });
        let passed_over = |entry: &&NodeEntry| self.passed_over.contains(&entry.name);
        self.entries.iter().filter(back).filter(passed_over).map(|entry| entry.name.as_str())
    }

    fn judge(&self, position: usize, fresh: bool, at_ms: u64, now: Duration, broken: &mut Vec<Violation>) {
        let Some(entry) = self.entries.get(position) else { return };
        let node = &entry.name;
        let mut say = |invariant, seen| {
            broken.push(Violation { invariant, seen: format!("{node} is granted a lease, {seen}") });
        };
        let held: Vec<&NodeEntry> =
            self.entries.iter().filter(|entry| entry.state.lease().is_some()).collect();
        if held.len() > 1 && !self.may_be_together(&held) {
            let names: Vec<&str> = held.iter().map(|entry| entry.name.as_str()).collect();
            say(Invariant::OneLease, format!("and {names:?} have one at the same time"));
        }
        if matches!(entry.state, NodeState::Leased { purpose: Purpose::RollBack, .. }) {
            return;
        }
        if let Some(failed) = self.entries.iter().find(|entry| self.is_beyond_the_failure_budget(entry)) {
            say(
                Invariant::FailuresBorne,
                format!("although {} has failed beyond the failure budget", failed.name),
            );
        }
        if !fresh {
            return;
        }
        let waits = |entry: &&NodeEntry| self.passed_over.contains(&entry.name) && !settled(&entry.state);
        if let Some(waits) = self.entries.iter().find(waits) {
            say(
                Invariant::PutBackFirst,
                format!("but {} could not be drained and is not rolled back yet", waits.name),
            );
        }
        if self.bounds.windows || self.edited {
            if !inside(at_ms) {
                say(Invariant::InWindow, format!("at {at_ms} ms, outside of every window"));
            } else if !node.starts_with(|role| self.known.contains(&role)) && !ends_inside(at_ms) {
                say(
                    Invariant::InWindow,
                    format!("at {at_ms} ms, and its window may end before the lease does"),
                );
            }
        }
        let since = now.saturating_sub(self.began);
        let loud = |alarm: &&Alarm| alarm.from + ANSWER_COUNTS <= since && since < alarm.until;
        if let Some(alarm) = self.bounds.alarms.iter().find(loud) {
            say(Invariant::AlertsHeard, format!("during this alarm: {alarm:?}"));
        }
        let hooks = ["before-plan".to_owned(), format!("before-node:{node}")];
        if let Some(hook) = hooks.iter().find(|hook| self.bounds.hooks && !self.hooked.contains(*hook)) {
            say(Invariant::HookFirst, format!("but the hook {hook} has not succeeded"));
        }
        let Some(worker) = self.bounds.workers.get(node) else { return };
        let left = |entry: &&NodeEntry| {
            !self.bounds.workers.contains_key(&entry.name) && !matches!(entry.state, NodeState::Raised { .. })
        };
        if let Some(left) =
            self.entries.iter().find(left).filter(|_| !self.bounds.replaces && !self.workers_first)
        {
            say(Invariant::ControlPlanesFirst, format!("but {} is not upgraded", left.name));
        }
        for pool in self.owed.iter().filter(|pool| **pool != worker.pool) {
            say(Invariant::PauseKept, format!("but no operator has resumed the rollout after pool {pool}"));
        }
        let Some(bound) = self.bounds.pools.get(worker.pool) else { return };
        let away: Vec<&str> = self
            .of(worker.pool)
            .filter(|entry| is_away(&entry.state))
            .map(|entry| entry.name.as_str())
            .collect();
        if bound.limit.is_some_and(|limit| away.len() > limit) {
            say(
                Invariant::Budget,
                format!("and {away:?} are unavailable, with a limit of {:?}", bound.limit),
            );
        }
        let canaries: Vec<&NodeEntry> = self.canaries(worker.pool).collect();
        let Some(canary) = bound.canary.filter(|_| !canaries.iter().any(|canary| canary.name == *node))
        else {
            return;
        };
        let is_raised = |entry: &NodeEntry| matches!(entry.state, NodeState::Raised { .. });
        if let Some(waits) = canaries.iter().find(|canary| !is_raised(canary)) {
            return say(Invariant::CanaryFirst, format!("but the canary {} is not upgraded", waits.name));
        }
        let raised_at = canaries.iter().filter_map(|canary| canary.raised_at).max().unwrap_or_default();
        let soaked = now.saturating_sub(raised_at);
        if !self.bounds.clock_is_set && soaked < Duration::from_secs(canary.soak_seconds.into()) {
            say(Invariant::CanaryFirst, format!("but its canaries have soaked for only {soaked:?}"));
        }
    }

    fn of(&self, pool: usize) -> impl Iterator<Item = &NodeEntry> {
        let own = move |entry: &&NodeEntry| {
            self.bounds.workers.get(&entry.name).is_some_and(|worker| worker.pool == pool)
        };
        self.entries.iter().filter(own)
    }

    /// The canaries of a pool: the pool's first workers, not counting skipped workers.
    fn canaries(&self, pool: usize) -> impl Iterator<Item = &NodeEntry> {
        let canary = self.bounds.pools.get(pool).and_then(|bound| bound.canary);
        let count = canary.map_or(0, |canary| usize::try_from(canary.nodes).unwrap_or(usize::MAX));
        self.of(pool).filter(|entry| !self.passed_over.contains(&entry.name)).take(count)
    }

    fn is_canary(&self, entry: &NodeEntry) -> bool {
        let worker = self.bounds.workers.get(&entry.name);
        worker.is_some_and(|worker| self.canaries(worker.pool).any(|canary| canary.name == entry.name))
    }

    fn may_be_together(&self, held: &[&NodeEntry]) -> bool {
        held.iter().all(|entry| {
            let raised = matches!(entry.state, NodeState::Leased { purpose: Purpose::Raise, .. });
            let mut others = held.iter().filter(|other| other.name != entry.name);
            raised
                && !self.is_canary(entry)
                && held.len() <= self.bounds.at_once(&entry.name)
                && others.all(|other| self.bounds.side_by_side(&entry.name, &other.name))
        })
    }

    /// Returns whether this node has failed in a way that must halt the rollout. The rollout
    /// tolerates up to `failure_budget` workers whose upgrade has failed, unless they are canaries.
    /// Every other failure halts the rollout.
    fn is_beyond_the_failure_budget(&self, entry: &NodeEntry) -> bool {
        let bearable = |entry: &NodeEntry| {
            matches!(entry.state, NodeState::Failed { purpose: Purpose::Raise, .. })
                && self.bounds.workers.contains_key(&entry.name)
                && !self.is_canary(entry)
        };
        let failed = self.entries.iter().filter(|entry| bearable(entry)).count();
        match entry.state {
            NodeState::Unprepared { .. } => true,
            NodeState::Failed { .. } => !bearable(entry) || failed > self.bounds.failure_budget,
            _ => false,
        }
    }

    /// Returns the pools that are finished and have the setting `pause_after`. After each such
    /// pool, the rollout must pause until an operator resumes it.
    fn done(&self) -> BTreeSet<usize> {
        let is_done = |entry: &NodeEntry| match entry.state {
            NodeState::Raised { .. } => true,
            NodeState::RolledBack { .. } => self.passed_over.contains(&entry.name),
            NodeState::Failed { purpose: Purpose::Raise, .. } => !self.is_canary(entry),
            _ => false,
        };
        let pools = self.bounds.pools.iter().enumerate().filter(|(_, bound)| bound.pause_after);
        let pools = pools
            .map(|(pool, _)| pool)
            .filter(|pool| self.of(*pool).next().is_some() && self.of(*pool).all(is_done));
        pools.collect()
    }

    /// Whether a node outside of this pool still waits for its upgrade.
    fn waits_beside(&self, pool: usize) -> bool {
        let waits =
            |entry: &NodeEntry| matches!(entry.state, NodeState::Prepared | NodeState::ToRetry { .. });
        let of = |entry: &NodeEntry| self.bounds.workers.get(&entry.name).map(|worker| worker.pool);
        self.entries.iter().any(|entry| of(entry) != Some(pool) && waits(entry))
    }
}

/// Whether the rollout may have made the node unavailable.
fn is_away(state: &NodeState) -> bool {
    matches!(state, NodeState::Leased { .. } | NodeState::Failed { .. } | NodeState::ToRetry { .. })
}

/// Returns whether a node's rollback has ended. This is true if the node's state is `RolledBack` or
/// `Failed`.
fn settled(state: &NodeState) -> bool {
    matches!(state, NodeState::RolledBack { .. } | NodeState::Failed { .. })
}

#[cfg(test)]
mod tests;
