//! Decides which nodes may hold leases at the same time, and how many.
//!
//! Control planes get their leases one at a time. Rollbacks also run one at a time. Workers in the
//! same pool and the same zone may hold leases together, up to the pool's budget. The canaries of a
//! pool go first, one at a time.
//!
//! [`Rollout::after`](super::Rollout::after) refuses a lease that would exceed the budget. This
//! check counts only the leases and failures that the rollout itself has recorded. The agents may
//! report that other nodes are unavailable too. Such reports can reduce the number of leases, but
//! never increase it.
//!
//! A failed canary halts the rollout regardless of the failure budget, because canaries exist to
//! find failures.

use std::collections::BTreeSet;

use liftlock_proto::message;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{PlannedNode, Purpose};
use liftlock_proto::strategy::Part;
use liftlock_proto::workers::{Canary, PlannedPool, SOAK_SECONDS};

use super::Kind;
use crate::lists::listed;
use crate::plan::pools::{Selectors, pool_of};
use crate::plan::situation::Situation;
use crate::plan::undo;
use crate::rollout::{NodeState, Phase, Rollout};

/// Why no further node can get a lease now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    /// The canaries of a pool are upgraded, but their soak time is not over yet.
    #[error("the canary nodes of pool {pool} must run for another {} (the soak time)", span(*.left_ms))]
    Soaking {
        /// The pool's name.
        pool: String,
        /// The remaining soak time, in milliseconds.
        left_ms: u64,
    },
    /// The new machines have joined, and all pods now run on them. The old nodes leave only after
    /// the soak time.
    #[error(
        "the new nodes must run for another {} (the soak time) before the old nodes leave the cluster. \
         Note: Until then, you can go back to the old nodes with `liftlock rollback --cluster`",
        span(*.left_ms)
    )]
    LookingAtNewNodes {
        /// The remaining soak time, in milliseconds.
        left_ms: u64,
    },
    /// Any other reason why the next node must wait. The string says what the
    /// node waits for.
    #[error("{0}")]
    For(String),
}

impl From<String> for Wait {
    fn from(what: String) -> Self {
        Self::For(what)
    }
}

/// Formats a time, rounded up to whole seconds: `45 s`, `3 min 10 s`, `10 min`.
fn span(ms: u64) -> String {
    let seconds = ms.div_ceil(1000);
    match (seconds / 60, seconds % 60) {
        (0, seconds) => format!("{seconds} s"),
        (minutes, 0) => format!("{minutes} min"),
        (minutes, seconds) => format!("{minutes} min {seconds} s"),
    }
}

impl NodeState {
    fn holds_rollback_lease(&self) -> bool {
        matches!(self, Self::Leased { purpose: Purpose::RollBack, .. })
    }

    /// The time at which the upgrade of the node ended, in milliseconds since the Unix epoch.
    fn raised_at_ms(&self) -> Option<u64> {
        match self {
            Self::Raised { ended_at_ms, .. } => Some(*ended_at_ms),
            _ => None,
        }
    }
}

impl Rollout {
    /// Returns the nodes that can get a lease now, in order, each with the purpose of its lease.
    /// Skips nodes that already hold a lease. A rollback handles one node at a time, normally in
    /// the reverse order of the upgrade. `now_ms` is in milliseconds since the Unix epoch.
    ///
    /// # Errors
    ///
    /// If no node can get a lease now, the error says why.
    pub fn due(&self, now_ms: u64) -> Result<Vec<(&PlannedNode, Purpose)>, Wait> {
        match self.phase() {
            Phase::Running => {}
            Phase::RollingBack => return Ok(vec![(self.next_to_roll_back()?, Purpose::RollBack)]),
            // A failed drain leaves a worker partly upgraded. Roll back such a worker even if the
            // rollout is paused or halted.
            Phase::Paused | Phase::Halted { .. }
                if self.dismissed.is_empty() && self.quarantined_pending_rollbacks().next().is_some() =>
            {
                return Ok(vec![(self.next_to_roll_back()?, Purpose::RollBack)]);
            }
            Phase::Preparing => return Err("not every node is prepared".to_owned().into()),
            Phase::Paused => return Err("the rollout is paused".to_owned().into()),
            Phase::BetweenStops => {
                let next = || "the upgrade to the next version has not started".to_owned().into();
                return Err(self.new_nodes_soaking(now_ms).unwrap_or_else(next));
            }
            Phase::Halted { reason } => return Err(format!("the rollout is halted. Cause: {reason}").into()),
            Phase::Aborting | Phase::Aborted | Phase::Raised | Phase::RolledBack => {
                return Err("the rollout has ended".to_owned().into());
            }
        }
        // Finish all rollbacks before another node is upgraded. A node that must be rolled back
        // counts against its pool's budget, because its pods have moved to other nodes.
        if self.has_pending_rollbacks()
            || self.nodes_that_are(&[Kind::Leased]).any(|(_, state)| state.holds_rollback_lease())
        {
            return Ok(vec![(self.next_to_roll_back()?, Purpose::RollBack)]);
        }
        if self.nodes.any(&[Kind::Pending]) {
            return Err("not every node is prepared".to_owned().into());
        }
        let mut due = self.within_budget()?;
        // A soak time delays only nodes that are waiting for their first lease.
        if let Some(soaking) = self.soaking(&due, now_ms) {
            due.retain(|planned| !matches!(self.node(&planned.name), Some((_, NodeState::Prepared))));
            if due.is_empty() {
                return Err(soaking);
            }
        }
        Ok(due.into_iter().map(|planned| (planned, Purpose::Raise)).collect())
    }

    fn has_pending_rollbacks(&self) -> bool {
        self.nodes.any(&[Kind::ToRollBack])
    }

    fn quarantined_pending_rollbacks(&self) -> impl Iterator<Item = &PlannedNode> {
        self.pending_rollbacks().filter(|planned| self.quarantined.contains_key(&planned.name))
    }

    fn pending_rollbacks(&self) -> impl Iterator<Item = &PlannedNode> {
        self.nodes_that_are(&[Kind::ToRollBack]).map(|(planned, _)| planned)
    }

    fn next_to_roll_back(&self) -> Result<&PlannedNode, Wait> {
        if let Some((planned, lease)) = self.leased().next() {
            return Err(format!("node {} holds lease {}", planned.name, lease.token).into());
        }
        // Workers that could not be drained are rolled back first. This is safe, because no other
        // node depends on them.
        //
        // If machines must leave the cluster, one control plane then removes their Node objects and
        // etcd members. The machines must leave first, so that control plane gets the last lease.
        let ends = |planned: &PlannedNode| planned.part() == Part::End;
        let next = self.quarantined_pending_rollbacks().last();
        let next = next.or_else(|| self.pending_rollbacks().filter(|planned| !ends(planned)).last());
        let next = next.or_else(|| self.pending_rollbacks().last());
        let next = next.or_else(|| self.cleanup_control_plane().filter(|_| self.needs_membership_cleanup()));
        Ok(next.ok_or_else(|| "no node is left to roll back".to_owned())?)
    }

    /// The nodes that can get a lease now without exceeding the budget of their pool. Nodes that
    /// already hold a lease are not included. This function ignores soak times.
    fn within_budget(&self) -> Result<Vec<&PlannedNode>, String> {
        let waiting = || self.nodes_that_are(Kind::WAITING);
        let (first, _) = waiting().next().ok_or("no more nodes need a lease")?;
        if let Some(why) = self.too_early(first) {
            return Err(why);
        }
        let limit = self.pool(first).and_then(|pool| pool.max_unavailable);
        let alone = limit.is_none() || self.is_canary(first);
        let canaries = self.pool(first).into_iter().flat_map(|pool| self.canaries(pool));
        let canaries: BTreeSet<&NodeName> = canaries.map(|(canary, _)| &canary.name).collect();
        let bars =
            |holder: &PlannedNode| alone || holder.place != first.place || canaries.contains(&holder.name);
        if let Some((holder, lease)) = self.leased().find(|(holder, _)| bars(holder)) {
            return Err(format!("node {} holds lease {}", holder.name, lease.token));
        }
        let Some(limit) = limit.filter(|_| !alone) else { return Ok(vec![first]) };
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let room = limit.saturating_sub(self.unavailable_in_pool(first).count());
        let beside_first = |kind| {
            self.nodes_that_are(&[kind])
                .map(|(planned, _)| planned)
                .filter(|planned| planned.place == first.place)
        };
        let mut due: Vec<&PlannedNode> = beside_first(Kind::Prepared).take(room).collect();
        // A node that waits for a retry needs no room, because it counts as unavailable already.
        if self.nodes.any(&[Kind::ToRetry]) {
            due.extend(beside_first(Kind::ToRetry));
            due.sort_by_cached_key(|planned| self.plan.position(&planned.name));
        }
        let left = limit.saturating_sub(self.leased().count());
        if due.is_empty() && left > 0 {
            due.extend(self.node_to_retry_first(first));
        }
        due.truncate(left);
        if due.is_empty() {
            Err(max_unavailable_message(&self.unavailable_in_pool(first).collect(), limit))
        } else {
            Ok(due)
        }
    }

    /// Finds a node in the pool of `planned` that must be retried first.
    ///
    /// Nodes that wait for a retry count against `maxUnavailable`. If they use up this budget,
    /// `planned` cannot start until one of them is upgraded. So they may go ahead of `planned`.
    /// This is safe, because they already count as unavailable.
    ///
    /// While leases are active, only a node in the zone of these leases is returned.
    fn node_to_retry_first(&self, planned: &PlannedNode) -> Option<&PlannedNode> {
        let waits = |(other, _): &(&PlannedNode, &NodeState)| {
            pool_of(other) == pool_of(planned) && self.leased().all(|(holder, _)| holder.place == other.place)
        };
        self.nodes_that_are(&[Kind::ToRetry]).find(waits).map(|(other, _)| other)
    }

    /// The nodes that may be unavailable because of this rollout. Only nodes in the same pool as
    /// `planned` are included.
    fn unavailable_in_pool(&self, planned: &PlannedNode) -> impl Iterator<Item = &NodeName> {
        let away =
            self.nodes_that_are(Kind::UNAVAILABLE).filter(|(other, _)| pool_of(other) == pool_of(planned));
        away.map(|(other, _)| &other.name)
    }

    fn pool(&self, planned: &PlannedNode) -> Option<&PlannedPool> {
        let name = pool_of(planned)?;
        self.plan.pools.iter().find(|pool| pool.name == name)
    }

    /// The canaries of a pool: the pool's first nodes, in the order of the plan. Nodes that could
    /// not be drained or no longer exist are left out, because they prove nothing about the
    /// upgrade.
    fn canaries(&self, pool: &PlannedPool) -> impl Iterator<Item = (&PlannedNode, &NodeState)> {
        let count = pool.canary.map_or(0, |canary| canary.nodes);
        let tried = self
            .nodes_of_pool(&pool.name)
            .filter(|(node, state)| !self.quarantined.contains_key(&node.name) && **state != NodeState::Gone);
        tried.take(usize::try_from(count).unwrap_or(usize::MAX))
    }

    fn is_canary(&self, planned: &PlannedNode) -> bool {
        let pool = self.pool(planned);
        pool.is_some_and(|pool| self.canaries(pool).any(|(canary, _)| canary.name == planned.name))
    }

    /// Returns the remaining soak time of a pool's canaries. `due` lists the pool's next nodes to
    /// upgrade. Returns `None` if these nodes need not wait.
    fn soaking(&self, due: &[&PlannedNode], now_ms: u64) -> Option<Wait> {
        let (pool, Canary { soak_seconds, .. }, ended_at_ms) = self.canary_soak(due.first()?)?;
        let left_ms = left_ms(ended_at_ms, soak_seconds, now_ms)?;
        Some(Wait::Soaking { pool: pool.name.clone(), left_ms })
    }

    /// Returns three values: the node's pool, the pool's canary settings, and the time at which the
    /// upgrade of the pool's last canary ended. Returns `None` if the node is itself a canary, or
    /// if the pool has no upgraded canary.
    fn canary_soak(&self, first: &PlannedNode) -> Option<(&PlannedPool, Canary, u64)> {
        let pool = self.pool(first)?;
        let canary = pool.canary?;
        if self.is_canary(first) {
            return None;
        }
        let ended = self.canaries(pool).filter_map(|(_, state)| state.raised_at_ms());
        Some((pool, canary, ended.max()?))
    }

    /// The start of the current soak time, in milliseconds since the Unix epoch. A soak time starts
    /// when the last canary has been upgraded, or when the last pod has moved to the new nodes.
    /// `None` if no node is waiting for a soak time to end.
    pub fn soak_started_at_ms(&self) -> Option<u64> {
        let mut waiting = self.nodes_that_are(Kind::WAITING);
        let canaries = waiting.next().and_then(|(first, _)| self.canary_soak(first));
        canaries.map(|(_, _, ended_at_ms)| ended_at_ms).or_else(|| self.new_nodes_since_ms())
    }

    /// Returns the remaining soak time of the new nodes. The soak time starts when all pods have
    /// moved to the new nodes. During the soak time, everything can still be rolled back.
    pub fn new_nodes_soaking(&self, now_ms: u64) -> Option<Wait> {
        let soak = self.plan.policy.workers.soak_seconds.unwrap_or(SOAK_SECONDS);
        let left_ms = left_ms(self.new_nodes_since_ms()?, soak, now_ms)?;
        Some(Wait::LookingAtNewNodes { left_ms })
    }

    /// The time at which the last pod moved to the new nodes, in milliseconds since the Unix epoch.
    /// The soak time of the new nodes starts then.
    fn new_nodes_since_ms(&self) -> Option<u64> {
        if !self.plan.moves_pods_first() {
            return None;
        }
        self.nodes.iter().filter_map(NodeState::raised_at_ms).max()
    }

    /// Finds the first failure that must halt the rollout, and returns its node and error. The
    /// failure budget allows a number of workers to fail without halting the rollout. The budget
    /// does not apply to control planes, to canaries, or to nodes whose certificate was revoked
    /// during their lease. A failure of such a node always halts the rollout.
    pub(super) fn beyond_the_failure_budget(&self) -> Option<(&PlannedNode, &str)> {
        let budget = usize::try_from(self.plan.policy.workers.failure_budget).unwrap_or(usize::MAX);
        let covered = budget > 0 && self.budgeted_failures().count() <= budget;
        let failures = self
            .nodes_that_are(&[Kind::Unprepared, Kind::Failed])
            .filter_map(|(planned, state)| Some((planned, state, state.failure()?)));
        let mut beyond =
            failures.filter(|(planned, state, _)| !(covered && self.is_budgeted_failure(planned, state)));
        beyond.next().map(|(planned, _, failure)| (planned, failure))
    }

    fn budgeted_failures(&self) -> impl Iterator<Item = (&PlannedNode, &str)> {
        let bearable = self
            .nodes_that_are(&[Kind::Failed])
            .filter(|(planned, state)| self.is_budgeted_failure(planned, state));
        bearable.filter_map(|(planned, state)| Some((planned, state.failure()?)))
    }

    fn is_budgeted_failure(&self, planned: &PlannedNode, state: &NodeState) -> bool {
        matches!(state, NodeState::Failed { purpose: Purpose::Raise, .. })
            && !planned.role.is_control_plane()
            && !self.is_canary(planned)
            && !self.dismissed.contains(&planned.name)
    }

    /// Returns the reason for a halt if some workers have failed and no other node can get a lease.
    /// Otherwise returns `None`.
    ///
    /// Only the failures that count against the failure budget are considered.
    pub(super) fn at_the_end_of_the_failure_budget(&self) -> Option<String> {
        let mut failures: Vec<String> = self
            .budgeted_failures()
            .map(|(planned, failure)| format!("{} failed: {failure}", planned.name))
            .collect();
        let goes_on = self.leased().next().is_some() || self.has_pending_rollbacks();
        if failures.is_empty() || goes_on || self.nodes.any(&[Kind::Pending]) {
            return None;
        }
        failures.extend(self.passed_over());
        let waits = self.nodes.any(Kind::WAITING);
        let why = self.within_budget().err()?;
        failures.extend(waits.then_some(why));
        Some(message::joined(&failures))
    }

    /// Whether the rollout continues without this node. This happens if the Node no longer exists,
    /// or if the node could not be drained and was rolled back.
    pub(super) fn is_passed_over(&self, planned: &PlannedNode, state: &NodeState) -> bool {
        *state == NodeState::Gone || state.is_rolled_back() && self.quarantined.contains_key(&planned.name)
    }

    /// Returns the name of this node's pool if the rollout must pause now. That is the case if all
    /// of the following are true:
    /// - The plan asks for a pause after this pool.
    /// - All nodes of the pool are done.
    /// - Another node waits for its upgrade, or the path has another stop.
    pub(super) fn to_pause_after(&self, node: &NodeName) -> Option<String> {
        let (planned, _) = self.node(node)?;
        let pool = self.pool(planned).filter(|pool| pool.pause_after)?;
        let of_the_pool = |other: &PlannedNode| pool_of(other) == Some(&pool.name);
        let ended = |(other, state): (&PlannedNode, &NodeState)| {
            state.is_raised() || self.is_budgeted_failure(other, state) || self.is_passed_over(other, state)
        };
        let done = self.nodes_of_pool(&pool.name).all(ended);
        let others_wait = self.nodes_that_are(Kind::WAITING).any(|(other, _)| !of_the_pool(other));
        let goes_on = others_wait || self.path.ahead().is_some();
        (done && goes_on).then(|| pool.name.clone())
    }

    /// The nodes whose state the gates ignore: workers that may be unavailable because of this
    /// rollout, and nodes that an undo has yet to mend.
    pub fn excused_nodes(&self) -> BTreeSet<NodeName> {
        let away = self.nodes_that_are(Kind::UNAVAILABLE).filter(|(planned, _)| planned.place.is_some());
        let is_mended = |node: &&NodeName| matches!(self.node(node), Some((_, NodeState::Raised { .. })));
        let to_mend = undo::undrained(&self.plan).filter(|node| !is_mended(node));
        away.map(|(planned, _)| &planned.name).chain(to_mend).cloned().collect()
    }

    /// How much of its `maxUnavailable` the pool of this worker uses. Every cordoned or unready worker
    /// of the pool counts, even if the rollout has not touched it. `None` if there is no such limit.
    pub fn budget_of(&self, planned: &PlannedNode, situation: &Situation<'_>) -> Option<PoolBudget> {
        let pool = self.pool(planned)?;
        let limit = usize::try_from(pool.max_unavailable?).unwrap_or(usize::MAX);
        let selectors = Selectors::of(&self.plan.policy.workers);
        let lost = situation.nodes().filter(|node| {
            let away = node.object().is_some_and(|object| !object.ready || object.unschedulable);
            away && !node.control_plane() && selectors.pool_named(node) == pool.name
        });
        let (mut away, mut cordoned): (BTreeSet<_>, _) =
            (self.unavailable_in_pool(planned).cloned().collect(), Vec::new());
        for node in lost {
            if away.insert(node.name.clone()) && node.object().is_some_and(|object| object.ready) {
                cordoned.push(node.name.clone());
            }
        }
        Some(PoolBudget { limit, away, cordoned })
    }
}

/// The unavailable workers of a pool, and how many there may be.
#[derive(Debug, Clone)]
pub struct PoolBudget {
    limit: usize,
    away: BTreeSet<NodeName>,
    /// Those that are only cordoned, and not by this rollout.
    cordoned: Vec<NodeName>,
}

impl PoolBudget {
    /// Counts this worker as unavailable. If that would exceed the budget, says why the worker must wait.
    pub fn take(&mut self, worker: &NodeName) -> Result<(), String> {
        if self.away.len() + usize::from(!self.away.contains(worker)) > self.limit {
            let others = self.away.iter().filter(|other| *other != worker).collect();
            let why = max_unavailable_message(&others, self.limit);
            let hint = self.cordoned.iter().find(|other| *other != worker).map(|other| {
                format!(". Hint: If {other} need not stay cordoned, run `kubectl uncordon {other}`")
            });
            return Err(format!(
                "{worker} must wait for its upgrade. Cause: {why}{}",
                hint.unwrap_or_default()
            ));
        }
        self.away.insert(worker.clone());
        Ok(())
    }
}

fn max_unavailable_message(away: &BTreeSet<&NodeName>, limit: usize) -> String {
    let are = if away.len() == 1 { "is" } else { "are" };
    format!(
        "{} {are} already unavailable, and the setting `maxUnavailable` of this pool is {limit}",
        listed(away)
    )
}

/// The remaining soak time, if there is any.
fn left_ms(since_ms: u64, soak_seconds: u32, now_ms: u64) -> Option<u64> {
    let until_ms = since_ms.saturating_add(u64::from(soak_seconds).saturating_mul(1000));
    until_ms.checked_sub(now_ms).filter(|left_ms| *left_ms > 0)
}

#[cfg(test)]
mod tests;
