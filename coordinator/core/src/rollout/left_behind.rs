//! Lists the work that an abort leaves unfinished. Liftlock changes no node after an abort, so
//! operators must deal with this work themselves. The list tells them which commands to run.

use liftlock_proto::argv;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{PlanKind, PlannedNode, Purpose};
use liftlock_proto::step::Step;
use liftlock_proto::strategy::Part;
use liftlock_proto::workload::EXCLUDE_FROM_LOAD_BALANCERS;

use crate::cluster::{ClusterReport, EtcdMember};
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
    /// `report` is called only after an abort, because a large cluster's report is costly to build.
    pub fn left_behind<'a>(
        &self,
        certificates: &str,
        report: impl FnOnce() -> &'a ClusterReport,
    ) -> Vec<String> {
        if self.intent != Intent::Abort || self.is_raised() {
            return Vec::new();
        }
        let report = report();
        let of_node = |(planned, state): (&PlannedNode, &NodeState)| match planned.part() {
            Part::Join if state.is_raised() => self.extra_control_plane(planned, report, certificates),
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

    /// Describes a machine that may have joined only partly.
    fn half_joined(&self, planned: &PlannedNode, state: &NodeState, certificates: &str) -> Option<String> {
        let PlannedNode { name, role, .. } = planned;
        let risk = if role.is_control_plane() {
            " Note: It may have left an unhealthy etcd member, which puts the quorum at risk."
        } else {
            ""
        };
        let leave = self.leave(&format!("To remove {name} from the cluster"), planned, certificates);
        may_have_started_join(planned, state)
            .then(|| format!("{name} may have joined the cluster only partly.{risk} {leave}"))
    }

    /// Describes a control plane that has joined while the old one stays. An additional worker does
    /// no harm. The text has the commands for only one of the two, because etcd must not lose both.
    fn extra_control_plane(
        &self,
        new: &PlannedNode,
        report: &ClusterReport,
        certificates: &str,
    ) -> Option<String> {
        let old = self.staying_control_plane(&new.name).filter(|_| new.role.is_control_plane())?;
        let (name, replaced) = (&new.name, &old.name);
        let remove = |node: &PlannedNode| {
            self.leave(&format!("To remove {} from the cluster", node.name), node, certificates)
        };
        let advice = if is_down(replaced, report) {
            format!("{replaced} is down or was removed by hand, so keep {name}. {}", remove(old))
        } else if is_down(name, report) {
            format!("{name} is down or was removed by hand, so keep {replaced}. {}", remove(new))
        } else {
            format!(
                "The extra etcd member may increase the quorum size, so remove one of the two, but never \
                 both. {}. Hint: To keep {name}, do this for {replaced} instead, after `kubectl drain \
                 {replaced} --ignore-daemonsets`",
                remove(new)
            )
        };
        Some(format!(
            "{name} has joined the cluster, but the rollout has not removed {replaced}. Note: {advice}"
        ))
    }

    /// The control plane that `new` replaces, if the rollout has left it whole and no lease can
    /// still reset it.
    fn staying_control_plane(&self, new: &NodeName) -> Option<&PlannedNode> {
        let mut later = self.nodes().skip_while(|(planned, _)| planned.name != *new);
        let (old, state) = later.find(|(old, _)| old.part() == Part::Leave && old.role.is_control_plane())?;
        (!state.is_raised() && state.lease().is_none() && !has_started_reset(old, state)).then_some(old)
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
        let PlannedNode { name, .. } = planned;
        if state.is_raised() || !state.may_be_changed() || state.lease().is_some() {
            return None;
        }
        if has_started_reset(planned, state) {
            return Some(format!(
                "{name} was only partly removed from the cluster. {}",
                self.leave("To finish its removal", planned, certificates)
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

    /// A hint with the commands that remove a node from the cluster. It starts with `purpose`.
    fn leave(&self, purpose: &str, planned: &PlannedNode, certificates: &str) -> String {
        let PlannedNode { name, role, .. } = planned;
        let reset = argv::kubeadm_reset(*role).join(" ");
        let hint =
            format!("Hint: {purpose}, first run `{reset}` on {name}. Then run `kubectl delete node {name}`");
        if !role.is_control_plane() {
            return hint;
        }
        format!(
            "Note: A reset deletes the data of that node's etcd member, so run it only while all other \
             members are healthy. {hint}. {}",
            self.remove_members(&[name], certificates)
        )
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

/// Whether the report shows that a control plane does not serve. False if it shows nothing.
fn is_down(name: &NodeName, report: &ClusterReport) -> bool {
    let etcd = report.cluster.as_ref().and_then(|cluster| cluster.findings.etcd.as_ref().ok());
    let answers = |member: &EtcdMember| member.name == name.as_str() && !member.version.is_empty();
    etcd.is_some_and(|etcd| !etcd.members.iter().any(answers))
        || report.object(name).is_some_and(|object| !object.ready)
        || report.agent(name).is_some_and(|agent| agent.not_joined)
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
    use liftlock_proto::plan::{Policy, Role};

    use super::*;
    use crate::etcdctl::CERTIFICATES;
    use crate::fixtures::{after, cluster_at, granted, lease, name, plan, planned, version};
    use crate::plan::sequence::{end_memberships, join, leave, under_lease};
    use crate::rollout::{Event, Progress, Timings};

    impl Rollout {
        fn unfinished(&self) -> Vec<String> {
            let report = ClusterReport::default();
            self.left_behind(CERTIFICATES, || &report)
        }
    }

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
        let left = rollout.unfinished();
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
        let report = ClusterReport::default();
        assert!(failed.left_behind("/srv/pki", || &report)[0].contains("--cacert=/srv/pki/etcd/ca.crt"));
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
            &["The extra etcd member", "To keep cp4, do this for cp2 instead"],
        );
        let before = replaces_cp2(failed_at(&joins, "install-kubeadm"), prepared(), prepared());
        assert_eq!(before.unfinished(), [] as [&str; 0], "it has not started to join");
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
        assert_eq!(replaces_cp2(raised(), raised(), raised()).unfinished(), [] as [&str; 0]);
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
        let drained = with(failed_at(&leaves, "drain")).unfinished().join("\n");
        assert!(drained.contains("--force` on cp4") && !drained.contains("--force` on cp2"), "{drained}");

        // An abort lets a lease run to its end, which is the reset.
        let mut leaving = with(NodeState::Prepared);
        leaving.intent = Intent::Run;
        let leaving = after(&leaving, &[granted("cp2", 8), Event::Aborted { at_ms: 9 }]);
        assert_eq!(leaving.unfinished(), [] as [&str; 0]);
    }

    // Invariant: BACK-3
    #[test]
    fn status_keeps_the_control_plane_that_still_serves_after_an_abort() {
        let rollout = replaces_cp2(raised(), NodeState::Prepared, NodeState::Prepared);
        let after_change = |change: fn(&mut ClusterReport)| {
            let mut report = cluster_at(31);
            change(&mut report);
            rollout.left_behind(CERTIFICATES, || &report).join("\n")
        };
        let without_new = after_change(|_| ());
        assert!(without_new.contains("so keep cp2") && !without_new.contains("instead"), "{without_new}");
        let (warning, reset) = (without_new.find("members are healthy"), without_new.find("--force` on cp4"));
        assert!(warning.unwrap() < reset.unwrap(), "{without_new}");
        for down in [
            after_change(|report| report.object_mut("cp2").ready = false),
            after_change(|report| report.agent_mut("cp2").not_joined = true),
            after_change(|report| report.etcd_mut().members[1].version.clear()),
            after_change(|report| drop(report.etcd_mut().members.remove(1))),
        ] {
            assert!(down.contains("so keep cp4") && down.contains("--force` on cp2"), "{down}");
            assert!(!down.contains("on cp4") && !down.contains("delete node cp4"), "{down}");
        }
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
        assert_eq!(with(back).unfinished(), [] as [&str; 0]);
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
        assert_eq!(rollout.unfinished(), [] as [&str; 0], "the rollout rolls it back");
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
        assert_eq!(untouched.unfinished(), [] as [&str; 0]);
    }
}
