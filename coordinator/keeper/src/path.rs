//! Continues an upgrade path from one stop to the next.
//!
//! When every node has reached a stop, the coordinator gets new facts from all agents and makes the
//! next plan. If this plan equals the one that the operator applied, the next rollout starts. The
//! new rollout and the end of the previous one are stored in one batch.
//!
//! A problem that blocks the next stop can be temporary. For example, an evicted pod may not be
//! ready yet. So the coordinator keeps checking for up to [`NEXT_STOP_TIMEOUT_MS`] milliseconds,
//! and only then halts the upgrade. If an agent does not answer, the coordinator waits without a
//! time limit. Waiting is safe, because nothing changes the cluster between two stops.

use std::collections::BTreeSet;
use std::time::Duration;

use liftlock_core::counted;
use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::plan::membership::Membership;
use liftlock_core::plan::path::{make_etcd_stop, make_stop};
use liftlock_core::plan::replace::replacement;
use liftlock_core::plan::replace::surge;
use liftlock_core::plan::stop_kind::StopKind;
use liftlock_core::rollout::budget::Wait;
use liftlock_core::rollout::path_progress::{PathProgress, Stop};
use liftlock_core::rollout::{Event, Phase, Rollout};
use liftlock_proto::name::NodeName;
use liftlock_store::records::Change;

use super::{Keeper, Result, State, reasons};

/// The pause between two periodic checks of a waiting rollout ([`Keeper::recheck_rollout`]).
pub const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long the coordinator keeps trying to start the next rollout of an upgrade path, in
/// milliseconds. After that, the upgrade halts. This period gives evicted pods time to become ready
/// on other nodes.
const NEXT_STOP_TIMEOUT_MS: u64 = 5 * 60 * 1000;

/// The state of the cluster check that the coordinator runs between two stops of an upgrade path.
pub(super) struct StopCheck {
    /// The number of the rollout that upgrades the cluster to the path's current stop.
    rollout: u64,
    /// The id of a request for new facts. Every agent must answer this request before the rollout
    /// to the next stop starts.
    asked: u64,
    /// The reason why the next rollout of the upgrade path cannot start, if any. The first value is
    /// the time at which the problem began, in milliseconds on the monotonic clock. The second
    /// value describes the problem.
    against: Option<(u64, String)>,
}

impl Keeper {
    /// Checks whether a waiting rollout can continue. Some waits, such as a soak time, end without
    /// a message from an agent. So this function must be called regularly, at intervals of
    /// [`RECHECK_INTERVAL`].
    pub fn recheck_rollout(&self) {
        let mut state = self.lock();
        self.time_out_taint_update(&mut state);
        self.sync_departed_workers(&mut state);
        if state.look.as_ref().is_some_and(|look| look.against.is_some()) {
            state.ask_everybody();
        }
        self.advance(&mut state);
        // The rollout's status can change just because time passes. Notify the watching clients in
        // these cases:
        //
        // - A soak time is counting down.
        // - The coordinator has restarted, and an agent is late to reconnect.
        // - A signature has expired.
        let now_ms = state.soak.time_ms(self.clock.as_ref());
        let waits = state.rollout().and_then(|rollout| rollout.due(now_ms).err());
        let soaks = matches!(waits, Some(Wait::Soaking { .. } | Wait::LookingAtNewNodes { .. }));
        if soaks || state.not_yet_connected().next().is_some() || state.unsigned(now_ms).is_some() {
            self.announce();
        }
    }

    /// Starts the rollout to the next stop of the path, and returns whether it has started. It
    /// starts only if:
    ///
    /// - the current stop is complete,
    /// - every agent has sent new facts, and
    /// - these facts produce the same plan that the operator applied.
    pub(super) fn try_start_next_stop(&self, state: &mut State) -> Result<bool> {
        let Some((number, reached, next)) = state.between_stops() else {
            state.look = None;
            return Ok(false);
        };
        if reached.new_nodes_soaking(state.soak.time_ms(self.clock.as_ref())).is_some() {
            return Ok(false);
        }
        if state.look.as_ref().is_none_or(|look| look.rollout != number) {
            let asked = state.ask_everybody();
            state.look = Some(StopCheck { rollout: number, asked, against: None });
            return Ok(false);
        }
        let doubtful = state.failure.is_some() || state.sessions.holder_of_unknown_lease().is_some();
        let doubtful = doubtful || reached.hook_after().is_some();
        if doubtful || state.node_without_fresh_facts(&reached.path).is_some() {
            return Ok(false);
        }
        let (after, policy) = (reached.path.after_next(), &reached.plan.policy);
        let now = match next.membership() {
            Some(turn) => surge::plan(state.facts.report(), next.to_version, &turn, policy),
            None => self.catalogue().map_err(|unread| vec![unread.into()]).and_then(|catalogue| match after
                .filter(|_| next.upgrades_etcd())
            {
                Some(after) => make_etcd_stop(state.facts.report(), after, policy, &catalogue),
                None => make_stop(state.facts.report(), next.to_version, after, policy, &catalogue),
            }),
        };
        let joined = Membership::of(&reached.plan).unwrap_or_default().joins;
        let lost = joined.iter().find_map(|with| replacement::lost(state.facts.report(), with));
        let against = lost.or_else(|| match &now {
            Ok(plan) => next.difference(plan, &state.gone(&next)).map(|difference| {
                format!("the plan for the next stop has changed since you applied it ({difference})")
            }),
            Err(refusals) => Some(reasons(refusals)),
        });
        match (now, against) {
            (Ok(plan), None) => {
                let rollout = Rollout::start(plan, reached.started_by.clone(), self.clock.unix_ms());
                let rollout =
                    rollout.with_path(reached.path.following()).with_conduct(reached.conduct.clone());
                let rollout = rollout.with_document(reached.document.clone());
                let rollout = rollout.with_file_baseline(state.facts.report(), Some(&reached));
                let rollout =
                    rollout.with_baseline(reached.baseline.clone()).with_api_servers(state.facts.report());
                self.begin(state, number, &reached, rollout)?;
                Ok(true)
            }
            (_, against) => {
                self.hold(state, &reached, &next, against.unwrap_or_default())?;
                Ok(false)
            }
        }
    }

    /// Stores the end of one rollout and the start of the next rollout in one batch. So after a
    /// crash, the store has either both changes or neither.
    fn begin(&self, state: &mut State, number: u64, reached: &Rollout, rollout: Rollout) -> Result<()> {
        let ended = reached.after(&Event::NextStopStarted { at_ms: rollout.started_at_ms })?;
        let (path, plan) = (&reached.path, &rollout.plan);
        let nodes = counted(plan.nodes.len(), "node");
        let on = match plan.stop_kind() {
            StopKind::Membership(membership) => format!("next: {membership}"),
            StopKind::Etcd(etcd) => format!("next: etcd {etcd} on {nodes}"),
            StopKind::Upgrade | StopKind::Undo(_) | StopKind::Maintenance => {
                format!("next: {} on {nodes}", plan.to_version)
            }
        };
        let text =
            format!("reached stop {} of {} ({}); {on}", path.stop, path.stops(), reached.plan.to_version);
        let record =
            HistoryRecord { plan: Some(plan.id.clone()), ..self.record(HistoryKind::StopReached, text) };
        let history = vec![self.ended(&ended), record];
        let rollouts = [(number, ended), (number + 1, rollout)].into();
        Ok(self.commit(state, Change { rollouts, history, ..Change::default() })?)
    }

    /// Remembers why the upgrade to the next stop cannot start. Halts the rollout if that upgrade
    /// has been blocked for at least [`NEXT_STOP_TIMEOUT_MS`].
    fn hold(&self, state: &mut State, reached: &Rollout, next: &Stop, against: String) -> Result<()> {
        let Some(look) = &mut state.look else { return Ok(()) };
        let now_ms = self.clock.steady_ms();
        let since_ms = look.against.take().map_or(now_ms, |(since_ms, _)| since_ms);
        if now_ms.saturating_sub(since_ms) < NEXT_STOP_TIMEOUT_MS {
            look.against = Some((since_ms, against));
            self.announce();
            return Ok(());
        }
        let target = reached.target();
        let anew = if reached.plan.policy.kind.is_undo() {
            "Or plan the rest anew with `liftlock abort` and `liftlock undo`".to_owned()
        } else {
            format!(
                "Or make a new plan for the rest of the upgrade with `liftlock plan {target}`, then start it \
                 with `liftlock apply {target}`"
            )
        };
        let why = format!(
            "reached stop {} of {} ({}), but the upgrade to the next stop ({}) could not start. \
             Cause: {against}. Hint: To try again, run `liftlock resume`. Hint: {anew}",
            reached.path.stop,
            reached.path.stops(),
            reached.plan.to_version,
            next.to_version,
        );
        let record = self.record(HistoryKind::PathHalted, why.clone());
        self.apply_event(state, &Event::NextStopRefused { why }, vec![record])
    }
}

impl State {
    /// If the upgrade is between two stops of its path, returns three values: the current rollout's
    /// number, that rollout, and the next stop.
    fn between_stops(&self) -> Option<(u64, Rollout, Stop)> {
        let (number, rollout) = self.saved.newest()?;
        if rollout.phase() != Phase::BetweenStops {
            return None;
        }
        Some((number, rollout.clone(), rollout.path.ahead()?.clone()))
    }

    /// Returns the nodes in this stop's plan that have left the cluster.
    fn gone(&self, stop: &Stop) -> BTreeSet<NodeName> {
        let has_left = self.has_left();
        stop.nodes.iter().map(|node| &node.name).filter(|node| has_left(node)).cloned().collect()
    }

    /// Asks every connected agent for new facts and returns the number of the request. An agent
    /// that connects later gets its own request, with a higher number.
    pub(super) fn ask_everybody(&mut self) -> u64 {
        self.ask(self.sessions.nodes(), false, 0);
        self.sessions.last_question()
    }

    /// Returns a node that has sent no new facts since the current stop was reached. Checks only
    /// the nodes that later stops will change.
    fn node_without_fresh_facts(&self, path: &PathProgress) -> Option<NodeName> {
        let look = self.look.as_ref()?;
        let fresh = |node: &NodeName| self.sessions.has(node) && self.facts.answered(node) >= look.asked;
        let passing = path.onward.iter().flat_map(|stop| stop.nodes.iter());
        let has_left = self.has_left();
        passing.map(|passing| &passing.name).find(|node| !fresh(node) && !has_left(node)).cloned()
    }

    /// Returns the reason why the next stop of a path has not started. `None` if no reason is
    /// known.
    pub(super) fn next_stop_blocker(&self) -> Option<String> {
        let (_, reached, next) = self.between_stops()?;
        let against = self.look.as_ref().and_then(|look| look.against.as_ref()).map(|(_, why)| why.clone());
        let silent = || {
            self.node_without_fresh_facts(&reached.path)
                .map(|node| format!("{node} has not reported its current state yet"))
        };
        against
            .or_else(silent)
            .map(|why| format!("the upgrade to {} has not started. Cause: {why}", next.to_version))
    }
}
