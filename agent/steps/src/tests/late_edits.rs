//! Tests what happens if an operator edits a node's files during the node's lease.

use std::sync::Arc;
use std::time::Duration;

use liftlock_agent_host::lease::Lease;
use liftlock_agent_node::backup::Backup;
use liftlock_agent_node::backup::digest::FileDigest;
use liftlock_model::{Fault, Meanwhile, Twin};
use liftlock_proto::name::FencingToken;
use liftlock_proto::plan::Role;
use liftlock_proto::v1::RewrittenFile;

use super::every_step::retry_after_faults;
use super::harness::{End, Leased, assert_contains_all, shape};
use crate::written::late_edits;

const SCHEDULER: &str = "/etc/kubernetes/manifests/kube-scheduler.yaml";
const COMMAND: &str = "    - kube-scheduler\n";

/// Returns the first control plane in its state just before kubeadm starts.
fn before_kubeadm() -> Leased {
    let mut leased = Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
    leased.carry_until("kubeadm-upgrade-apply");
    leased
}

/// Gives the node a new lease that contains the checksum of the scheduler's current manifest.
fn lease_knowing_the_manifest(leased: &mut Leased, token: u64) {
    let sha256 = FileDigest::of(leased.read(SCHEDULER).unwrap().as_bytes()).sha256;
    let known = vec![RewrittenFile { path: SCHEDULER.to_owned(), sha256, lost: Vec::new() }];
    leased.lease_again(token);
    leased.lease = Arc::new(Lease::new(FencingToken(token), Duration::MAX).with_rewritten_files(known));
}

// Invariant: NODE-6
#[test]
fn upgrade_keeps_a_manifest_edit_made_after_the_backup() {
    let mut leased = before_kubeadm();
    lease_knowing_the_manifest(&mut leased, 8);
    leased.edit_manifest("kube-scheduler", COMMAND, &format!("{COMMAND}    - --profiling=false\n"));
    assert_eq!(leased.carry(&leased.step("kubeadm-upgrade-apply")), End::Done);
    assert_contains_all(
        &leased.read(SCHEDULER).unwrap(),
        &["--profiling=false", "--leader-elect=true", ":v1.31.2"],
    );
    leased.reported("was edited after the node was backed up. Note: the upgrade keeps --profiling=false");
}

#[test]
fn manifest_edit_is_kept_if_the_agent_crashes_while_kubeadm_runs() {
    let mut leased = before_kubeadm();
    leased.edit_manifest("kube-scheduler", COMMAND, &format!("{COMMAND}    - --profiling=false\n"));
    leased.steps = vec![leased.step("kubeadm-upgrade-apply")];
    retry_after_faults("a late edit", &leased, &[(Fault::AgentDies, Meanwhile::StillRunning)]);
}

#[test]
fn no_kubeadm_patch_is_made_for_a_manifest_edit_that_was_reverted() {
    let leased = before_kubeadm();
    let patches = || {
        let cx = leased.context(&leased.step("kubeadm-upgrade-apply"));
        let look = async { late_edits::patches(&cx, &Backup::require(&cx).await?).await };
        leased.twin.drive(look).done().unwrap().unwrap()
    };
    assert_eq!(patches(), None);
    let edited = format!("{COMMAND}    - --profiling=false\n");
    leased.edit_manifest("kube-scheduler", COMMAND, &edited);
    let folder = patches().unwrap();
    assert_contains_all(
        &leased.read(folder.join("kube-scheduler-late+json.json")).unwrap(),
        &["--profiling=false"],
    );
    leased.edit_manifest("kube-scheduler", &edited, COMMAND);
    assert_eq!(patches(), None);
}

// Invariant: HOLD-7
/// The upgrade continues only after the operator runs `liftlock retry`. kubeadm then overwrites the
/// edit.
#[test]
fn upgrade_halts_instead_of_overwriting_a_manifest_that_was_edited_during_the_lease() {
    let mut leased = before_kubeadm();
    lease_knowing_the_manifest(&mut leased, 8);
    leased.edit_manifest("kube-scheduler", "    - --leader-elect=true\n", "");
    let why = leased.fail("kubeadm-upgrade-apply");
    assert_contains_all(&why, &["on cp1", "--leader-elect (removed) in", SCHEDULER, "`liftlock retry cp1`"]);
    assert_eq!(leased.count("kubeadm upgrade apply"), 0);

    lease_knowing_the_manifest(&mut leased, 9);
    assert_eq!(leased.carry(&leased.step("kubeadm-upgrade-apply")), End::Done);
    assert_contains_all(&leased.read(SCHEDULER).unwrap(), &["--leader-elect=true"]);
}
