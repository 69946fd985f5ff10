//! Shows what `liftlock resume`, `abort`, `retry` or `rollback` will do to the nodes of a rollout.
//! Operators read this before they confirm the command.

use std::fmt::Write as _;

use liftlock_core::lists::{EXAMPLES, LONGEST_LIST, listed, listed_if_any};
use liftlock_core::plan::membership::removed_by;
use liftlock_core::plan::undo::Stage;
use liftlock_core::rollout::point_of_no_return::{
    Cause, PointOfNoReturn, cluster_rollback_refusal, irreversible_step, point_of_no_return,
};
use liftlock_proto::convert::MessageError;
use liftlock_proto::maintenance::WantedRuntime;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{Plan, PlanKind, PlannedNode};
use liftlock_proto::step::Step;
use liftlock_proto::strategy::Part;
use liftlock_proto::v1::preview_request::Order;
use liftlock_proto::v1::{self, NodePhase, RetryRequest, RollbackRequest, RolloutPhase};
use liftlock_proto::version::KubernetesVersion;

use crate::counted;
use crate::paint::{Paint, Tone};
use crate::plan::{PlanView, title};
use crate::rollout::{RolloutNodeView, RolloutView};

/// The question that asks an operator for a confirmation, such as `Retry w1?`.
pub fn question(order: &Order) -> String {
    match order {
        Order::Resume(_) => "Resume the rollout?".to_owned(),
        Order::Abort(_) => "End the rollout?".to_owned(),
        Order::Retry(RetryRequest { node, .. }) => format!("Retry {node}?"),
        Order::Rollback(RollbackRequest { node, .. }) if node.is_empty() => {
            "Roll back every changed node?".to_owned()
        }
        Order::Rollback(RollbackRequest { node, .. }) => format!("Roll back {node}?"),
    }
}

/// What comes before the preview of `order`: for a retry, why its node has failed in the rollout as it is
/// `now`. Only the failure names the edits whose loss the retry accepts.
pub fn reminder(order: &Order, now: &RolloutView, paint: Paint) -> String {
    let Order::Retry(retry) = order else { return String::new() };
    let failure =
        now.nodes.iter().find(|node| node.name == retry.node).and_then(|node| node.failure_line(paint));
    failure.map_or_default(|failure| format!("{failure}\n\n"))
}

/// The rollout as it will be right after an operator's command, such as `liftlock resume`.
#[derive(Debug)]
pub struct Preview {
    plan: Plan,
    rollout: RolloutView,
}

impl TryFrom<v1::Rollout> for Preview {
    type Error = MessageError;

    fn try_from(rollout: v1::Rollout) -> Result<Self, MessageError> {
        let plan = Plan::try_from(rollout.plan.clone().unwrap_or_default())?;
        Ok(Self { plan, rollout: rollout.into() })
    }
}

impl Preview {
    /// Describes what `order` will do. If the coordinator would refuse `order`, returns the reason
    /// as an error.
    pub fn text(&self, order: &Order, paint: Paint) -> Result<String, String> {
        match order {
            Order::Resume(_) | Order::Retry(_) => Ok(self.continuation(paint)),
            Order::Abort(_) => Ok(self.abort_text(paint)),
            Order::Rollback(RollbackRequest { node, accept_api_outage }) => match self.rollback_refusal() {
                Some(why) if node.is_empty() => Err(why),
                _ if *accept_api_outage => {
                    Ok(self.rollback(paint) + "The Kubernetes API may go down meanwhile.\n")
                }
                _ => Ok(self.rollback(paint)),
            },
        }
    }

    /// Says what happens after `resume` or `retry`: which changed settings will be lost, which
    /// nodes are upgraded next, and when a rollback becomes impossible.
    fn continuation(&self, paint: Paint) -> String {
        let mut text = String::new();
        for warning in &self.rollout.warnings {
            let _ = writeln!(text, "{} {warning}", paint.paint(Tone::Notice, "Warning:"));
        }
        text + &self.next(paint)
    }

    fn next(&self, paint: Paint) -> String {
        match (self.rollout.phase, self.rollout.onward.first()) {
            (phase @ (RolloutPhase::Paused | RolloutPhase::Halted), _) => {
                let reason = self.rollout.reason.as_ref();
                let reason = reason.map_or_else(|| ".".to_owned(), |reason| format!(". Cause: {reason}"));
                let resume = if phase == RolloutPhase::Paused {
                    "To continue the rollout, run `liftlock resume`.\n"
                } else {
                    ""
                };
                let phase = self.rollout.phase_name();
                return format!("Nothing starts yet. The rollout stays {phase}{reason}\n{resume}");
            }
            (RolloutPhase::RollingBack, _) => return self.rollback(paint),
            (RolloutPhase::BetweenStops, Some(next)) => {
                let next = next.membership.as_ref().unwrap_or(&next.to_version);
                return format!("Continues with the next stop: {next}\n");
            }
            _ => {}
        }
        let next = self.in_phase(|phase| {
            use NodePhase::{Leased, Pending, Prepared, ToRetry};
            matches!(phase, Pending | Prepared | ToRetry | Leased)
        });
        // If no node is left to upgrade, the only remaining work is to roll back the workers that
        // could not be drained. Describe that rollback.
        if next.is_empty() {
            return self.rollback(paint);
        }
        let heading =
            self.heading("Continues with", next.len(), self.plan.from_version, self.plan.to_version);
        let until = self.rollback_limit_text(paint);
        format!("{}\n{}{until}\n", paint.paint(Tone::Strong, &heading), numbered(&next))
    }

    /// Describes how far the upgrade can go before a rollback becomes impossible. If the upgrade is
    /// already past this point, the text says so.
    fn rollback_limit_text(&self, paint: Paint) -> String {
        let stays = self
            .started_nodes()
            .find_map(|(node, reached)| Some((node, irreversible_step(&self.plan, node, reached)?)));
        if let Some((node, step)) = stays {
            let over = paint.paint(Tone::Notice, "The cluster can no longer be rolled back as a whole:");
            return format!("{over} {} has started {}.", node.name, step.name());
        }
        match point_of_no_return(&self.plan) {
            PointOfNoReturn::At { node, step, cause: Cause::ApiMinor } if self.is_past(&node, step) => {
                "You can still run `liftlock rollback --cluster` until the last node is upgraded. This is \
                 risky, because kubeadm does not support a downgrade."
                    .to_owned()
            }
            _ => PlanView::from(self.plan.clone()).rollback_limit_text(paint),
        }
    }

    /// Returns the nodes that have started at least one step. Each node comes with the index of the
    /// last step that it started, counted from 0.
    fn started_nodes(&self) -> impl Iterator<Item = (&PlannedNode, usize)> {
        self.plan.nodes.iter().zip(&self.rollout.nodes).filter_map(|(planned, now)| {
            let is_done = now.phase == NodePhase::Raised;
            let number = if is_done { planned.steps.len() } else { usize::try_from(now.step_number).ok()? };
            Some((planned, number.checked_sub(1)?))
        })
    }

    /// Whether a node has completed this step.
    fn is_past(&self, node: &NodeName, step: &str) -> bool {
        let Some((planned, reached)) = self.started_nodes().find(|(planned, _)| planned.name == *node) else {
            return false;
        };
        let position = planned.steps.iter().position(|planned| planned.name() == step);
        position.is_some_and(|position| reached > position)
    }

    /// Describes a rollback that starts or continues: which nodes are rolled back, in which order,
    /// and how.
    fn rollback(&self, paint: Paint) -> String {
        let mut waiting = self.in_phase(|phase| phase == NodePhase::ToRollBack);
        waiting.reverse();
        // One control plane (`Part::End`) deletes the Node objects of other machines. It is rolled
        // back last, because those machines must leave the cluster first.
        waiting.sort_by_key(|node| node.part() == Part::End);
        let back = [self.in_phase(|phase| phase == NodePhase::Leased), waiting].concat();
        let (from, to) = (self.plan.to_version, self.plan.from_version);
        let heading = self.heading("Rolls back", back.len(), from, to);
        let mut text = format!("{}\n{}", paint.paint(Tone::Strong, &heading), numbered(&back));
        text.push_str(if self.rollout.membership.is_some() {
            "The nodes that this rollout added are removed from the cluster. Pods can be scheduled on the \
             old nodes again.\n"
        } else {
            "Each node gets back the packages and files that it had before the rollout.\n\
             Your later edits of these files stay, apart from the tags of images.\n"
        });
        if self.plan.policy.runtime != WantedRuntime::Present {
            text.push_str(
                "The earlier container runtime comes back. For this, pods are evicted or restarted.\n",
            );
        }
        if self.plan.policy.system_updates {
            text.push_str("The system updates stay.\n");
        }
        let applies = |node: &&&PlannedNode| {
            node.steps.iter().any(|step| matches!(step, Step::KubeadmUpgradeApply { .. }))
        };
        if let Some(first) = back.iter().find(applies).filter(|_| from.minor != to.minor) {
            let warning = format!("kubeadm does not support a rollback to {}.", to.minor_name());
            let warning = paint.paint(Tone::Notice, &warning);
            let _ = writeln!(text, "{warning} On {}, Liftlock runs kubeadm with --force.", first.name);
        }
        if !self.leaves_no_change() {
            text.push_str("Then the rollout halts until you decide how to continue.\n");
        } else if matches!(self.plan.policy.kind, PlanKind::Undo { .. } | PlanKind::Maintenance(_)) {
            text.push_str("This ends the rollout.\n");
            if self.rollout.undo > Some(Stage::Kubelets) {
                let _ = writeln!(
                    text,
                    "The undo's earlier stops are not rolled back, so the kubelets stay at {from}."
                );
            }
        } else if self.rollout.membership.is_none() {
            let end =
                paint.paint(Tone::Notice, "This undoes all changes of the rollout, and ends the rollout.");
            let _ = writeln!(text, "{end} To upgrade the nodes again, run `liftlock apply {from}`.");
        }
        text
    }

    /// Whether the current rollback will undo all changes that the rollout has made. In that case,
    /// the rollout ends when the rollback is complete. Returns false if the rollback covers only
    /// the workers whose drain failed.
    fn leaves_no_change(&self) -> bool {
        use NodePhase::{Gone, Leased, Quarantined, RolledBack, ToRollBack};
        let is_undone = |node: &RolloutNodeView| {
            node.fencing_token.is_none()
                || matches!(node.phase, Leased | ToRollBack | RolledBack | Quarantined | Gone)
        };
        self.rollout.phase == RolloutPhase::RollingBack && self.rollout.nodes.iter().all(is_undone)
    }

    /// Describes the rollout after `abort`: what happens to each node, and what stays unfinished.
    fn abort_text(&self, paint: Paint) -> String {
        let Plan { nodes, from_version, to_version, .. } = &self.plan;
        let heading = self.heading("Ends the rollout of", nodes.len(), *from_version, *to_version);
        let mut text = format!("{}\n", paint.paint(Tone::Strong, &heading));
        let is_old =
            |phase| matches!(phase, NodePhase::Pending | NodePhase::Prepared | NodePhase::RolledBack);
        let left_out = match self.rollout.membership {
            Some(_) => "Nodes whose steps are left out".to_owned(),
            None => format!("Nodes that will not be {}", self.plan.policy.kind.done_as()),
        };
        for (fate, nodes) in [
            ("Nodes that finish their steps first", self.in_phase(|phase| phase == NodePhase::Leased)),
            (left_out.as_str(), self.in_phase(is_old)),
            (
                "Nodes that stay as they are",
                self.in_phase(|phase| phase != NodePhase::Leased && !is_old(phase)),
            ),
        ] {
            let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
            if !names.is_empty() {
                let _ = writeln!(text, "  {fate}: {}", listed(names));
            }
        }
        for loss in self.losses_despite_abort() {
            let _ =
                writeln!(text, "{} {loss}. This cannot be undone.", paint.paint(Tone::Notice, "Warning:"));
        }
        for left in &self.rollout.left_behind {
            let _ = writeln!(text, "{} {left}", paint.paint(Tone::Notice, "Unfinished:"));
        }
        let warning = paint.paint(Tone::Notice, "An abort is final.");
        let _ = writeln!(text, "{warning} After the abort, this rollout cannot be resumed or rolled back.");
        text
    }

    /// What the nodes with a lease still remove from the cluster, because an abort ends no lease.
    fn losses_despite_abort(&self) -> impl Iterator<Item = String> {
        let nodes = self.plan.nodes.iter().zip(&self.rollout.nodes);
        let working = nodes.filter(|(_, now)| now.phase == NodePhase::Leased && !now.rolls_back);
        working.filter_map(|(planned, _)| match planned.part() {
            Part::Leave => Some(format!("{} will still be drained and reset", planned.name)),
            Part::End => listed_if_any(removed_by(planned))
                .map(|nodes| format!("{} will still remove {nodes} from the cluster", planned.name)),
            Part::Raise | Part::Join | Part::Empty | Part::UpgradeEtcd => None,
        })
    }

    /// If a rollback of the whole cluster was already impossible when the rollout started, returns
    /// the reason. Otherwise returns `None`.
    fn rollback_refusal(&self) -> Option<String> {
        cluster_rollback_refusal(&self.plan)
    }

    /// The nodes whose phase satisfies `wanted`, in the order of the plan.
    fn in_phase(&self, wanted: impl Fn(NodePhase) -> bool) -> Vec<&PlannedNode> {
        let nodes = self.plan.nodes.iter().zip(&self.rollout.nodes);
        let wanted = |(_, node): &(&PlannedNode, &RolloutNodeView)| wanted(node.phase);
        nodes.filter(wanted).map(|(planned, _)| planned).collect()
    }

    /// The first line of a preview: `Rolls back 3 nodes, v1.31.2 → v1.30.4`.
    fn heading(&self, verb: &str, count: usize, from: KubernetesVersion, to: KubernetesVersion) -> String {
        let nodes = counted(count, "node");
        match (&self.rollout.membership, &self.rollout.etcd) {
            (Some(membership), _) => format!("{verb} {nodes} of the plan in which {membership}"),
            (None, Some(_)) => format!("{verb} etcd on {nodes}"),
            (None, None) => format!("{verb} {nodes}, {from} → {to}"),
        }
    }
}

/// Returns a numbered list with one line for each node. Each line shows the node's name and role.
fn numbered(nodes: &[&PlannedNode]) -> String {
    let mut text = String::new();
    let shown = if nodes.len() > LONGEST_LIST { EXAMPLES } else { nodes.len() };
    for (position, node) in (1..=shown).zip(nodes) {
        let _ = writeln!(text, "{position:>4}  {}, {}", node.name, title(node.role));
    }
    if shown < nodes.len() {
        let _ = writeln!(text, "      and {} more", nodes.len() - shown);
    }
    text
}

#[cfg(test)]
mod tests {
    use liftlock_core::plan::sequence::{end_memberships, leave, under_lease};
    use liftlock_proto::plan::{Policy, Role};
    use liftlock_testing::{plan, planned};

    use super::*;

    /// Returns a rollout from v1.30.4 to v1.31.2. `phases` gives the phases of the nodes cp1, w1
    /// and w2.
    fn preview(phase: RolloutPhase, phases: [NodePhase; 3]) -> Preview {
        let roles = [("cp1", Role::FirstControlPlane), ("w1", Role::Worker), ("w2", Role::Worker)];
        let to = KubernetesVersion::new(1, 31, 2);
        let steps = |role| under_lease(role, to, &Policy::default(), None);
        let plan = plan(roles.map(|(name, role)| planned(name, role, steps(role))).into());
        let node = |phase: NodePhase| {
            let waits = matches!(phase, NodePhase::Pending | NodePhase::Prepared);
            let fencing_token = u64::from(!waits);
            v1::RolloutNode { phase: phase.into(), fencing_token, ..v1::RolloutNode::default() }
        };
        let rollout = v1::Rollout {
            plan: Some(plan.into()),
            phase: phase.into(),
            nodes: phases.map(node).into(),
            ..v1::Rollout::default()
        };
        rollout.try_into().unwrap()
    }

    #[test]
    fn rollback_preview_lists_nodes_in_reverse_order() {
        use NodePhase::{Prepared, Raised, ToRollBack};
        let all = preview(RolloutPhase::RollingBack, [ToRollBack; 3]);
        let text = "Rolls back 3 nodes, v1.31.2 → v1.30.4\n   1  w2, worker\n   2  w1, worker\n   3  cp1, \
                    first control plane\nEach node gets back the packages and files that it had before the \
                    rollout.\nYour later edits of these files stay, apart from the tags of images.\n\
                    kubeadm does not support a rollback to v1.30. On cp1, Liftlock runs kubeadm \
                    with --force.\nThis undoes all changes of the rollout, and ends the rollout. To upgrade the nodes \
                    again, run `liftlock apply v1.31.2`.\n";
        assert_eq!(all.rollback(Paint::OFF), text);
        let only = preview(RolloutPhase::RollingBack, [Prepared, ToRollBack, Prepared]).rollback(Paint::OFF);
        assert!(only.contains("and ends the rollout"), "{only}");
        let one = preview(RolloutPhase::RollingBack, [Raised, ToRollBack, Prepared]);
        let text = "Rolls back 1 node, v1.31.2 → v1.30.4\n   1  w1, worker\nEach node gets back the packages and files that \
                    it had before the rollout.\nYour later edits of these files stay, apart from the tags of images.\n\
                    Then the rollout halts until you decide how to continue.\n";
        assert_eq!(one.rollback(Paint::OFF), text);
    }

    #[test]
    fn preview_of_a_resumed_rollback_starts_with_the_node_that_holds_a_lease() {
        use NodePhase::{Leased, Prepared, Raised, ToRollBack};
        let one = preview(RolloutPhase::RollingBack, [Raised, Leased, Prepared]).continuation(Paint::OFF);
        assert!(one.starts_with("Rolls back 1 node, v1.31.2 → v1.30.4\n   1  w1, worker\n"), "{one}");
        assert!(one.ends_with("Then the rollout halts until you decide how to continue.\n"), "{one}");
        let all = preview(RolloutPhase::RollingBack, [ToRollBack, ToRollBack, Leased]);
        let all = all.continuation(Paint::OFF);
        assert!(all.contains("   1  w2, worker\n   2  w1, worker\n   3  cp1, "), "{all}");
        assert!(all.contains("and ends the rollout"), "{all}");
        let blocked = preview(RolloutPhase::Running, [Raised, Raised, ToRollBack]).continuation(Paint::OFF);
        assert!(blocked.starts_with("Rolls back 1 node, ") && blocked.contains("halts until"), "{blocked}");
    }

    #[test]
    fn rollback_of_a_later_stop_of_an_undo_says_that_the_kubelets_stay() {
        let mut undo = preview(RolloutPhase::RollingBack, [NodePhase::ToRollBack; 3]);
        undo.plan.policy.kind = PlanKind::Undo { from: undo.plan.from_version };
        for (stage, stay) in [(Stage::Kubelets, false), (Stage::ControlPlanes, true)] {
            undo.rollout.undo = Some(stage);
            let text = undo.rollback(Paint::OFF);
            assert_eq!(
                text.contains(&format!("the kubelets stay at {}", undo.plan.to_version)),
                stay,
                "{text}"
            );
        }
    }

    /// The preview of `resume` shows which nodes are next, and the point after which no rollback is
    /// possible.
    #[test]
    fn preview_of_the_resume_command_shows_the_next_nodes() {
        use NodePhase::{Failed, Prepared, Raised};
        let begins = preview(RolloutPhase::Running, [Prepared; 3]).continuation(Paint::OFF);
        assert!(begins.contains("\n   3  w2, worker\nPoint of no return: "), "{begins}");
        let mut running = preview(RolloutPhase::Running, [Raised, Prepared, Prepared]);
        let text = "Continues with 2 nodes, v1.30.4 → v1.31.2\n   1  w1, worker\n   2  w2, worker\n\
                    You can still run `liftlock rollback --cluster` until the last node is upgraded. This is risky, because kubeadm does not support a downgrade.\n";
        assert_eq!(running.continuation(Paint::OFF), text);
        running.rollout.warnings =
            vec!["w1 will be upgraded, and these settings will be lost: maxPods=250".to_owned()];
        let warned = running.continuation(Paint::OFF);
        assert_eq!(
            warned,
            format!("Warning: w1 will be upgraded, and these settings will be lost: maxPods=250\n{text}")
        );
        let mut etcd = preview(RolloutPhase::Running, [Raised, Prepared, Prepared]);
        let versions = (KubernetesVersion::new(1, 33, 4), KubernetesVersion::new(1, 34, 1));
        (etcd.plan.from_version, etcd.plan.to_version) = versions;
        let text = "can no longer be rolled back as a whole: cp1 has started kubeadm-upgrade-apply.\n";
        assert!(etcd.continuation(Paint::OFF).ends_with(text), "the earlier etcd cannot read the new data");
        let mut halted = preview(RolloutPhase::Halted, [Raised, Prepared, Failed]);
        halted.rollout.reason = Some("w2: it broke".to_owned());
        let text = "Nothing starts yet. The rollout stays halted. Cause: w2: it broke\n";
        assert_eq!(halted.continuation(Paint::OFF), text);
        let paused = preview(RolloutPhase::Paused, [Raised, NodePhase::ToRetry, Prepared]);
        let text = "Nothing starts yet. The rollout stays paused.\nTo continue the rollout, run `liftlock \
             resume`.\n";
        assert_eq!(paused.continuation(Paint::OFF), text);
    }

    #[test]
    fn preview_of_abort_shows_what_happens_to_each_node() {
        use NodePhase::{Leased, Prepared, Raised};
        let text = "Ends the rollout of 3 nodes, v1.30.4 → v1.31.2\n  Nodes that finish their steps first: \
                    w1\n  Nodes that will not be upgraded: w2\n  Nodes that stay as they are: cp1\nAn \
                    abort is final. After the abort, this rollout cannot be resumed or rolled back.\n";
        assert_eq!(preview(RolloutPhase::Aborting, [Raised, Leased, Prepared]).abort_text(Paint::OFF), text);
        let rolled_back = preview(RolloutPhase::Aborted, [Raised, NodePhase::RolledBack, Prepared]);
        let text = rolled_back.abort_text(Paint::OFF);
        let expected = "Nodes that will not be upgraded: w1, w2\n  Nodes that stay as they are: cp1\n";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn preview_of_abort_says_that_a_leased_old_node_is_still_removed() {
        use NodePhase::{Leased, Prepared, Raised};
        let replacing_w1 = |phases| {
            let mut preview = preview(RolloutPhase::Aborting, phases);
            preview.plan.nodes[0].steps = end_memberships(&["w1".parse().unwrap()], Role::Worker, true);
            preview.plan.nodes[1].steps = leave(Role::Worker, &Policy::default());
            preview
        };
        let mut leaving = replacing_w1([Prepared, Leased, Raised]);
        let text = leaving.abort_text(Paint::OFF);
        assert!(
            text.contains("Warning: w1 will still be drained and reset. This cannot be undone.\n"),
            "{text}"
        );
        let text = replacing_w1([Leased, Raised, Raised]).abort_text(Paint::OFF);
        assert!(text.contains("Warning: cp1 will still remove w1 from the cluster."), "{text}");

        leaving.rollout.nodes[1].rolls_back = true;
        for harmless in [leaving, replacing_w1([Prepared, Prepared, Leased])] {
            assert!(!harmless.abort_text(Paint::OFF).contains("Warning"));
        }
    }

    #[test]
    fn preview_refuses_a_rollback_if_a_control_plane_was_upgraded_before_the_rollout() {
        let mut preview = preview(RolloutPhase::RollingBack, [NodePhase::ToRollBack; 3]);
        assert_eq!(preview.rollback_refusal(), None);
        preview.plan.nodes.remove(0);
        assert!(preview.rollback_refusal().unwrap().contains("ran v1.31.2 before this rollout started"));
    }
}
