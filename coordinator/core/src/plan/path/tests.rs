use std::collections::{BTreeMap, BTreeSet};

use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Role;
use proptest::prelude::*;

use super::*;
use crate::cluster::{Drift, RequestedApi, Setting};
use crate::fixtures::{accepting, cluster, name, order, rules};
use crate::plan::catalogue::OPEN;
use crate::plan::planning::make_plan;
use crate::plan::seal::is_sealed;
use crate::plan::sequence::API_OUTAGE;
use crate::rollout::path_progress::Stop;

mod catalogue;
mod etcd;

const fn minor(minor: u16, patch: u16) -> KubernetesVersion {
    KubernetesVersion::new(1, minor, patch)
}

/// The versions that every test repository offers: two releases of each minor version.
fn everything() -> Vec<KubernetesVersion> {
    (19..=36).flat_map(|number| [minor(number, 2), minor(number, 7)]).collect()
}

/// A cluster whose package repositories offer all the versions that [`everything`] returns.
fn report(control_planes: u32, workers: u32, version: KubernetesVersion) -> ClusterReport {
    let mut report = cluster(control_planes, workers, version);
    report.run_etcd("3.5.26");
    for node in report.nodes.values_mut() {
        node.agent.as_mut().unwrap().offered = everything();
    }
    report
}

fn path(report: &ClusterReport, target: KubernetesVersion) -> Path {
    make_path(report, target, &Policy::default(), &OPEN).unwrap()
}

fn versions(path: &Path) -> Vec<(KubernetesVersion, KubernetesVersion)> {
    path.plans().map(|plan| (plan.from_version, plan.to_version)).collect()
}

fn refusals(report: &ClusterReport, target: KubernetesVersion) -> Vec<Refusal> {
    make_path(report, target, &Policy::default(), &OPEN).unwrap_err()
}

#[test]
fn every_node_is_upgraded_through_each_intermediate_minor() {
    let path = path(&report(3, 2, minor(19, 7)), minor(21, 2));
    assert_eq!(versions(&path), [(minor(19, 7), minor(20, 7)), (minor(20, 7), minor(21, 2))]);
    assert_eq!(path.last().to_version, minor(21, 2));
    for plan in path.plans() {
        assert_eq!(order(plan), ["cp1", "cp2", "cp3", "w1", "w2"]);
        assert_eq!(plan.nodes[0].role, Role::FirstControlPlane);
    }
}

#[test]
fn upgrade_to_the_next_minor_consists_of_a_single_plan() {
    let report = report(3, 2, minor(19, 7));
    let policy = Policy::default();
    let alone = make_plan(&report, minor(20, 2), &policy).unwrap();
    assert_eq!(path(&report, minor(20, 2)), Path { first: alone, onward: vec![] });
}

#[test]
fn path_stops_only_at_versions_that_every_node_can_download() {
    let mut report = report(3, 2, minor(19, 7));
    report.agent_mut("w2").offered.retain(|version| *version != minor(20, 7));
    assert_eq!(versions(&path(&report, minor(21, 2)))[0].1, minor(20, 2));
}

#[test]
fn path_is_refused_if_an_intermediate_minor_is_unavailable() {
    let mut without = report(3, 2, minor(19, 7));
    without.agent_mut("w2").offered.retain(|version| version.minor != 20);
    let against = refusals(&without, minor(22, 2));
    let [Refusal { rule: "version-not-offered", message, acceptable: false, .. }] = &against[..] else {
        panic!("{against:?}")
    };
    assert!(message.contains("w2") && message.contains("v1.20") && message.contains("v1.22.2"), "{message}");
    assert!(!message.contains("w1"), "{message}");

    let mut apart = report(3, 2, minor(19, 7));
    apart.agent_mut("w1").offered.retain(|version| *version != minor(20, 7));
    apart.agent_mut("w2").offered.retain(|version| *version != minor(20, 2));
    let against = refusals(&apart, minor(22, 2));
    assert!(against[0].message.contains("w1 has v1.20.2; w2 has v1.20.7"), "{against:?}");
}

#[test]
fn refusal_mentions_an_unknown_target_version_before_other_reasons() {
    let report = report(3, 2, minor(35, 7));
    for (target, expected) in [
        (
            minor(99, 0),
            "v1.99 removes. Cause: this version of Liftlock supports Kubernetes versions up to v1.37. \
             Hint: Choose v1.37",
        ),
        (
            minor(38, 0),
            "v1.38 removes. Cause: this version of Liftlock knows the changes in Kubernetes only up to \
             v1.38.0-beta.0",
        ),
    ] {
        let against = refusals(&report, target);
        let [Refusal { rule: "unknown-minor", message, acceptable: true, .. }, ..] = &against[..] else {
            panic!("{against:?}")
        };
        assert!(message.contains(expected), "{message}");
        assert!(against.last().unwrap().message.contains("must go through v1.37"), "{against:?}");
        assert_eq!(on_the_way(&report, target, "unknown-minor"), (Verdict::Unknown, vec![message.clone()]));
    }
}

#[test]
fn refusal_says_which_stop_of_the_upgrade_path_has_the_problem() {
    let mut report = report(1, 3, minor(19, 7));
    report.agent_mut("w2").offered.retain(|version| *version != minor(21, 2));
    let against = refusals(&report, minor(21, 2));
    assert_eq!(rules(&against), [API_OUTAGE, "version-not-offered"]);
    assert!(!against[0].message.contains("stop"), "{against:?}");
    assert!(against[1].message.starts_with("at stop 2 of 2 (v1.21.2): w2"), "{against:?}");
}

#[test]
fn edited_manifest_is_reported_only_once_in_a_multi_version_upgrade() {
    let mut report = report(3, 2, minor(19, 7));
    report.agent_mut("cp2").drift = Ok(vec![Drift { path: "kube-apiserver.yaml".to_owned(), lines: vec![] }]);
    assert_eq!(refusals(&report, minor(21, 2)).len(), 1);
    assert!(make_path(&report, minor(21, 2), &accepting(&["drift"]), &OPEN).is_ok());
}

#[test]
fn identical_edits_on_several_nodes_are_listed_once() {
    let edit = |setting: &str, fate| Edit {
        file: "config.yaml".to_owned(),
        setting: setting.to_owned(),
        value: "250".to_owned(),
        fate,
        instead: String::new(),
        kept_from_minor: None,
    };
    let (kept, lost) = (edit("maxPods", Fate::Kept), edit("--port", Fate::Lost));
    let mut report = report(3, 2, minor(19, 7));
    for name in ["w2", "w1", "cp1"] {
        report.agent_mut(name).findings.edits = Some(Ok(vec![kept.clone()]));
    }
    report.agent_mut("cp2").findings.edits = Some(Ok(vec![lost]));
    let against = refusals(&report, minor(21, 2));
    assert_eq!(rules(&against), ["drift"]);
    assert!(against[0].message.contains("--port=250"), "{against:?}");
    report.agent_mut("cp2").findings.edits = None;
    let edits = path(&report, minor(21, 2)).edits(&report);
    let nodes: Vec<&str> = edits[&kept].iter().map(NodeName::as_str).collect();
    assert_eq!((edits.len(), nodes), (1, vec!["cp1", "w1", "w2"]));
}

#[test]
fn change_of_kubelet_config_needs_no_consent_at_any_stop() {
    let [file, setting, value, instead] =
        ["/var/lib/kubelet/config.yaml", "maxPods", "110", "250"].map(str::to_owned);
    let edit = Edit { file, setting, value, fate: Fate::Replaced, instead, kept_from_minor: None };
    let mut report = report(3, 2, minor(19, 7));
    for name in ["cp1", "cp2", "cp3", "w1", "w2"] {
        report.agent_mut(name).findings.edits = Some(Ok(vec![edit.clone()]));
    }
    assert_eq!(path(&report, minor(21, 2)).plans().count(), 2);
    report.run(&["cp1"], minor(20, 2));
    report.agent_mut("cp1").findings.edits = Some(Ok(Vec::new()));
    assert_eq!(path(&report, minor(21, 2)).plans().count(), 2, "also after an abort");
}

#[test]
fn unfinished_upgrade_is_completed_before_the_upgrade_to_the_next_minor_version() {
    let mut report = report(3, 2, minor(19, 7));
    report.run(&["cp1"], minor(20, 2));
    let path = path(&report, minor(21, 2));
    assert_eq!(versions(&path), [(minor(19, 7), minor(20, 2)), (minor(20, 2), minor(21, 2))]);
    assert_eq!(path.first.nodes.len(), 4);
}

#[test]
fn path_to_an_older_or_unavailable_version_is_refused() {
    let report = report(3, 2, minor(30, 7));
    let older = &refusals(&report, minor(29, 7))[0];
    assert_eq!(older.rule, "downgrade");
    for part in ["Use v1.30.7 or later", "liftlock rollback"] {
        assert!(older.message.contains(part), "{part}: {}", older.message);
    }
    let far = refusals(&report, KubernetesVersion::new(1, u16::MAX, 0));
    assert_eq!(
        far.iter().map(|refusal| refusal.rule).collect::<Vec<_>>(),
        ["unknown-minor", "version-not-offered"]
    );
    assert!(far[1].message.contains("v1.37"), "{far:?}");
}

#[test]
fn hash_check_detects_a_modified_plan_in_an_upgrade_path() {
    let mut path = path(&report(3, 2, minor(19, 7)), minor(21, 2));
    assert!(path.plans().all(is_sealed));
    path.onward[0].nodes.swap(0, 1);
    assert_eq!(path.plans().find(|plan| !is_sealed(plan)).map(|plan| plan.to_version), Some(minor(21, 2)));
}

#[test]
fn message_says_how_the_new_plan_differs_from_the_applied_plan() {
    let planned = path(&report(3, 3, minor(19, 7)), minor(20, 7)).first;
    let ahead = Stop::of(&planned);
    assert_eq!(ahead.difference(&planned, &BTreeSet::new()), None);
    let differs = |report: ClusterReport| {
        ahead.difference(&path(&report, minor(20, 7)).first, &BTreeSet::new()).unwrap()
    };
    assert_eq!(differs(report(3, 4, minor(19, 7))), "the new plan also includes w4");
    assert_eq!(differs(report(3, 2, minor(19, 7))), "the new plan no longer includes w3");
    let earlier = differs(report(3, 3, minor(19, 2)));
    assert!(earlier.contains("v1.19.2") && earlier.contains("v1.19.7"), "{earlier}");
    let policy = Policy { delete_unmanaged_pods: true, ..Policy::default() };
    let other = make_plan(&report(3, 3, minor(19, 7)), minor(20, 7), &policy).unwrap();
    assert!(ahead.difference(&other, &BTreeSet::new()).unwrap().contains("the steps or the add-ons differ"));
}

#[test]
fn deleting_a_node_does_not_invalidate_the_plan_of_a_later_stop() {
    let ahead = Stop::of(&path(&report(3, 3, minor(19, 7)), minor(20, 7)).first);
    let without_w3 = path(&report(3, 2, minor(19, 7)), minor(20, 7)).first;
    let gone = |node: &str| BTreeSet::from([name(node)]);
    assert_eq!(ahead.difference(&without_w3, &gone("w3")), None);
    assert_eq!(ahead.difference(&without_w3, &gone("w2")).unwrap(), "the new plan no longer includes w3");
    let policy = Policy { delete_unmanaged_pods: true, ..Policy::default() };
    let other = make_plan(&report(3, 2, minor(19, 7)), minor(20, 7), &policy).unwrap();
    assert_eq!(ahead.difference(&other, &gone("w3")).unwrap(), "the new plan no longer includes w3");
}

proptest! {
    // Invariant: PATH-1
    /// A later stop is planned twice: in advance, and again right before it starts. Both plans must
    /// be equal.
    #[test]
    fn plan_for_a_stop_stays_the_same_when_it_is_recomputed(
        from in 19_u16..33, distance in 1_u16..4, workers in 2_u32..5,
    ) {
        let mut now = report(3, workers, minor(from, 2));
        let path = path(&now, minor(from + distance, 7));
        prop_assert_eq!(path.plans().count(), usize::from(distance));
        for planned in path.plans() {
            let then = make_plan(&now, planned.to_version, &planned.policy).unwrap();
            prop_assert_eq!(&then, planned);
            raise(&mut now, planned.to_version, &BTreeSet::new());
        }
    }
}

fn skipping() -> Policy {
    Policy { workers_skip_stops: true, ..Policy::default() }
}

/// For each stop, the names of the nodes that it upgrades.
fn raised_at(path: &Path) -> Vec<Vec<&str>> {
    path.plans().map(order).collect()
}

// Invariant: PATH-4
#[test]
fn workers_skip_as_many_minor_versions_as_the_version_skew_policy_allows() {
    const ALL: [&str; 5] = ["cp1", "cp2", "cp3", "w1", "w2"];
    let at = |from, to| {
        let path = make_path(&report(3, 2, minor(from, 7)), minor(to, 2), &skipping(), &OPEN).unwrap();
        raised_at(&path).into_iter().map(|nodes| nodes == ALL).collect::<Vec<_>>()
    };
    assert_eq!(at(28, 31), [false, false, true]);
    assert_eq!(at(28, 33), [false, false, true, false, true]);
    assert_eq!(at(30, 31), [true]);
    assert_eq!(at(19, 21), [true, true], "kubeadm 1.21 refuses a kubelet of 1.19");
    assert_eq!(at(27, 29), [false, true], "kubeadm 1.29 accepts a kubelet of 1.27");
}

#[test]
fn worker_needs_no_packages_for_a_version_that_it_skips() {
    let mut report = report(3, 2, minor(29, 7));
    report.agent_mut("w1").offered.retain(|version| version.minor != 30);
    assert!(make_path(&report, minor(31, 2), &Policy::default(), &OPEN).is_err());
    let path = make_path(&report, minor(31, 2), &skipping(), &OPEN).unwrap();
    assert_eq!(versions(&path), [(minor(29, 7), minor(30, 7)), (minor(30, 7), minor(31, 2))]);
}

#[test]
fn outdated_kubelet_is_upgraded_before_the_control_planes() {
    let mut lagging = report(3, 2, minor(20, 7));
    lagging.object_mut("w1").kubelet_version = Some(minor(19, 7));
    let alone = make_plan(&lagging, minor(21, 2), &Policy::default()).unwrap_err();
    assert!(alone[0].message.contains("w1's kubelet runs v1.19.7"), "{alone:?}");
    let path = path(&lagging, minor(21, 2));
    assert_eq!(raised_at(&path)[0], ["w1"]);
    assert_eq!(versions(&path), [(minor(19, 7), minor(20, 7)), (minor(20, 7), minor(21, 2))]);
}

#[test]
fn controllers_that_an_aborted_undo_has_lowered_catch_up_before_the_next_minor() {
    let mut report = report(3, 2, minor(32, 7));
    report.agent_mut("cp2").controllers_version = Some(minor(31, 7));
    assert_eq!(raised_at(&path(&report, minor(32, 7))), [["cp2"]]);
    let path = path(&report, minor(33, 2));
    assert_eq!(raised_at(&path)[0], ["cp2"]);
    assert_eq!(path.plans().map(|plan| plan.to_version).collect::<Vec<_>>(), [minor(32, 7), minor(33, 2)]);
}

/// Whether the kubelet's version is within Kubernetes' version skew limit. A kubelet may be at most
/// two minors behind the API server, or three if the kubelet is 1.25 or newer.
fn within_the_skew(kubelet: KubernetesVersion, server: KubernetesVersion) -> bool {
    let allowed = if kubelet.minor >= 25 { 3 } else { 2 };
    kubelet.minor <= server.minor && server.minor - kubelet.minor <= allowed
}

/// Whether kubeadm's version skew check allows this kubelet version. The check runs when kubeadm
/// upgrades the first control plane to `target`.
fn kubeadm_goes_along(kubelet: KubernetesVersion, target: KubernetesVersion) -> bool {
    target.minor - kubelet.minor <= if target.minor >= 29 { 3 } else { 1 }
}

proptest! {
    // Invariant: PATH-4
    /// A rollout can halt at any node. So the test goes through the plans in order, and checks the
    /// version skew after each node's upgrade.
    #[test]
    fn upgrade_path_never_violates_the_version_skew_policy(
        from in 19_u16..33, distance in 0_u16..6, behind in prop::collection::vec(0_u16..4, 2..5),
        skips in any::<bool>(), patch in prop::sample::select(vec![2_u16, 7]),
    ) {
        let workers = u32::try_from(behind.len()).unwrap();
        let mut report = report(3, workers, minor(from, 2));
        for (number, behind) in (1..).zip(&behind) {
            report.object_mut(&format!("w{number}")).kubelet_version = Some(minor(from.saturating_sub(*behind).max(19), 2));
        }
        let policy = Policy { workers_skip_stops: skips, ..Policy::default() };
        let Ok(path) = make_path(&report, minor((from + distance).min(36), patch), &policy, &OPEN) else { return Ok(()) };
        let mut servers: BTreeMap<NodeName, KubernetesVersion> =
            (1..=3).map(|n| (name(&format!("cp{n}")), minor(from, 2))).collect();
        let mut kubelets: BTreeMap<NodeName, KubernetesVersion> = report
            .nodes
            .iter()
            .filter_map(|(name, node)| Some((name.clone(), node.object.as_ref()?.kubelet_version?)))
            .collect();
        for plan in path.plans() {
            prop_assert!(plan.to_version.minor <= servers[&name("cp1")].minor + 1, "one minor at a time");
            for planned in &plan.nodes {
                if planned.role == Role::FirstControlPlane {
                    for kubelet in kubelets.values() {
                        prop_assert!(kubeadm_goes_along(*kubelet, plan.to_version), "{} at {}", kubelet, plan.to_version);
                    }
                }
                if planned.role.is_control_plane() {
                    servers.insert(planned.name.clone(), plan.to_version);
                }
                let (oldest, newest) = (*servers.values().min().unwrap(), *servers.values().max().unwrap());
                prop_assert!(newest.minor - oldest.minor <= 1);
                for (node, kubelet) in &kubelets {
                    let own = servers.get(node).copied().unwrap_or(oldest);
                    prop_assert!(kubelet.minor <= own.minor, "{} runs {} under {}", node, kubelet, own);
                    prop_assert!(within_the_skew(*kubelet, newest.max(own)), "{} runs {} under {}", node, kubelet, newest);
                }
                kubelets.insert(planned.name.clone(), plan.to_version);
            }
        }
        for kubelet in kubelets.values() {
            prop_assert_eq!(*kubelet, path.last().to_version);
        }
    }

    /// A stop is first planned as part of the whole path, and later planned again on its own. Both
    /// plans must be equal.
    #[test]
    fn planning_one_stop_gives_the_same_plan_as_planning_the_whole_path(from in 24_u16..31, distance in 1_u16..6, skips in any::<bool>()) {
        let mut now = report(3, 3, minor(from, 2));
        let policy = Policy { workers_skip_stops: skips, ..Policy::default() };
        let path = make_path(&now, minor(from + distance, 7), &policy, &OPEN).unwrap();
        let plans: Vec<&Plan> = path.plans().collect();
        for (number, planned) in plans.iter().enumerate() {
            let after = plans.get(number + 1).map(|plan| plan.to_version);
            let then = make_stop(&now, planned.to_version, after, &policy, &OPEN).unwrap();
            prop_assert_eq!(&then, *planned);
            let spared = spared(&now, after, &policy);
            raise(&mut now, planned.to_version, &spared);
        }
    }
}

/// One gate's verdict and findings for the whole upgrade path to `target`.
fn on_the_way(report: &ClusterReport, target: KubernetesVersion, gate: &str) -> (Verdict, Vec<String>) {
    let all = gates_on_the_way(report, target, &Policy::default(), &OPEN);
    let (_, verdict, messages) = all.into_iter().find(|(asked, ..)| asked.name == gate).unwrap();
    (verdict, messages)
}

#[test]
fn plan_refusal_lists_every_closed_gate_and_no_other() {
    let sound = report(3, 2, minor(30, 7));
    let (mut unreported, mut annotated) = (sound.clone(), sound.clone());
    unreported.cluster = None;
    annotated.object_mut("w1").on_blocked = Some("sometimes".to_owned());
    for report in [sound, report(1, 1, minor(30, 7)), unreported, annotated] {
        for target in [minor(29, 7), minor(30, 7), minor(31, 2), minor(31, 9), minor(99, 0)] {
            let refused = make_path(&report, target, &Policy::default(), &OPEN).err().unwrap_or_default();
            let refused: BTreeSet<&str> = rules(&refused).into_iter().collect();
            let gates = gates_on_the_way(&report, target, &Policy::default(), &OPEN).into_iter();
            let closed = gates.filter(|(.., found)| !found.is_empty()).map(|(gate, ..)| gate.name);
            assert_eq!(closed.collect::<BTreeSet<_>>(), refused, "{target}");
        }
    }
    assert_eq!(on_the_way(&report(3, 2, minor(30, 7)), minor(29, 7), "downgrade").0, Verdict::Refused);
    assert_eq!(on_the_way(&report(3, 2, minor(30, 7)), minor(30, 7), "nothing-to-do").0, Verdict::Refused);
}

// Invariant: PATH-2
#[test]
fn plan_is_refused_if_any_stop_removes_a_flag_or_api_that_is_in_use() {
    let mut report = report(3, 2, minor(23, 7));
    let flag = Setting { name: "--network-plugin".to_owned(), file: "/etc/default/kubelet".to_owned() };
    report.kubelet_mut("w1").flags = vec![flag];
    let asked = RequestedApi { api: "policy/v1beta1/podsecuritypolicies".to_owned(), removed_in: 25 };
    report.api_server_mut("cp2").deprecated = vec![asked];
    let against = refusals(&report, minor(26, 2));
    assert_eq!(rules(&against), ["removed-kubelet-flag", "removed-api"]);
    assert!(against[0].message.starts_with("the kubelet of w1"), "{against:?}");
    assert!(against[1].message.starts_with("at stop 2 of 3 (v1.25.7): "), "{against:?}");
    for refusal in against {
        assert_eq!(
            on_the_way(&report, minor(26, 2), refusal.rule),
            (Verdict::Refused, vec![refusal.message])
        );
    }
    assert_eq!(on_the_way(&report, minor(26, 2), "swap"), (Verdict::Passed, vec![]));
}

// Invariant: PATH-2
#[test]
fn upgrade_is_refused_if_an_intermediate_version_removes_a_feature_gate_in_use() {
    let mut report = report(3, 2, minor(29, 7));
    let gate =
        Setting { name: "KubeletPodResources".to_owned(), file: "/var/lib/kubelet/config.yaml".to_owned() };
    report.kubelet_mut("w1").feature_gates = vec![gate];
    let is_refused_at_second_stop = |policy: &Policy| {
        let against = make_path(&report, minor(31, 2), policy, &OPEN).unwrap_err();
        assert_eq!((against.len(), against[0].rule), (1, "removed-feature-gate"), "{against:?}");
        assert!(against[0].message.contains("(removed in 1.30)"), "{against:?}");
        against[0].message.starts_with("at stop 2 of 2 (v1.31.2): ")
    };
    assert!(!is_refused_at_second_stop(&Policy::default()));
    assert!(is_refused_at_second_stop(&skipping()));
}

/// The cluster's etcd is too old for the target version. [`make_path`] succeeds, because it adds a
/// stop that upgrades etcd. [`make_stop`] plans only the final stop, so that function refuses the
/// upgrade.
#[test]
fn upgrade_to_1_34_requires_upgrading_an_old_etcd_first() {
    let mut report = report(3, 2, minor(33, 7));
    report.run_etcd("3.5.12");
    assert!(make_path(&report, minor(34, 2), &Policy::default(), &OPEN).is_ok());
    let there = make_stop(&report, minor(34, 2), None, &Policy::default(), &OPEN).unwrap_err();
    assert_eq!(rules(&there), ["etcd-version"]);
}

#[test]
fn unknown_swap_status_is_reported_only_once_in_a_multi_version_upgrade() {
    let mut report = report(3, 2, minor(19, 7));
    report.agent_mut("w1").findings.swap = Err("permission denied".to_owned());
    let against = refusals(&report, minor(22, 2));
    assert_eq!((against.len(), against[0].rule), (1, "swap"), "{against:?}");
    assert_eq!(
        on_the_way(&report, minor(22, 2), "swap"),
        (Verdict::Unknown, vec![against[0].message.clone()])
    );
    assert_eq!(make_path(&report, minor(22, 2), &accepting(&["swap"]), &OPEN).unwrap().plans().count(), 3);
}

#[test]
fn gates_are_checked_even_if_one_version_on_the_upgrade_path_is_unavailable() {
    let mut report = report(1, 2, minor(19, 7));
    report.agent_mut("w2").offered.retain(|version| version.minor != 20);
    let (verdict, messages) = on_the_way(&report, minor(22, 2), "version-not-offered");
    assert_eq!((verdict, messages.len()), (Verdict::Refused, 1));
    assert!(messages[0].contains("repositories of w2 do not offer v1.20 of kubeadm"), "{messages:?}");
    assert_eq!(on_the_way(&report, minor(22, 2), API_OUTAGE).0, Verdict::Refused);
}
