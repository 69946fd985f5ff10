//! Decides which nodes are rolled back. An operator can start a rollback. After a failure, the
//! plan's policy can start one too.

use liftlock_proto::message;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{OnFailure, PlanKind, PlannedNode, Purpose};

use super::Kind;
use super::point_of_no_return::{etcd_may_have_new_minor, is_replaced};
use super::{Intent, NodeState, Phase, Progress, Rollout, TransitionError};
use crate::lists::counted;
use crate::plan::sequence::is_for_external_etcd;

/// Two limits for the message that explains an automatic rollback. The first is the maximum length
/// in characters. The second is the maximum number of nodes that the message names. The limits are
/// needed because hundreds of nodes may have failed. The history keeps every failure in full.
const FAILURE_SUMMARY_LIMITS: (usize, usize) = (2000, 3);

/// The error message if an operator requests a rollback that is already in progress.
const ORDERED: &str = "its rollback was already requested and has not ended. Hint: `liftlock status` shows \
                       what the rollback waits for";

impl Rollout {
    /// Starts the rollback of one node, or of all changed nodes if `node` is `None`.
    ///
    /// A control plane can be rolled back only if all nodes after it in the plan are unchanged.
    /// Those nodes depend on the control plane: an old control plane does not support newer
    /// kubelets, and kubeadm-config has one version for all control planes. Workers have no such
    /// restriction, because no node depends on a worker.
    pub(super) fn order_rollback(&mut self, node: Option<&NodeName>) -> Result<(), TransitionError> {
        if let Some(node) = node
            && self.node(node).is_none()
        {
            return Err(self.unknown(node));
        }
        let refused = |why: String| Err(not_to_roll_back(node, why));
        let to = self.plan.to_version;
        match self.phase() {
            Phase::Raised if self.plan.policy.kind.is_maintenance() => {
                return refused(
                    "the maintenance is complete, and only an active rollout can be rolled back".to_owned(),
                );
            }
            Phase::Raised if let PlanKind::Undo { from } = self.plan.policy.kind => {
                return refused(format!(
                    "the undo is complete, and only an active rollout can be rolled back. Hint: To upgrade \
                     again, run `liftlock apply {from}`"
                ));
            }
            Phase::Raised if matches!(self.plan.policy.kind, PlanKind::Replacement(_)) => {
                return refused(
                    "the replacement is complete, and only an active rollout can be rolled back. Hint: To \
                     bring the old machine back, enrol it again and use `liftlock replace`"
                        .to_owned(),
                );
            }
            Phase::Raised => {
                let earlier_data = if is_for_external_etcd(&self.plan) {
                    ""
                } else {
                    ". Hint: `liftlock etcd restore --cluster` shows how to restore the etcd data from \
                     before the rollout"
                };
                return refused(format!(
                    "the rollout to {to} is complete, and only an active rollout can be rolled back. \
                     Note: The nodes stay at {to}. Hint: `liftlock undo` undoes an upgrade that has \
                     ended{earlier_data}"
                ));
            }
            Phase::Aborted => {
                return refused(format!(
                    "the rollout to {to} was aborted, and only an active rollout can be rolled back. \
                     Hint: `liftlock status` shows how to continue"
                ));
            }
            Phase::Aborting => {
                return refused(format!(
                    "the rollout to {to} is being aborted, and ends when the node upgrades in progress have \
                     finished. Hint: After that, `liftlock status` shows how to continue"
                ));
            }
            _ => self.refuse_final()?,
        }
        let changes_members = self.plan.membership().is_some();
        if self.is_raised() && !changes_members {
            return refused(match self.plan.policy.kind {
                PlanKind::Undo { from } => format!(
                    "every node has finished this stop of the undo, and only an incomplete stop can be \
                     rolled back. Hint: To return to {from}, run `liftlock abort`, and then `liftlock apply \
                     {from}`"
                ),
                _ => format!(
                    "every node already runs {to}, and only an incomplete upgrade can be rolled back. Hint: \
                     To end the rollout at this version, run `liftlock abort`"
                ),
            });
        }
        if let Some((holder, lease)) = self.leased().next() {
            let wait = match self.phase() {
                Phase::RollingBack => {
                    "Wait until the current rollback has ended (`liftlock status \
                    --watch`)"
                }
                Phase::Paused | Phase::Halted { .. } => {
                    "Wait until the lease ends (`liftlock status --watch`)"
                }
                _ => "Run `liftlock pause` and wait until the lease ends",
            };
            return refused(format!(
                "{} holds lease {}, so its agent may still be changing the node. Hint: {wait}",
                holder.name, lease.token
            ));
        }
        if let Some((_, NodeState::ToRollBack { .. })) = node.and_then(|node| self.node(node)) {
            return refused(ORDERED.to_owned());
        }
        if changes_members {
            return self.order_replacement_rollback(node);
        }
        if let Some(node) = node {
            let (planned, _) = self.node(node).ok_or_else(|| self.unknown(node))?;
            let after_it = self.nodes().skip_while(|(other, _)| other.name != *node).skip(1);
            let later = after_it.filter(|_| planned.role.is_control_plane());
            let last = later.filter(|(_, state)| state.may_be_changed()).last();
            if let Some((last, _)) = last {
                let or_all = if self.accepts_rollback_of_all() {
                    ", or `liftlock rollback --cluster` for all nodes"
                } else {
                    ""
                };
                return refused(format!(
                    "nodes are rolled back in reverse order, so {0} must be rolled back first. Hint: Run \
                     `liftlock rollback {0}`{or_all}",
                    last.name
                ));
            }
        }
        let nodes = self.nodes().filter(|(planned, _)| node.is_none_or(|node| planned.name == *node));
        let started = nodes.filter_map(|(planned, state)| Some((planned, state.reached(planned)?)));
        let started: Vec<(&PlannedNode, usize)> = started.collect();
        if let Some((planned, _)) =
            started.iter().find(|(planned, at)| etcd_may_have_new_minor(&self.plan, planned, *at))
        {
            return refused(format!(
                "{} already runs another minor version of etcd, and the previous etcd version cannot read \
                 the new data. Hint: Continue the upgrade{}. Hint: Or restore the etcd snapshot. A restore \
                 loses all changes made since the snapshot",
                planned.name,
                self.with_command()
            ));
        }
        if let Some((planned, _)) = started.iter().find(|(planned, at)| is_replaced(planned, *at)) {
            return refused(format!(
                "the operating system of {} was replaced, and the earlier system no longer exists. \
                 Hint: Continue the upgrade{}. Hint: Or reinstall the earlier system by hand",
                planned.name,
                self.with_command()
            ));
        }
        self.mark_to_roll_back(node)
    }

    /// Whether this node, or every changed node, waits for its rollback or is in it.
    pub(super) fn is_rollback_ordered(&self, node: Option<&NodeName>) -> bool {
        let changed = self.nodes_that_are(Kind::CHANGED);
        let mut meant =
            changed.filter(|(planned, _)| node.is_none_or(|node| planned.name == *node)).peekable();
        meant.peek().is_some() && meant.all(|(_, state)| state.is_rolling_back() && state.failure().is_none())
    }

    /// Marks changed nodes for a rollback. If `node` is given, marks only that node. Otherwise
    /// marks all changed nodes.
    pub(super) fn mark_to_roll_back(&mut self, node: Option<&NodeName>) -> Result<(), TransitionError> {
        let mut any = false;
        let nodes = self.plan.nodes.iter().enumerate();
        for (position, _) in nodes.filter(|(_, planned)| node.is_none_or(|node| planned.name == *node)) {
            let Some(state) = self.nodes.get_mut(position) else { continue };
            let (lease, progress) = match state {
                NodeState::Raised { lease, .. } => (*lease, Progress::default()),
                NodeState::Failed { lease, progress, earlier, .. } => (*lease, *progress.max(earlier)),
                NodeState::ToRetry { lease, progress } => (*lease, *progress),
                _ => continue,
            };
            *state = NodeState::ToRollBack { lease, progress };
            any = true;
        }
        if any { Ok(()) } else { Err(not_to_roll_back(node, self.why_nothing_to_roll_back(node).to_owned())) }
    }

    /// Explains why there is nothing to roll back on this node. If `node` is `None`, the
    /// explanation is about all nodes.
    fn why_nothing_to_roll_back(&self, node: Option<&NodeName>) -> &'static str {
        let is_any = |wanted: fn(&NodeState) -> bool| {
            self.nodes()
                .any(|(planned, state)| node.is_none_or(|node| planned.name == *node) && wanted(state))
        };
        if is_any(|state| matches!(state, NodeState::ToRollBack { .. })) {
            ORDERED
        } else if is_any(NodeState::is_rolled_back) {
            "it was already rolled back"
        } else {
            "nothing was changed, so there is nothing to roll back"
        }
    }

    /// Applies the plan's failure policy after a node's upgrade has failed. Does nothing in these
    /// cases:
    ///
    /// - A node holds a lease.
    /// - A rollback has failed.
    /// - A node's certificate was revoked during its lease.
    ///
    /// In the last two cases an operator must decide.
    pub(super) fn apply_failure_policy(&mut self) {
        if self.intent == Intent::Abort || self.leased().next().is_some() || !self.dismissed.is_empty() {
            return;
        }
        let failed: Vec<(NodeName, String)> = self
            .nodes_that_are(&[Kind::Failed])
            .filter_map(|(planned, state)| match state {
                NodeState::Failed { failure, purpose: Purpose::Raise, .. } => {
                    Some((planned.name.clone(), failure.clone()))
                }
                _ => None,
            })
            .collect();
        // Start the rollbacks that the policy asks for. If a rollback is impossible, the node stays
        // failed, and an operator must decide how to continue.
        let answered: Vec<String> = failed
            .into_iter()
            .filter(|(node, _)| match self.plan.policy.on_failure {
                OnFailure::Halt => false,
                OnFailure::RollBackNode => self.order_rollback(Some(node)).is_ok(),
                OnFailure::RollBackCluster => self.order_rollback(None).is_ok(),
            })
            .map(|(node, failure)| format!("{node} failed: {failure}"))
            .collect();
        if !answered.is_empty() {
            self.answered = Some(in_short(&answered));
        }
    }
}

/// Builds the error for a refused rollback of `node`. If `node` is `None`, the error is about a
/// rollback of the whole cluster.
pub(super) fn not_to_roll_back(node: Option<&NodeName>, why: String) -> TransitionError {
    let what = node.map_or_else(|| "the cluster".to_owned(), |node| format!("node {node}"));
    TransitionError::NotToRollBack { what, why }
}

/// Joins the messages of the first few failures into one text. The text ends by saying how many
/// more nodes failed, if any. Each message is shortened to the same maximum length.
pub(super) fn in_short(failures: &[String]) -> String {
    let (room, most) = FAILURE_SUMMARY_LIMITS;
    let share = room / failures.len().clamp(1, most);
    let mut shown: Vec<String> =
        failures.iter().take(most).map(|failure| failure.chars().take(share).collect()).collect();
    if failures.len() > most {
        shown.push(format!("{} failed", counted(failures.len() - most, "more node")));
    }
    message::joined(&shown)
}
