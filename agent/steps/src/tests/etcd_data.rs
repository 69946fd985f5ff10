//! Tests that etcd keeps its folders, and that the agent notices if etcd restarts with other data.

use std::time::Duration;

use liftlock_agent_node::etcd::description::describe;
use liftlock_agent_node::protect::rules::Rules;
use liftlock_model::{Fault, Meanwhile, Twin};
use liftlock_proto::plan::Role;
use liftlock_testing::sample::Sample;

use super::etcd;
use super::every_step::struck_everywhere;
use super::harness::{End, Leased, assert_contains_all, shape};

const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
const USUAL: &str = "/var/lib/etcd";
const APPLY: &str = "kubeadm-upgrade-apply";
const LOST: &str = "does not have the data that it had before";

fn alone() -> Leased {
    Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane)
}

/// Replaces the folder `to` with a copy of the folder `from`.
fn copy(leased: &Leased, from: &str, to: &str) {
    leased.meddle(|machine| {
        let files = machine.disk.files();
        let files = files
            .filter_map(|(path, file)| Some((path.strip_prefix(from)?.to_owned(), file.content.to_vec())));
        let files: Vec<_> = files.collect();
        machine.disk.remove_tree(to.into());
        for (path, content) in files {
            machine.disk.put(format!("{to}{path}"), content, 0o600);
        }
    });
}

fn edit(leased: &Leased, from: &str, to: &str) {
    leased.edit_manifest("etcd", from, to);
    leased.twin.settle(Duration::from_mins(1));
}

fn move_folder(leased: &Leased) {
    copy(leased, USUAL, "/srv/etcd");
    edit(leased, " path: /var/lib/etcd", " path: /srv/etcd");
}

#[track_caller]
fn assert_fails(ended: Result<(), (usize, End)>, parts: &[&str]) {
    match ended {
        Err((_, End::Failed(why))) => assert_contains_all(&why, parts),
        ended => panic!("no step failed: {ended:?}"),
    }
}

// Invariant: ETCD-6
#[test]
fn upgrade_and_rollback_keep_a_moved_folder() {
    for mut leased in [alone(), etcd::leased(3, "cp2")] {
        move_folder(&leased);
        leased.carry_all();
        assert!(leased.read(MANIFEST).unwrap().contains("/srv/etcd"), "etcd runs on the old folder");
        assert_eq!(leased.unwind_from(leased.steps.len() - 1), Ok(()));
        assert_contains_all(&leased.read(MANIFEST).unwrap(), &["/srv/etcd"]);
    }
}

#[test]
fn restore_and_protection_use_the_folders_on_the_host() {
    let leased = alone();
    move_folder(&leased);
    let host = leased.twin.host("cp1");
    let described = || leased.twin.drive(describe(&host)).done().unwrap();
    assert_eq!(described().data_dir, "/srv/etcd");
    edit(&leased, "- --name=cp1", "- --name=cp1\n    - --wal-dir=/var/lib/etcd/log");
    let rules = leased.twin.drive(Rules::load(&host)).done().unwrap().unwrap();
    for folder in ["/srv/etcd", "/srv/etcd/log"] {
        assert!(rules.iter().any(|rule| rule.path == folder), "{folder}");
    }
    assert_contains_all(&described().manifest_failure, &["--wal-dir=/srv/etcd/log"]);
}

// Invariant: ETCD-6
#[test]
fn kubeadm_does_not_start_if_it_cannot_keep_the_folder() {
    let (unpatchable, emptied) = (alone(), alone());
    edit(&unpatchable, "    - --data-dir=/var/lib/etcd\n", "");
    edit(
        &unpatchable,
        "    image: ",
        "    env: [{name: ETCD_DATA_DIR, value: /var/lib/etcd/new}]\n    image: ",
    );
    move_folder(&emptied);
    emptied.meddle(|machine| machine.disk.remove_tree(USUAL.into()));
    for (mut leased, folder) in [(unpatchable, "/var/lib/etcd/new"), (emptied, "/srv/etcd")] {
        assert_fails(leased.carry_from(0), &[folder, "etcd.local.dataDir"]);
        assert_eq!(leased.count("kubeadm upgrade apply"), 0);
    }
}

// Invariant: ETCD-6
#[test]
fn rollback_does_not_return_to_a_folder_that_etcd_has_left() {
    let mut leased = alone();
    leased.carry_all();
    move_folder(&leased);
    assert_fails(leased.unwind_from(leased.steps.len() - 1), &["/srv/etcd", USUAL]);
    assert_contains_all(&leased.read(MANIFEST).unwrap(), &["/srv/etcd"]);
}

// Invariant: ETCD-7
#[test]
fn data_from_before_a_restart_fails_the_node_until_the_operator_accepts_it() {
    let mut first = Leased::new(&Twin::new(shape(3, 1)), "cp1", Role::FirstControlPlane);
    first.carry_all();
    for (mut leased, name) in [
        (alone(), APPLY),
        (Leased::new(&first.twin, "cp2", Role::ControlPlane), "kubeadm-upgrade-node"),
        (etcd::leased(1, "cp1"), "upgrade-etcd"),
        (alone(), "restart-kubelet"),
        (Leased::redeploying(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane), "redeploy"),
    ] {
        leased.carry_until(name);
        copy(&leased, USUAL, "/mnt/persistent/stale");
        assert_eq!(leased.carry(&leased.step(name)), End::Done, "{name}");
        copy(&leased, "/mnt/persistent/stale", USUAL);
        let next = leased.position(name) + 1;
        let record = "/var/lib/liftlock/etcd-witness.json";
        assert_fails(leased.carry_from(next), &[LOST, record]);
        leased.lease_again(8);
        assert_fails(leased.carry_from(next), &[LOST]);
        leased.meddle(|machine| machine.disk.remove(record.into()));
        assert_eq!(leased.carry_from(next), Ok(()), "{name}");
    }
}

// Invariant: ETCD-7
#[test]
fn other_cluster_or_member_fails_the_node() {
    for kind in ["cluster", "member"] {
        let mut leased = alone();
        leased.carry_until("verify-control-plane");
        leased.meddle(|machine| machine.disk.put(format!("{USUAL}/member/{kind}-id"), "255", 0o600));
        assert_fails(leased.carry_from(0), &[LOST, &format!("{kind} ID is ff")]);
    }
}

// Invariant: ETCD-7
#[test]
fn crash_of_the_agent_does_not_hide_the_loss() {
    let mut leased = alone();
    leased.carry_until(APPLY);
    copy(&leased, USUAL, "/srv/stale");
    leased.steps = vec![leased.step(APPLY)];
    let mut noticed = 0;
    struck_everywhere(
        &leased,
        &[(Fault::AgentDies, Meanwhile::StillRunning)],
        Sample::one_in(1),
        |mut struck, _, _| {
            if struck.read(MANIFEST) != leased.read(MANIFEST) {
                copy(&struck, "/srv/stale", USUAL);
                assert_fails(struck.carry_from(0), &[LOST]);
                noticed += 1;
            }
        },
    );
    assert!(noticed > 5, "{noticed}");
}

// Invariant: ETCD-7
#[test]
fn rollback_fails_if_it_loses_data() {
    let mut leased = alone();
    leased.carry_all();
    copy(&leased, USUAL, "/srv/stale");
    assert_eq!(leased.undo(&leased.step("install-kubelet")), End::Done);
    copy(&leased, "/srv/stale", USUAL);
    assert_fails(leased.unwind_from(leased.position(APPLY)), &[LOST]);
}

// Invariant: ETCD-7
#[test]
fn rollback_only_warns_if_etcd_was_down_and_damaged_beforehand() {
    let mut leased = alone();
    copy(&leased, USUAL, "/srv/stale");
    leased.carry_until("verify-control-plane");
    leased.meddle(|machine| machine.disk.remove(MANIFEST.into()));
    leased.twin.settle(Duration::from_mins(1));
    copy(&leased, "/srv/stale", USUAL);
    assert_eq!(leased.unwind_from(leased.position(APPLY)), Ok(()));
    assert!(leased.log.lines().iter().any(|line| line.contains(LOST)), "no warning");
}
