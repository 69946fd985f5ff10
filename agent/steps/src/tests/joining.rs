//! Tests in which machines join a cluster and nodes leave it.

use std::time::Duration;

use liftlock_agent_engine::step::Observed;
use liftlock_model::Twin;
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;
use liftlock_testing::sample::Sample;

use super::every_step::{continue_after_faults, run_twice, run_without_lease, same};
use super::harness::{End, FROM, Leased, assert_contains_all, drain_step, shape};
use crate::kubeadm::traces::has_cluster_files;

/// The steps with which a machine joins.
fn joining(role: Role) -> Vec<Step> {
    let (version, ignore_preflight_errors) = (FROM, Vec::new());
    let mut steps = vec![
        Step::BackUpNode { role: Role::Worker },
        Step::InstallKubeadm { version },
        Step::InstallKubelet { version },
        Step::KubeadmJoin { version, role, ignore_preflight_errors },
    ];
    if role.is_control_plane() {
        steps.push(Step::VerifyControlPlane { version });
    }
    steps.push(Step::VerifyNode { version });
    steps
}

/// The steps that remove a node from the cluster.
fn leaving(role: Role) -> Vec<Step> {
    let gate = role.is_control_plane().then_some(Step::EtcdQuorumGate { allow_api_outage: false });
    gate.into_iter().chain([drain_step(), Step::KubeadmReset { role }]).collect()
}

/// The steps that run on a control plane after `node` has left the cluster. They delete the etcd
/// member and the Node object that belonged to `node`.
fn ending(node: &str) -> Vec<Step> {
    let node = || node.parse().unwrap();
    vec![Step::RemoveEtcdMember { node: node() }, Step::DeleteNode { node: node(), also: vec![] }]
}

fn lease(twin: &Twin, node: &'static str, steps: Vec<Step>) -> Leased {
    let mut leased = Leased::new(twin, node, Role::Worker);
    leased.steps = steps;
    leased
}

/// Three control planes, a worker, and a machine that belongs to no cluster.
fn with_machine() -> Twin {
    let twin = Twin::new(shape(3, 1));
    twin.world().add_machine("n1", FROM);
    twin
}

/// Returns six test leases in which no step has run yet. The leases cover three cases: a node joins
/// the cluster, a node leaves the cluster, and a control plane deletes a node that has left. Each
/// case has two leases: in one, the joining or leaving node is a worker, and in the other it is a
/// control plane.
fn one_of_each() -> Vec<(&'static str, Leased)> {
    let mut worker = lease(&with_machine(), "n1", joining(Role::Worker));
    let mut control_plane = lease(&with_machine(), "n1", joining(Role::ControlPlane));
    let parts = [("a joining worker", worker.fork()), ("a control plane that joins", control_plane.fork())];
    worker.carry_all();
    control_plane.carry_all();
    let worker = lease(&worker.twin, "w1", leaving(Role::Worker));
    let control_plane = lease(&control_plane.twin, "cp3", leaving(Role::ControlPlane));
    let mut left = worker.fork();
    left.carry_all();
    let dead = Twin::new(shape(3, 1));
    dead.world().change("cp3", |machine| {
        machine.containers.clear();
        machine.kubelet = None;
    });
    parts
        .into_iter()
        .chain([
            ("a leaving worker", worker),
            ("a leaving control plane", control_plane),
            ("a control plane that removes a worker", lease(&left.twin, "cp1", ending("w1"))),
            ("a control plane that removes a dead one", lease(&dead, "cp1", ending("cp3"))),
        ])
        .collect()
}

/// The new machine joins the cluster first. Then the old node is removed completely.
#[test]
fn new_machine_can_replace_an_old_node() {
    for role in [Role::Worker, Role::ControlPlane] {
        let (old, count) = (if role.is_control_plane() { "cp3" } else { "w1" }, 3);
        let mut new = lease(&with_machine(), "n1", joining(role));
        new.carry_all();
        let joined = new.twin.world().cluster.nodes["n1"].clone();
        assert!(joined.ready && joined.control_plane == role.is_control_plane(), "{joined:?}");
        let added = usize::from(role.is_control_plane());
        let members = new.etcd_members().len();
        assert_eq!(members, count + added, "the new member joins before the old one leaves");
        lease(&new.twin, old, leaving(role)).carry_all();
        lease(&new.twin, "cp1", ending(old)).carry_all();
        let world = new.twin.world();
        assert!(!world.cluster.nodes.contains_key(old));
        assert!(!world.cluster.etcd_members.iter().any(|member| member == old));
        assert_eq!(world.cluster.etcd_members.len(), count);
        let machine = world.machine(old).unwrap();
        assert!(machine.kubelet.is_none() && machine.containers.is_empty());
        assert!(!machine.disk.exists("/etc/kubernetes/kubelet.conf".into()));
    }
}

#[test]
fn joined_machine_passes_verification_only_after_its_node_object_exists() {
    let mut new = lease(&with_machine(), "n1", joining(Role::Worker));
    new.carry_until("verify-node");
    let node = new.twin.world().cluster.nodes.remove("n1").unwrap();
    assert_eq!(new.check(&new.step("verify-node")).unwrap(), Observed::Absent);
    new.twin.world().cluster.nodes.insert("n1".to_owned(), node);
    let verify = new.step("verify-node");
    assert_eq!(new.carry(&verify), End::Done);
}

// Invariant: REPLACE-6
#[test]
fn each_step_of_a_node_replacement_can_run_twice() {
    for (kind, leased) in one_of_each() {
        run_twice(kind, leased);
    }
}

// Invariant: REPLACE-6
/// The test interrupts the steps at every point where they are about to change the node.
#[test]
fn adding_or_removing_a_node_can_continue_after_any_interruption() {
    for (kind, leased) in one_of_each() {
        assert!(continue_after_faults(kind, &leased, Sample::one_in(1)) > 0, "{kind}");
    }
}

const ETCD_DATABASE: &str = "/var/lib/etcd/member/snap/db";

/// A control plane whose join was interrupted after its etcd member had started.
fn half_joined() -> Leased {
    let mut new = lease(&with_machine(), "n1", joining(Role::ControlPlane));
    new.carry_until("verify-control-plane");
    new.meddle(|machine| machine.disk.put("/var/lib/liftlock/join.yaml", "{}", 0o600));
    new
}

fn stop(twin: &Twin, node: &str) {
    twin.world().change(node, |machine| (machine.containers.clear(), machine.kubelet = None));
}

fn assert_keeps_member(leased: &mut Leased, step: &str, database: &str) {
    let End::Failed(why) = leased.carry(&leased.step(step)) else { panic!("n1 was reset") };
    assert_contains_all(&why, &["n1 was not reset", "`liftlock retry n1`"]);
    assert!(leased.read(database).is_some());
}

// Invariant: REPLACE-1
#[test]
fn member_of_an_interrupted_join_keeps_its_data_while_the_api_is_away() {
    let mut new = half_joined();
    stop(&new.twin, "n1");
    new.twin.world().api_is_away_until = Duration::MAX;
    assert_keeps_member(&mut new, "kubeadm-join", ETCD_DATABASE);

    let now = new.twin.world().now();
    new.twin.world().api_is_away_until = now + Duration::from_secs(20);
    assert_eq!(new.carry(&new.step("kubeadm-join")), End::Done);
}

// Invariant: REPLACE-1
#[test]
fn member_without_a_quorum_keeps_its_data_in_another_folder_and_without_credentials() {
    let (mut new, database) = (half_joined(), "/data/etcd/member/snap/db");
    let manifest = "/etc/kubernetes/manifests/etcd.yaml";
    let moved = new.read(manifest).unwrap().replace("/var/lib/etcd", "/data/etcd");
    for node in ["cp2", "cp3", "n1"] {
        stop(&new.twin, node);
    }
    new.meddle(|machine| {
        machine.disk.put(manifest, &moved, 0o600);
        machine.disk.put(database, "data", 0o600);
        machine.disk.remove_tree("/var/lib/etcd".into());
        machine.disk.remove("/etc/kubernetes/admin.conf".into());
    });
    assert_keeps_member(&mut new, "kubeadm-join", database);
}

// Invariant: REPLACE-1
#[test]
fn member_on_which_the_quorum_hangs_outlasts_a_repeated_join_and_a_rollback() {
    let mut new = half_joined();
    stop(&new.twin, "cp3");
    assert!(new.twin.world().api_is_up());
    assert_keeps_member(&mut new, "kubeadm-join", ETCD_DATABASE);

    let mut back = lease(&new.twin, "n1", vec![Step::KubeadmReset { role: Role::ControlPlane }]);
    assert_keeps_member(&mut back, "kubeadm-reset", ETCD_DATABASE);
}

#[test]
fn steps_that_add_or_remove_a_node_change_nothing_without_a_lease() {
    for (kind, leased) in &one_of_each() {
        run_without_lease(kind, leased);
    }
}

// Invariant: REPLACE-7
#[test]
fn join_credentials_are_neither_logged_nor_kept() {
    let mut leased = lease(&with_machine(), "n1", joining(Role::ControlPlane));
    leased.carry_until("kubeadm-join");
    assert_eq!(leased.carry(&leased.step("kubeadm-join")), End::Done);
    let secret = liftlock_model::secrets(&leased.twin);
    assert_eq!(secret.len(), 2, "a token and a certificate key");
    let recorded = format!("{:?} {:?} {:?}", leased.log.lines(), leased.captured, leased.changes());
    let world = leased.twin.world();
    let files = world.machine("n1").unwrap().disk.files();
    let files: Vec<_> = files.map(|(_, file)| String::from_utf8_lossy(&file.content)).collect();
    for secret in secret {
        assert!(
            !recorded.contains(&secret),
            "a line, the captured state or a command contains it: {recorded}"
        );
        assert!(!files.iter().any(|file| file.contains(&secret)), "a file still contains the secret");
    }
}

// Invariant: REPLACE-8
/// The step `kubeadm-join` fails, and does not run `kubeadm reset` on the node.
#[test]
fn placeholder_of_the_kubelets_package_is_no_trace_of_a_cluster() {
    let leased = lease(&with_machine(), "n1", joining(Role::Worker));
    let cx = leased.context(&leased.step("kubeadm-join"));
    for (name, is_trace) in [(".kubelet-keep", false), ("etcd.yaml", true)] {
        leased.meddle(|machine| {
            machine.disk.put(format!("/etc/kubernetes/manifests/{name}").as_str(), "", 0o644);
        });
        assert_eq!(leased.twin.drive(has_cluster_files(&cx)).done().unwrap().unwrap(), is_trace);
    }
}

#[test]
fn joining_fails_if_the_machine_already_belongs_to_a_cluster() {
    let twin = with_machine();
    let mut leased = lease(&twin, "w1", joining(Role::Worker));
    leased.carry_until("kubeadm-join");
    let before = leased.picture();
    let why = leased.fail("kubeadm-join");
    assert!(why.contains("already belongs to a cluster"), "{why}");
    same(&leased, &before, "nothing may change");
}

/// Creates an etcd data file on the machine `n1`, and returns its path. The file simulates an etcd
/// that was installed without kubeadm.
fn install_another_etcd(twin: &Twin) -> &'static str {
    let data = "/var/lib/etcd/member/snap/db";
    twin.world().change("n1", |machine| machine.disk.put(data, "of another etcd", 0o600));
    data
}

/// The machine joins as a worker. It already has an etcd that kubeadm did not install.
#[test]
fn data_of_an_unrelated_etcd_survives_kubeadm_join_and_reset() {
    let twin = with_machine();
    let data = install_another_etcd(&twin);
    let mut joins = lease(&twin, "n1", joining(Role::Worker));
    assert!(continue_after_faults("a worker with another etcd", &joins, Sample::one_in(1)) > 0);
    joins.carry_all();
    assert_eq!(joins.read(data).as_deref(), Some("of another etcd"), "after the join");
    let mut leaves = lease(&twin, "n1", leaving(Role::Worker));
    leaves.carry_all();
    assert_eq!(leaves.read(data).as_deref(), Some("of another etcd"), "after the reset");
}

#[test]
fn machine_that_already_has_etcd_data_cannot_join_as_a_control_plane() {
    let twin = with_machine();
    let data = install_another_etcd(&twin);
    let mut leased = lease(&twin, "n1", joining(Role::ControlPlane));
    leased.carry_until("kubeadm-join");
    assert_contains_all(&leased.fail("kubeadm-join"), &["n1 cannot become a control plane", "/var/lib/etcd"]);
    assert_eq!(leased.read(data).as_deref(), Some("of another etcd"));
}

// Invariant: ETCD-5
#[test]
fn etcd_never_gets_two_members_with_the_same_name() {
    let twin = with_machine();
    twin.world().cluster.etcd_members.push("n1".to_owned());
    let mut leased = lease(&twin, "n1", joining(Role::ControlPlane));
    leased.carry_until("kubeadm-join");
    let why = leased.fail("kubeadm-join");
    assert_contains_all(
        &why,
        &["etcd already has a member n1", "exec etcd-cp1 -- etcdctl --endpoints=", " member remove 4`"],
    );
    assert_eq!(leased.check(&leased.step("kubeadm-join")).unwrap(), Observed::Absent);
}

// Invariant: REPLACE-1
#[test]
fn control_plane_stays_if_another_etcd_member_fails_during_its_drain() {
    let twin = with_machine();
    lease(&twin, "n1", joining(Role::ControlPlane)).carry_all();
    let mut leased = lease(&twin, "cp3", leaving(Role::ControlPlane));
    leased.steps.insert(1, Step::EtcdSnapshot {});
    leased.carry_until("kubeadm-reset");
    stop(&twin, "n1");
    let changes = leased.changes();
    assert_contains_all(&leased.fail("kubeadm-reset"), &["etcd member n1 is not healthy"]);
    assert_eq!(leased.changes(), changes);
}

// Invariant: REPLACE-6
#[test]
fn later_lease_does_not_bring_back_a_control_plane_that_was_reset() {
    let twin = with_machine();
    lease(&twin, "n1", joining(Role::ControlPlane)).carry_all();
    let mut leased = lease(&twin, "cp3", leaving(Role::ControlPlane));
    leased.steps.splice(1..1, [Step::EtcdSnapshot {}, Step::BackUpNode { role: Role::ControlPlane }]);
    leased.carry_all();
    for step in &leased.steps {
        assert_eq!(leased.check(step).unwrap(), Observed::Done, "{}", step.name());
    }
}

#[test]
fn steps_that_add_or_remove_a_node_cannot_be_undone() {
    for (kind, mut leased) in one_of_each() {
        leased.carry_all();
        let after = leased.picture();
        let last = leased.steps.iter().rposition(|step| leased.captured.contains_key(step.name()));
        let irreversible = ["kubeadm-join", "kubeadm-reset", "remove-etcd-member", "delete-node"];
        for step in leased.steps.iter().take(last.unwrap() + 1) {
            if irreversible.contains(&step.name()) && leased.captured.contains_key(step.name()) {
                assert!(matches!(leased.undo(step), End::Failed(_)), "{kind}: {}", step.name());
            }
        }
        same(&leased, &after, kind);
    }
}

#[test]
fn machine_with_two_container_runtimes_can_join_and_leave_a_cluster() {
    let twin = with_machine();
    twin.world().change("n1", |machine| machine.disk.put("/var/run/crio/crio.sock", "", 0o660));
    lease(&twin, "n1", joining(Role::ControlPlane)).carry_all();
    lease(&twin, "n1", leaving(Role::ControlPlane)).carry_all();
}

#[test]
fn worker_stores_the_ca_in_the_configured_folder_when_it_joins() {
    let twin = with_machine();
    let folder = "/etc/kubernetes/ssl";
    for node in ["cp1", "cp2", "cp3"] {
        let control_plane = lease(&twin, node, Vec::new());
        control_plane.name_certificates(folder);
        let ca = control_plane.read("/etc/kubernetes/pki/ca.crt").unwrap();
        // Put the CA on `n1` too, as if this machine had joined the cluster before.
        for machine in [node, "n1"] {
            twin.world().change(machine, |machine| machine.disk.put(format!("{folder}/ca.crt"), &ca, 0o644));
        }
    }
    let mut worker = lease(&twin, "n1", joining(Role::Worker));
    worker.carry_all();
    assert!(worker.read("/etc/kubernetes/ssl/ca.crt").is_some());
    assert_eq!(worker.read("/etc/kubernetes/pki/ca.crt"), None);
}
