use liftlock_proto::plan::PlanKind;

use super::*;
use crate::cluster::{DISK_SPACE, EtcdMember, Obstacle};
use crate::fixtures::{cluster_at, name, owned, version};
use crate::plan::catalogue::OPEN;
use crate::plan::limits;
use crate::plan::path::{Path, make_path};
use crate::plan::planning::{is_sealed, make_plan};

/// A change to the cluster that prevents the replacement of a node.
type Change = fn(&mut ClusterReport);

/// Three control planes, two workers, and a machine n1 that has not joined.
fn report() -> ClusterReport {
    report_at(30)
}

fn report_at(minor: u16) -> ClusterReport {
    let mut report = cluster_at(minor);
    report.add_machine("n1");
    report
}

/// Changes the report as if a node's machine had been switched off.
fn dead(report: &mut ClusterReport, node: &str) {
    report.agent_mut(node).connected = false;
    report.object_mut(node).ready = false;
    if node.starts_with("cp") {
        report.report_mut().etcd_healthy_members -= 1;
        let members = &mut report.etcd_mut().members;
        members.iter_mut().find(|member| member.name == node).unwrap().version.clear();
    }
}

fn policy(old: &str, accepted: &[&str]) -> Policy {
    let kind = PlanKind::Replacement(Replacement { old: name(old), with: name("n1") });
    Policy { kind, accepted: owned(accepted), ..Policy::default() }
}

fn planned(report: &ClusterReport, policy: &Policy) -> Result<Plan, Vec<Refusal>> {
    plan(report, version(30), policy.kind.replacement().unwrap(), policy)
}

fn rules(report: &ClusterReport, policy: &Policy) -> Vec<&'static str> {
    crate::fixtures::rules(&planned(report, policy).err().unwrap_or_default())
}

/// Returns why the node at index `at` of the plan must wait, or `None` if it need not wait.
fn closed(report: &ClusterReport, plan: &Plan, at: usize) -> Option<String> {
    closed_before(report, plan, &plan.nodes[at], &Membership::of(plan).unwrap())
}

/// Lists the steps in `plan` that are needed to add or remove a node. Each entry names the node and
/// the step, such as `n1: kubeadm-join`.
fn changes(plan: &Plan) -> Vec<String> {
    let all = plan.nodes.iter().flat_map(|node| node.steps.iter().map(move |step| (node, step)));
    let changes =
        ["kubeadm-join", "drain", "kubeadm-reset", "remove-etcd-member", "delete-node", "etcd-snapshot"];
    all.filter(|(_, step)| changes.contains(&step.name()))
        .map(|(node, step)| format!("{}: {}", node.name, step.name()))
        .collect()
}

#[test]
fn full_disk_of_the_old_node_is_named_but_does_not_prevent_its_replacement() {
    let mut report = report();
    let full = Obstacle { rule: DISK_SPACE, message: "/ has 1 MiB free".to_owned() };
    report.agent_mut("cp3").obstacles = Ok(vec![full]);
    let notes = |old| {
        let first = planned(&report, &policy(old, &[])).unwrap();
        limits::notes(&Path { first, onward: Vec::new() }, &report).join("\n")
    };
    assert!(notes("cp3").starts_with("Disk space is short on cp3."), "{}", notes("cp3"));
    assert_eq!(notes("w1"), "");
}

#[test]
fn plan_says_if_a_replacement_gives_etcd_an_even_number_of_members() {
    let mut report = report();
    let first = planned(&report, &policy("cp3", &[])).unwrap();
    let path = Path { first, onward: Vec::new() };
    assert_eq!(limits::notes(&path, &report), [] as [&str; 0]);
    let member = report.etcd_mut().members.pop().unwrap();
    assert_eq!(limits::notes(&path, &report), [] as [&str; 0], "etcd gets its third member back");
    report.etcd_mut().members.push(EtcdMember { name: "n2".to_owned(), ..member });
    assert!(limits::notes(&path, &report)[0].starts_with("etcd grows from 3 to 4 members"));
}

// Invariant: REPLACE-1
#[test]
fn new_node_joins_before_the_old_one_leaves() {
    let worker = planned(&report(), &policy("w1", &[])).unwrap();
    assert_eq!(changes(&worker), ["n1: kubeadm-join", "w1: drain", "w1: kubeadm-reset", "cp1: delete-node"]);
    let control_plane = planned(&report(), &policy("cp3", &[])).unwrap();
    assert_eq!(
        changes(&control_plane),
        [
            "n1: kubeadm-join",
            "cp3: etcd-snapshot",
            "cp3: drain",
            "cp3: kubeadm-reset",
            "cp1: remove-etcd-member",
            "cp1: delete-node",
        ]
    );
    assert!(is_sealed(&worker) && is_sealed(&control_plane));
    assert_eq!((control_plane.from_version, control_plane.to_version), (version(30), version(30)));
}

// Invariant: REPLACE-1
#[test]
fn dead_etcd_member_is_removed_before_its_replacement_joins() {
    let mut report = report();
    dead(&mut report, "cp1");
    assert_eq!(rules(&report, &policy("cp1", &[])), [NODE_IS_GONE]);
    let plan = planned(&report, &policy("cp1", &[NODE_IS_GONE])).unwrap();
    assert_eq!(
        changes(&plan),
        ["cp2: etcd-snapshot", "cp2: remove-etcd-member", "cp2: delete-node", "n1: kubeadm-join"]
    );
}

// Invariant: REPLACE-1
#[test]
fn no_node_joins_or_leaves_while_the_state_of_the_cluster_is_unknown() {
    let mut report = report();
    let plan = planned(&report, &policy("cp3", &[])).unwrap();
    assert_eq!(closed(&report, &plan, 0), None);
    report.cluster = None;
    for at in 0..plan.nodes.len() {
        assert!(closed(&report, &plan, at).is_some_and(|why| why.contains("no control plane can report")));
    }
}

#[test]
fn node_object_of_a_dead_worker_is_deleted_after_its_replacement_has_joined() {
    let mut report = report();
    dead(&mut report, "w2");
    let plan = planned(&report, &policy("w2", &[NODE_IS_GONE])).unwrap();
    assert_eq!(changes(&plan), ["n1: kubeadm-join", "cp1: delete-node"]);
}

/// A dead node's machine can be reinstalled and then join as the replacement for that node. The
/// operator does not need to accept a gate for this.
#[test]
fn reinstalled_machine_can_replace_the_dead_node_of_the_same_name() {
    let mut report = report();
    dead(&mut report, "cp3");
    let agent = report.agent_mut("cp3");
    (agent.connected, agent.not_joined) = (true, true);
    let mut policy = policy("cp3", &[]);
    policy.kind = PlanKind::Replacement(Replacement { old: name("cp3"), with: name("cp3") });
    let plan = planned(&report, &policy).unwrap();
    assert_eq!(changes(&plan).last().map(String::as_str), Some("cp3: kubeadm-join"));
}

#[test]
fn node_replacement_is_refused_while_the_control_plane_is_partly_upgraded() {
    // kubeadm-config says 1.30. An API server can be behind this version, or ahead of it.
    for (api_server, newer) in [(29, 30), (31, 31)] {
        let mut report = report();
        report.agent_mut("cp2").control_plane_version = Some(version(api_server));
        let refusals = planned(&report, &policy("w1", &[])).unwrap_err();
        assert_eq!(refusals[0].rule, "control-plane-behind");
        let advice = format!("`liftlock apply {}`", version(newer));
        assert!(refusals[0].message.ends_with(&advice), "{refusals:?}");
    }
}

#[test]
fn replacement_needs_a_machine_that_has_not_joined_a_cluster() {
    let mut gone = report();
    gone.nodes.remove(&name("n1"));
    let mut joined = report();
    joined.agent_mut("n1").not_joined = false;
    for (report, why) in [(gone, "n1 has no agent"), (joined, "n1 is already in a cluster")] {
        let refusals = planned(&report, &policy("w1", &[])).unwrap_err();
        assert_eq!(refusals[0].rule, "no-fresh-node");
        assert!(refusals[0].message.contains(why), "{}", refusals[0].message);
    }
}

// Invariant: REPLACE-1
#[test]
fn replacement_is_refused_if_etcd_could_lose_its_quorum() {
    let mut one_more = report();
    dead(&mut one_more, "cp2");
    assert!(rules(&one_more, &policy("cp3", &[])).contains(&"quorum"), "a fourth member beside a dead one");
    dead(&mut one_more, "cp3");
    assert!(
        rules(&one_more, &policy("cp3", &[NODE_IS_GONE])).contains(&"quorum"),
        "the quorum is already lost"
    );
    let mut unknown = report();
    unknown.report_mut().findings.etcd = Err("it does not answer".to_owned());
    assert_eq!(rules(&unknown, &policy("cp3", &[])), ["quorum"]);
    assert_eq!(rules(&unknown, &policy("w1", &[])), [] as [&str; 0], "a worker does not affect etcd");
    unknown.report_mut().etcd_members = 0;
    assert_eq!(rules(&unknown, &policy("cp3", &[])), ["quorum"], "no member answers");
    unknown.use_external_etcd();
    assert_eq!(rules(&unknown, &policy("cp3", &[])), ["external-etcd"]);
}

#[test]
fn refusal_to_replace_a_node_names_the_closed_gate() {
    let breaks: [(&str, Change); 6] = [
        ("no-such-node", |report| drop(report.nodes.remove(&name("w1")))),
        ("node-not-ready", |report| report.object_mut("w2").ready = false),
        ("agent-not-connected", |report| report.agent_mut("w1").connected = false),
        ("version-not-offered", |report| report.agent_mut("n1").offered.clear()),
        ("control-plane-behind", |report| {
            report.agent_mut("cp2").control_plane_version = Some(version(29));
        }),
        ("no-control-plane", |report| report.cluster = None),
    ];
    for (rule, break_it) in breaks {
        let mut report = report();
        break_it(&mut report);
        assert_eq!(rules(&report, &policy("w1", &[])), [rule]);
    }
    assert_eq!(rules(&report(), &policy("w1", &["quorum"])), ["unknown-consent"]);
}

// Invariant: REPLACE-8
#[test]
fn upgrade_plan_ignores_a_machine_that_has_not_joined_the_cluster() {
    let with = make_plan(&report(), version(31), &Policy::default()).unwrap();
    assert!(with.nodes.iter().all(|node| node.name != name("n1")));
    let without = make_plan(&cluster_at(30), version(31), &Policy::default()).unwrap();
    assert_eq!(with.hash, without.hash);
}

#[test]
fn replacement_waits_while_another_node_is_not_ready() {
    let policy = policy("cp3", &[NODE_IS_GONE]);
    let mut report = report();
    dead(&mut report, "cp3");
    let plan = planned(&report, &policy).unwrap();
    assert_eq!(closed(&report, &plan, 0), None, "the dead node itself blocks nothing");
    let mut back = report.clone();
    back.agent_mut("cp3").connected = true;
    assert!(closed(&back, &plan, 0).unwrap().contains("cp3 is still running (its agent"));
    dead(&mut report, "w1");
    assert_eq!(closed(&report, &plan, 0).as_deref(), Some("w1 is not Ready"));
}

/// Returns a plan in which n1 replaces cp3. Also returns a report that shows the cluster after n1
/// has joined.
fn control_plane_replaced() -> (Plan, ClusterReport) {
    let plan = planned(&report(), &policy("cp3", &[])).unwrap();
    let mut joined = report();
    let cp1 = joined.nodes[&name("cp1")].clone();
    joined.nodes.insert(name("n1"), cp1);
    (plan, joined)
}

// Invariant: REPLACE-1
#[test]
fn control_plane_cannot_join_while_etcd_has_a_dead_member() {
    let (plan, mut report) = control_plane_replaced();
    assert_eq!(closed(&report, &plan, 0), None);
    report.report_mut().etcd_healthy_members = 2;
    report.etcd_mut().members[2].version.clear();
    assert_eq!(closed(&report, &plan, 0).as_deref(), Some("etcd's member cp3 is not healthy"));
    assert_eq!(closed(&report, &plan, 1), None, "the dead member is the one that leaves");
}

// Invariant: REPLACE-1
/// The replacement of a control plane waits while etcd has an alarm, and while the state of etcd is
/// unknown.
#[test]
fn etcd_alarm_delays_the_replacement_of_a_control_plane() {
    let (plan, mut report) = control_plane_replaced();
    let worker = planned(&self::report(), &policy("w1", &[])).unwrap();
    let closed_for_all = |report: &ClusterReport, why: &str| {
        assert!((0..plan.nodes.len()).all(|at| closed(report, &plan, at).unwrap().contains(why)), "{why}");
        assert_eq!(closed(report, &worker, 0), None);
    };
    report.etcd_mut().alarms = vec!["NOSPACE on cp2".to_owned()];
    closed_for_all(&report, "alarm (NOSPACE on cp2)");
    report.report_mut().findings.etcd = Err("no member answers".to_owned());
    closed_for_all(&report, "is unknown. Cause: no member answers");
}

// Invariant: REPLACE-1
#[test]
fn control_plane_is_not_removed_until_all_other_api_servers_are_ready() {
    let (plan, mut report) = control_plane_replaced();
    let server = |report: &mut ClusterReport, node: &str, unready: &str| {
        unready.clone_into(&mut report.api_server_mut(node).unready);
    };
    for stays in ["cp1", "n1"] {
        server(&mut report, stays, "[-]etcd failed");
        let why = format!("the API server of {stays} is not ready. Cause: [-]etcd failed");
        assert_eq!(closed(&report, &plan, 1), Some(why));
        assert_eq!(closed(&report, &plan, 0), None, "a join removes no API server");
        server(&mut report, stays, "");
    }
    server(&mut report, "cp3", "[-]etcd failed");
    assert_eq!(closed(&report, &plan, 1), None, "cp3 is the one that leaves");
}

// Invariant: REPLACE-4
#[test]
fn no_worker_is_drained_until_the_new_node_can_take_pods() {
    let (mut report, policy) = (report(), policy("w1", &[]));
    let plan = planned(&report, &policy).unwrap();
    let mut object = report.nodes[&name("w2")].object.clone().unwrap();
    object.tainted = true;
    report.node_mut("n1").object = Some(object);
    assert!(closed(&report, &plan, 1).unwrap().contains("because n1 has a taint"));
    report.object_mut("n1").tainted = false;
    assert_eq!(closed(&report, &plan, 1), None);
    let breaks: [(&str, Change); 3] = [
        ("the Node object of n1 was deleted", |report| report.node_mut("n1").object = None),
        ("is not Ready", |report| report.object_mut("n1").ready = false),
        ("`kubectl uncordon n1`", |report| report.object_mut("n1").unschedulable = true),
    ];
    for (expected, break_it) in breaks {
        let mut report = report.clone();
        break_it(&mut report);
        let why = closed(&report, &plan, 1).unwrap_or_default();
        assert!(why.contains(expected), "{expected}: {why}");
    }
}

/// Replacing a node does not change the Kubernetes version, so the path has only one stop.
#[test]
fn replacement_of_a_node_cannot_change_the_kubernetes_version() {
    let path = |target| make_path(&report(), target, &policy("w1", &[]), &OPEN);
    assert!(path(version(30)).unwrap().onward.is_empty());
    assert!(path(version(31)).is_err());
}

#[test]
fn new_machine_with_cgroup_v1_is_refused() {
    let mut report = report_at(35);
    dead(&mut report, "cp3");
    report.agent_mut("n1").findings.cgroup_v2 = Ok(false);
    let mut policy = policy("cp3", &[NODE_IS_GONE]);
    let refusals = |policy: &Policy| {
        plan(&report, version(35), policy.kind.replacement().unwrap(), policy).err().unwrap_or_default()
    };
    let [Refusal { rule: "cgroup-v1", message, .. }] = &refusals(&policy)[..] else { panic!() };
    assert!(message.contains("--ignore-preflight-errors SystemVerification"), "{message}");
    policy.ignore_preflight_errors = vec!["SystemVerification".to_owned()];
    assert_eq!(refusals(&policy), []);
}

#[test]
fn replacement_with_invalid_options_is_refused() {
    let invalid =
        Policy { ignore_preflight_errors: owned(&["a/b"]), drain_timeout_seconds: 0, ..policy("w1", &[]) };
    assert_eq!(rules(&report(), &invalid), ["preflight-name", "drain-timeout"]);
}

#[test]
fn node_of_the_coordinator_is_replaced_only_with_consent() {
    let report = ClusterReport { coordinator_on: [name("w1")].into(), ..report() };
    assert_eq!(rules(&report, &policy("w1", &[])), ["runs-coordinator"]);
    assert!(planned(&report, &policy("w1", &["runs-coordinator"])).is_ok());
    assert!(planned(&report, &policy("w2", &[])).is_ok());
}
