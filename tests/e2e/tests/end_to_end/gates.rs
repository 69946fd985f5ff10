//! Tests the gates, which are checked before a rollout starts and before the upgrade of each node.

use std::collections::BTreeSet;
use std::fs;

use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::Shape;
use liftlock_standin::objects::Key;
use serde_json::{Value, json};

use crate::holds::window;
use crate::{
    APPLY, PLAN, Printed, TO, apply, apply_document, apply_to, document, fails, fleet_between, node, policy,
    policy_for_one_worker, raised, run, small_fleet, tree, until, until_reason,
};

// Invariant: NODE-6
#[tokio::test]
async fn manual_edits_to_manifests_and_kubelet_configuration_survive_an_upgrade() {
    let fleet = small_fleet().await;
    let manifest = tree(&fleet, "cp1").manifest("kube-scheduler");
    let edited = fs::read_to_string(&manifest)
        .unwrap()
        .replace("    - kube-scheduler\n", "    - kube-scheduler\n    - --profiling=false\n");
    fs::write(&manifest, &edited).unwrap();
    let kubelet = tree(&fleet, "w1").at("/var/lib/kubelet/config.yaml");
    let configuration = fs::read_to_string(&kubelet).unwrap();
    fs::write(&kubelet, format!("{configuration}maxPods: 250\n")).unwrap();
    run(&fleet, &PLAN).await.must_contain(&[
        "--profiling=false in /etc/kubernetes/manifests/kube-scheduler.yaml on cp1: kept",
        "maxPods=250 in /var/lib/kubelet/config.yaml on w1: kept",
    ]);
    apply(&fleet, policy()).await;
    raised(&fleet, TO).await;
    fs::read_to_string(&manifest).unwrap().must_contain(&["--profiling=false"]);
    fs::read_to_string(&kubelet).unwrap().must_contain(&["maxPods: 250"]);
}

// Invariant: NODE-6
#[tokio::test]
async fn operator_must_accept_that_the_upgrade_overwrites_an_edited_manifest() {
    let fleet = small_fleet().await;
    let manifest = tree(&fleet, "cp1").manifest("kube-scheduler");
    let made = fs::read_to_string(&manifest).unwrap();
    let edited = made.replace("    - --leader-elect=true\n", "");
    assert_ne!(made, edited);
    fs::write(&manifest, &edited).unwrap();
    fails(&fleet, 3, &PLAN).await.must_contain(&[
        "cp1",
        "kube-scheduler.yaml",
        "You removed --leader-elect",
        "--accept drift",
    ]);
    run(&fleet, &[&APPLY[..], &["--accept", "drift"]].concat()).await;
    raised(&fleet, TO).await;
    assert!(fs::read_to_string(&manifest).unwrap().contains("--leader-elect=true"));
    let backup = proofs::backups_of(&fleet, "cp1").unwrap().remove(0);
    let kept = backup.join("files/etc/kubernetes/manifests/kube-scheduler.yaml");
    assert_eq!(fs::read_to_string(kept).unwrap(), edited, "the backup has the lost edit");
}

// Invariant: HOLD-7
/// The test edits the manifest after the rollout has started.
#[tokio::test]
async fn node_waits_if_its_upgrade_would_overwrite_a_manual_change_to_a_manifest() {
    let fleet = Fleet::start(&Shape::new(3, 2)).await.unwrap();
    let edit = |node: &str, from: &str, to: &str| {
        let manifest = tree(&fleet, node).manifest("kube-scheduler");
        let present = fs::read_to_string(&manifest).unwrap();
        let edited = present.replace(from, to);
        assert_ne!(present, edited);
        fs::write(&manifest, edited).unwrap();
    };
    let (command, profiling) = ("    - kube-scheduler\n", "    - --profiling=false\n");
    apply(&fleet, policy()).await;
    until(&fleet, "cp1 to be under lease", |rollout| node(rollout, "cp1").step_number > 1).await;
    edit("cp2", command, &format!("{command}{profiling}"));
    edit("cp3", command, &format!("{command}{profiling}"));
    edit("cp3", "    - --leader-elect=true\n", "");

    let held = until_reason(&fleet, "cp3 must wait for its upgrade").await;
    held.reason.must_contain(&[
        "--leader-elect (removed) in /etc/kubernetes/manifests/kube-scheduler.yaml",
        "`liftlock retry cp3`",
    ]);
    assert!(!held.reason.contains("--profiling"), "the upgrade keeps this flag: {}", held.reason);
    assert_eq!(node(&held, "cp2").phase(), NodePhase::Raised);
    run(&fleet, &["status"]).await.must_contain(&["On hold: cp3 must wait for its upgrade"]);
    run(&fleet, &["retry", "cp3"]).await;
    raised(&fleet, TO).await;
    for node in ["cp2", "cp3"] {
        let manifest = fs::read_to_string(tree(&fleet, node).manifest("kube-scheduler")).unwrap();
        manifest.must_contain(&["--profiling=false", "--leader-elect=true"]);
    }
}

#[tokio::test]
async fn gates_command_reports_the_same_refusals_as_the_plan_command() {
    let fleet = small_fleet().await;
    let named = async |arguments: &[&str], list: &str, reason: &str| -> BTreeSet<String> {
        let printed = fleet.cli(arguments).await.unwrap();
        assert_eq!(printed.code, 3, "{arguments:?}: {}", printed.stderr);
        let printed: Value = serde_json::from_str(&printed.stdout).unwrap();
        let all = printed[list].as_array().unwrap().iter();
        let closed = all.filter(|one| one["findings"].as_array().is_none_or(|found| !found.is_empty()));
        closed.map(|one| one[reason].as_str().unwrap().to_owned()).collect()
    };
    for (version, gate) in [
        ("v1.29.0", "downgrade"),
        ("v1.30.4", "nothing-to-do"),
        ("v1.31.2", "api-outage"),
        ("v1.99.0", "unknown-minor"),
    ] {
        let refused = named(&["plan", version, "-o", "json"], "refusals", "rule").await;
        assert!(refused.contains(gate), "{version}: {refused:?}");
        assert_eq!(named(&["gates", version, "-o", "json"], "gates", "name").await, refused, "{version}");
    }
}

/// Both `liftlock gates` and `liftlock plan` must report that the gate `rollout-active` is closed.
#[tokio::test]
async fn active_rollout_blocks_a_second_upgrade() {
    let fleet = small_fleet().await;
    // The maintenance window opens in two hours, so this rollout stays active but upgrades no node
    // during the test.
    apply_document(&fleet, &document(&window(2))).await;
    until_reason(&fleet, "waits for the maintenance window").await;
    let gates = fleet.cli(&["gates", "v1.31.2"]).await.unwrap();
    assert_eq!(gates.code, 3, "{gates:?}");
    gates.stdout.must_contain(&[
        "Closed gates for an upgrade to v1.31.2: rollout-active\n",
        "rollout-active: the rollout of plan p-",
    ]);
    assert!(!gates.stdout.contains("api-outage: "), "{}", gates.stdout);
    fails(&fleet, 3, &["plan", "v1.31.2"]).await.must_contain(&["rollout-active: the rollout of plan p-"]);
}

#[tokio::test]
async fn plan_is_refused_while_no_coredns_pod_is_ready() {
    let fleet = small_fleet().await;
    fleet.cluster.set_dns(0);
    fails(&fleet, 3, &PLAN)
        .await
        .must_contain(&["0 of 2 CoreDNS pods are ready", "--accept coredns-unready"]);
    run(&fleet, &[&APPLY[..], &["--accept", "coredns-unready"]].concat()).await;
    raised(&fleet, TO).await;
}

/// The cluster's configuration sets a feature gate that no longer exists in the target version.
#[tokio::test]
async fn obsolete_kubeadm_feature_gate_does_not_break_the_upgrade() {
    let (from, to) = (KubernetesVersion::new(1, 32, 4), KubernetesVersion::new(1, 33, 2));
    let fleet = fleet_between(from, to, Shape::new(1, 1)).await;
    fleet.cluster.objects.update(&Key::new("configmaps", "kube-system", "kubeadm-config"), |map| {
        let configuration = &mut map["data"]["ClusterConfiguration"];
        let with_gate =
            format!("{}featureGates:\n  EtcdLearnerMode: true\n", configuration.as_str().unwrap());
        *configuration = with_gate.into();
    });
    apply_to(&fleet, to, policy_for_one_worker()).await;
    raised(&fleet, to).await;
}

// Invariant: NODE-7
#[tokio::test]
async fn upgrade_is_refused_if_a_node_cannot_run_the_target_version() {
    let fleet = small_fleet().await;
    let refused_by = async |rule: &str, expected: &[&str]| {
        let refused = fails(&fleet, 3, &PLAN).await;
        refused.must_contain(&[&[rule], expected].concat());
        let problems = refused.lines().skip(1).take_while(|line| line.starts_with("  "));
        assert_eq!(problems.count(), 1, "{refused}");
    };

    let tree = tree(&fleet, "w1");
    let flags = tree.at("/etc/default/kubelet");
    fs::create_dir_all(flags.parent().unwrap()).unwrap();
    fs::write(&flags, "KUBELET_EXTRA_ARGS=\"--iptables-drop-bit=15 --v=2\"\n").unwrap();
    refused_by("removed-kubelet-flag", &["w1", "--iptables-drop-bit in /etc/default/kubelet"]).await;
    fs::remove_file(&flags).unwrap();

    let swaps = tree.at("/proc/swaps");
    let none = fs::read_to_string(&swaps).unwrap();
    fs::write(&swaps, format!("{none}/dev/sda2 partition 1048572 0 -2\n")).unwrap();
    refused_by("swap", &["w1", "/dev/sda2"]).await;
    fs::remove_file(&swaps).unwrap();
    refused_by("swap", &["it is unknown whether there is swap on w1", "--accept swap"]).await;
    // `failSwapOn: false` on the node allows swap. But the gate still closes if the cluster's
    // kubelet-config has `failSwapOn: true`, because kubeadm will write that value to the node.
    let kubelet = tree.at("/var/lib/kubelet/config.yaml");
    let configuration = fs::read_to_string(&kubelet).unwrap();
    fs::write(&kubelet, format!("{configuration}failSwapOn: false\n")).unwrap();
    fs::write(&swaps, format!("{none}/dev/sda2 partition 1048572 0 -2\n")).unwrap();
    run(&fleet, &PLAN).await;
    let given = Key::new("configmaps", "kube-system", "kubelet-config");
    fleet.cluster.objects.update(&given, |map| {
        let more = "failSwapOn: true\nfeatureGates: {KubeletConfigFile: true}\n";
        map["data"]["kubelet"] = format!("{}{more}", map["data"]["kubelet"].as_str().unwrap()).into();
    });
    let both = ["w1 has active swap (/dev/sda2)", "failSwapOn=false would become true", "--accept drift"];
    fails(&fleet, 3, &PLAN).await.must_contain(&both);
    fs::write(&kubelet, configuration).unwrap();
    fs::write(&swaps, none).unwrap();
    // Put a removed feature gate into the `ConfigMap` kubelet-config. No node has this feature gate
    // yet, but kubeadm would write it to every node during the upgrade.
    let rename_gate = |from: &str, to: &str| {
        fleet.cluster.objects.update(&given, |map| {
            map["data"]["kubelet"] = map["data"]["kubelet"].as_str().unwrap().replace(from, to).into();
        });
    };
    rename_gate("KubeletConfigFile", "JobReadyPods");
    let refused = fails(&fleet, 3, &PLAN).await;
    refused.must_contain(&["removed-feature-gate", "JobReadyPods in the ConfigMap kubelet-config"]);
    rename_gate("JobReadyPods", "KubeletConfigFile");

    fleet.cluster.objects.request_deprecated_api("example.k8s.io/v1alpha1/things", "1.31");
    refused_by("removed-api", &["cp1", "example.k8s.io/v1alpha1/things", "--accept removed-api"]).await;

    let gates = fleet.cli(&["gates", "v1.31.2", "--accept", "api-outage", "-o", "json"]).await.unwrap();
    assert_eq!(gates.code, 3, "{}", gates.stderr);
    let gates: serde_json::Value = serde_json::from_str(&gates.stdout).unwrap();
    let state = |name: &str| {
        let mut all = gates["gates"].as_array().unwrap().iter();
        all.find(|gate| gate["name"] == name).unwrap()["state"].clone()
    };
    let states = ["api-outage", "removed-api", "swap"].map(state);
    assert_eq!(states, ["accepted", "refused", "passed"]);

    run(&fleet, &[&APPLY[..], &["--accept", "removed-api"]].concat()).await;
    raised(&fleet, TO).await;
}

// Invariant: NODE-7
#[tokio::test]
async fn plan_is_refused_if_a_container_runtime_is_too_old() {
    let (from, to) = (KubernetesVersion::new(1, 25, 3), KubernetesVersion::new(1, 26, 1));
    let fleet = fleet_between(from, to, Shape::new(1, 2)).await;
    let plan = ["plan", "v1.26.1", "--accept", "api-outage"];
    run(&fleet, &plan).await;
    fleet.cluster.objects.update(&Key::new("nodes", "", "w2"), |node| {
        node["status"]["nodeInfo"]["containerRuntimeVersion"] = "containerd://1.5.9".into();
    });
    fails(&fleet, 3, &plan).await.must_contain(&["container-runtime", "w2", "containerd 1.5.9", "1.6.0"]);
}

// Invariant: HOLD-1
#[tokio::test]
async fn etcd_alarm_during_a_rollout_blocks_the_next_node() {
    let fleet = small_fleet().await;
    apply(&fleet, policy()).await;
    // Wait until cp1 has passed the gate check at the start of its lease. An etcd alarm before that
    // point would make the check fail and end cp1's lease.
    until(&fleet, "cp1 to pass its own gate", |rollout| node(rollout, "cp1").step_number > 1).await;
    fleet.cluster.etcd.raise_nospace("cp1");
    let held = until_reason(&fleet, "etcd-alarm").await;
    assert_eq!(held.phase(), RolloutPhase::Running, "{}", held.reason);
    held.reason.must_contain(&["NOSPACE on cp1"]);
    assert_eq!(node(&held, "w1").phase(), NodePhase::Prepared);
    fleet.cluster.etcd.disarm();
    raised(&fleet, TO).await;
}

// Invariant: DRAIN-4
#[tokio::test]
async fn workers_wait_until_every_node_runs_the_new_kube_proxy() {
    let fleet = small_fleet().await;
    let proxies = |updated: u32| {
        let set = json!({
            "kind": "DaemonSet",
            "apiVersion": "apps/v1",
            "metadata": {"generation": 2},
            "spec": {"updateStrategy": {"type": "RollingUpdate"}},
            "status": {
                "observedGeneration": 2, "desiredNumberScheduled": 5, "updatedNumberScheduled": updated,
                "numberReady": 5, "numberAvailable": 5,
            },
        });
        fleet.cluster.objects.put(&Key::new("daemonsets", "kube-system", "kube-proxy"), set);
    };
    apply(&fleet, policy()).await;
    until(&fleet, "cp1 to be under lease", |rollout| node(rollout, "cp1").step_number > 1).await;
    proxies(3);
    let named = "the gate kube-proxy-rolling is closed. Cause: kube-proxy is ready and up to date on only 3 \
                 of 5 nodes";
    let held = until_reason(&fleet, named).await;
    assert_eq!(node(&held, "cp1").phase(), NodePhase::Raised, "only workers wait");
    assert_eq!(node(&held, "w1").phase(), NodePhase::Prepared);
    proxies(5);
    raised(&fleet, TO).await;
}
