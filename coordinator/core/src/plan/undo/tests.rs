use liftlock_proto::plan::PlanKind;

use super::*;
use crate::fixtures::{after, cluster_at, ended, granted, name, order, ready, rollback, rules, version};
use crate::plan::catalogue::OPEN;
use crate::plan::path::{Path, make_path, make_stop};
use crate::plan::stop_kind::StopKind;
use crate::rollout::hold::Hold;
use crate::rollout::path_progress::PathProgress;

fn upgraded_to(minor: u16) -> (ClusterReport, Policy) {
    let mut report = cluster_at(minor);
    for node in ["cp1", "cp2", "cp3", "w1", "w2"] {
        report.agent_mut(node).findings.downgrades = true;
    }
    (report, Policy { kind: PlanKind::Undo { from: version(minor) }, ..Policy::default() })
}

fn stages(path: &Path) -> Vec<(Stage, String)> {
    path.plans().map(|plan| (StopKind::of(plan).stage().unwrap(), order(plan).join(" "))).collect()
}

// Invariant: UNDO-1
#[test]
fn all_kubelets_go_back_before_the_first_api_server_and_etcd_comes_last() {
    let (mut report, policy) = upgraded_to(34);
    report.run_etcd("3.6.5");
    let path = make_path(&report, version(33), &policy, &OPEN).unwrap();
    let expected =
        Stage::ALL.into_iter().zip(["w1 w2 cp1 cp2 cp3", "cp1 cp2 cp3", "cp1 cp2 cp3"].map(str::to_owned));
    assert_eq!(stages(&path), expected.collect::<Vec<_>>());
    let names = path.onward[0].nodes.iter().flat_map(|node| &node.steps).map(Step::name);
    let downgrades: Vec<_> = names.filter(|name| name.contains("downgrade")).collect();
    assert_eq!(
        downgrades,
        [&["downgrade-kube-proxy"][..], &["kubeadm-downgrade"; 3], &["downgrade-coredns"]].concat()
    );

    for node in ["cp1", "cp2", "cp3", "w1", "w2"] {
        report.object_mut(node).kubelet_version = Some(version(33));
    }
    assert_eq!(make_stop(&report, version(33), None, &policy, &OPEN).unwrap(), path.onward[0]);
    report.run(&["cp1", "cp2", "cp3"], version(33));
    report.report_mut().kubeadm_config_version = version(33);
    assert_eq!(make_stop(&report, version(33), None, &policy, &OPEN).unwrap(), path.onward[1]);
    report.run_etcd("3.5.32");
    assert_eq!(rules(&make_path(&report, version(33), &policy, &OPEN).unwrap_err()), ["nothing-to-do"]);
}

// Invariant: UNDO-1
#[test]
fn newer_kubelet_returns_only_if_the_control_planes_report_that_they_are_still_new() {
    let (mut report, policy) = upgraded_to(33);
    let undo =
        ready(make_path(&report, version(32), &policy, &OPEN).unwrap().first).with_api_servers(&report);
    let (back, w1) = (after(&undo, &[granted("w1", 1), ended("w1", 1, None), rollback("w1")]), name("w1"));
    assert!(back.rollback_needs_facts(&w1, &ClusterReport::default()));
    assert_eq!(back.rollback_skew_of(&w1, &report), None);

    // The manifests tell the version while the API is away.
    report.cluster = None;
    let cp1 = report.agent_mut("cp1");
    (cp1.control_plane_version, cp1.controllers_version) = (None, Some(version(32)));
    assert_eq!(back.rollback_skew_of(&w1, &report), Some(Hold::UndoWentOn(version(32))));
}

#[test]
fn refused_rollback_of_a_finished_stop_names_the_way_back() {
    let (report, policy) = upgraded_to(33);
    let path = make_path(&report, version(32), &policy, &OPEN).unwrap();
    let mut undo = ready(path.first);
    undo.path = PathProgress::first(&path.onward);
    for (token, node) in (1..).zip(["w1", "w2", "cp1", "cp2", "cp3"]) {
        undo = after(&undo, &[granted(node, token), ended(node, token, None)]);
    }
    let refused = undo.after(&rollback("cp3")).unwrap_err().to_string();
    assert!(refused.contains(&format!("then `liftlock apply {}`", version(33))), "{refused}");
    assert!(!refused.contains("already runs"), "{refused}");

    undo.path = PathProgress::first(&[]);
    let refused = undo.after(&rollback("cp3")).unwrap_err().to_string();
    assert!(refused.ends_with(&format!("run `liftlock apply {}`", version(33))), "{refused}");
    assert!(refused.contains("the undo is complete") && !refused.contains("etcd restore"), "{refused}");
}

#[test]
fn worker_that_an_aborted_upgrade_gave_only_kubeadm_is_not_drained() {
    let (mut report, policy) = upgraded_to(33);
    for worker in ["w1", "w2"] {
        report.object_mut(worker).kubelet_version = Some(version(32));
    }
    report.agent_mut("w1").findings.installed_kubeadm = Some(version(33));
    let path = make_path(&report, version(32), &policy, &OPEN).unwrap();
    assert_eq!(order(&path.first), ["w1", "cp1", "cp2", "cp3"]);
    assert!(path.first.nodes[0].steps.iter().all(|step| step.name() != "drain"));
}

#[test]
fn nodes_that_are_not_ready_go_first_and_alone_without_a_drain() {
    let (mut report, mut policy) = upgraded_to(33);
    policy.workers.max_unavailable = Some("1".parse().unwrap());
    for node in ["w2", "cp3"] {
        report.object_mut(node).ready = false;
    }
    let path = make_path(&report, version(32), &policy, &OPEN).unwrap();
    assert_eq!(order(&path.first), ["w2", "cp3", "w1", "cp1", "cp2"]);
    assert_eq!(undrained(&path.first).map(NodeName::as_str).collect::<Vec<_>>(), ["w2", "cp3"]);
    let pooled = path.first.nodes.iter().filter(|planned| planned.place.is_some());
    assert_eq!(pooled.map(|planned| planned.name.as_str()).collect::<Vec<_>>(), ["w1"]);

    for node in ["cp1", "cp2", "cp3", "w1", "w2"] {
        report.object_mut(node).kubelet_version = Some(version(32));
    }
    let refusals = make_stop(&report, version(32), None, &policy, &OPEN).unwrap_err();
    assert_eq!(rules(&refusals), ["node-not-ready"], "the earlier kubelet has not mended them");
    for node in ["w2", "cp3"] {
        report.object_mut(node).ready = true;
    }
    assert_eq!(make_stop(&report, version(32), None, &policy, &OPEN).unwrap(), path.onward[0]);
}

#[test]
fn undo_waits_for_a_silent_control_plane_because_it_may_be_a_minor_further() {
    let (mut report, policy) = upgraded_to(33);
    report.node_mut("cp3").agent = None;
    assert_eq!(rules(&make_path(&report, version(32), &policy, &OPEN).unwrap_err()), ["node-without-agent"]);
}

#[test]
fn undo_refuses_two_minors_new_systems_and_old_agents() {
    let (mut report, policy) = upgraded_to(33);
    let refused =
        |report: &_, minor, policy: &_| rules(&make_path(report, version(minor), policy, &OPEN).unwrap_err());
    assert_eq!(refused(&report, 31, &policy), ["undo"]);
    assert_eq!(refused(&report, 32, &Policy { redeploy: true, ..policy.clone() }), ["undo"]);
    report.agent_mut("w2").findings.downgrades = false;
    assert_eq!(refused(&report, 32, &policy), ["agent-too-old"]);
    report.agent_mut("cp3").control_plane_version = Some(version(34));
    assert_eq!(refused(&report, 32, &policy), ["undo"]);
}

#[test]
fn undo_is_refused_if_the_earlier_kubeadm_would_fail() {
    let refusals = |report: &ClusterReport, policy: &Policy, to| {
        make_path(report, to, policy, &OPEN)
            .err()
            .unwrap_or_default()
            .iter()
            .filter(|one| one.rule == "kubeadm-input")
            .count()
    };
    for (minor, expected) in [(31, 1), (32, 0)] {
        let (mut report, policy) = upgraded_to(minor);
        report.report_mut().findings.kubeadm_api_version = "kubeadm.k8s.io/v1beta4".to_owned();
        assert_eq!(refusals(&report, &policy, version(minor - 1)), expected, "from 1.{minor}");
    }
    for (node, patch, expected) in [("cp2", 0, 1), ("cp2", 1, 0), ("w1", 0, 0)] {
        let (mut report, policy) = upgraded_to(36);
        report.agent_mut(node).findings.kubeadm_flags_are_empty = true;
        assert_eq!(
            refusals(&report, &policy, KubernetesVersion::new(1, 35, patch)),
            expected,
            "{node}, v1.35.{patch}"
        );
    }
}
