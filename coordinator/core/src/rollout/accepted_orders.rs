//! Finds out which operator commands would work now, so that messages suggest only those commands.

use liftlock_proto::name::NodeName;

use super::point_of_no_return::cluster_rollback_refusal;
use super::{Event, Intent, NodeState, Phase, Rollout, TransitionError};

/// The maximum number of failed nodes for which the coordinator checks whether a rollback is
/// possible. There is a limit because a large failure budget can allow hundreds of failed nodes.
const MAX_ROLLBACK_CHECKS: usize = 10;

/// The commands that the rollout would accept from an operator now.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AcceptedOrders {
    /// Whether the rollout can be paused. False if it is already paused or halted.
    pub pause: bool,
    /// Whether `liftlock resume` would make the rollout continue.
    pub resume: bool,
    /// Whether the rollout can be aborted.
    pub abort: bool,
    /// The failed nodes that have started a step under any lease, and can be rolled back individually.
    /// The list has at most 10 nodes.
    pub rollback: Vec<NodeName>,
    /// Whether every changed node can be rolled back.
    pub rollback_of_all: bool,
}

impl Rollout {
    /// Returns the operator commands that the rollout would accept now. If the rollout is neither
    /// paused nor halted, the only possible commands are `pause` and `abort`.
    pub fn accepted_orders(&self) -> AcceptedOrders {
        let abort = self.check_intent(Intent::Abort).is_ok();
        if !matches!(self.phase(), Phase::Paused | Phase::Halted { .. }) {
            let pause = self.check_intent(Intent::Pause).is_ok();
            return AcceptedOrders { pause, abort, ..AcceptedOrders::default() };
        }
        let failed = self.nodes().filter(|(planned, state)| {
            matches!(state, NodeState::Failed { .. }) && state.reached(planned).is_some()
        });
        let failed = failed.map(|(planned, _)| &planned.name).take(MAX_ROLLBACK_CHECKS);
        AcceptedOrders {
            pause: false,
            resume: self.accepts_resume(),
            abort,
            rollback: failed.filter(|node| self.accepts_rollback(node)).cloned().collect(),
            rollback_of_all: self.accepts_rollback_of_all(),
        }
    }

    /// Checks whether an operator may now resume, pause or abort the rollout.
    ///
    /// # Errors
    ///
    /// Fails if the rollout has ended or is being aborted. Pausing and aborting also fail during a
    /// rollback, because a half-finished rollback would leave the nodes at different versions.
    pub(super) fn check_intent(&self, wanted: Intent) -> Result<(), TransitionError> {
        self.refuse_final()?;
        let what = match wanted {
            Intent::Run => "resume this rollout",
            Intent::Pause => "pause this rollout",
            Intent::Abort => "abort this rollout",
        };
        let why = if self.intent == Intent::Abort {
            "it is being aborted, and ends when the node upgrades in progress have finished"
        } else if wanted != Intent::Run && self.phase() == Phase::RollingBack {
            "its nodes are being rolled back, and a rollback must not stop halfway. Hint: `liftlock status \
             --watch` shows the progress of the rollback"
        } else {
            return Ok(());
        };
        Err(TransitionError::NotNow { what, why: why.into() })
    }

    /// Whether `liftlock resume` would make the rollout continue.
    pub(super) fn accepts_resume(&self) -> bool {
        self.after(&Event::Resumed).is_ok_and(|resumed| resumed.continues())
    }

    /// Whether `node` can be rolled back without rolling back the other nodes.
    pub(super) fn accepts_rollback(&self, node: &NodeName) -> bool {
        self.after(&Event::RollbackOrdered { node: Some(node.clone()) }).is_ok()
    }

    /// Whether every changed node can be rolled back.
    pub(super) fn accepts_rollback_of_all(&self) -> bool {
        cluster_rollback_refusal(&self.plan).is_none()
            && self.after(&Event::RollbackOrdered { node: None }).is_ok()
    }

    /// Whether the rollout can continue without any action by an operator.
    pub(super) fn continues(&self) -> bool {
        // A halted rollout can still have work to do: it rolls back any worker that could not be
        // drained.
        !matches!(self.phase(), Phase::Halted { .. }) || self.due(u64::MAX).is_ok()
    }

    /// Whether the rollout is both halted and paused. To continue such a rollout, an operator must
    /// retry the failed node and also run `liftlock resume`. False during a rollback, because a
    /// pause does not stop a rollback.
    pub fn is_also_paused(&self) -> bool {
        self.intent == Intent::Pause
            && matches!(self.phase(), Phase::Halted { .. })
            && !self.is_rolling_back()
    }

    /// Whether the rollout will finish although it is paused. This happens if all remaining nodes
    /// already hold leases, because a pause only prevents new leases.
    pub fn finishes_despite_pause(&self) -> bool {
        let needs_no_new_lease =
            |state: &NodeState| state.is_raised() || state.lease().is_some() || *state == NodeState::Gone;
        self.phase() == Phase::Paused
            && self.path.ahead().is_none()
            && self.quarantined.is_empty()
            && self.nodes.iter().all(needs_no_new_lease)
    }

    /// Explains why `liftlock resume` would change nothing, and names the command to run instead.
    pub(super) fn why_not_to_resume(&self) -> String {
        match (self.phase(), self.to_retry()) {
            (Phase::Halted { .. }, Some((node, what))) => {
                format!("{node} {what}. Hint: Run `liftlock retry {node}`")
            }
            _ => "it is not paused. Hint: `liftlock status` shows what it waits for".to_owned(),
        }
    }

    /// Returns a phrase such as " with `liftlock resume`", for use at the end of a message. The
    /// phrase names the command that continues the upgrade. Returns an empty string if no command
    /// is needed.
    pub(super) fn with_command(&self) -> String {
        match (self.phase(), self.to_retry()) {
            (_, Some((node, _))) => format!(" with `liftlock retry {node}`"),
            (Phase::Paused, None) => " with `liftlock resume`".to_owned(),
            _ => String::new(),
        }
    }

    /// The first node that the operator must retry, with the reason: `failed` or `was rolled back`.
    fn to_retry(&self) -> Option<(&NodeName, &'static str)> {
        let first = |wanted: fn(&NodeState) -> bool| {
            self.nodes().find(|(_, state)| wanted(state)).map(|(planned, _)| &planned.name)
        };
        let beyond = self.beyond_the_failure_budget().map(|(planned, _)| &planned.name);
        let failed = beyond.or_else(|| first(|state| state.failure().is_some()));
        let failed = failed.map(|node| (node, "failed"));
        failed.or_else(|| Some((first(NodeState::is_rolled_back)?, "was rolled back")))
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::name::FencingToken;
    use liftlock_proto::plan::{Policy, Role};

    use super::*;
    use crate::fixtures::{
        after, ended, failed, granted, granted_rollback, name, plan, planned, ready, retry, rollback, version,
    };
    use crate::plan::sequence::under_lease;
    use crate::rollout::Progress;

    /// A rollout from v1.30.4 to v1.31.2 in which these nodes are prepared.
    fn prepared(nodes: &[(&str, Role)]) -> Rollout {
        let steps = |role| under_lease(role, version(31), &Policy::default(), None);
        ready(plan(nodes.iter().map(|(node, role)| planned(node, *role, steps(*role))).collect()))
    }

    #[test]
    fn operator_is_offered_only_commands_that_are_currently_allowed() {
        let start = prepared(&[("cp1", Role::FirstControlPlane), ("w1", Role::Worker)]);
        let running = AcceptedOrders { pause: true, abort: true, ..AcceptedOrders::default() };
        assert_eq!(start.accepted_orders(), running);
        let leased = after(&start, &[granted("cp1", 1), ended("cp1", 1, None), granted("w1", 2)]);
        let progress = Progress { index: 0, attempt: 1 };
        let step = Event::StepReported { node: name("w1"), token: FencingToken(2), progress };
        let halted = after(&leased, &[step, failed("w1", 2)]);
        let waiting = AcceptedOrders { abort: true, ..AcceptedOrders::default() };
        let offered = AcceptedOrders { rollback: vec![name("w1")], rollback_of_all: true, ..waiting.clone() };
        assert_eq!(halted.accepted_orders(), offered);
        // Both leases fail before their first step, but only the retried node has something to undo.
        assert_eq!(
            after(&halted, &[retry("w1"), granted("w1", 3), failed("w1", 3)]).accepted_orders(),
            offered
        );
        assert_eq!(after(&leased, &[failed("w1", 2)]).accepted_orders().rollback, []);
        let back = after(&halted, &[rollback("w1"), granted_rollback("w1", 3), ended("w1", 3, None)]);
        assert_eq!(back.accepted_orders(), AcceptedOrders { rollback_of_all: true, ..waiting.clone() });
        let paused = after(&start, &[Event::Paused]);
        assert_eq!(paused.accepted_orders(), AcceptedOrders { resume: true, ..waiting });
        let aborting = after(&start, &[granted("cp1", 1), Event::Aborted { at_ms: 9 }]);
        assert_eq!(aborting.accepted_orders(), AcceptedOrders::default());
    }

    /// The plan does not include the first control plane, because an earlier rollout upgraded that
    /// node.
    #[test]
    fn cluster_rollback_is_not_offered_if_a_control_plane_was_upgraded_before_the_rollout() {
        let start = prepared(&[("cp2", Role::ControlPlane), ("w1", Role::Worker)]);
        let halted =
            after(&start, &[granted("cp2", 1), ended("cp2", 1, None), granted("w1", 2), failed("w1", 2)]);
        assert!(!halted.accepted_orders().rollback_of_all);
        let refused = halted.after(&rollback("cp2")).unwrap_err().to_string();
        assert!(
            refused.ends_with(
                "nodes are rolled back in reverse order, so w1 must be rolled back first. Hint: Run \
                 `liftlock rollback w1`"
            ),
            "{refused}"
        );
        let back = after(&halted, &[rollback("w1"), granted_rollback("w1", 3), ended("w1", 3, None)]);
        assert_eq!(back.accepted_orders(), AcceptedOrders { abort: true, ..AcceptedOrders::default() });
    }

    #[test]
    fn rollout_cannot_be_resumed_while_a_failed_node_needs_a_retry() {
        let start = prepared(&[("cp1", Role::FirstControlPlane), ("w1", Role::Worker)]);
        let refusal = |rollout: &Rollout| rollout.after(&Event::Resumed).unwrap_err().to_string();
        assert!(refusal(&start).contains("it is not paused"));
        let halted = after(&start, &[granted("cp1", 1), failed("cp1", 1)]);
        let refused = refusal(&halted);
        assert!(refused.ends_with("cp1 failed. Hint: Run `liftlock retry cp1`"), "{refused}");
        assert_eq!(halted.with_command(), " with `liftlock retry cp1`");
    }
}
