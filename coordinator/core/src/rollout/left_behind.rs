//! Lists the work that an abort leaves unfinished. Liftlock changes no node after an abort, so
//! operators must deal with this work themselves. The list tells them which commands to run.

use liftlock_proto::argv;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{PlanKind, PlannedNode, Purpose, Role};
use liftlock_proto::step::Step;
use liftlock_proto::strategy::Part;
use liftlock_proto::workload::EXCLUDE_FROM_LOAD_BALANCERS;

use crate::etcdctl::etcdctl;
use crate::lists::listed_if_any;
use crate::plan::membership::removed_by;
use crate::rollout::{Intent, NodeState, Rollout};

/// The kinds of unfinished work that an abort can leave on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UnfinishedWork {
    Emptied,
    NotDrained,
    GoingBack,
    PartlyUpgraded,
}

impl Rollout {
    /// Describes everything that an abort left incomplete, and how to repair it. The list is empty
    /// if no operator aborted the rollout. Nodes that still hold a lease are not included.
    /// `certificates` is the folder with the certificates of the control planes.
    pub fn left_behind(&self, certificates: &str) -> Vec<String> {
        if self.intent != Intent::Abort || self.is_raised() {
            return Vec::new();
        }
        let of_node = |(planned, state): (&PlannedNode, &NodeState)| match planned.part() {
            Part::Join => self.half_joined(planned, state, certificates),
            Part::Leave => self.half_left(planned, state, certificates),
            Part::UpgradeEtcd => self.half_upgraded_etcd(planned, state),
            Part::Raise | Part::Empty | Part::End => None,
        };
        let mut left: Vec<String> = self.half_done().collect();
        left.extend(self.nodes().filter_map(of_node));
        left.extend(self.leftover_memberships(certificates));
        left
    }

    /// Describes the nodes on which an abort has left work unfinished. Groups these nodes by their
    /// state ([`UnfinishedWork`]), and returns one text for each group.
    fn half_done(&self) -> impl Iterator<Item = String> {
        let target = self.plan.to_version;
        [
            UnfinishedWork::Emptied,
            UnfinishedWork::NotDrained,
            UnfinishedWork::GoingBack,
            UnfinishedWork::PartlyUpgraded,
        ]
        .into_iter()
        .filter_map(move |half| {
            let of_this =
                self.nodes().filter(|(planned, state)| self.unfinished_work(planned, state) == Some(half));
            let nodes: Vec<&PlannedNode> = of_this.map(|(planned, _)| planned).collect();
            let names: Vec<&str> = nodes.iter().map(|planned| planned.name.as_str()).collect();
            let (were, they) = if names.len() == 1 { ("was", "It") } else { ("were", "They") };
            let why = match half {
                UnfinishedWork::Emptied => format!("{were} being drained"),
                UnfinishedWork::NotDrained => format!("could not be drained and {were} not rolled back yet"),
                UnfinishedWork::GoingBack => format!("{were} not completely rolled back"),
                UnfinishedWork::PartlyUpgraded => {
                    format!("{were} only partly {}", self.plan.policy.kind.done_as())
                }
            };
            let has_control_plane = nodes.iter().any(|planned| planned.role.is_control_plane());
            let drift = ". If the gate `drift` reports only the images of half-upgraded manifests, add `--accept drift`";
            let goes_on = match self.plan.policy.kind {
                _ if half == UnfinishedWork::Emptied => String::new(),
                PlanKind::Maintenance(_) => {
                    ". Hint: To finish the work, run `liftlock maintain` again".to_owned()
                }
                PlanKind::Undo { .. } => ". Hint: To finish the undo, run `liftlock undo`".to_owned(),
                PlanKind::Upgrade | PlanKind::Replacement(_) => format!(
                    " and may already run some components of {target}. Hint: To finish the upgrade, run \
                     `liftlock apply {target}`{}",
                    if has_control_plane { drift } else { "" }
                ),
            };
            let listed = listed_if_any(&names)?;
            Some(format!("{listed} {why}. {they} may be cordoned{goes_on}. {}", uncordon(&names.join(" "))))
        })
    }

    /// Classifies the work that an abort has left unfinished on this node. `None` if the work on
    /// the node is complete, or if the node is unchanged.
    fn unfinished_work(&self, planned: &PlannedNode, state: &NodeState) -> Option<UnfinishedWork> {
        match (planned.part(), state) {
            (Part::Empty, _) => {
                (state.may_be_changed() && state.lease().is_none()).then_some(UnfinishedWork::Emptied)
            }
            (Part::Raise, NodeState::ToRollBack { .. }) if self.quarantined.contains_key(&planned.name) => {
                Some(UnfinishedWork::NotDrained)
            }
            (
                Part::Raise,
                NodeState::ToRollBack { .. } | NodeState::Failed { purpose: Purpose::RollBack, .. },
            ) => Some(UnfinishedWork::GoingBack),
            (Part::Raise, NodeState::Failed { .. } | NodeState::ToRetry { .. }) => {
                Some(UnfinishedWork::PartlyUpgraded)
            }
            _ => None,
        }
    }

    /// Describes the work that an abort leaves unfinished on a joining machine. There are two
    /// cases:
    /// - The machine may have joined only partly.
    /// - The machine has joined as a control plane, and the old node stays.
    fn half_joined(&self, planned: &PlannedNode, state: &NodeState, certificates: &str) -> Option<String> {
        let PlannedNode { name, role, .. } = planned;
        let joined = state.is_raised();
        if !joined && !may_have_started_join(planned, state) {
            return None;
        }
        let of_etcd = role.is_control_plane();
        let leave = format!(
            "Hint: To remove {name} from the cluster, first run {}",
            self.leave(name, *role, certificates)
        );
        match (joined, of_etcd) {
            // A worker that has joined completely needs no repair, because an additional worker
            // does no harm.
            (true, false) => None,
            (true, true) if !self.old_control_plane_stays(name) => None,
            (true, true) => Some(format!(
                "{name} has joined the cluster, but the rollout has not removed the node that it replaces. \
                 Note: The extra etcd member may increase the quorum size. If you have removed the old \
                 node yourself, keep {name}. {leave}"
            )),
            (false, true) => Some(format!(
                "{name} may have joined the cluster only partly. Note: It may have left an unhealthy etcd \
                 member, which puts the quorum at risk. {leave}"
            )),
            (false, false) => Some(format!("{name} may have joined the cluster only partly. {leave}")),
        }
    }

    /// Whether the control plane that `new` replaces is whole, and no lease can still reset it.
    /// Otherwise `new` is no extra member: an operator who removed it too would lose both.
    fn old_control_plane_stays(&self, new: &NodeName) -> bool {
        let mut later = self.nodes().skip_while(|(planned, _)| planned.name != *new);
        later.find(|(old, _)| old.part() == Part::Leave && old.role.is_control_plane()).is_some_and(
            |(old, state)| !state.is_raised() && state.lease().is_none() && !has_started_reset(old, state),
        )
    }

    /// Describes an incomplete upgrade of etcd on a control plane. In this state, kubeadm-config
    /// may still pin the etcd release (`etcd.local.imageTag`).
    fn half_upgraded_etcd(&self, planned: &PlannedNode, state: &NodeState) -> Option<String> {
        let PlannedNode { name, .. } = planned;
        (state.is_started() && !state.is_raised() && !state.is_rolled_back()).then(|| {
            format!(
                "the upgrade of etcd on {name} did not finish. Note: Liftlock sets `etcd.local.imageTag` in \
                 the ConfigMap kubeadm-config for this upgrade, and may not have reset it. Hint: To \
                 continue the upgrade of etcd and Kubernetes, run `liftlock apply {}`",
                self.target()
            )
        })
    }

    /// Describes the unfinished work on a node that was leaving the cluster when the rollout was
    /// aborted.
    fn half_left(&self, planned: &PlannedNode, state: &NodeState, certificates: &str) -> Option<String> {
        let PlannedNode { name, role, .. } = planned;
        if state.is_raised() || !state.may_be_changed() || state.lease().is_some() {
            return None;
        }
        if has_started_reset(planned, state) {
            return Some(format!(
                "{name} was only partly removed from the cluster. Hint: To finish its removal, first run {}",
                self.leave(name, *role, certificates)
            ));
        }
        Some(format!(
            "{name} was not removed from the cluster, but may be cordoned. {}",
            uncordon(name.as_str())
        ))
    }

    /// Describes the machines that have left the cluster but whose Node objects and etcd members
    /// may still exist.
    fn leftover_memberships(&self, certificates: &str) -> Option<String> {
        let (ender, _) = self.nodes().find(|(planned, state)| {
            planned.part() == Part::End && !state.is_raised() && !state.is_rolled_back()
        })?;
        let has_left = |(planned, state): &(&PlannedNode, &NodeState)| match planned.part() {
            Part::Leave => state.is_raised() && removed_by(ender).any(|node| *node == planned.name),
            Part::Join => state.is_rolled_back(),
            Part::Raise | Part::Empty | Part::End | Part::UpgradeEtcd => false,
        };
        let left: Vec<&PlannedNode> = self.nodes().filter(has_left).map(|(planned, _)| planned).collect();
        let names: Vec<&str> = left.iter().map(|planned| planned.name.as_str()).collect();
        let machines = listed_if_any(&names)?;
        let control_planes = left.iter().filter(|planned| planned.role.is_control_plane());
        let members: Vec<&NodeName> = control_planes.map(|planned| &planned.name).collect();
        let (leftovers, etcd) = if members.is_empty() {
            ("Node objects", String::new())
        } else {
            ("Node objects and etcd members", format!(". {}", self.remove_members(&members, certificates)))
        };
        Some(format!(
            "the cluster may still have {leftovers} of removed machines ({machines}){etcd}. Hint: To delete \
             the Node objects, run `kubectl delete node {}`",
            names.join(" ")
        ))
    }

    /// The commands that remove a node from the cluster.
    fn leave(&self, name: &NodeName, role: Role, certificates: &str) -> String {
        let reset = argv::kubeadm_reset(role).join(" ");
        let commands = format!("`{reset}` on {name}. Then run `kubectl delete node {name}`");
        if role.is_control_plane() {
            format!(
                "{commands}. Note: The reset deletes this etcd member's data, so run it only while all \
                 other members are healthy. {}",
                self.remove_members(&[name], certificates)
            )
        } else {
            commands
        }
    }

    /// A hint that says how to remove the etcd members of the nodes `names`. An etcd member has the
    /// same name as its node.
    fn remove_members(&self, names: &[&NodeName], certificates: &str) -> String {
        let another =
            |planned: &&PlannedNode| planned.role.is_control_plane() && !names.contains(&&planned.name);
        let on = self.cleanup_control_plane().or_else(|| self.plan.nodes.iter().find(another));
        let on = on.map_or("CONTROL-PLANE", |planned| planned.name.as_str());
        format!(
            "Hint: If `etcdctl member list` still shows {}, run `etcdctl member remove ID`. Note: To run \
             etcdctl, use `{}`",
            names.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(" or "),
            etcdctl(on, certificates)
        )
    }
}

fn uncordon(names: &str) -> String {
    format!(
        "Hint: Unless the cordon is your own, run `kubectl uncordon {names}`. Hint: If you use load balancers, \
         also run `kubectl label nodes -l {EXCLUDE_FROM_LOAD_BALANCERS}=liftlock {EXCLUDE_FROM_LOAD_BALANCERS}-`"
    )
}

/// Whether a new machine may have started `kubeadm join`. Always true during a rollback, because
/// the coordinator then no longer knows how far the join had come.
fn may_have_started_join(planned: &PlannedNode, state: &NodeState) -> bool {
    state.is_rolling_back()
        || state.started_steps(planned).any(|step| matches!(step, Step::KubeadmJoin { .. }))
}

/// Whether a leaving node has started `kubeadm reset`. This also works during a rollback, because
/// the node then reports positions in the same list of steps.
fn has_started_reset(planned: &PlannedNode, state: &NodeState) -> bool {
    let reached = match state {
        NodeState::ToRollBack { progress, .. } => usize::try_from(progress.index).ok(),
        _ => state.reached(planned),
    };
    let reset = planned.steps.iter().position(|step| matches!(step, Step::KubeadmReset { .. }));
    reset.zip(reached).is_some_and(|(reset, reached)| reset <= reached)
}

#[cfg(test)]
mod tests {
    use liftlock_proto::plan::Policy;

    use super::*;
    use crate::etcdctl::CERTIFICATES;
    use crate::fixtures::{after, granted, lease, name, plan, planned, version};
    use crate::plan::sequence::{end_memberships, join, leave, under_lease};
    use crate::rollout::{Event, Progress, Timings};

    fn raised() -> NodeState {
        NodeState::Raised { lease: lease(7), ended_at_ms: 1, timings: Timings::default() }
    }

    fn failed_at(steps: &[Step], at: &str) -> NodeState {
        let index = steps.iter().position(|step| step.name() == at).unwrap();
        NodeState::Failed {
            lease: lease(7),
            ended_at_ms: 1,
            timings: Timings::default(),
            progress: Progress { index: u32::try_from(index).unwrap(), attempt: 1 },
            earlier: Progress::default(),
            failure: "it broke".to_owned(),
            purpose: Purpose::Raise,
        }
    }

    fn aborted(nodes: Vec<(&str, Role, Vec<Step>, NodeState)>) -> Rollout {
        let planned = nodes.iter().map(|(node, role, steps, _)| planned(node, *role, steps.clone()));
        let mut rollout = Rollout::start(plan(planned.collect()), "alice".to_owned(), 0);
        rollout.nodes = nodes.into_iter().map(|(.., state)| state).collect();
        rollout.intent = Intent::Abort;
        rollout
    }

    fn replaces_cp2(joins: NodeState, leaves: NodeState, ends: NodeState) -> Rollout {
        let policy = Policy::default();
        aborted(vec![
            ("cp4", Role::ControlPlane, join(Role::ControlPlane, version(31), &policy), joins),
            ("cp2", Role::ControlPlane, leave(Role::ControlPlane, &policy), leaves),
            ("cp1", Role::ControlPlane, end_memberships(&[name("cp2")], Role::ControlPlane, true), ends),
        ])
    }

    fn assert_one_message_with(rollout: &Rollout, parts: &[&str]) {
        let left = rollout.left_behind(CERTIFICATES);
        assert_eq!(left.len(), 1, "{left:?}");
        for part in parts {
            assert!(left[0].contains(part), "{part}: {}", left[0]);
        }
    }

    // Invariant: BACK-3
    #[test]
    fn leftover_etcd_member_is_reported_if_a_rollout_is_aborted_after_a_failed_join() {
        let joins = join(Role::ControlPlane, version(31), &Policy::default());
        let prepared = || NodeState::Prepared;
        let failed = replaces_cp2(failed_at(&joins, "kubeadm-join"), prepared(), prepared());
        let command = format!("To run etcdctl, use `{}`", etcdctl("cp1", CERTIFICATES));
        assert!(failed.left_behind("/srv/pki")[0].contains("--cacert=/srv/pki/etcd/ca.crt"));
        assert_one_message_with(
            &failed,
            &[
                "cp4 may have joined the cluster only partly",
                "etcd member, which puts the quorum at risk",
                "`kubeadm reset --force` on cp4",
                &command,
                "If `etcdctl member list` still shows cp4, run `etcdctl member remove ID`",
                "`kubectl delete node cp4`",
            ],
        );
        assert_one_message_with(
            &replaces_cp2(raised(), prepared(), prepared()),
            &["The extra etcd member", "removed the old node yourself, keep cp4"],
        );
        let before = replaces_cp2(failed_at(&joins, "install-kubeadm"), prepared(), prepared());
        assert_eq!(before.left_behind(CERTIFICATES), [] as [&str; 0], "it has not started to join");
    }

    // Invariant: BACK-3
    #[test]
    fn status_explains_how_to_finish_removing_a_node_after_an_abort() {
        let left = replaces_cp2(raised(), raised(), NodeState::Prepared);
        assert_one_message_with(
            &left,
            &[
                "Node objects and etcd members of removed machines (cp2)",
                "If `etcdctl member list` still shows cp2,",
                "`kubectl delete node cp2`",
            ],
        );
        assert_eq!(replaces_cp2(raised(), raised(), raised()).left_behind(CERTIFICATES), [] as [&str; 0]);
    }

    // Invariant: BACK-3
    #[test]
    fn abort_never_tells_the_operator_to_reset_both_the_old_and_the_new_control_plane() {
        let leaves = leave(Role::ControlPlane, &Policy::default());
        let with = |old| replaces_cp2(raised(), old, NodeState::Prepared);
        assert_one_message_with(
            &with(failed_at(&leaves, "kubeadm-reset")),
            &["cp2 was only partly removed", "--force` on cp2", "only while all other members are healthy"],
        );
        let drained = with(failed_at(&leaves, "drain")).left_behind(CERTIFICATES).join("\n");
        assert!(drained.contains("--force` on cp4") && !drained.contains("--force` on cp2"), "{drained}");

        // An abort lets a lease run to its end, which is the reset.
        let mut leaving = with(NodeState::Prepared);
        leaving.intent = Intent::Run;
        let leaving = after(&leaving, &[granted("cp2", 8), Event::Aborted { at_ms: 9 }]);
        assert_eq!(leaving.left_behind(CERTIFICATES), [] as [&str; 0]);
    }

    // Invariant: BACK-3
    #[test]
    fn abort_suggests_kubeadm_reset_only_for_a_partly_reset_node() {
        let steps = leave(Role::Worker, &Policy::default());
        let with = |state| aborted(vec![("w1", Role::Worker, steps.clone(), state)]);
        for (step, advice) in [
            ("drain", "`kubectl uncordon w1`"),
            ("kubeadm-reset", "`kubeadm reset --force --skip-phases=remove-etcd-member` on w1"),
        ] {
            let mut failed = failed_at(&steps, step);
            let NodeState::Failed { progress, purpose, .. } = &mut failed else { unreachable!() };
            *purpose = Purpose::RollBack;
            let waits = NodeState::ToRollBack { lease: lease(7), progress: *progress };
            assert_one_message_with(&with(waits), &[advice]);
            assert_one_message_with(&with(failed), &[advice]);
        }
        let back = NodeState::RolledBack { lease: lease(8), ended_at_ms: 1, timings: Timings::default() };
        assert_eq!(with(back).left_behind(CERTIFICATES), [] as [&str; 0]);
    }

    // Invariant: BACK-3
    #[test]
    fn aborted_rollout_tells_the_operator_to_delete_leftover_nodes_and_etcd_members() {
        let left = |node: &'static str, role| (node, role, leave(role, &Policy::default()), raised());
        let ends = end_memberships(&[name("w1"), name("cp2"), name("cp3")], Role::ControlPlane, true);
        let rollout = aborted(vec![
            left("w1", Role::Worker),
            left("cp2", Role::ControlPlane),
            left("cp3", Role::ControlPlane),
            ("cp1", Role::ControlPlane, ends, NodeState::Prepared),
        ]);
        assert_one_message_with(
            &rollout,
            &[
                "Node objects and etcd members of removed machines (w1, cp2, cp3)",
                "exec etcd-cp1",
                "If `etcdctl member list` still shows cp2 or cp3,",
                "`kubectl delete node w1 cp2 cp3`",
            ],
        );
    }

    // Invariant: BACK-3
    #[test]
    fn aborted_rollout_lists_the_workers_that_may_still_be_cordoned() {
        let steps = || under_lease(Role::Worker, version(31), &Policy::default(), None);
        let waits = NodeState::ToRollBack { lease: lease(7), progress: Progress::default() };
        let mut rollout =
            aborted(vec![("w1", Role::Worker, steps(), waits), ("w2", Role::Worker, steps(), raised())]);
        rollout.quarantined = [(name("w1"), "a budget".to_owned())].into();
        assert_one_message_with(
            &rollout,
            &[
                "w1 could not be drained and was not rolled back yet",
                "`kubectl uncordon w1`",
                "`liftlock apply v1.31.2`",
            ],
        );
        rollout.intent = Intent::Run;
        assert_eq!(rollout.left_behind(CERTIFICATES), [] as [&str; 0], "the rollout rolls it back");
        let failed = aborted(vec![("w1", Role::Worker, steps(), failed_at(&steps(), "drain"))]);
        assert_one_message_with(
            &failed,
            &["w1 was only partly upgraded. It may be cordoned", "`kubectl uncordon w1`"],
        );
        let both = || failed_at(&steps(), "drain");
        let both =
            aborted(vec![("w1", Role::Worker, steps(), both()), ("w2", Role::Worker, steps(), both())]);
        assert_one_message_with(
            &both,
            &["w1, w2 were only partly upgraded. They may be", "`kubectl uncordon w1 w2`"],
        );
        let untouched = aborted(vec![("w1", Role::Worker, steps(), NodeState::Prepared)]);
        assert_eq!(untouched.left_behind(CERTIFICATES), [] as [&str; 0]);
    }
}
