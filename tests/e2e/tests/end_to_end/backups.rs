//! Tests how the backups of nodes are listed, verified and pruned, and how etcd is restored from a
//! snapshot.

use std::fs;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::v1::RolloutPhase;
use liftlock_standin::cluster::Shape;
use serde_json::Value;

use crate::{
    LIMIT, Printed, TO, apply, ends, fails, fails_at_the_drain_of, history, policy, raised, restart_agent,
    roll_back_cluster, run, run_json, see, small_fleet, tree,
};

/// The only backup of a node.
fn backup_of(fleet: &Fleet, node: &str) -> Utf8PathBuf {
    let backups = proofs::backups_of(fleet, node).unwrap();
    assert_eq!(backups.len(), 1, "{backups:?}");
    backups[0].clone()
}

/// Copies a backup, and names the copy as if it had been made on day `day` of January 2020.
fn copy_of(backup: &Utf8Path, day: u32) -> Utf8PathBuf {
    let (name, _) = backup.file_name().unwrap().rsplit_once('-').unwrap();
    let copy = backup.with_file_name(format!("{name}-202001{day:02}T120000Z"));
    copy_tree(backup, &copy);
    copy
}

pub(crate) fn copy_tree(from: &Utf8Path, to: &Utf8Path) {
    fs::create_dir(to).unwrap();
    for entry in from.read_dir_utf8().unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_tree(entry.path(), &target);
        } else {
            fs::copy(entry.path(), &target).unwrap();
        }
    }
}

async fn listed(fleet: &Fleet, node: &str) -> Value {
    run_json(fleet, &["backups", "list", node]).await
}

/// Changes one bit of a file.
fn damage(file: &Utf8Path, at: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();
}

fn count(list: &Value, what: &str) -> usize {
    list[what].as_array().unwrap().len()
}

#[tokio::test]
async fn backups_are_listed_verified_and_pruned() {
    let fleet = small_fleet().await;
    apply(&fleet, policy()).await;
    raised(&fleet, TO).await;
    let newest = backup_of(&fleet, "cp1");
    let (old, damaged) = (copy_of(&newest, 1), copy_of(&newest, 2));
    damage(&damaged.join("files/etc/kubernetes/admin.conf"), 0);

    let list = listed(&fleet, "cp1").await;
    assert_eq!(
        (count(&list, "backups"), list["backups"][0]["etcd_snapshot"].as_bool()),
        (3, Some(true)),
        "{list}"
    );
    assert!(list["backups"].as_array().unwrap().iter().all(|backup| backup["whole"] == true), "{list}");
    assert!(
        count(&list, "kubeadm_leftovers") > 0 && list["kubeadm_leftovers_bytes"].as_u64() > Some(0),
        "{list}"
    );

    let verified = fleet.cli(&["backups", "verify", "cp1"]).await.unwrap();
    assert_eq!(verified.code, 4, "{}{}", verified.stdout, verified.stderr);
    let finding = "files/etc/kubernetes/admin.conf is damaged";
    assert_eq!(verified.stdout.matches(finding).count(), 1, "{}", verified.stdout);
    run(&fleet, &["backups", "verify", "cp1", newest.file_name().unwrap()]).await;

    let prune = ["backups", "prune", "cp1", "--keep", "1", "--kubeadm-leftovers"];
    let dry = run(&fleet, &[&prune[..], &["--dry-run"]].concat()).await;
    dry.must_contain(&["WOULD BE REMOVED", old.file_name().unwrap()]);
    // Without a terminal, `liftlock backups prune` needs `--yes`.
    fails(&fleet, 2, &prune).await;
    assert!(old.exists() && damaged.exists());
    run(&fleet, &[&prune[..], &["--yes"]].concat()).await;
    let list = listed(&fleet, "cp1").await;
    assert_eq!((count(&list, "backups"), count(&list, "kubeadm_leftovers")), (1, 0), "{list}");
    assert!(newest.exists() && !old.exists() && !damaged.exists());
    run(&fleet, &["backups", "verify", "cp1"]).await;
    assert_eq!(history(&fleet).await.last().unwrap().kind, "backups-pruned");
}

// Invariant: BACKUP-3
#[tokio::test]
async fn old_backups_are_pruned_only_after_a_successful_upgrade() {
    let mut fleet = small_fleet().await;
    fails_at_the_drain_of(&fleet, "w2").await;
    let newest = backup_of(&fleet, "w1");
    let old: Vec<Utf8PathBuf> = (1..=4).map(|day| copy_of(&newest, day)).collect();
    let journals = tree(&fleet, "w1").agent_state().join("journal");
    let journal_of = |plan: &str, token: u64| journals.join(format!("{plan}-{token}.ended"));
    for token in 1000..1016 {
        fs::write(journal_of("p-bbbbbbbbbbbb", token), "").unwrap();
    }
    let oldest = journal_of("p-aaaaaaaaaaaa", 0);
    fs::write(&oldest, "").unwrap();

    restart_agent(&mut fleet, "w1").await;
    fleet.operator().await.unwrap().wait_for_facts(&fleet.nodes(), LIMIT).await.unwrap();
    assert_eq!(count(&listed(&fleet, "w1").await, "backups"), 5, "a backup was pruned after a failure");

    fleet.cluster.remove_pod("debug");
    run(&fleet, &["retry", "w2"]).await;
    ends(&fleet, RolloutPhase::Raised).await;
    see("the removal of old backups and journals", || !old[0].exists() && !oldest.exists()).await;
    // The agent has removed backups that were older than half a year. The newest backup must still
    // be listed.
    let list = listed(&fleet, "w1").await;
    assert_eq!(list["backups"].as_array().unwrap().last().unwrap()["name"], newest.file_name().unwrap());
    // The 16 newest journals must remain. One older journal must remain too, because its plan still
    // has a backup.
    let left = journals.read_dir_utf8().unwrap().map(|entry| entry.unwrap().file_name().to_owned());
    let left: Vec<String> = left.collect();
    let of = |plan: &str| left.iter().filter(|name| name.starts_with(plan)).count();
    let plan = newest.file_name().unwrap().strip_prefix("liftlock-").unwrap().split_at(14).0;
    assert_eq!((of("p-bbbbbbbbbbbb"), of(plan)), (16, 1), "{left:?}");
}

// Invariant: BACKUP-3
#[tokio::test]
async fn backups_can_be_pruned_during_a_halt_and_the_rollback_still_works() {
    let fleet = small_fleet().await;
    fails_at_the_drain_of(&fleet, "w1").await;
    for node in ["cp1", "w1"] {
        let needed = backup_of(&fleet, node);
        copy_of(&needed, 1);
        run(&fleet, &["backups", "prune", node, "--keep", "1", "--kubeadm-leftovers", "--yes"]).await;
        assert_eq!(backup_of(&fleet, node), needed);
    }
    roll_back_cluster(&fleet).await;
}

#[tokio::test]
async fn snapshot_of_the_upgrade_outlives_three_runs_of_maintenance() {
    let fleet = small_fleet().await;
    apply(&fleet, policy()).await;
    raised(&fleet, TO).await;
    let upgrade = backup_of(&fleet, "cp1");
    let mut old = Vec::new();
    for day in 1..=3 {
        old.push(copy_of(&upgrade, day));
        run(&fleet, &["maintain", "cp1", "--system-updates", "--accept", "api-outage", "--yes"]).await;
        ends(&fleet, RolloutPhase::Raised).await;
        see("the removal of old backups", || old.iter().all(|copy| !copy.exists())).await;
    }
    assert_eq!(count(&listed(&fleet, "cp1").await, "backups"), 4);
    assert!(upgrade.join("etcd-snapshot.db").exists());
}

// Invariant: ETCD-4
#[tokio::test]
async fn etcd_restore_is_refused_until_the_data_loss_is_accepted() {
    let fleet = small_fleet().await;
    let restore = ["etcd", "restore", "--cluster"];
    fails(&fleet, 1, &restore).await.must_contain(&["complete backup with a snapshot"]);
    apply(&fleet, policy()).await;
    raised(&fleet, TO).await;

    let refused = fleet.cli(&restore).await.unwrap();
    assert_eq!((refused.code, refused.stdout.as_str()), (3, ""), "{}", refused.stderr);
    refused.stderr.must_contain(&["The restore discards everything", "--accept data-loss"]);
    let accepted = ["etcd", "restore", "--cluster", "--accept", "data-loss"];
    let shown = fleet.cli(&accepted).await.unwrap().success().unwrap();
    shown.stderr.must_contain(&["tested its restore with etcdctl 3.5."]);
    let snapshot = backup_of(&fleet, "cp1").join("etcd-snapshot.db");
    shown.stdout.must_contain(&[
        "The restore discards everything",
        &format!("snapshot restore {snapshot} --data-dir=/var/lib/etcd/liftlock-restored --name=cp1"),
        " --bump-revision=1000000000 --mark-compacted",
    ]);
    assert!(!snapshot.with_file_name("rehearsal").exists());

    // Simulate an operator who has started the restore and moved etcd's manifest away. Liftlock
    // must still be able to print the restore commands.
    let kubernetes = snapshot.ancestors().nth(3).unwrap();
    let aside = kubernetes.join("liftlock-restore");
    fs::create_dir(&aside).unwrap();
    fs::rename(kubernetes.join("manifests/etcd.yaml"), aside.join("etcd.yaml")).unwrap();
    run(&fleet, &accepted).await.must_contain(&[&format!("kubeadm upgrade apply {TO} --force --yes")]);

    damage(&snapshot, 5000);
    let damaged = fleet.cli(&accepted).await.unwrap();
    assert_eq!((damaged.code, damaged.stdout.as_str()), (3, ""), "{}", damaged.stderr);
    damaged.stderr.must_contain(&["the agent does not test whether it can be restored"]);
}

// Invariant: ETCD-4
#[tokio::test]
async fn single_etcd_member_can_be_restored_without_a_snapshot() {
    let fleet = Fleet::start(&Shape::new(3, 0)).await.unwrap();
    let replace = ["etcd", "restore", "--node", "cp2"];
    let refused = fleet.cli(&[&replace[..], &["--accept", "data-loss"]].concat()).await.unwrap();
    assert_eq!(refused.code, 3, "{}", refused.stderr);
    refused.stderr.must_contain(&["have newer data"]);
    let shown = fleet.cli(&replace).await.unwrap().success().unwrap();
    shown.stderr.must_contain(&["You need no snapshot"]);
    assert_eq!(shown.stdout, refused.stdout);
    refused.stdout.must_contain(&[
        "member remove ",
        "member add cp2 --peer-urls=https://",
        "--initial-cluster-state=existing",
    ]);
    assert!(!refused.stdout.contains("snapshot restore"), "{}", refused.stdout);
}
