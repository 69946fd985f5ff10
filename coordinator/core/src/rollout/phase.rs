//! The phase of a whole rollout. It is computed from the nodes' states and never stored, so the
//! phase cannot contradict the states.

use liftlock_proto::message;
use liftlock_proto::plan::PlannedNode;

use super::Kind;
use super::path_progress::Next;
use super::{Intent, NodeState, Rollout};

/// The phase of a whole rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Phase {
    /// The nodes download packages and images. No lease has been granted yet.
    Preparing,
    /// The nodes get leases and are upgraded. Each pool's budget limits how many of its workers are
    /// upgraded at once.
    Running,
    /// The rollout is paused. Either an operator paused it, or the plan requires a pause after a
    /// pool of workers.
    Paused,
    /// The rollout waits for an operator's decision. Either a node failed, or the cluster is not in
    /// the state that the plan of the next stop expects.
    Halted {
        /// The reason for the halt: the failed node and its error, or how the cluster differs from
        /// the expected state.
        reason: String,
    },
    /// An operator aborted the rollout, and a node still holds a lease.
    Aborting,
    /// Every node in the plan of the current stop is upgraded. The rollout for the next stop has
    /// not started yet.
    BetweenStops,
    /// Every node runs the target version. The rollout has ended.
    Raised,
    /// Final: an operator ended the rollout before every node was upgraded.
    Aborted,
    /// Nodes are rolled back one at a time, in the reverse order of the plan.
    RollingBack,
    /// Every changed node was rolled back. The rollout has ended.
    RolledBack,
}
impl Rollout {
    /// The phase of the whole rollout.
    pub fn phase(&self) -> Phase {
        let failed = || {
            let (planned, failure) = self.beyond_the_failure_budget()?;
            Some(Phase::Halted { reason: format!("{} failed: {failure}", planned.name) })
        };
        if self.is_raised() {
            return self.phase_at_the_stop();
        }
        let rolled_back = self.not_quarantined(&[Kind::RolledBack]).next().is_some();
        if rolled_back && !self.nodes.any(Kind::CHANGED) && !self.needs_membership_cleanup() {
            return Phase::RolledBack;
        }
        if self.is_rolling_back() {
            return failed().unwrap_or(Phase::RollingBack);
        }
        let at_the_end = || self.at_the_end_of_the_failure_budget().map(|reason| Phase::Halted { reason });
        let halted = || failed().or_else(|| self.halt_for_mixed_versions()).or_else(at_the_end);
        match (self.intent, self.leased().next()) {
            (Intent::Abort, Some(_)) => Phase::Aborting,
            (Intent::Abort, None) => Phase::Aborted,
            (Intent::Pause, _) => halted().unwrap_or(Phase::Paused),
            (Intent::Run, _) => halted().unwrap_or_else(|| {
                let untouched = self.nodes.all(&[Kind::Pending, Kind::Prepared, Kind::Gone]);
                if untouched && self.nodes.any(&[Kind::Pending]) { Phase::Preparing } else { Phase::Running }
            }),
        }
    }

    /// The nodes of these kinds, except for workers that could not be drained. Such a worker is
    /// rolled back while the rollout continues, so its state does not affect the rollout's phase.
    fn not_quarantined(&self, kinds: &[Kind]) -> impl Iterator<Item = (&PlannedNode, &NodeState)> {
        self.nodes_that_are(kinds).filter(|(planned, _)| !self.quarantined.contains_key(&planned.name))
    }

    /// Whether a rollback has started and not ended yet. This includes a failed rollback that waits
    /// for an operator's decision.
    pub(super) fn is_rolling_back(&self) -> bool {
        let mut nodes = self.not_quarantined(&[Kind::ToRollBack, Kind::Leased, Kind::Failed]);
        self.intent != Intent::Abort
            && (self.needs_membership_cleanup() || nodes.any(|(_, state)| state.is_rolling_back()))
    }

    /// Whether all remaining nodes of the cluster run the plan's target version.
    pub fn is_raised(&self) -> bool {
        self.nodes.all(&[Kind::Raised, Kind::Gone])
    }

    /// The rollout's phase once every node has been upgraded.
    fn phase_at_the_stop(&self) -> Phase {
        if self.path.ahead().is_none() {
            return Phase::Raised;
        }
        match (self.intent, &self.path.next) {
            (Intent::Abort, _) => Phase::Aborted,
            (_, Next::Halted { reason }) => Phase::Halted { reason: reason.clone() },
            (Intent::Pause, _) => Phase::Paused,
            (Intent::Run, _) => Phase::BetweenStops,
        }
    }

    /// Returns the phase `Halted` in either of these cases:
    /// - Some nodes were rolled back, and others run the target version.
    /// - All nodes are upgraded, except those that could not be drained.
    ///
    /// An operator must then decide how to continue.
    fn halt_for_mixed_versions(&self) -> Option<Phase> {
        let back = self.not_quarantined(&[Kind::RolledBack]).next();
        let Some((back, _)) = back else { return self.raised_but_for_some() };
        let because = self.answered.as_ref().map_or_default(|failure| format!(". Cause: {failure}"));
        let reason =
            format!("{} was rolled back, but other nodes run {}{because}", back.name, self.plan.to_version);
        Some(Phase::Halted { reason })
    }

    /// Returns the phase `Halted` if some nodes could not be drained and all other nodes are
    /// upgraded.
    fn raised_but_for_some(&self) -> Option<Phase> {
        let is_done = |(planned, state): (&PlannedNode, &NodeState)| {
            state.is_raised() || self.is_passed_over(planned, state)
        };
        if self.quarantined.is_empty() || !self.nodes().all(is_done) {
            return None;
        }
        self.passed_over().map(|passed_over| Phase::Halted {
            reason: format!(
                "some nodes are not upgraded, because they could not be drained. Cause: {passed_over}"
            ),
        })
    }

    /// The nodes that could not be drained, with the reasons; `None` if there are none.
    pub(super) fn passed_over(&self) -> Option<String> {
        let each: Vec<String> = self
            .quarantined
            .iter()
            .map(|(node, why)| format!("the drain of {node} was blocked. Cause: {why}"))
            .collect();
        (!each.is_empty()).then(|| message::joined(&each))
    }

    /// Whether the rollout has ended and can no longer change.
    pub fn is_final(&self) -> bool {
        !self.nodes.any(&[Kind::Leased])
            && matches!(self.phase(), Phase::Raised | Phase::Aborted | Phase::RolledBack)
    }
}
