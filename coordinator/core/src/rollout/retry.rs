//! Decides which work a node resumes when it is retried: preparation, upgrade or rollback.

use liftlock_proto::blocked::DrainOptions;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{PlannedNode, Purpose};

use super::membership::rollback_steps;
use super::point_of_no_return::is_replaced;
use super::{NodeState, Rollout, TransitionError};
use crate::plan::blocked::drains;

/// The words with which an agent refuses to roll back a new operating system. Released agents use them too.
const REPLACED: &str = "its whole operating system was replaced";

impl Rollout {
    /// Retries a node that failed, was rolled back, or has returned to the cluster.
    pub(super) fn retry(&mut self, node: &NodeName) -> Result<(), TransitionError> {
        self.refuse_final()?;
        let (planned, state) = self.node(node).ok_or_else(|| self.unknown(node))?;
        let is_rolled_back = state.is_rolled_back();
        let next = match state {
            NodeState::Unprepared { .. } | NodeState::Gone => NodeState::Pending,
            // If the node's rollback failed, retry the rollback: the node still has the upgrade's
            // changes. Earlier nodes in the plan must wait, because nodes are rolled back in
            // reverse order.
            NodeState::Failed { lease, progress, earlier, purpose: Purpose::RollBack, .. }
                if !may_be_replaced(planned, state) =>
            {
                NodeState::ToRollBack { lease: *lease, progress: *progress.max(earlier) }
            }
            // The retry does not prepare the failed node again. Preparation needs the API server
            // for downloads, and the node's failure may have made the API server unavailable.
            NodeState::Failed { lease, progress, earlier, .. } => {
                NodeState::ToRetry { lease: *lease, progress: *progress.max(earlier) }
            }
            // Refuse to retry a rolled-back node while other nodes are still being rolled back. The
            // retry could start only after the rollback, and by then the rollout may have ended.
            NodeState::RolledBack { .. } if self.is_rolling_back() => {
                let why = "the rollback has not ended yet. Hint: `liftlock status` shows its progress".into();
                return Err(TransitionError::NotNow { what: "retry this node", why });
            }
            NodeState::RolledBack { .. } => NodeState::Prepared,
            _ => return Err(TransitionError::NotFailed { node: node.clone(), state: state.name() }),
        };
        if is_rolled_back {
            self.forget_hooks_of(node);
        }
        // Clear the stored reason for the node's rollback, unless this retry continues the
        // rollback.
        if !matches!(next, NodeState::ToRollBack { .. }) {
            self.answered = None;
            self.quarantined.remove(node);
        }
        self.dismissed.remove(node);
        *self.state_mut(node)? = next;
        Ok(())
    }

    /// Retries a node, and adds `options` to its drain.
    pub(super) fn retry_with(
        &mut self,
        node: &NodeName,
        options: DrainOptions,
    ) -> Result<(), TransitionError> {
        let refused = |why: &'static str| TransitionError::NotNow {
            what: "retry this node with these options",
            why: why.into(),
        };
        if options.timeout_seconds == Some(0) {
            return Err(refused("the drain timeout is 0 s. Hint: Set --drain-timeout to at least 1s"));
        }
        let (planned, _) = self.node(node).ok_or_else(|| self.unknown(node))?;
        if !drains(planned) && rollback_steps(&self.plan, planned).is_none() {
            return Err(refused("the plan does not drain the node. Hint: Retry it without options"));
        }
        self.retry(node)?;
        self.drain_options.insert(node.clone(), self.drain_options_of(node).and(options));
        Ok(())
    }
}

/// Whether the upgrade may have replaced the node's operating system. The agent refuses to roll
/// back such a node, so a retry must continue the upgrade.
fn may_be_replaced(planned: &PlannedNode, state: &NodeState) -> bool {
    let started = state.reached(planned).map_or(0, |reached| reached.saturating_add(1));
    // A coordinator that was restored from a backup may not know how far the node had come.
    is_replaced(planned, started) || state.failure().is_some_and(|failure| failure.contains(REPLACED))
}
