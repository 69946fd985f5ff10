use std::collections::BTreeMap;

use liftlock_proto::argv;
use liftlock_proto::blocked::{NodePolicy, OnBlocked};
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;
use liftlock_proto::workers::{Pool, Workers};

use super::*;
use crate::cluster::{Drift, Obstacle, Replicas};
use crate::fixtures::{accepting, cluster, name, order, owned, rules, version};
use crate::plan::blocked;
use crate::plan::sequence::{API_OUTAGE, DRAIN_ONLY_NODE};

const FROM: KubernetesVersion = KubernetesVersion::new(1, 19, 7);
const TO: KubernetesVersion = KubernetesVersion::new(1, 20, 2);

/// A function that adds a problem to the report of a healthy cluster.
type Change = fn(&mut ClusterReport);

/// A healthy cluster, before its upgrade to [`TO`].
fn report(control_planes: u32, workers: u32) -> ClusterReport {
    cluster(control_planes, workers, FROM)
}

/// The plan under the default policy.
fn made(report: &ClusterReport) -> Plan {
    make_plan(report, TO, &Policy::default()).unwrap()
}

fn refused(report: &ClusterReport, target: KubernetesVersion) -> Vec<&'static str> {
    rules(&make_plan(report, target, &Policy::default()).err().unwrap_or_default())
}

fn roles(plan: &Plan) -> Vec<(&str, Role)> {
    plan.nodes.iter().map(|node| (node.name.as_str(), node.role)).collect()
}

/// The plan upgrades all control planes before the workers, and only the first control plane runs
/// `kubeadm upgrade apply`.
#[test]
fn only_the_first_control_plane_runs_kubeadm_upgrade_apply() {
    let plan = made(&report(3, 2));
    let [first, other, worker] = [Role::FirstControlPlane, Role::ControlPlane, Role::Worker];
    let expected = [("cp1", first), ("cp2", other), ("cp3", other), ("w1", worker), ("w2", worker)];
    assert_eq!(roles(&plan), expected);
    let steps = plan.nodes.iter().flat_map(|node| &node.steps);
    assert_eq!(steps.filter(|step| step.name() == "kubeadm-upgrade-apply").count(), 1);
}

// Invariant: BACKUP-1
#[test]
fn plan_backs_up_each_node_before_changing_it() {
    for node in made(&report(3, 2)).nodes {
        let at = |wanted: &str| node.steps.iter().position(|step| step.name() == wanted).unwrap();
        assert!(at("back-up-node") < at("install-kubeadm"), "{}", node.name);
        if node.role.is_control_plane() {
            assert!(at("etcd-quorum-gate") < at("etcd-snapshot"), "{}", node.name);
            assert!(at("etcd-snapshot") < at("install-kubeadm"), "{}", node.name);
        }
    }
}

#[test]
fn each_control_plane_first_backs_up_an_external_etcd() {
    let mut report = report(3, 2);
    report.use_readable_external_etcd();
    let plan = made(&report);
    let first: Vec<_> = plan.nodes.iter().map(|node| node.steps[0].name()).collect();
    assert_eq!(first, [&["external-etcd-snapshot"; 3][..], &["back-up-node"; 2]].concat());
    assert!(crate::plan::sequence::is_for_external_etcd(&plan));
}

#[test]
fn accepted_external_etcd_is_neither_checked_nor_backed_up() {
    let mut report = report(3, 2);
    report.use_readable_external_etcd();
    let plan = make_plan(&report, TO, &accepting(&["external-etcd"])).unwrap();
    for node in &plan.nodes {
        assert_eq!(node.steps[0].name(), "back-up-node", "{}", node.name);
        assert!(node.steps.iter().all(|step| !step.name().starts_with("etcd-")), "{}", node.name);
    }
}

#[test]
fn hash_of_a_plan_depends_on_the_cluster_and_the_policy() {
    let mut plan = made(&report(3, 2));
    assert_eq!(plan, made(&report(3, 2)));
    let other = Policy { delete_unmanaged_pods: true, ..Policy::default() };
    assert_ne!(plan.hash, make_plan(&report(3, 2), TO, &other).unwrap().hash);
    assert!(is_sealed(&plan));
    plan.nodes.swap(0, 4);
    assert!(!is_sealed(&plan));
}

#[test]
fn planner_refuses_invalid_target_versions() {
    let report = report(3, 2);
    assert_eq!(refused(&report, version(21)), ["skipped-minor"]);
    assert_eq!(refused(&report, KubernetesVersion::new(1, 19, 6)), ["downgrade"]);
    assert!(refused(&report, KubernetesVersion::new(1, 20, 9)).contains(&"version-not-offered"));
}

#[test]
fn each_kind_of_cluster_problem_causes_exactly_one_refusal() {
    let breaks: [(&str, Change); 8] = [
        ("no-control-plane", |report| report.cluster = None),
        ("node-without-agent", |report| report.node_mut("w2").agent = None),
        ("agent-not-connected", |report| report.agent_mut("w2").connected = false),
        ("agent-without-node", |report| report.node_mut("w2").object = None),
        ("kubelet-skew", |report| {
            report.object_mut("w1").kubelet_version = Some(KubernetesVersion::new(1, 20, 3));
        }),
        ("kubelet-skew", |report| report.object_mut("w1").kubelet_version = Some(version(17))),
        ("node-not-ready", |report| report.object_mut("w1").ready = false),
        ("quorum", |report| report.report_mut().etcd_healthy_members = 2),
    ];
    for (rule, break_it) in breaks {
        let mut report = report(3, 3);
        break_it(&mut report);
        assert_eq!(refused(&report, TO), [rule]);
    }
}

#[test]
fn windows_worker_is_left_out_of_the_plan() {
    let mut report = report(3, 2);
    report.node_mut("w2").agent = None;
    let labels = [("kubernetes.io/os".to_owned(), "windows".to_owned())];
    report.object_mut("w2").labels = Some(std::sync::Arc::new(labels.into()));
    assert_eq!(refused(&report, TO), [DRAIN_ONLY_NODE], "pods of w1 cannot run on Windows");
    let plan = make_plan(&report, TO, &accepting(&[DRAIN_ONLY_NODE])).unwrap();
    assert_eq!(order(&plan), ["cp1", "cp2", "cp3", "w1"]);
    assert_eq!(report.raised_by_hand().map(NodeName::as_str).collect::<Vec<_>>(), ["w2"]);
    report.object_mut("w2").kubelet_version = Some(version(17));
    assert!(refused(&report, TO).contains(&"kubelet-skew"), "a Windows kubelet can also be too old");
}

/// Upgrading a small cluster has two risks. First, the Kubernetes API may become unavailable.
/// Second, the upgrade may drain the only node that runs workloads.
#[test]
fn operator_must_accept_the_risks_of_upgrading_a_small_cluster() {
    assert_eq!(refused(&report(1, 1), TO), [API_OUTAGE, DRAIN_ONLY_NODE]);
    assert_eq!(refused(&report(2, 2), TO), [API_OUTAGE]);
    assert!(make_plan(&report(1, 1), TO, &accepting(&[API_OUTAGE, DRAIN_ONLY_NODE])).is_ok());
    let mut workers = report(1, 2);
    workers.run(&["cp1"], TO);
    assert_eq!(refused(&workers, TO), [""; 0], "an upgrade of workers causes no outage");
}

#[test]
fn invalid_names_of_gates_and_preflight_checks_are_refused() {
    let refused = |policy: &Policy| make_plan(&report(3, 2), TO, policy).unwrap_err()[0].rule;
    assert_eq!(refused(&accepting(&["downgrade"])), "unknown-consent");
    let misspelled = make_plan(&report(3, 2), TO, &accepting(&["Drift", "Drfit"])).unwrap_err();
    let [Refusal { message, .. }] = &misspelled[..] else { panic!("{misspelled:?}") };
    assert_eq!(message, "\"Drfit\" is not a gate that can be accepted: did you mean drift?");
    let ignore_preflight_errors = owned(&["all,--force"]);
    assert_eq!(refused(&Policy { ignore_preflight_errors, ..Policy::default() }), "preflight-name");
}

#[test]
fn nodes_that_run_the_target_version_are_left_out_of_the_plan() {
    let mut report = report(3, 2);
    report.run(&["cp1"], TO);
    let plan = made(&report);
    assert_eq!(plan.from_version, FROM);
    assert_eq!((plan.nodes.len(), roles(&plan)[0]), (4, ("cp2", Role::ControlPlane)));
    for control_planes in [3, 1] {
        assert_eq!(refused(&cluster(control_planes, 2, TO), TO), ["nothing-to-do"]);
    }
}

/// If some but not all `CoreDNS` pods are ready, the operator can start the upgrade with `--accept
/// coredns-degraded`.
#[test]
fn upgrade_with_an_old_kubeadm_is_refused_if_no_coredns_pod_is_ready() {
    let with = |dns| {
        let mut report = report(3, 2);
        report.report_mut().dns = Ok(dns);
        report
    };
    let counted = |wanted, ready| with(Some(Replicas { wanted, ready }));
    for none_ready in [counted(2, 0), counted(0, 0)] {
        assert_eq!(refused(&none_ready, TO), ["coredns-unready"]);
    }
    assert_eq!(refused(&counted(2, 1), TO), ["coredns-degraded"]);
    let policy = accepting(&["coredns-degraded"]);
    assert!(make_plan(&counted(2, 1), TO, &policy).is_ok());
    assert!(make_plan(&counted(2, 0), TO, &policy).is_err(), "kubeadm would still wait for a pod");
    assert_eq!(refused(&with(None), TO), [""; 0], "the cluster uses another DNS server");
}

#[test]
fn plan_is_refused_and_shows_the_changed_lines_if_a_manifest_was_edited() {
    let mut report = report(3, 2);
    let lines = (0..9).map(|n| format!("-    - --edited={n}")).collect();
    let path = "/etc/kubernetes/manifests/kube-apiserver.yaml".to_owned();
    report.agent_mut("cp2").drift = Ok(vec![Drift { path, lines }]);
    let refusals = make_plan(&report, TO, &Policy::default()).unwrap_err();
    let [Refusal { rule: "drift", message, acceptable: true, .. }] = &refusals[..] else {
        panic!("{refusals:?}")
    };
    for part in ["cp2", "kube-apiserver.yaml", "--edited=0", "…", "--accept drift"] {
        assert!(message.contains(part), "{message}");
    }
    assert!(make_plan(&report, TO, &accepting(&["drift"])).is_ok());
}

#[test]
fn node_problem_is_reported_even_without_facts_about_the_cluster() {
    let mut report = report(3, 2);
    let message = "certificates have expired".to_owned();
    report.agent_mut("cp2").obstacles = Ok(vec![Obstacle { rule: "certificate-expired", message }]);
    assert_eq!(refused(&report, TO), ["certificate-expired"]);
    report.cluster = None;
    assert_eq!(refused(&report, TO), ["certificate-expired", "no-control-plane"]);
}

#[test]
fn plan_refusal_shows_why_an_agent_cannot_reach_the_api_server() {
    let mut report = report(3, 2);
    report.cluster = None;
    let why = "cannot list the Nodes (https://10.0.0.1:6443): no answer within 15s";
    report.agent_mut("cp1").errors = owned(&[why]);
    let message =
        |report: &ClusterReport| make_plan(report, TO, &Policy::default()).unwrap_err().remove(0).message;
    let hangs = message(&report);
    assert!(hangs.contains("cp1's agent is connected") && hangs.contains(why), "{hangs}");
    assert!(!hangs.contains("start liftlock-agent"), "{hangs}");
    for node in ["cp1", "cp2", "cp3"] {
        report.agent_mut(node).connected = false;
    }
    assert!(message(&report).contains("start liftlock-agent on the control planes"));
}

// Invariant: HOST-6
#[test]
fn redeploy_is_refused_if_a_node_has_no_redeploy_command() {
    let policy = Policy { redeploy: true, ..accepting(&[API_OUTAGE]) };
    let command = owned(&["/usr/local/sbin/replace-system"]);
    let mut report = report(1, 2);
    for node in ["cp1", "w1", "w2"] {
        report.agent_mut(node).redeploy = Some(Redeploy { command: command.clone(), refusal: None });
    }
    for node in make_plan(&report, TO, &policy).unwrap().nodes {
        let names: Vec<&str> = node.steps.iter().map(Step::name).collect();
        let at = |name: &str| names.iter().position(|step| *step == name);
        assert_eq!(at("install-kubelet"), None);
        assert!(at("drain") < at("redeploy") && at("redeploy") < at("restart-kubelet"), "{names:?}");
        let mut commands = node.steps.iter().flat_map(|step| argv::commands(step, &node.packages));
        assert!(commands.any(|planned| planned == command), "the plan contains the command");
    }
    let without = make_plan(&report, TO, &accepting(&[API_OUTAGE])).unwrap();
    assert!(without.nodes.iter().flat_map(|node| &node.steps).all(|step| step.name() != "redeploy"));

    report.agent_mut("w1").redeploy = None;
    let refusal = Some("the store is missing".to_owned());
    report.agent_mut("w2").redeploy = Some(Redeploy { command, refusal });
    let refusals = make_plan(&report, TO, &policy).unwrap_err();
    assert_eq!(rules(&refusals), ["redeploy-not-configured", "redeploy-refused"]);
    assert!(refusals.iter().all(|refusal| !refusal.acceptable), "{refusals:?}");
    assert!(refusals[0].message.contains("w1") && refusals[1].message.contains("the store is missing"));
}

/// For each node, what happens if its drain is blocked.
fn on_blocked_settings(plan: &Plan) -> Vec<(&str, OnBlocked)> {
    plan.nodes.iter().map(|node| (node.name.as_str(), blocked::on_blocked_of(node))).collect()
}

fn for_node(name: &str, on_blocked: OnBlocked) -> NodePolicy {
    NodePolicy { name: name.to_owned(), on_blocked }
}

// Invariant: DRAIN-2, DRAIN-3
#[test]
fn most_specific_setting_for_blocked_drains_wins() {
    let mut report = report(1, 3);
    for (worker, annotation) in [("w1", "skip"), ("w2", "force")] {
        report.object_mut(worker).on_blocked = Some(annotation.to_owned());
    }
    let workers = Workers { nodes: vec![for_node("w2", OnBlocked::Pause)], ..Workers::default() };
    let policy = Policy { on_blocked: OnBlocked::Force, workers, ..accepting(&[API_OUTAGE]) };
    let plan = make_plan(&report, TO, &policy).unwrap();
    let expected = [
        ("cp1", OnBlocked::Pause),
        ("w1", OnBlocked::Skip),
        ("w2", OnBlocked::Pause),
        ("w3", OnBlocked::Force),
    ];
    assert_eq!(on_blocked_settings(&plan), expected);
    assert!(plan.pools.is_empty(), "a setting for one worker creates no pools");
}

// Invariant: DRAIN-3
#[test]
fn pool_overrides_the_global_setting_for_blocked_drains() {
    let mut report = report(1, 4);
    for worker in ["w1", "w2", "w3"] {
        let labels = BTreeMap::from([("kind".to_owned(), "gpu".to_owned())]);
        report.object_mut(worker).labels = Some(labels.into());
    }
    report.object_mut("w1").on_blocked = Some("pause".to_owned());
    let gpu = Pool {
        name: "gpu".to_owned(),
        selector: "kind=gpu".to_owned(),
        max_unavailable: None,
        canary: None,
        pause_after: false,
        on_blocked: Some(OnBlocked::Skip),
    };
    let nodes = vec![for_node("w2", OnBlocked::Force)];
    let workers = Workers { pools: vec![gpu], nodes, ..Workers::default() };
    let policy = Policy { on_blocked: OnBlocked::Force, workers, ..accepting(&[API_OUTAGE]) };
    let plan = make_plan(&report, TO, &policy).unwrap();
    let expected = [
        ("cp1", OnBlocked::Pause),
        ("w1", OnBlocked::Pause),
        ("w2", OnBlocked::Force),
        ("w3", OnBlocked::Skip),
        ("w4", OnBlocked::Force),
    ];
    assert_eq!(on_blocked_settings(&plan), expected);
    let pools: Vec<_> = plan.pools.iter().map(|pool| (pool.name.as_str(), pool.on_blocked)).collect();
    assert_eq!(pools, [("gpu", Some(OnBlocked::Skip)), ("others", None)]);
}

#[test]
fn invalid_settings_for_blocked_drains_are_refused() {
    let mut report = report(1, 2);
    report.object_mut("w2").on_blocked = Some("never".to_owned());
    let nodes = ["w1", "w1", "cp1", "w9"].map(|node| for_node(node, OnBlocked::Skip)).to_vec();
    let workers = Workers { nodes, ..Workers::default() };
    let refusals = make_plan(&report, TO, &Policy { workers, ..accepting(&[API_OUTAGE]) }).unwrap_err();
    let expected = [
        "w1, which is listed twice",
        "cp1, which is a control plane",
        "w9, which is not a node",
        "\"never\" is not one of",
    ];
    assert_eq!(refusals.len(), expected.len(), "{refusals:?}");
    for (refusal, expected) in refusals.iter().zip(expected) {
        assert!(refusal.message.contains(expected), "{refusal:?}");
    }
}

// Invariant: PKG-1
#[test]
fn package_repository_is_switched_before_packages_are_installed() {
    let policy = accepting(&[API_OUTAGE]);
    let mut report = report(1, 2);
    let usual = make_plan(&report, TO, &policy).unwrap();
    report.agent_mut("w2").packages.split_by_minor = true;
    let split = make_plan(&report, TO, &policy).unwrap();
    assert_ne!(split.hash, usual.hash);
    for (planned, before) in split.nodes.iter().zip(&usual.nodes) {
        let mut expected = before.clone();
        if planned.name == name("w2") {
            expected.packages.split_by_minor = true;
            let first = expected.steps.iter().position(|step| step.name() == "install-kubeadm").unwrap();
            expected.steps.insert(first, Step::SwitchRepository { version: TO });
        }
        assert_eq!(*planned, expected);
    }
}

#[test]
fn default_settings_are_left_out_of_the_json_of_a_plan() {
    let json = serde_json::to_string(&made(&report(3, 2))).unwrap();
    for absent in ["onBlocked", "\"nodes\":[]", "\"packages\":"] {
        assert!(!json.contains(absent), "{absent}: {json}");
    }
}
