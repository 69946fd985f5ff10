//! Handles a node whose certificate is revoked while it holds a lease.
//!
//! The revocation ends the lease, but commands may still be running on the node. So before revoking
//! the certificate, the operator must confirm that the machine is off or cut off from the network.
//! After the revocation, no node is upgraded until an operator decides how to continue, even if the
//! policy and the budgets would allow it.
//!
//! Automatic rollbacks also wait for the operator's decision, because a machine that is unreachable
//! may still be running its commands. If another node were rolled back meanwhile, two nodes would
//! change at the same time, as if both had a lease.

use liftlock_proto::name::{FencingToken, NodeName};

use crate::rollout::absent::enrol_again;
use crate::rollout::{Intent, Rollout, Timings, TransitionError};

impl Rollout {
    /// Ends the lease of a node whose certificate was revoked. The lease counts as failed.
    pub(super) fn dismiss(
        &mut self,
        node: &NodeName,
        token: FencingToken,
        at_ms: u64,
    ) -> Result<(), TransitionError> {
        let failure = self.dismissal(node, token);
        let held = self.node(node).and_then(|(_, state)| state.lease());
        if held.is_some_and(|lease| lease.token == token) {
            self.dismissed.insert(node.clone());
        }
        self.end_lease(node, token, Some(&failure), Timings::default(), at_ms)
    }

    /// Returns the error message for a node whose certificate was revoked during a lease. `token`
    /// is the lease's fencing token. The message suggests only commands that will work.
    pub fn dismissal(&self, node: &NodeName, token: FencingToken) -> String {
        let what = format!(
            "its certificate was revoked while it held lease {token}, so Liftlock does not know which of \
             its steps have run"
        );
        if self.intent == Intent::Abort {
            return what;
        }
        let mut later = self.clone();
        later.dismissed.insert(node.clone());
        // End the lease in a copy of the rollout, to see which commands will work afterwards.
        // Ignore an error: it only means that the node does not hold the lease, so there is no
        // lease to end.
        let _ = later.end_lease(node, token, Some(&what), Timings::default(), 0);
        let or_back = if later.accepts_rollback(node) {
            format!(" or `liftlock rollback {node}`")
        } else {
            String::new()
        };
        let without_it = if later.accepts_resume() {
            ". Hint: To continue without this node, run `liftlock resume`"
        } else {
            ""
        };
        format!(
            "{what}. Note: No node is upgraded until you decide how to continue. Hint: To continue with \
             this node, {}. Then run `liftlock retry {node}`{or_back}{without_it}. Hint: To end the \
             rollout, run `liftlock abort`",
            enrol_again(node.as_str())
        )
    }
}

#[cfg(test)]
mod tests {

    use liftlock_proto::plan::OnFailure;

    use super::*;
    use crate::fixtures::{after, due, failed, granted, name, pool, pooled};
    use crate::rollout::{Event, Phase};

    fn dismissed(node: &str, token: u64) -> Event {
        Event::HolderDismissed { node: name(node), token: FencingToken(token), at_ms: 9 }
    }

    // Invariant: LEASE-5
    #[test]
    fn revoking_the_certificate_of_a_lease_holder_halts_the_rollout() {
        let start = pooled(&["w1@gpu", "w2@gpu", "w3@gpu"], vec![pool("gpu", 2)], 2);
        let halted = after(&start, &[granted("w1", 1), dismissed("w1", 1)]);
        assert!(matches!(
            halted.phase(),
            Phase::Halted { reason } if reason.contains("held lease 1") && reason.contains("`liftlock resume`")
        ));
        assert_eq!(due(&halted), [""; 0]);
        assert!(halted.after(&granted("w2", 2)).is_err());
        let resumed = after(&halted, &[Event::Resumed]);
        assert_eq!((resumed.phase(), due(&resumed)), (Phase::Running, vec!["w2"]));
        assert!(resumed.after(&Event::Resumed).is_err(), "it is not paused");
    }

    #[test]
    fn halt_message_does_not_suggest_resuming_if_the_failure_budget_is_exceeded() {
        let start = pooled(&["w1@gpu", "w2@gpu"], vec![pool("gpu", 1)], 0);
        let halted = after(&start, &[granted("w1", 1), dismissed("w1", 1)]);
        let Phase::Halted { reason } = halted.phase() else { panic!("{:?}", halted.phase()) };
        assert!(reason.contains("`liftlock rollback w1`") && !reason.contains("liftlock resume"), "{reason}");
        let refused = halted.after(&Event::Resumed).unwrap_err().to_string();
        assert!(refused.ends_with("w1 failed. Hint: Run `liftlock retry w1`"), "{refused}");
    }

    #[test]
    fn revoking_the_certificate_of_a_lease_holder_prevents_automatic_rollbacks() {
        let start = pooled(&["w1@gpu", "w2@gpu", "w3@gpu"], vec![pool("gpu", 2)], 0);
        let mut both = after(&start, &[granted("w1", 1), granted("w2", 2)]);
        both.change_plan(|plan| plan.policy.on_failure = OnFailure::RollBackNode);
        let halted = after(&both, &[dismissed("w1", 1), failed("w2", 2)]);
        assert!(matches!(halted.phase(), Phase::Halted { .. }));
        assert_eq!((due(&halted), halted.answered.as_deref()), (vec![], None));
    }

    #[test]
    fn revocation_fails_if_the_node_name_or_fencing_token_does_not_match_the_lease() {
        let held = after(&pooled(&["w1@gpu"], vec![pool("gpu", 1)], 0), &[granted("w1", 2)]);
        assert!(held.after(&dismissed("w1", 1)).is_err());
        assert!(held.after(&dismissed("w7", 2)).is_err());
    }
}
