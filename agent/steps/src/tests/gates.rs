//! Tests that an upgrade checks its preconditions. If one is not met, the upgrade stops before it
//! changes anything.

use std::time::Duration;

use liftlock_agent_host::Replicas;
use liftlock_model::{Shape, Twin};
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;
use liftlock_proto::version::KubernetesVersion;

use super::harness::{End, FROM, Leased, TO, assert_contains_all, one_of_each, shape, steps_of};
use crate::kubeadm::command::diagnosis;

fn first_of(control_planes: usize) -> Leased {
    Leased::new(&Twin::new(shape(control_planes, 1)), "cp1", Role::FirstControlPlane)
}

/// An etcd cluster with one or two members loses its quorum while a member restarts.
// Invariant: ETCD-1
#[test]
fn operator_must_accept_an_api_outage_if_etcd_has_fewer_than_three_members() {
    for (members, needed) in [(1, true), (2, true), (3, false), (5, false)] {
        let mut leased = first_of(members);
        match leased.carry(&Step::EtcdQuorumGate { allow_api_outage: false }) {
            End::Done => assert!(!needed, "{members}"),
            End::Failed(why) => assert!(needed && why.contains("--accept api-outage"), "{members}: {why}"),
            End::Died => panic!(),
        }
        assert_eq!(leased.carry(&Step::EtcdQuorumGate { allow_api_outage: true }), End::Done, "{members}");
    }
}

#[test]
fn quorum_gate_waits_for_a_restarting_etcd_member() {
    let mut leased = first_of(3);
    leased.twin.world().change("cp2", |machine| machine.containers.remove("etcd"));
    assert_eq!(leased.carry(&leased.step("etcd-quorum-gate")), End::Done);
}

#[test]
fn quorum_gate_times_out_and_names_the_unavailable_etcd_member() {
    let mut leased = first_of(3);
    leased.twin.world().change("cp2", |machine| {
        machine.containers.remove("etcd");
        machine.kubelet = None;
    });
    let started = leased.twin.world().now();
    let why = leased.fail("etcd-quorum-gate");
    let took = leased.since(started);
    assert!(why.contains("cp2") && why.contains("retry"), "{why}");
    assert!(took > Duration::from_mins(10) && took < Duration::from_mins(11), "{took:?}");
    assert_eq!(leased.changes(), [""; 0]);
}

#[test]
fn etcd_quorum_gate_fails_immediately_if_etcd_has_an_alarm() {
    let mut leased = first_of(3);
    leased.twin.world().etcd_alarms.push("NOSPACE on cp2".to_owned());
    let started = leased.twin.world().now();
    assert!(leased.fail("etcd-quorum-gate").contains("NOSPACE on cp2"));
    assert_eq!(leased.twin.world().now(), started);
}

#[test]
fn first_control_plane_must_be_upgraded_before_other_nodes() {
    for role in [Role::ControlPlane, Role::Worker] {
        let node = if role == Role::Worker { "w1" } else { "cp2" };
        let mut leased = Leased::new(&Twin::new(shape(3, 2)), node, role);
        leased.carry_until("kubeadm-upgrade-node");
        let changes = leased.changes();
        let why = leased.fail("kubeadm-upgrade-node");
        assert!(why.contains("v1.30.4 from the ConfigMap kubeadm-config"), "{why}");
        assert!(why.contains("v1.31.2"), "{why}");
        assert_eq!(leased.changes(), changes);
    }
}

// Invariant: BACKUP-1
#[test]
fn steps_that_change_a_node_fail_without_a_backup() {
    for (kind, mut leased) in one_of_each() {
        for step in leased.steps.clone() {
            let changes_the_node =
                ["install-kubeadm", "kubeadm-upgrade-apply", "kubeadm-upgrade-node", "install-kubelet"];
            if changes_the_node.contains(&step.name()) {
                assert!(leased.fail(step.name()).contains("no complete backup"), "{kind}: {}", step.name());
            }
        }
        assert_eq!(leased.changes(), [""; 0], "{kind}");
    }
}

#[test]
fn kubeadm_is_not_started_without_enough_disk_space_for_its_etcd_backup() {
    let mut leased = first_of(3);
    leased.carry_until("kubeadm-upgrade-apply");
    leased.mount("/etc", (10 << 20) + 1);
    let copy = "kubeadm-backup-etcd-2026-01-01-00-00-00";
    leased.meddle(|machine| {
        machine.disk.put(format!("/etc/kubernetes/tmp/{copy}/etcd/db"), [0; 4096], 0o600);
    });
    assert_contains_all(&leased.fail("kubeadm-upgrade-apply"), &["10 MiB are free", copy]);
    assert_eq!(leased.count("kubeadm upgrade"), 0);
}

#[test]
fn lack_of_space_does_not_blame_an_empty_etcd_backup_of_kubeadm() {
    let mut leased = first_of(3);
    leased.carry_until("kubeadm-upgrade-apply");
    leased.mount("/etc", 0);
    let copy = "/etc/kubernetes/tmp/kubeadm-backup-etcd-2026-01-01-00-00-00/etcd/db";
    leased.meddle(|machine| machine.disk.put(copy, "", 0o600));
    let why = leased.fail("kubeadm-upgrade-apply");
    assert!(why.contains("only 0 MiB are free") && !why.contains("To free"), "{why}");
}

#[test]
fn kubelet_is_restarted_only_after_its_new_version_is_installed() {
    let (_, mut leased) = one_of_each().remove(2);
    assert!(leased.fail("restart-kubelet").contains("did not restart the kubelet"));
    assert_eq!(leased.changes(), [""; 0]);
}

#[test]
fn control_plane_fails_verification_if_its_api_server_keeps_the_old_image() {
    let mut leased = first_of(3);
    leased.carry_until("verify-control-plane");
    leased.meddle(|machine| {
        machine.stuck.insert("kube-apiserver".to_owned());
        machine.containers.get_mut("kube-apiserver").unwrap().image =
            format!("registry.k8s.io/kube-apiserver:{FROM}");
    });
    let why = leased.fail("verify-control-plane");
    assert!(why.contains("kube-apiserver still runs registry.k8s.io/kube-apiserver:v1.30.4"), "{why}");
}

/// The drain does not wait for the old API server to stop, but a later step of the lease does.
#[test]
fn lease_does_not_end_until_the_old_api_server_has_stopped() {
    let mut leased = first_of(3);
    leased.carry_until("verify-control-plane");
    let (started, old) = (leased.twin.world().now(), format!("registry.k8s.io/kube-apiserver:{FROM}"));
    let until = started + Duration::from_secs(30);
    leased.meddle(|machine| machine.lingering.push(("kube-apiserver".to_owned(), old, until)));
    for step in ["verify-control-plane", "drain"] {
        assert_eq!(leased.carry(&leased.step(step)), End::Done, "{step}");
    }
    assert!(leased.since(started) < Duration::from_secs(10));
    leased.carry_all();
    let took = leased.since(started);
    assert!(took >= Duration::from_secs(30), "the lease ended while the old API server still ran");
}

#[test]
fn error_message_contains_the_output_of_a_failed_kubeadm_command() {
    let mut leased = first_of(3);
    leased.carry_until("kubeadm-upgrade-apply");
    leased.meddle(|machine| machine.stuck.insert("kube-scheduler".to_owned()));
    let why = leased.fail("kubeadm-upgrade-apply");
    assert!(why.contains("kubeadm upgrade apply") && why.contains("did not change after 5m0s"), "{why}");
}

/// The test also checks that the error message names the likely reason why kubeadm hangs: `CoreDNS`
/// has no ready pods.
#[test]
fn kubeadm_is_stopped_after_a_long_time_without_output() {
    let mut leased = first_of(3);
    leased.carry_until("kubeadm-upgrade-apply");
    leased.twin.world().cluster.dns = Some(Replicas { wanted: 2, ready: 0 });
    let why = leased.fail("kubeadm-upgrade-apply");
    assert!(why.contains("printed nothing") && why.contains("CoreDNS (0 of 2 pods are ready)"), "{why}");
    leased.twin.world().cluster.dns = Some(Replicas { wanted: 2, ready: 1 });
    assert_eq!(leased.carry(&leased.step("kubeadm-upgrade-apply")), End::Done);
}

#[test]
fn kubeadm_timeout_on_a_worker_is_never_blamed_on_coredns() {
    let leased = Leased::new(&Twin::new(shape(1, 1)), "w1", Role::Worker);
    let cx = leased.context(&leased.step("kubeadm-upgrade-node"));
    let reason = || leased.twin.drive(diagnosis(&cx)).done().unwrap();
    leased.twin.world().cluster.dns = Some(Replicas { wanted: 2, ready: 0 });
    assert_eq!(reason(), "The agent found no reason why kubeadm hung");
    leased.twin.world().api_is_away_until = Duration::MAX;
    assert_contains_all(&reason(), &["waiting for the Kubernetes API", "connection refused"]);
}

// Invariant: ETCD-3
#[test]
fn etcd_data_is_never_downgraded_to_an_earlier_minor() {
    let (from, to) = (KubernetesVersion::new(1, 33, 1), KubernetesVersion::new(1, 34, 0));
    let twin = Twin::new(Shape { control_planes: 3, workers: 1, version: from, offered: to });
    let mut leased = Leased::new(&twin, "cp1", Role::FirstControlPlane);
    leased.steps = steps_of(Role::FirstControlPlane, to);
    leased.carry_until("verify-control-plane");
    let changes = leased.changes();
    let End::Failed(why) = leased.undo(&leased.step("kubeadm-upgrade-apply")) else { panic!() };
    assert!(why.contains("etcd:3.5.21-0") && why.contains("etcd:3.6.4-0"), "{why}");
    assert_eq!(leased.changes(), changes);
}

#[test]
fn upgrade_does_not_add_packages_that_were_not_installed() {
    let (_, mut leased) = one_of_each().remove(2);
    leased.meddle(|machine| machine.packages.remove("kubectl"));
    leased.carry_all();
    let world = leased.twin.world();
    let packages = &world.machine("w1").unwrap().packages;
    assert!(!packages.contains_key("kubectl"));
    assert_eq!(packages["kubelet"].version, format!("{}-1.1", TO.bare()));
}

#[test]
fn error_about_missing_packages_names_the_command_to_run_next() {
    let mut leased = Leased::switching(&Twin::new(shape(1, 1)), "w1", Role::Worker);
    leased.carry_until("switch-repository");
    leased.twin.world().offered = vec![FROM];
    assert_contains_all(&leased.fail("switch-repository"), &["do not offer", "`liftlock retry w1`"]);
    leased.twin.world().offered = vec![FROM, TO];
    leased.carry_until("kubeadm-upgrade-node");
    leased.twin.world().offered = vec![TO];
    let End::Failed(why) = leased.undo(&leased.step("install-kubeadm")) else { panic!() };
    assert_contains_all(&why, &["do not offer", "`liftlock retry w1`"]);
}

// Invariant: PKG-10
#[test]
fn upgrade_puts_a_package_on_hold_only_if_it_was_on_hold_before() {
    let (_, mut leased) = one_of_each().remove(2);
    leased.meddle(|machine| machine.packages.get_mut("kubelet").unwrap().held = false);
    leased.carry_all();
    let world = leased.twin.world();
    let packages = world.machine("w1").unwrap().packages.iter();
    let held: Vec<&String> = packages.filter(|(_, package)| package.held).map(|(name, _)| name).collect();
    assert_eq!(held, ["kubeadm", "kubectl"]);
}
