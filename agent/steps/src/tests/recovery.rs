//! Tests backups and snapshots, and the recovery of a node after a crash.

use std::time::Duration;

use camino::Utf8Path;
use liftlock_agent_engine::step::{Observed, StepFailure};
use liftlock_agent_host::HostResult;
use liftlock_agent_node::backup::Backup;
use liftlock_model::{Fault, Meanwhile, SnapshotFault, Twin};
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;

use super::harness::{End, FROM, Leased, assert_contains_all, one_of_each, shape};
use crate::components::static_pods;
use crate::kubeadm::control_plane;
use crate::written::missing_manifests;

fn first() -> Leased {
    Leased::new(&Twin::new(shape(3, 2)), "cp1", Role::FirstControlPlane)
}

fn position(leased: &Leased, part: &str) -> usize {
    let changes = leased.changes();
    let found = changes.iter().position(|change| change.contains(part));
    found.unwrap_or_else(|| panic!("no {part} in {changes:#?}"))
}

// Invariant: NODE-1
#[test]
fn lost_or_empty_manifest_is_restored_before_kubeadm_runs() {
    let control_planes = [0, 1, 3].map(|index| one_of_each().remove(index).1);
    for mut leased in control_planes {
        let kubeadm =
            leased.steps.iter().find(|step| step.name().starts_with("kubeadm-upgrade")).unwrap().clone();
        leased.carry_until(kubeadm.name());
        for component in ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
            for content in [None, Some("")] {
                let mut leased = leased.fork();
                let manifest = format!("/etc/kubernetes/manifests/{component}.yaml");
                leased.meddle(|machine| {
                    machine.disk.remove(Utf8Path::new(&manifest));
                    if let Some(content) = content {
                        machine.disk.put(manifest.as_str(), content, 0o600);
                    }
                });
                leased.picture();
                assert_eq!(leased.carry(&kubeadm), End::Done, "{component} {content:?}");
                let restored = position(&leased, &format!("write {manifest}"));
                let started = position(&leased, "start `kubeadm upgrade");
                assert!(restored < started, "{component} {content:?}: {:#?}", leased.changes());
                leased.reported("restored it from");
                assert_eq!(leased.check(&kubeadm).unwrap(), Observed::Done);
            }
        }
    }
}

#[test]
fn kubeadm_does_not_start_until_a_rebooted_control_plane_is_ready_again() {
    let mut leased = first();
    leased.carry_until("kubeadm-upgrade-apply");
    leased.twin.world().strike("cp3", Fault::PowerFails);
    leased.twin.restart("cp3", Meanwhile::Ended);
    assert_eq!(leased.carry(&leased.step("kubeadm-upgrade-apply")), End::Done);
    leased.reported("waiting for these control planes to be Ready: cp3");
    assert!(!leased.log.lines().iter().any(|line| line.contains("ControlPlaneNodesReady")));
}

/// The error names the control plane that is not Ready.
#[test]
fn unready_control_plane_blocks_the_kubeadm_upgrade() {
    let mut leased = first();
    leased.carry_until("kubeadm-upgrade-apply");
    leased.twin.world().cluster.nodes.get_mut("cp3").unwrap().ready = false;
    let why = leased.fail("kubeadm-upgrade-apply");
    assert_contains_all(&why, &["every control plane to be Ready", "cp3 is not Ready"]);
    assert_eq!(leased.count("kubeadm upgrade apply"), 0);
}

/// Makes the node's mirror pods disappear now. They reappear after `time` has passed.
fn lose_mirror_pods(leased: &Leased, time: Duration) {
    let until = leased.twin.world().now() + time;
    leased.meddle(|machine| machine.has_mirror_pods_from = until);
}

#[test]
fn agent_waits_for_the_mirror_pods_before_it_runs_kubeadm_upgrade() {
    let mut leased = Leased::new(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
    let apply = leased.step("kubeadm-upgrade-apply");
    leased.carry_until(apply.name());
    lose_mirror_pods(&leased, Duration::from_mins(4));
    assert_eq!(leased.carry(&apply), End::Done);
    leased.reported("the mirror pod kube-apiserver-cp1 is missing");

    lose_mirror_pods(&leased, Duration::from_mins(4));
    assert_eq!(leased.undo(&apply), End::Done);
    assert_eq!(leased.twin.world().cluster.version, FROM);
    assert_eq!(leased.count("start `kubeadm upgrade apply"), 2, "{:#?}", leased.changes());
}

#[test]
fn error_names_the_missing_mirror_pod_if_the_kubelet_does_not_create_it() {
    let mut leased = first();
    leased.carry_until("kubeadm-upgrade-apply");
    lose_mirror_pods(&leased, Duration::from_hours(1));
    let why = leased.fail("kubeadm-upgrade-apply");
    assert_contains_all(
        &why,
        &["the kubelet of cp1 to create the mirror pods", "the mirror pod etcd-cp1 is missing"],
    );
    assert_eq!(leased.count("kubeadm upgrade apply"), 0);
}

#[test]
fn missing_manifest_is_restored_only_from_a_backup_of_the_same_plan() {
    let apiserver = Utf8Path::new("/etc/kubernetes/manifests/kube-apiserver.yaml");
    let copy =
        |folder: &str| format!("/etc/kubernetes/tmp/kubeadm-backup-manifests-{folder}/kube-apiserver.yaml");
    let put_back_from = |mut leased: Leased| {
        leased.meddle(|machine| machine.disk.remove(apiserver));
        assert_eq!(leased.carry(&leased.step("kubeadm-upgrade-apply")), End::Done);
        let lines = leased.log.lines();
        lines.into_iter().find(|line| line.contains("restored it from")).unwrap()
    };
    let mut leased = first();
    let live = leased.read(apiserver).unwrap();
    leased.meddle(|machine| machine.disk.put(copy("2030-01-01-00-00-00"), &live, 0o600));
    leased.carry_until("kubeadm-upgrade-apply");
    let ours = put_back_from(leased.fork());
    assert!(ours.contains("/etc/kubernetes/tmp/liftlock-p-0123456789ab-cp1-"), "{ours}");

    leased.meddle(|machine| {
        machine.disk.put(copy("2026-11-21-15-20-00"), &live, 0o600);
        machine.disk.put(copy("2026-11-21-15-30-00"), "", 0o600);
    });
    let kubeadms = put_back_from(leased);
    assert!(kubeadms.contains("kubeadm-backup-manifests-2026-11-21-15-20-00"), "{kubeadms}");
}

// Invariant: NODE-1
/// The kubelet stops a static pod whose manifest disappears, even if the manifest is restored soon
/// afterwards. So the agent must wait for the pod's restart before it runs kubeadm. Otherwise
/// kubeadm could lose its API server.
#[test]
fn agent_restores_a_missing_manifest_and_waits_for_the_static_pod_to_restart() {
    let mut leased = first();
    leased.carry_until("kubeadm-upgrade-apply");
    for component in ["etcd", "kube-apiserver", "kube-scheduler"] {
        let leased = leased.fork();
        let cx = leased.context(&leased.step("kubeadm-upgrade-apply"));
        let manifest = format!("/etc/kubernetes/manifests/{component}.yaml");
        leased.meddle(|machine| machine.disk.remove(Utf8Path::new(&manifest)));
        let containers = async || -> HostResult<Vec<_>> {
            let running = cx.host.runtime.running().await?;
            Ok(running.into_iter().map(|container| (container.name, container.created_at_ns)).collect())
        };
        let restart = async {
            let backup = Backup::require(&cx).await?;
            assert!(missing_manifests::restore(&cx, Some(&backup)).await?);
            static_pods::settle(&cx, Some(&backup)).await?;
            let restored = containers().await?;
            cx.host.clock.sleep(Duration::from_mins(1)).await;
            assert_eq!(containers().await?, restored, "{component}");
            Ok::<_, StepFailure>(())
        };
        leased.twin.drive(restart).done().unwrap().unwrap();
    }
}

/// After a restart, the kubelet does not stop any pods until it has connected to an API server. So
/// a static pod can keep running even though its manifest is gone.
#[test]
fn missing_manifest_is_restored_even_if_its_static_pod_never_stops() {
    let mut leased = first();
    leased.carry_until("kubeadm-upgrade-apply");
    let cx = leased.context(&leased.step("kubeadm-upgrade-apply"));
    leased.meddle(|machine| {
        machine.stuck.insert("kube-scheduler".to_owned());
        machine.disk.remove(Utf8Path::new("/etc/kubernetes/manifests/kube-scheduler.yaml"));
    });
    let restore = async {
        let backup = Backup::require(&cx).await?;
        assert!(missing_manifests::restore(&cx, Some(&backup)).await?);
        static_pods::settle(&cx, Some(&backup)).await
    };
    leased.twin.drive(restore).done().unwrap().unwrap();
    leased.reported("kube-scheduler still runs, but has no valid manifest");
}

#[test]
fn error_names_the_static_pod_that_has_no_manifest_and_no_backup() {
    let mut leased = first();
    leased.meddle(|machine| machine.disk.remove("/etc/kubernetes/manifests/kube-scheduler.yaml".into()));
    leased.twin.world().change("cp2", |machine| {
        machine.containers.remove("etcd");
        machine.kubelet = None;
    });
    assert!(leased.fail("etcd-quorum-gate").contains("kube-scheduler"));
}

// Invariant: CRASH-5
#[test]
fn kubeadm_is_not_started_twice_after_an_agent_crash() {
    let mut leased = first();
    leased.carry_until("kubeadm-upgrade-apply");
    let apply = leased.step("kubeadm-upgrade-apply");
    for meanwhile in [Meanwhile::StillRunning, Meanwhile::Ended] {
        for nth in 2..20 {
            let mut struck = leased.fork();
            struck.twin.inject("cp1", nth, Fault::AgentDies);
            assert_eq!(struck.carry(&apply), End::Died);
            struck.restart(meanwhile);
            assert_eq!(struck.carry(&apply), End::Done);
            assert_eq!(struck.count("start `kubeadm"), 1, "{meanwhile:?}, fault before change {nth}");
        }
    }
}

// Invariant: NODE-1
/// kubeadm replaces a manifest with two renames. Between the renames, the manifest is missing. This
/// test starts a new lease in that gap, while kubeadm is still running.
#[test]
fn missing_manifest_is_not_restored_while_kubeadm_runs() {
    let mut leased = first();
    leased.carry_until("kubeadm-upgrade-apply");
    let (gate, apply) = (leased.step("etcd-quorum-gate"), leased.step("kubeadm-upgrade-apply"));
    let mut undisturbed = leased.fork();
    assert_eq!(undisturbed.carry(&apply), End::Done);
    let moved = position(&undisturbed, "move /etc/kubernetes/manifests/etcd.yaml");
    leased.twin.inject("cp1", moved - leased.changes().len() + 2, Fault::AgentDies);
    assert_eq!(leased.carry(&apply), End::Died);
    leased.restart(Meanwhile::StillRunning);
    let manifest = leased.read("/etc/kubernetes/manifests/etcd.yaml");
    assert_eq!(manifest, None, "kubeadm is not between its renames");
    leased.lease_again(8);
    leased.run(&gate).done().unwrap().unwrap();
    let lines = leased.log.lines();
    assert!(!lines.iter().any(|line| line.contains("missing or invalid")), "{lines:#?}");
    assert_eq!(leased.carry(&apply), End::Done);
}

#[test]
fn kubeadm_upgrade_apply_gets_the_force_flag_only_after_an_interrupted_attempt() {
    let mut leased = first();
    leased.carry_until("kubeadm-upgrade-apply");
    let apply = leased.step("kubeadm-upgrade-apply");
    let starts = |leased: &Leased| -> Vec<String> {
        leased.changes().into_iter().filter(|change| change.contains("start `kubeadm")).collect()
    };
    let mut undisturbed = leased.fork();
    assert_eq!(undisturbed.carry(&apply), End::Done);
    assert_eq!(starts(&undisturbed), ["start `kubeadm upgrade apply v1.31.2 --yes`"]);

    let moved = position(&undisturbed, "move /etc/kubernetes/manifests/kube-controller-manager.yaml");
    leased.twin.inject("cp1", moved - leased.changes().len() + 2, Fault::PowerFails);
    assert_eq!(leased.carry(&apply), End::Died);
    assert!(leased.twin.struck().unwrap().contains("kube-controller-manager.yaml"));
    leased.restart(Meanwhile::Ended);
    assert_eq!(leased.carry(&apply), End::Done);
    let again = "start `kubeadm upgrade apply v1.31.2 --force --yes --ignore-preflight-errors=CreateJob`";
    assert_eq!(starts(&leased), ["start `kubeadm upgrade apply v1.31.2 --yes`", again]);
}

#[test]
fn damaged_etcd_snapshot_is_refused_and_removed() {
    for (fault, expected) in [(SnapshotFault::Flipped, "SHA-256"), (SnapshotFault::CutOff, "1024 bytes")] {
        let mut leased = first();
        leased.twin.world().snapshot_fault = Some(fault);
        assert!(leased.fail("etcd-snapshot").contains(expected), "{fault:?}");
        let world = leased.twin.world();
        let disk = &world.machine("cp1").unwrap().disk;
        assert!(!disk.files().any(|(path, _)| path.ends_with("etcd-snapshot.db")), "{fault:?}");
    }
}

// Invariant: BACKUP-5
#[test]
fn unrestorable_etcd_snapshot_stops_the_upgrade_before_any_change() {
    for (fault, expected) in [
        (SnapshotFault::CorruptAtSource, "no bucket \"key\""),
        (SnapshotFault::Behind, "has revision 41, but etcd was already at revision 42"),
    ] {
        let mut leased = first();
        leased.twin.world().snapshot_fault = Some(fault);
        assert_contains_all(&leased.fail("etcd-snapshot"), &[expected, "Nothing on cp1 was changed"]);
        let snapshot = leased.step("etcd-snapshot");
        assert_eq!(leased.check(&snapshot).unwrap(), Observed::Partial, "{fault:?}");
        // As soon as etcd is healthy, the step takes a new snapshot.
        leased.twin.world().snapshot_fault = None;
        assert_eq!(leased.carry(&snapshot), End::Done);
        assert_eq!(leased.backups().len(), 1);
        leased.reported("revision 42, 17 keys");
    }
}

#[test]
fn etcd_snapshot_is_taken_again_if_it_is_damaged_on_the_disk() {
    let mut leased = first();
    leased.carry_until("back-up-node");
    let path = leased.backups()[0].join("etcd-snapshot.db");
    leased.meddle(|machine| {
        let mut content = machine.disk.read(&path).unwrap().to_vec();
        content[77] ^= 1;
        machine.disk.put(path.clone(), content, 0o600);
    });
    let snapshot = leased.step("etcd-snapshot");
    assert_eq!(leased.check(&snapshot).unwrap(), Observed::Partial);
    assert_eq!(leased.carry(&snapshot), End::Done);
    assert_eq!(leased.backups().len(), 1);
}

#[test]
fn node_files_are_backed_up_to_a_folder_that_only_root_can_read() {
    let mut leased = first();
    leased.carry_until("install-kubeadm");
    let folder = leased.backups().remove(0);
    let world = leased.twin.world();
    let disk = &world.machine("cp1").unwrap().disk;
    assert_eq!(disk.folder_mode(&folder), Some(0o700));
    for private in ["etcd-snapshot.db", "index.json", "packages.json", "configmaps/kubeadm-config.yaml"] {
        assert_eq!(disk.file(&folder.join(private)).unwrap().mode, 0o600, "{private}");
    }
    for file in [
        "etc/kubernetes/manifests/etcd.yaml",
        "etc/kubernetes/pki/etcd/server.crt",
        "etc/kubernetes/admin.conf",
        "etc/kubernetes/kubelet.conf",
        "var/lib/kubelet/config.yaml",
        "var/lib/kubelet/kubeadm-flags.env",
    ] {
        assert!(disk.exists(&folder.join("files").join(file)), "{file}");
    }
    assert!(!disk.exists(&folder.join("configmaps/extension-apiserver-authentication.yaml")));
    let index: serde_json::Value =
        serde_json::from_slice(disk.read(&folder.join("index.json")).unwrap()).unwrap();
    assert_eq!(index["index"]["clusterVersion"], FROM.to_string());
    assert_eq!(index["index"]["snapshot"]["size"], 20_512);
}

#[test]
fn certificates_outside_the_default_folder_are_backed_up_and_restored() {
    for (named, folder) in
        [("/etc/kubernetes/ssl", "/etc/kubernetes/ssl"), ("/etc/kubernetes/pki", "/srv/pki")]
    {
        let mut leased = first();
        let certificate = format!("{folder}/apiserver.crt");
        leased.meddle(|machine| {
            machine.disk.remove_tree("/etc/kubernetes/pki".into());
            machine.disk.put(&certificate, "made by init", 0o644);
            if named != folder {
                machine.links.insert(named.into(), folder.into());
            }
        });
        leased.name_certificates(named);
        leased.carry_until("install-kubeadm");
        let copy = leased.backups().remove(0).join(format!("files{certificate}"));
        assert!(leased.read(&copy).is_some(), "{copy}");
        leased.meddle(|machine| machine.disk.put(&certificate, "renewed", 0o644));
        let verify = Step::VerifyProtectedPaths {};
        assert_eq!(leased.check(&verify).unwrap(), Observed::Done, "kubeadm may renew it in {folder}");
        let step = leased.step("back-up-node");
        let cx = leased.context(&step);
        let put_back = async {
            let backup = Backup::require(&cx).await?;
            control_plane::restore_files(&cx, &backup).await
        };
        leased.meddle(|machine| machine.disk.put(&certificate, "", 0o644));
        leased.twin.drive(put_back).done().unwrap().unwrap();
        assert_eq!(leased.read(&certificate).as_deref(), Some("made by init"), "{folder}");
    }
}

#[test]
fn damaged_backup_causes_an_error_that_names_the_damaged_file() {
    let mut leased = first();
    leased.carry_until("install-kubeadm");
    for file in ["files/etc/kubernetes/manifests/etcd.yaml", "index.json", "packages.json"] {
        let mut leased = leased.fork();
        let path = leased.backups()[0].join(file);
        let damaged = leased.read(&path).unwrap().replacen('1', "2", 1);
        leased.meddle(|machine| machine.disk.put(path, damaged, 0o600));
        let named = if file == "index.json" { "the index file of the backup" } else { file };
        assert_contains_all(&leased.fail("back-up-node"), &[named]);
    }
}

#[test]
fn backup_is_reused_after_a_retry_but_not_after_a_rollback() {
    let mut leased = first();
    leased.carry_until("verify-control-plane");
    let taken = leased.backups();
    leased.captured.clear();
    leased.carry_until("verify-control-plane");
    assert_eq!(leased.backups(), taken);

    let (_, mut leased) = one_of_each().remove(0);
    leased.carry_until("verify-control-plane");
    assert_eq!(leased.unwind_from(4), Ok(()));
    leased.picture();
    leased.captured.clear();
    leased.carry_all();
    assert_eq!(leased.backups().len(), 2);
}

/// Deletes the node's only backup.
fn lose_backup(leased: &Leased) {
    let backup = leased.backups().remove(0);
    leased.meddle(|machine| machine.disk.remove_tree(&backup));
}

/// Checks that undoing the step fails because the node has no backup from before the upgrade.
#[track_caller]
fn lacks_backup(leased: &Leased, step: &Step) {
    let End::Failed(why) = leased.undo(step) else { panic!("{} was undone", step.name()) };
    assert_contains_all(
        &why,
        &["no complete backup from before the upgrade", "`liftlock retry ", "`liftlock abort`"],
    );
}

// Invariant: BACK-2
#[test]
fn rollback_of_a_changed_node_fails_if_its_backup_is_missing() {
    let need_backup = ["kubeadm-upgrade-apply", "kubeadm-upgrade-node", "install-kubelet", "apply-addons"];
    for (kind, mut leased) in one_of_each() {
        leased.carry_all();
        lose_backup(&leased);
        let changes = leased.changes();
        for step in leased.steps.iter().filter(|step| need_backup.contains(&step.name())) {
            lacks_backup(&leased, step);
        }
        assert_eq!(leased.changes(), changes, "{kind}");
    }
}

#[test]
fn rollback_needs_no_backup_if_the_node_is_still_unchanged() {
    let mut leased = first();
    leased.carry_until("install-kubeadm");
    lose_backup(&leased);
    assert_eq!(leased.unwind_from(leased.position("install-kubeadm")), Ok(()));
}

// Invariant: BACK-2
#[test]
fn rollback_refuses_a_backup_that_was_made_after_the_node_changed() {
    let (_, mut leased) = one_of_each().remove(2);
    leased.carry_until("drain");
    lose_backup(&leased);
    leased.lease_again(8);
    leased.carry_all();
    leased.reported("w1 can no longer be rolled back");
    lacks_backup(&leased, &leased.step("install-kubelet"));
}

#[test]
fn kubeadm_upgrade_node_is_not_skipped_if_the_kubelet_config_is_already_up_to_date() {
    let (_, mut leased) = one_of_each().remove(2);
    let unchanged = "kind: KubeletConfiguration\n# written by kubeadm v1.31.2\n";
    leased.meddle(|machine| machine.disk.put("/var/lib/kubelet/config.yaml", unchanged, 0o644));
    leased.carry_until("drain");
    assert!(leased.changes().contains(&"start `kubeadm upgrade node`".to_owned()));
}

/// If another program restarts the kubelet, the step `restart-kubelet` no longer counts as done.
#[test]
fn unexpected_kubelet_restart_is_detected() {
    let (_, mut leased) = one_of_each().remove(2);
    leased.carry_until("verify-node");
    let restart = leased.step("restart-kubelet");
    assert_eq!(leased.check(&restart).unwrap(), Observed::Done);
    leased.meddle(|machine| machine.kubelet.as_mut().unwrap().pid += 1);
    assert_eq!(leased.check(&restart).unwrap(), Observed::Absent);
}
