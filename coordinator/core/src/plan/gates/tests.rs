use std::collections::BTreeSet;

use liftlock_proto::maintenance::RebootPolicy;

use super::*;
use crate::cluster::edits::{Edit, Fate};
use crate::cluster::{
    Admission, ClusterFindings, ClusterReport, Drift, ExpiringCertificate, ExtraArgument, LoneWebhook,
    NodeFindings, Obstacle, Replicas, RequestedApi, Setting, StoredKind, Workload,
};
use crate::fixtures::{accepting, cluster, cluster_at, owned, rules, version};
use crate::plan::planning::make_plan;
use crate::plan::sequence;

mod requirements;

fn findings(report: &mut ClusterReport) -> &mut ClusterFindings {
    &mut report.report_mut().findings
}

/// Plans an upgrade to the next minor version, and returns the gates' refusals.
fn refused(report: &ClusterReport, policy: &Policy) -> Vec<Refusal> {
    let target = version(report.cluster.as_ref().unwrap().kubeadm_config_version.minor + 1);
    make_plan(report, target, policy).err().unwrap_or_default()
}

#[track_caller]
fn assert_passes(report: &ClusterReport) {
    assert_eq!(refused(report, &Policy::default()), []);
}

/// Checks that only this gate refuses the upgrade, and that the refusal contains all of
/// `parts`. `acceptable` is whether an operator can accept the refusal.
#[track_caller]
fn assert_refused(report: &ClusterReport, gate: &str, parts: &[&str], acceptable: bool) {
    let refusals = refused(report, &Policy::default());
    let [Refusal { rule, message, .. }] = refusals.as_slice() else {
        panic!("not refused by {gate} alone: {refusals:#?}")
    };
    assert_eq!(*rule, gate, "{message}");
    for part in parts {
        assert!(message.contains(part), "{part} is not in: {message}");
    }
    assert_eq!(message.contains(&format!("--accept {gate}")), acceptable, "{message}");
    assert_eq!(refused(report, &accepting(&[gate])).is_empty(), acceptable, "{message}");
}

/// Applies `change` to a healthy cluster at 1.`minor`. Then checks that `gate` is the only gate
/// that refuses the upgrade, and that an operator cannot override the refusal with `--accept`.
#[track_caller]
fn refuses(minor: u16, gate: &str, parts: &[&str], change: fn(&mut ClusterReport)) {
    let mut report = cluster_at(minor);
    change(&mut report);
    assert_refused(&report, gate, parts, false);
}

/// Applies `change` to a healthy cluster at 1.`minor`. Then checks that `gate` is the only gate
/// that refuses the upgrade, and that an operator can override the refusal with `--accept`.
#[track_caller]
fn must_be_accepted(minor: u16, gate: &str, parts: &[&str], change: fn(&mut ClusterReport)) {
    let mut report = cluster_at(minor);
    change(&mut report);
    assert_refused(&report, gate, parts, true);
}

/// Checks the gates for upgrading a node with this role to the next minor version. Returns the name
/// of the first closed gate.
fn closed(report: &ClusterReport, role: Role, policy: &Policy) -> Option<&'static str> {
    let target = version(report.cluster.as_ref().unwrap().kubeadm_config_version.minor + 1);
    closed_before(role, &Situation::new(report, target), policy).map(|(gate, _)| gate)
}

fn flag(name: &str, file: &str) -> Setting {
    Setting { name: name.to_owned(), file: file.to_owned() }
}

fn set_arguments(report: &mut ClusterReport, arguments: &[(&str, &str, &str)]) {
    let argument = |(component, flag, value): &(&str, &str, &str)| ExtraArgument {
        component: (*component).to_owned(),
        flag: (*flag).to_owned(),
        value: (*value).to_owned(),
    };
    findings(report).extra_arguments = Ok(arguments.iter().map(argument).collect());
}

// Invariant: HOLD-2
#[test]
fn healthy_cluster_passes_every_gate_on_every_minor_version() {
    for minor in 19..=36 {
        let mut report = cluster_at(minor);
        report.run_etcd(match minor {
            ..21 => "3.4.13",
            21..34 => "3.5.26",
            34.. => "3.6.11",
        });
        assert_passes(&report);
    }
}

#[test]
fn every_gate_has_a_unique_name_and_a_description() {
    let names: BTreeSet<&str> = listed().map(|gate| gate.name).collect();
    assert_eq!(names.len(), listed().count());
    for Gate { name, about, .. } in listed() {
        assert!(
            name.bytes().all(|byte| byte.is_ascii_lowercase() || b"-0123456789".contains(&byte)),
            "{name}"
        );
        assert!(!about.is_empty() && !about.ends_with('.'), "{about}");
    }
    assert!(acceptable_names().all(|name| listed().any(|gate| gate.name == name)));
}

#[test]
#[should_panic(expected = "add the gate forgotten")]
fn gate_that_the_reference_lacks_cannot_refuse_a_plan() {
    Refusal::of(&Gate { name: "forgotten", check: GateCheck::Elsewhere, ..DOWNGRADE }, "no");
}

// Invariant: HOLD-2
#[test]
fn gate_stays_closed_if_the_facts_that_it_needs_are_unknown() {
    let mut report = cluster_at(34);
    for node in ["cp1", "cp2", "cp3", "w1", "w2"] {
        report.agent_mut(node).findings = NodeFindings::default();
        report.object_mut(node).container_runtime.clear();
    }
    *findings(&mut report) = ClusterFindings::default();
    let situation = Situation::new(&report, version(35));
    let unknown = all().filter(|gate| {
        gate.verdict(&situation, &Policy::default(), &mut Causes::new()).0 == Verdict::Unknown
    });
    let unknown: Vec<&str> = unknown.map(|gate| gate.name).collect();
    let expected = [
        "api-server-unready",
        "etcd-learner",
        "etcd-alarm",
        "etcd-version",
        "etcd-space",
        "system-pods",
        "kube-proxy-rolling",
        "certificate-expiring",
        "removed-kubelet-flag",
        "removed-feature-gate",
        "removed-argument",
        "removed-admission-plugin",
        "removed-api",
        "stored-objects",
        "cgroup-v1",
        "swap",
    ];
    assert_eq!(unknown, expected);
    assert!(!refused(&report, &Policy::default()).is_empty());
    assert_eq!(refused(&report, &accepting(&unknown)), [], "an operator can accept unknown facts");
}

// Invariant: HOLD-2
#[test]
fn gate_is_closed_if_it_cannot_be_checked() {
    const WHY: &str = "the API server does not answer";
    let mut report = cluster_at(30);
    report.report_mut().dns = Err(WHY.to_owned());
    assert_refused(&report, "coredns-unready", &["it is unknown", "CoreDNS", WHY], true);
    assert_eq!(closed(&report, Role::ControlPlane, &Policy::default()), Some("coredns-unready"));

    must_be_accepted(30, "drift", &["it is unknown", "cp2", WHY], |report| {
        report.agent_mut("cp2").drift = Err(WHY.to_owned());
    });

    let mut report = cluster_at(30);
    report.agent_mut("cp2").obstacles = Err(WHY.to_owned());
    assert_eq!(rules(&refused(&report, &Policy::default())), ["stray-manifest", "certificate-expired"]);

    // A control plane that cannot query etcd reports 0 members. The gates must not mistake this for
    // an external etcd.
    let mut report = cluster_at(30);
    let cluster = report.report_mut();
    (cluster.etcd_members, cluster.etcd_healthy_members) = (0, 0);
    cluster.findings.etcd = Err(WHY.to_owned());
    let found = refused(&report, &Policy::default());
    assert_eq!(rules(&found), ["quorum", "etcd-learner", "etcd-alarm", "etcd-version", "etcd-space"]);
    assert_eq!(closed(&report, Role::Worker, &Policy::default()), Some("quorum"));
    findings(&mut report).etcd = ClusterFindings::default().etcd;
    assert_refused(&report, "external-etcd", &[], true);
}

/// Plans an upgrade to the next minor version, and returns each refusal as `gate: message`.
fn refusal_messages(report: &ClusterReport, policy: &Policy) -> Vec<String> {
    refused(report, policy).iter().map(|one| format!("{}: {}", one.rule, one.message)).collect()
}

// Invariant: HOLD-2
#[test]
fn error_that_affects_several_gates_is_reported_once() {
    const WHY: &str = "/var/lib/kubelet/config.yaml: it is not YAML";
    let mut report = cluster_at(30);
    let findings = &mut report.agent_mut("w1").findings;
    (findings.kubelet, findings.edits) = (Err(WHY.to_owned()), Some(Err(WHY.to_owned())));
    let see = "Liftlock cannot run this check on w1. Note: The gate `removed-kubelet-flag` has the same \
         problem, and shows its cause. Hint: To continue anyway, use --accept";
    let expected = [
        format!("removed-kubelet-flag: it is unknown which flags the kubelet uses on w1. Cause: {WHY}. "),
        format!("removed-feature-gate: {see} removed-feature-gate"),
        format!("drift: {see} drift"),
    ];
    let found = refusal_messages(&report, &Policy::default());
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    assert!(found.iter().zip(&expected).all(|(found, expected)| found.starts_with(expected)), "{found:#?}");
    // Two gates are closed because of the same error. The operator accepts the first gate, so its
    // refusal is not shown. The refusal of the second gate must then explain the error.
    let found = refusal_messages(&report, &accepting(&["removed-kubelet-flag"]));
    assert!(found[0].contains(WHY) && found[1].contains("The gate `removed-feature-gate` has"), "{found:#?}");
}

// Invariant: NODE-6
#[test]
fn unreadable_kubelet_config_blocks_the_upgrade_with_a_single_error() {
    const WHY: &str = "/var/lib/kubelet/config.yaml: the file is UTF-16 text. Save it as UTF-8";
    let mut report = cluster_at(30);
    let agent = report.agent_mut("w1");
    agent.obstacles = Ok(vec![Obstacle { rule: "unreadable-file", message: WHY.to_owned() }]);
    (agent.findings.kubelet, agent.findings.edits) = (Err(WHY.to_owned()), Some(Err(WHY.to_owned())));
    assert_refused(
        &report,
        "unreadable-file",
        &["the agent on w1 cannot read a file that the upgrade overwrites", WHY],
        false,
    );
    assert_eq!(rules(&refused(&report, &accepting(&["drift"]))), ["unreadable-file"]);
    let (situation, mut causes) = (Situation::new(&report, version(31)), Causes::new());
    let mut verdict = |gate: &Gate| gate.verdict(&situation, &Policy::default(), &mut causes).0;
    assert_eq!(verdict(&manifests::UNREADABLE_FILE), Verdict::Refused);
    assert_eq!(verdict(&manifests::DRIFT), Verdict::Unknown);
    // If w1 already runs the target version, no upgrade overwrites the unreadable file. So the gate
    // passes.
    report.run(&["w1"], version(31));
    assert!(!rules(&refused(&report, &Policy::default())).contains(&"unreadable-file"));
}

#[test]
fn plan_is_refused_if_a_backup_would_not_fit_on_disk() {
    let parts = ["w1", "only 3 MiB are free", "`liftlock backups prune w1 --keep 1`"];
    refuses(30, "disk-space", &parts, |report| {
        let message = "800 MiB are needed on one file system, but only 3 MiB are free".to_owned();
        report.agent_mut("w1").obstacles = Ok(vec![Obstacle { rule: "disk-space", message }]);
    });
}

#[test]
fn invalid_manifest_is_explained_only_once_even_if_it_affects_several_gates() {
    let mut report = cluster_at(30);
    report.agent_mut("cp2").findings.api_server = Err("kube-apiserver.yaml is no pod".to_owned());
    let found = refusal_messages(&report, &Policy::default());
    assert!(found[0].starts_with("api-server-unready: ") && found[0].contains("is no pod"), "{found:#?}");
    let others = found[1..]
        .iter()
        .map(|found| found.split_once(". Hint: To continue anyway").unwrap().0)
        .collect::<Vec<_>>();
    let see = "Liftlock cannot run this check on cp2. Note: The gate `api-server-unready` has the same \
         problem, and shows its cause";
    assert_eq!(others, [format!("removed-api: {see}"), format!("kubelet-ahead: {see}")]);
}

#[test]
fn nodes_that_cannot_install_the_target_version_are_listed_in_one_refusal() {
    refuses(
        30,
        "version-not-offered",
        &["cp1's package", ". Note: The same applies to cp2, cp3, w1, w2"],
        |report| {
            for agent in report.nodes.values_mut().filter_map(|node| node.agent.as_mut()) {
                agent.offered.truncate(1);
            }
        },
    );
}

#[test]
fn error_for_an_unavailable_target_version_suggests_adding_a_repository() {
    let (mut report, mut target) = (cluster_at(30), version(31));
    target.patch = 9;
    let refusals = make_plan(&report, target, &Policy::default()).unwrap_err();
    let advice = "Add a repository that offers v1.31.9 on that node. Hint: Or choose";
    assert!(refusals[0].message.contains(advice), "{refusals:?}");
    report.agent_mut("w1").offered.truncate(1);
    assert_refused(&report, "version-not-offered", &["Add the repository of v1.31 on that node"], false);
}

// Invariant: HOLD-2
#[test]
fn removed_kubelet_flag_blocks_the_upgrade_even_if_the_operator_accepts_the_gate() {
    let mut report = cluster_at(23);
    report.kubelet_mut("w1").flags = vec![flag("--network-plugin", "/etc/default/kubelet")];
    report.agent_mut("w2").findings.kubelet = Err("permission denied".to_owned());
    let policy = accepting(&["removed-kubelet-flag", "removed-feature-gate"]);
    let situation = Situation::new(&report, version(24));
    let verdict = |gate: &Gate| gate.verdict(&situation, &policy, &mut Causes::new()).0;
    assert_eq!(verdict(&removed::KUBELET_FLAG), Verdict::Refused);
    assert_eq!(verdict(&removed::FEATURE_GATE), Verdict::Accepted);
    assert_eq!(verdict(&machines::SWAP), Verdict::Passed);
}

#[test]
fn refusal_names_the_node_and_its_problem() {
    let parts =
        ["w1", "The repositories offer no Kubernetes version", "the dnf of this node: it is version 5"];
    refuses(30, "version-not-offered", &parts, |report| {
        let agent = report.agent_mut("w1");
        agent.offered.clear();
        agent.errors = vec!["the dnf of this node: it is version 5".to_owned()];
    });
    refuses(30, "api-server-unready", &["cp2", "[-]etcd failed"], |report| {
        report.api_server_mut("cp2").unready = "[-]etcd failed".to_owned();
    });
    let parts = ["w1", "pki/ca.crt", "2026-12-24", "renews no CA"];
    must_be_accepted(30, "certificate-expiring", &parts, |report| {
        report.agent_mut("w1").findings.expiring = Ok(vec![ExpiringCertificate {
            path: "/etc/kubernetes/pki/ca.crt".to_owned(),
            ends: "2026-12-24".to_owned(),
            why: "kubeadm renews no CA".to_owned(),
        }]);
    });
    must_be_accepted(30, "system-pods", &["DaemonSet calico-node (4 of 5 ready)"], |report| {
        let (name, pods) = ("DaemonSet calico-node".to_owned(), Replicas { wanted: 5, ready: 4 });
        findings(report).unready_workloads = Ok(vec![Workload { name, pods, error: None }]);
    });
}

#[test]
fn gate_suggests_uncordoning_nodes_if_evicted_pods_have_nowhere_to_go() {
    let mut report = cluster_at(30);
    let gate = sequence::DRAIN_ONLY_NODE;
    report.object_mut("w1").unschedulable = true;
    assert_refused(&report, gate, &["w2 is the only node", "`kubectl uncordon w1`"], true);
    report.object_mut("w2").unschedulable = true;
    assert_refused(&report, gate, &["no node accepts pods", "w1, w2", "uncordon"], true);
    // A cluster without workers passes the gate, because all pods in such a cluster tolerate the
    // control plane taint.
    report.nodes.retain(|_, node| node.is_control_plane());
    assert_passes(&report);
}

#[test]
fn problems_with_etcd_close_the_etcd_gates() {
    refuses(30, "quorum", &["2 of 3", "no answer from cp3"], |report| {
        report.report_mut().etcd_healthy_members = 2;
        report.etcd_mut().members[2].version.clear();
    });
    refuses(30, "etcd-alarm", &["NOSPACE on cp2", "exec etcd-cp1 -- etcdctl --endpoints="], |report| {
        report.etcd_mut().alarms = vec!["NOSPACE on cp2".to_owned()];
    });
    // The suggested `etcdctl` command must run on cp2, because the learner cp1 does not support
    // every command.
    let parts =
        ["some etcd members are learners and have no vote: cp1", "exec etcd-cp2 -- etcdctl --endpoints="];
    refuses(30, "etcd-learner", &parts, |report| {
        report.etcd_mut().members[0].learner = true;
    });
    must_be_accepted(30, "etcd-space", &["cp3 (1800 MiB)", "2048 MiB", "80 %"], |report| {
        report.etcd_mut().members[2].db_bytes = 1800 << 20;
    });
    refuses(30, "etcd-version", &["3.5.12, 3.5.15, 3.5.9"], |report| {
        for (member, version) in report.etcd_mut().members.iter_mut().zip(["3.5.15", "3.5.12", "3.5.9"]) {
            version.clone_into(&mut member.version);
        }
    });
    // Before the upgrade to etcd 3.6, every member must run 3.5.26 or later.
    refuses(33, "etcd-version", &["v1.34", "cp1 (3.5.12)", "3.5.26"], |_| {});
    let mut report = cluster_at(33);
    report.run_etcd("3.5.26");
    assert_passes(&report);
    report.etcd_mut().members[2].version = "3.5.25".to_owned();
    assert_refused(&report, "etcd-version", &["cp3 (3.5.25)"], false);
}

#[test]
fn refusal_gives_advice_only_for_the_etcd_alarms_that_are_raised() {
    let advice = |alarms: &[&str]| {
        let mut report = cluster_at(30);
        report.etcd_mut().alarms = owned(alarms);
        assert_refused(&report, "etcd-alarm", alarms, false);
        let message = refused(&report, &Policy::default()).remove(0).message;
        ["liftlock etcd restore --node", "etcdctl compact"].map(|command| message.contains(command))
    };
    assert_eq!(advice(&["CORRUPT on cp1"]), [true, false]);
    assert_eq!(advice(&["NOSPACE on cp2"]), [false, true]);
    assert_eq!(advice(&["CORRUPT on cp1", "NOSPACE on cp2"]), [true, true]);
}

#[test]
fn etcd_with_fewer_than_three_members_causes_an_api_outage() {
    let set = |report: &mut ClusterReport, members| {
        let cluster = report.report_mut();
        (cluster.etcd_members, cluster.etcd_healthy_members) = (members, members);
    };
    let mut report = cluster_at(30);
    set(&mut report, 1);
    assert_refused(&report, sequence::API_OUTAGE, &["1 member"], true);
    set(&mut report, 2);
    assert_refused(&report, sequence::API_OUTAGE, &["loses its quorum whenever one stops"], true);
    set(&mut report, 3);
    assert_passes(&report);
}

#[test]
fn upgrade_of_the_only_control_plane_causes_an_api_outage_even_with_external_etcd() {
    let refusals = |control_planes| {
        let mut report = cluster(control_planes, 2, version(30));
        report.use_external_etcd();
        rules(&refused(&report, &accepting(&["external-etcd"])))
    };
    assert_eq!(refusals(1), [sequence::API_OUTAGE]);
    assert_eq!(refusals(2), [""; 0], "the other API server answers");
}

/// Old versions of kubeadm wait until a `CoreDNS` pod is ready. If none becomes ready, `kubeadm
/// upgrade` fails.
#[test]
fn operator_can_override_the_coredns_gate_with_kubeadm_1_31_but_not_with_1_20() {
    let down = |minor| {
        let mut report = cluster_at(minor);
        report.report_mut().dns = Ok(Some(Replicas { wanted: 2, ready: 0 }));
        report
    };
    let (new, old) = (down(30), down(19));
    assert_refused(&new, "coredns-unready", &["0 of 2 CoreDNS pods", "Services by name"], true);
    assert_refused(
        &old,
        "coredns-unready",
        &["0 of 2 CoreDNS pods", "hang silently until a CoreDNS pod is ready"],
        false,
    );
    // Once the operator accepts the gate, unready CoreDNS pods no longer block the `new` cluster.
    // They still block the `old` cluster, because the old kubeadm waits for CoreDNS.
    let accepted = accepting(&["coredns-unready"]);
    assert_eq!(closed(&new, Role::ControlPlane, &accepted), None);
    assert_eq!(closed(&new, Role::ControlPlane, &Policy::default()), Some("coredns-unready"));
    assert_eq!(closed(&old, Role::ControlPlane, &accepted), Some("coredns-unready"));
}

// Invariant: DRAIN-4
#[test]
fn no_worker_is_upgraded_during_a_rolling_update_of_kube_proxy() {
    let with = |ready, wanted| {
        let mut report = cluster_at(30);
        let (name, pods) = ("DaemonSet kube-proxy".to_owned(), Replicas { wanted, ready });
        findings(&mut report).unready_workloads =
            Ok(vec![Workload { name, pods, error: Some("no table".to_owned()) }]);
        report
    };
    let (few, strict) = (with(3, 5), Policy::default());
    let (gate, found) = closed_before(Role::Worker, &Situation::new(&few, version(31)), &strict).unwrap();
    assert_eq!(gate, "kube-proxy-rolling");
    assert!(found.contains("up to date on only 3 of 5 nodes. Cause: no table"), "{found}");
    assert_eq!(
        closed(&few, Role::ControlPlane, &strict),
        None,
        "control planes do not wait for kube-proxies"
    );
    assert_eq!(closed(&with(3, 11), Role::Worker, &strict), None);
    assert_eq!(closed(&few, Role::Worker, &accepting(&["kube-proxy-rolling"])), None);
}

// Invariant: DRAIN-4
#[test]
fn no_worker_is_upgraded_while_a_ready_kube_proxy_is_still_starting() {
    let (mut report, strict) = (cluster_at(30), Policy::default());
    findings(&mut report).starting_kube_proxies = vec!["cp2".to_owned()];
    let (gate, found) = closed_before(Role::Worker, &Situation::new(&report, version(31)), &strict).unwrap();
    assert_eq!(gate, "kube-proxy-rolling");
    assert!(found.contains("still starting on cp2"), "{found}");
    assert_eq!(closed(&report, Role::ControlPlane, &strict), None);
}

#[test]
fn gate_is_closed_if_all_control_planes_are_in_one_zone() {
    let mut report = cluster_at(30);
    for node in ["cp1", "cp2", "cp3"] {
        report.object_mut(node).zone = Some("a".to_owned());
    }
    assert_refused(&report, "one-zone", &["all 3 control planes", "zone a"], true);
    report.object_mut("cp3").zone = Some("b".to_owned());
    assert_passes(&report);
    report.object_mut("cp3").zone = None;
    assert_passes(&report);
}

#[test]
fn unsupported_kubelet_flag_blocks_the_upgrade_unless_kubeadm_removes_the_flag() {
    const KUBEADMS_FILE: &str = "/var/lib/kubelet/kubeadm-flags.env";
    let parts = ["w1", "--network-plugin in /etc/default/kubelet", "1.24"];
    refuses(23, "removed-kubelet-flag", &parts, |report| {
        report.kubelet_mut("w1").flags =
            vec![flag("--network-plugin", "/etc/default/kubelet"), flag("--v", "/etc/default/kubelet")];
    });

    let mut report = cluster_at(34);
    report.run_etcd("3.6.4");
    report.kubelet_mut("w1").flags = vec![flag("--pod-infra-container-image", KUBEADMS_FILE)];
    assert_passes(&report);
    report.kubelet_mut("w1").flags = vec![flag("--pod-infra-container-image", "/etc/default/kubelet")];
    assert_refused(&report, "removed-kubelet-flag", &["/etc/default/kubelet"], false);

    // This kubelet skips 1.35: it is upgraded from 1.34 directly to 1.36. The flag stays in
    // `kubeadm-flags.env`, because only kubeadm 1.35 removes it.
    refuses(35, "removed-kubelet-flag", &["w1", "kubeadm-flags.env", "1.35"], |report| {
        report.run_etcd("3.6.11");
        report.object_mut("w1").kubelet_version = Some(version(34));
        report.kubelet_mut("w1").flags = vec![flag("--pod-infra-container-image", KUBEADMS_FILE)];
    });

    let mut report = cluster_at(25);
    report.object_mut("w1").kubelet_version = Some(version(23));
    report.kubelet_mut("w1").flags = vec![flag("--network-plugin", "/etc/default/kubelet")];
    assert_eq!(rules(&refused(&report, &Policy::default())), ["kubelet-skew", "removed-kubelet-flag"]);
}

#[test]
fn upgrade_to_1_37_is_refused_if_the_cluster_uses_a_removed_kubelet_flag_or_api() {
    let parts = ["--containerd in ", "--boot-id-file in ", "--storage-driver-db in ", "1.37"];
    refuses(36, "removed-kubelet-flag", &parts, |report| {
        report.run_etcd("3.6.11");
        let names = ["--containerd", "--boot-id-file", "--storage-driver-db"];
        report.kubelet_mut("w1").flags = names.map(|name| flag(name, "/etc/default/kubelet")).into();
    });
    let parts = ["scheduling.k8s.io/v1alpha2/workloads (removed in 1.37)"];
    must_be_accepted(36, "removed-api", &parts, |report| {
        report.run_etcd("3.6.11");
        let api = "scheduling.k8s.io/v1alpha2/workloads".to_owned();
        report.api_server_mut("cp1").deprecated = vec![RequestedApi { api, removed_in: 0 }];
    });
}

#[test]
fn upgrade_is_refused_if_the_cluster_uses_a_setting_that_the_next_version_removes() {
    refuses(26, "removed-feature-gate", &["w2", "EphemeralContainers", "config.yaml", "1.27"], |report| {
        report.kubelet_mut("w2").feature_gates =
            vec![flag("EphemeralContainers", "/var/lib/kubelet/config.yaml")];
    });
    refuses(26, "removed-feature-gate", &["CSIMigration in kube-scheduler", "1.27"], |report| {
        let gates = "SeccompDefault=true, CSIMigration=false";
        set_arguments(report, &[("kube-scheduler", "--feature-gates", gates)]);
    });
    refuses(23, "removed-argument", &["--insecure-port in kube-apiserver", "1.24"], |report| {
        let insecure = |component| (component, "--insecure-port", "0");
        set_arguments(report, &[insecure("kube-apiserver"), insecure("kube-scheduler")]);
    });
    refuses(19, "removed-argument", &["settings.k8s.io in kube-apiserver", "1.20"], |report| {
        let versions = "api/all=true,settings.k8s.io/v1alpha1=true";
        set_arguments(report, &[("kube-apiserver", "--runtime-config", versions)]);
    });
    for flag in ["--enable-admission-plugins", "--disable-admission-plugins"] {
        let mut report = cluster_at(24);
        set_arguments(&mut report, &[("kube-apiserver", flag, "NodeRestriction,PodSecurityPolicy")]);
        assert_refused(&report, "removed-admission-plugin", &["PodSecurityPolicy", "1.25"], false);
    }
}

#[test]
fn error_for_an_invalid_api_server_flag_shows_the_allowed_values() {
    let mut report = cluster_at(19);
    set_arguments(
        &mut report,
        &[
            ("kube-apiserver", "--insecure-port", "8080"),
            ("kube-apiserver", "--port", "0"),
            ("kube-scheduler", "--port", "10251"),
        ],
    );
    let parts = ["--insecure-port=8080 in kube-apiserver", "1.20", "only 0"];
    assert_refused(&report, "removed-argument", &parts, false);
    assert!(!refused(&report, &Policy::default())[0].message.contains("--port="));
}

#[test]
fn operator_can_accept_the_use_of_a_removed_api_version() {
    let mut report = cluster_at(24);
    let asked = |api: &str, removed_in| RequestedApi { api: api.to_owned(), removed_in };
    report.api_server_mut("cp2").deprecated = vec![
        asked("batch/v1beta1/cronjobs", 25),
        asked("autoscaling/v2beta2/horizontalpodautoscalers", 26),
        asked("policy/v1beta1/poddisruptionbudgets", 0),
    ];
    let parts = ["cp2", "batch/v1beta1/cronjobs", "policy/v1beta1/poddisruptionbudgets"];
    assert_refused(&report, "removed-api", &parts, true);
    assert!(!refused(&report, &Policy::default())[0].message.contains("v2beta2"), "1.25 serves it");
}

#[test]
fn gate_is_closed_while_the_cluster_has_objects_of_a_removed_kind() {
    let mut report = cluster_at(24);
    let kind = "podsecuritypolicies.policy".to_owned();
    findings(&mut report).stored = Ok(vec![StoredKind { kind, objects: 1 }]);
    assert_refused(&report, "stored-objects", &["podsecuritypolicies.policy", "1.25"], true);
    report.report_mut().kubeadm_config_version = version(22);
    let situation = Situation::new(&report, version(23));
    assert_eq!(removed::STORED.findings(&situation, &Policy::default()), [], "1.23 serves it");
}

/// The upgrade to Kubernetes 1.31 is refused if the kubelet of a control plane reaches the API
/// server through a load balancer.
#[test]
fn upgrade_to_1_31_is_refused_if_a_control_plane_kubelet_connects_via_a_load_balancer() {
    let behind = |minor, node| {
        let mut report = cluster_at(minor);
        report.agent_mut(node).findings.kubelet_api_server = Ok("https://lb:6443".to_owned());
        report
    };
    let parts = ["cp2", "https://lb:6443", "https://cp2:6443", "127316"];
    assert_refused(&behind(30, "cp2"), "kubelet-ahead", &parts, true);
    assert_passes(&behind(29, "cp2"));
    // A worker's kubelet may connect through the load balancer. This is safe, because all API
    // servers are upgraded before the workers.
    assert_passes(&behind(30, "w1"));
}

#[test]
fn unknown_minor_version_is_refused_unless_the_operator_accepts_it() {
    must_be_accepted(38, "unknown-minor", &["v1.39", "Choose v1.37", "install a newer version"], |report| {
        report.run_etcd("3.7.1");
    });
    must_be_accepted(17, "unknown-minor", &["v1.18", "from 1.19", "CHANGELOG-1.18.md"], |_| {});
    assert_passes(&cluster_at(18));
    let refusals = refused(&cluster_at(37), &Policy::default());
    let partly = refusals.iter().find(|refusal| refusal.rule == "unknown-minor").unwrap();
    for part in ["v1.38", "v1.38.0-beta.0", "CHANGELOG-1.38.md", "cgroupDriver", "--accept unknown-minor"] {
        assert!(partly.message.contains(part), "{part} is not in: {}", partly.message);
    }
}

fn edit(file: &str, setting: &str, value: &str, fate: Fate, instead: &str) -> Edit {
    let [file, setting, value, instead] = [file, setting, value, instead].map(str::to_owned);
    Edit { file, setting, value, fate, instead, kept_from_minor: None }
}

// Invariant: ETCD-6
#[test]
fn loss_of_the_etcd_folder_cannot_be_accepted() {
    let mut report = cluster_at(30);
    report.agent_mut("cp2").findings.etcd_folder_refusal = Some("etcd is in /srv/etcd".to_owned());
    assert_refused(&report, "drift", &["cp2", "/srv/etcd"], false);
}

// Invariant: NODE-6
#[test]
fn manifest_edit_blocks_the_upgrade_only_if_the_edit_would_be_lost() {
    let edit = |fate, instead: &str| {
        let file = "/etc/kubernetes/manifests/kube-apiserver.yaml";
        edit(file, "--authorization-mode", "Node,Webhook,RBAC", fate, instead)
    };
    let mut report = cluster_at(30);
    // The agent reports `drift` in addition to `edits`, because older coordinators do not know the
    // field `edits`.
    report.agent_mut("cp2").drift = Ok(vec![Drift { path: "x".to_owned(), lines: Vec::new() }]);
    let edits = vec![edit(Fate::Kept, ""), edit(Fate::Replaced, "Node,RBAC")];
    report.agent_mut("cp2").findings.edits = Some(Ok(edits));
    assert_passes(&report);
    report.agent_mut("cp2").findings.edits = Some(Ok(vec![edit(Fate::Lost, "Node,RBAC")]));
    let parts = ["cp2", "--authorization-mode=Node,Webhook,RBAC", "would become Node,RBAC", "kubeadm-config"];
    assert_refused(&report, "drift", &parts, true);
    report.agent_mut("cp2").findings.edits = None;
    assert_refused(&report, "drift", &["cp2", "the upgrade would undo edits of the manifests"], true);
}

#[test]
fn kubelets_must_not_pass_the_version_that_the_api_servers_emulate() {
    let mut report = cluster_at(32);
    for pin in ["1.32", "other=1.40,kube=1.31"] {
        set_arguments(&mut report, &[("kube-apiserver", "--emulated-version", pin)]);
        assert_refused(&report, "emulated-version", &["kubelets of v1.33", "kubeadm-config"], false);
    }
    set_arguments(&mut report, &[("kube-apiserver", "--emulated-version", "1.33")]);
    assert_passes(&report);
}

#[test]
fn swap_that_a_reboot_would_turn_on_refuses_only_a_plan_that_may_reboot() {
    let mut report = cluster_at(32);
    report.agent_mut("w1").findings.swap_at_boot = vec!["/swap.img".to_owned()];
    assert_passes(&report);
    let rebooting = Policy { reboot: RebootPolicy::IfNeeded, ..Policy::default() };
    for node in ["cp1", "cp2", "cp3", "w1", "w2"] {
        report.agent_mut(node).findings.needs_reboot = Some(Ok(true));
    }
    let refusals = refused(&report, &rebooting);
    assert_eq!(rules(&refusals), ["swap-at-boot"]);
    assert!(refusals[0].message.contains("/swap.img"), "{refusals:?}");
    report.kubelet_mut("w1").fails_on_swap = false;
    assert_eq!(refused(&report, &rebooting), []);
}

// Invariant: NODE-6
#[test]
fn kubelet_setting_needs_consent_if_it_is_a_nodes_own_but_not_if_the_config_map_has_changed() {
    let mut report = cluster_at(32);
    let replaced = edit("/var/lib/kubelet/config.yaml", "maxPods", "250", Fate::Replaced, "110");
    for node in ["cp1", "cp2", "cp3", "w1", "w2"] {
        report.agent_mut(node).findings.edits = Some(Ok(vec![replaced.clone()]));
    }
    assert_passes(&report);
    for node in ["cp1", "cp2", "cp3", "w2"] {
        report.agent_mut(node).findings.edits = Some(Ok(Vec::new()));
    }
    assert_refused(&report, "drift", &["w1", "maxPods=250 would become 110", "kubelet-config"], true);
}

#[test]
fn edit_of_kube_proxy_is_reported_only_once_for_three_control_planes() {
    let parts = ["env[HTTPS_PROXY]=http://proxy:3128", "would be removed", "add-on"];
    must_be_accepted(30, "drift", &parts, |report| {
        let file = "DaemonSet kube-system/kube-proxy";
        for name in ["cp1", "cp2", "cp3"] {
            let edit = edit(file, "env[HTTPS_PROXY]", "http://proxy:3128", Fate::Lost, "");
            report.agent_mut(name).findings.edits = Some(Ok(vec![edit]));
        }
    });
}

#[test]
fn edit_of_kube_proxy_is_kept_only_by_a_kubeadm_that_can_patch_it() {
    let mut report = cluster_at(36);
    let lost = edit("DaemonSet kube-system/kube-proxy", "priorityClassName", "own", Fate::Lost, "usual");
    report.agent_mut("cp1").findings.edits = Some(Ok(vec![Edit { kept_from_minor: Some(37), ..lost }]));
    let is_closed = |target| {
        !super::manifests::DRIFT.findings(&Situation::new(&report, target), &Policy::default()).is_empty()
    };
    assert!(is_closed("v1.36.99".parse().unwrap()));
    assert!(!is_closed(version(37)));
}

#[test]
fn removed_admission_plugin_blocks_the_upgrade_unless_kubeadm_drops_it() {
    let mut report = cluster_at(29);
    let mut set = |fate| {
        let file = "/etc/kubernetes/manifests/kube-apiserver.yaml";
        let edit = edit(file, "--enable-admission-plugins", "SecurityContextDeny", fate, "");
        report.agent_mut("cp2").findings.edits = Some(Ok(vec![edit]));
        report.clone()
    };
    assert_passes(&set(Fate::Replaced));
    let parts = ["the static pod manifests", "SecurityContextDeny in kube-apiserver"];
    assert_refused(&set(Fate::Kept), "removed-admission-plugin", &parts, false);
}

#[test]
fn only_health_gates_are_rechecked_before_each_node_is_upgraded() {
    let mut report = cluster_at(30);
    let closed = |report: &ClusterReport| closed(report, Role::Worker, &Policy::default());
    assert_eq!(closed(&report), None);
    report.kubelet_mut("w1").flags = vec![flag("--iptables-drop-bit", "/etc/default/kubelet")];
    report.agent_mut("w1").drift = Ok(vec![Drift { path: "x".to_owned(), lines: Vec::new() }]);
    let message = "a second one".to_owned();
    report.agent_mut("w1").obstacles = Ok(vec![Obstacle { rule: "stray-manifest", message }]);
    assert_eq!(closed(&report), None, "these gates are checked only before the start");
    report.report_mut().dns = Ok(Some(Replicas { wanted: 2, ready: 0 }));
    assert_eq!(closed(&report), Some("coredns-unready"));
    report.api_server_mut("cp3").unready = "no".to_owned();
    assert_eq!(closed(&report), Some("api-server-unready"));
    report.object_mut("w2").ready = false;
    assert_eq!(closed(&report), Some("node-not-ready"));
}

#[test]
fn upgrade_is_refused_if_the_kubeadm_health_check_job_cannot_run() {
    let mut report = cluster_at(30);
    let why = "admission webhook \"images.example\" denied the request: registry.k8s.io is not allowed";
    let refused_job = Admission { job_refused: why.to_owned(), ..Admission::default() };
    findings(&mut report).admission = Some(Ok(refused_job));
    assert_refused(&report, "kubeadm-job", &[why, "--ignore-preflight-errors CreateJob"], false);
    findings(&mut report).admission = Some(Ok(Admission { job_without_node: true, ..Admission::default() }));
    assert_refused(&report, "kubeadm-job", &["no node can run this Job"], false);
    for check in ["CreateJob", "createjob", "ALL"] {
        let policy = Policy { ignore_preflight_errors: owned(&[check]), ..Policy::default() };
        assert_eq!(refused(&report, &policy), [], "{check}");
    }
    findings(&mut report).admission = Some(Err("the API server does not answer".to_owned()));
    assert_eq!(refused(&report, &Policy::default()).len(), 2, "both gates need this report");
    findings(&mut report).admission = None;
    assert_eq!(refused(&report, &Policy::default()), [], "an older agent does not check this");
}

#[test]
fn upgrade_is_refused_if_a_required_webhook_runs_on_only_one_node() {
    let on = |node: &str| {
        let mut report = cluster_at(30);
        let [name, service, node] = ["guard.example", "guard/guard", node].map(str::to_owned);
        let lone_webhooks = vec![LoneWebhook { name, service, node }];
        findings(&mut report).admission = Some(Ok(Admission { lone_webhooks, ..Admission::default() }));
        report
    };
    let parts = ["guard.example", "guard/guard", "on w1", "namespaceSelector"];
    assert_refused(&on("w1"), "lone-webhook", &parts, true);
    assert_passes(&on("elsewhere"));
}

#[test]
fn failed_refresh_and_conflicting_kubelet_state_close_their_gates() {
    fn report_obstacle(report: &mut ClusterReport, rule: &'static str) {
        report.agent_mut("w1").obstacles = Ok(vec![Obstacle { rule, message: "the cause".to_owned() }]);
    }
    refuses(30, "package-lists", &["w1", "the cause"], |report| report_obstacle(report, "package-lists"));
    must_be_accepted(30, "kubelet-state", &["w1", "the cause"], |report| {
        report_obstacle(report, "kubelet-state");
    });
}

#[test]
fn refusal_shows_why_the_repository_of_the_target_cannot_be_read() {
    refuses(30, "version-not-offered", &["w1", "Cause: 403 Forbidden"], |report| {
        let agent = report.agent_mut("w1");
        agent.offered.truncate(1);
        agent.findings.next_repository_unread = Some("403 Forbidden".to_owned());
    });
}

#[test]
fn add_on_of_another_tool_is_refused_only_if_kubeadm_cannot_skip_it() {
    fn of_helm(report: &mut ClusterReport) {
        let owner = edit("Deployment kube-system/coredns", "owner", "Helm", Fate::LeftAlone, "");
        report.agent_mut("cp1").findings.edits = Some(Ok(vec![owner]));
    }
    must_be_accepted(30, "drift", &["coredns", "Helm"], of_helm);
    must_be_accepted(31, "drift", &["a rollback"], of_helm);
    must_be_accepted(32, "drift", &["cp2", "upgrade-agents"], of_helm);
    let mut report = cluster_at(32);
    of_helm(&mut report);
    for name in ["cp2", "cp3"] {
        report.agent_mut(name).findings.edits = report.agent_mut("cp1").findings.edits.clone();
    }
    assert_passes(&report);
}

#[test]
fn external_etcd_must_be_healthy_and_readable() {
    let gate = "external-etcd";
    must_be_accepted(32, gate, &["do not answer: cp2", "snapshot yourself"], |report| {
        report.use_readable_external_etcd().members[1].version.clear();
        assert_eq!(closed(report, Role::Worker, &Policy::default()), Some("external-etcd"));
    });
    must_be_accepted(32, gate, &["NOSPACE on cp1"], |report| {
        report.use_readable_external_etcd().alarms.push("NOSPACE on cp1".to_owned());
    });
    must_be_accepted(32, gate, &["bad certificate"], |report| {
        report.use_readable_external_etcd();
        findings(report).external_etcd = Err("bad certificate".to_owned());
    });
    must_be_accepted(32, gate, &["on cp3: no route"], |report| {
        report.use_readable_external_etcd();
        report.agent_mut("cp3").findings.external_etcd_unread = Some("no route".to_owned());
    });
}

#[test]
fn locked_kubelet_refuses_an_upgrade() {
    must_be_accepted(32, "package-locked", &["on w1 keeps kubelet"], |report| {
        report.agent_mut("w1").findings.locked_packages = owned(&["containerd", "kubelet"]);
    });
}
