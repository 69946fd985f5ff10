//! Tests the gates for the kubelet's requirements. These gates check whether a machine can run the
//! kubelet of the target version.

use super::*;

fn runtime(minor: u16, runtime: &str) -> ClusterReport {
    let mut report = cluster_at(minor);
    runtime.clone_into(&mut report.object_mut("w1").container_runtime);
    report
}

#[test]
fn unsupported_or_unknown_container_runtime_is_refused() {
    let assert = |minor, found: &str, parts: &[&str], acceptable| {
        assert_refused(&runtime(minor, found), "container-runtime", parts, acceptable);
    };
    assert(23, "docker://20.10.7", &["w1", "Docker 20.10.7", "1.24"], false);
    assert(25, "containerd://1.5.9", &["1.5.9", "1.6.0", "1.26"], false);
    assert(25, "containerd://v1.5.9", &["w1", "v1.5.9", "1.6"], false);
    assert(25, "containerd://built-here", &["it is unknown", "w1", "built-here"], true);
    assert(25, "", &["it is unknown"], true);
    // From 1.24 on, a node that reports its runtime as `docker://` uses cri-dockerd, which the
    // kubelet supports.
    assert_passes(&runtime(24, "docker://20.10.7"));
    // The gate compares only the numbers of the runtime's version, and ignores suffixes such as
    // `~ds1`.
    for passes in ["containerd://1.6.8", "containerd://1.6.8~ds1", "containerd://1.7-dev.3", "cri-o://1.25.1"]
    {
        assert_passes(&runtime(25, passes));
    }
}

#[test]
fn deprecated_containerd_version_blocks_the_upgrade_unless_the_operator_accepts_it() {
    let mut report = well_at(37);
    let accepted = accepting(&["unknown-minor"]);
    let found = refused(&report, &accepted);
    assert_eq!(found.len(), 1, "one refusal for all nodes: {found:#?}");
    assert!(found.iter().all(|refusal| refusal.rule == "container-runtime" && refusal.acceptable));
    for part in [
        "on cp1, which has containerd 1.7.2",
        "RuntimeConfig",
        "2.0.0",
        "Kubernetes has announced that",
        "The same applies to cp2, cp3, w1, w2",
        "--accept container-runtime",
    ] {
        assert!(found[0].message.contains(part), "{part} is not in: {}", found[0].message);
    }
    for node in ["cp1", "cp2", "cp3", "w1", "w2"] {
        report.object_mut(node).container_runtime = "containerd://2.1.4".to_owned();
    }
    assert_eq!(refused(&report, &accepted), []);
}

/// A cluster at version 1.`minor`. Its etcd is new enough for upgrades to the next minor versions.
fn well_at(minor: u16) -> ClusterReport {
    let mut report = cluster_at(minor);
    report.run_etcd(if minor < 37 { "3.6.11" } else { "3.7.0" });
    report
}

fn on_cgroup_v1(minor: u16, starts: bool) -> ClusterReport {
    let mut report = well_at(minor);
    report.agent_mut("w1").findings.cgroup_v2 = Ok(false);
    report.kubelet_mut("w1").starts_on_cgroup_v1 = starts;
    report
}

#[test]
fn cgroup_v1_is_refused_unless_both_the_kubelet_and_kubeadm_allow_it() {
    let ignoring = |report: &ClusterReport, checks: &[&str]| {
        let policy = Policy { ignore_preflight_errors: owned(checks), ..Policy::default() };
        refused(report, &policy)
    };
    let neither = on_cgroup_v1(34, false);
    let parts = ["w1", "failCgroupV1", "kubeadm", "SystemVerification"];
    assert_refused(&neither, "cgroup-v1", &parts, false);
    let [Refusal { message, .. }] = &ignoring(&neither, &["SystemVerification"])[..] else { panic!() };
    assert!(message.contains("failCgroupV1") && !message.contains("SystemVerification"), "{message}");

    let kubelet_allows = on_cgroup_v1(34, true);
    let parts = ["w1", "--ignore-preflight-errors SystemVerification"];
    assert_refused(&kubelet_allows, "cgroup-v1", &parts, false);
    assert!(!refused(&kubelet_allows, &Policy::default())[0].message.contains("failCgroupV1"));
    for check in ["SystemVerification", "systemverification", "all"] {
        assert_eq!(ignoring(&kubelet_allows, &["Swap", check]), [], "{check}");
    }
}

#[test]
fn cgroup_v1_gate_depends_on_the_installed_kubelet_version() {
    // The upgrade from 1.33 to 1.34 passes, because 1.34 still accepts cgroup v1.
    assert_passes(&on_cgroup_v1(33, false));
    // The node already runs kubelet 1.35 on cgroup v1, which proves that the kubelet's
    // configuration allows cgroup v1. The upgrade is refused anyway, because kubeadm checks the
    // cgroup version in every upgrade.
    assert_refused(&on_cgroup_v1(35, true), "cgroup-v1", &["w1", "kubeadm 1.36"], false);
    // kubeadm reads the minor version of the installed kubelet, and checks the requirements of the
    // next minor version. In this test, the kubelet was not upgraded at the previous stop and still
    // runs 1.33. So kubeadm checks the requirements of 1.34, and they allow cgroup v1.
    let mut behind = on_cgroup_v1(34, true);
    behind.object_mut("w1").kubelet_version = Some(version(33));
    assert_passes(&behind);
}

#[test]
fn swap_is_refused_unless_the_kubelet_allows_it() {
    let mut report = cluster_at(30);
    report.agent_mut("w1").findings.swap = Ok(vec!["/dev/sda2".to_owned()]);
    assert_refused(&report, "swap", &["w1", "/dev/sda2", "failSwapOn"], false);
    report.kubelet_mut("w1").fails_on_swap = false;
    assert_passes(&report);
}
