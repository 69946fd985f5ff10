//! Tests which of the folders that the steps have left are pruned.

use std::time::Duration;

use liftlock_agent_host::idle::WorkLock;
use liftlock_agent_node::backup::prune::{PruneOptions, prune};
use liftlock_model::Twin;
use liftlock_proto::plan::Role;
use liftlock_proto::retention::{Age, Retention};

use super::harness::{Leased, shape};

const KEEP_ONE: Retention = Retention { keep: Some(1), age: None, size: None };
const NONE_OLD: Retention = Retention { age: Some(Age(Duration::ZERO)), ..KEEP_ONE };
const LATER: [&str; 3] = ["p-aaaaaaaaaaaa", "p-bbbbbbbbbbbb", "p-cccccccccccc"];

fn upgraded() -> Leased {
    let mut leased = Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
    leased.carry_all();
    leased
}

/// Makes the backups of three plans that change no package.
fn maintain(leased: &Leased) {
    for plan in LATER {
        leased.picture();
        Leased { plan, ..Leased::new(&leased.twin, "cp1", Role::ControlPlane) }
            .carry_until("install-kubeadm");
    }
}

fn pruned(leased: &Leased, retention: Retention, kubeadm_leftovers: bool) {
    let (host, idle) = (leased.twin.host("cp1"), WorkLock::default().idle().unwrap());
    let wish = PruneOptions { retention, kubeadm_leftovers, dry_run: false };
    leased.twin.drive(prune(&host, &"cp1".parse().unwrap(), &idle, wish)).done().unwrap().unwrap();
}

fn folders(leased: &Leased, prefix: &str) -> Vec<String> {
    let names = leased.meddle(|machine| machine.disk.list("/etc/kubernetes/tmp".into()));
    names.into_iter().filter(|name| name.starts_with(prefix)).collect()
}

#[test]
fn maintenance_does_not_push_out_the_snapshot_of_the_upgrade() {
    let leased = upgraded();
    maintain(&leased);
    let all = leased.backups();
    pruned(&leased, KEEP_ONE, false);
    assert_eq!(leased.backups(), [all[0].clone(), all[3].clone()]);
    assert!(leased.read(all[0].join("etcd-snapshot.db")).is_some());
    pruned(&leased, NONE_OLD, false);
    assert_eq!(leased.backups(), all[3..]);
}

#[test]
fn kubeadms_copies_of_etcd_are_bounded_and_those_of_an_operator_stay() {
    let (leased, by_hand) = (upgraded(), "kubeadm-backup-etcd-2020-01-01-00-00-00");
    leased.meddle(|machine| machine.disk.put(format!("/etc/kubernetes/tmp/{by_hand}/db"), "", 0o600));
    for _ in 0..2 {
        leased.picture();
        leased.run(&leased.step("kubeadm-upgrade-apply")).done().unwrap().unwrap();
    }
    let copies = folders(&leased, "kubeadm-backup-etcd");
    assert_eq!(copies.len(), 4);
    pruned(&leased, KEEP_ONE, false);
    assert_eq!(folders(&leased, "kubeadm-backup-etcd"), [by_hand, &copies[3]]);
    maintain(&leased);
    pruned(&leased, NONE_OLD, false);
    assert_eq!(folders(&leased, "kubeadm-backup"), [by_hand]);
}

// Invariant: BACKUP-3
#[test]
fn pruning_keeps_what_a_retry_needs_even_if_it_looks_old() {
    let leased = upgraded();
    let needed = (leased.backups().remove(0), folders(&leased, "kubeadm-backup-manifests"));
    maintain(&leased);
    leased.meddle(|machine| {
        machine.disk.put(format!("/var/lib/liftlock/journal/{}-9.ended", leased.plan), "", 0o600);
        machine.disk.remove("/etc/kubernetes/manifests/kube-scheduler.yaml".into());
    });
    pruned(&leased, NONE_OLD, true);
    assert_eq!((leased.backups().remove(0), folders(&leased, "kubeadm-backup")), needed);
}
