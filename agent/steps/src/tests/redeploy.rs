//! Tests the step `redeploy`, which replaces a host's whole operating system.

use std::sync::Arc;

use camino::Utf8Path;
use liftlock_agent_engine::step::{Observed, StepFailure};
use liftlock_agent_host::Space;
use liftlock_agent_node::redeploy::import::{ImportError, Imported, import};
use liftlock_agent_node::redeploy::replacement::Replacement;
use liftlock_model::redeploy::{PERSISTENT, Replacing};
use liftlock_model::{Fault, Meanwhile, Twin};
use liftlock_proto::name::FencingToken;
use liftlock_proto::plan::Role;

use super::every_step::{FAULTS, same, sample};
use super::harness::{End, Leased, TO, assert_contains_all, shape};

const CNI: &str = "/etc/cni/net.d/10-flannel.conflist";
const LOG: &str = "/var/log/kubeadm-join.log";
const SETTINGS: &str = "/srv/shop/settings/main.conf";
const NEW: &str = "/etc/os-release";

/// Returns two test nodes whose operating systems will be replaced. Their leases have not started.
/// The first is a worker in a cluster whose control plane is already upgraded. The second is the
/// only control plane of another cluster.
fn kinds() -> Vec<(&'static str, Leased)> {
    let twin = Twin::new(shape(1, 2));
    Leased::new(&twin, "cp1", Role::FirstControlPlane).carry_all();
    let worker = Leased::redeploying(&twin, "w1", Role::Worker);
    let alone = Leased::redeploying(&Twin::new(shape(1, 1)), "cp1", Role::FirstControlPlane);
    for leased in [&worker, &alone] {
        leased.meddle(|machine| {
            machine.disk.put(CNI, "{\"name\": \"cbr0\"}", 0o644);
            machine.disk.put(LOG, "[preflight] Running\n", 0o600);
            machine.disk.put("/root/.ssh/authorized_keys", "ssh-ed25519 AAAA", 0o600);
            machine.disk.put(SETTINGS, "currency = EUR\n", 0o640);
            machine.disk.put("/etc/liftlock/protect.d/shop.conf", "/srv/shop/settings\n", 0o600);
            machine.disk.put("/etc/motd", "of the old system", 0o644);
        });
    }
    vec![("a worker", worker), ("the only control plane", alone)]
}

fn worker() -> Leased {
    kinds().remove(0).1
}

/// Changes how the agent is configured to replace the operating system.
fn configure(leased: &Leased, change: impl FnOnce(&mut Replacement)) {
    let mut replacement = leased.twin.world().redeploy.as_deref().cloned().unwrap();
    change(&mut replacement);
    leased.twin.world().redeploy = Some(Arc::new(replacement));
}

/// Runs the steps before `redeploy`, and then `redeploy` itself, which must fail. Returns the error
/// of this step.
fn fails(leased: &mut Leased) -> String {
    leased.carry_until("redeploy");
    leased.fail("redeploy")
}

fn kubelet_runs(leased: &Leased) -> bool {
    leased.meddle(|machine| machine.kubelet.is_some())
}

// Invariant: HOST-1
/// A redeploy replaces the node's whole operating system.
#[test]
fn redeploy_upgrades_the_node_and_keeps_its_protected_files() {
    for (kind, mut leased) in kinds() {
        let manifest = "/etc/kubernetes/manifests/kube-apiserver.yaml";
        leased.carry_until("redeploy");
        let before =
            [CNI, LOG, SETTINGS, manifest, "/var/lib/kubelet/config.yaml", "/var/lib/etcd/member/snap/db"]
                .map(|path| (path, leased.read(path)));
        leased.carry_all();
        leased.picture();
        for (path, content) in before {
            assert_eq!(leased.read(path), content, "{kind}: {path}");
        }
        assert_eq!(leased.read(NEW).as_deref(), Some("the new system"), "{kind}");
        assert_eq!(leased.read("/etc/motd"), None, "{kind}: only protected files may be restored");
        let world = leased.twin.world();
        let node = &world.cluster.nodes[leased.node];
        assert!(node.ready && !node.unschedulable && node.kubelet_version == TO, "{kind}: {node:?}");
        let disk = &world.machine(leased.node).unwrap().disk;
        let store = Utf8Path::new("/mnt/persistent/liftlock").join(format!("{}-7", leased.node));
        let export = disk.list(&store);
        assert_eq!(export, ["content.pack", "index.json"], "{kind}: the export must stay until the end");
    }
}

#[test]
fn repeating_the_redeploy_step_does_not_replace_the_operating_system_again() {
    for (kind, mut leased) in kinds() {
        leased.carry_until("restart-kubelet");
        let (once, step) = (leased.picture(), leased.step("redeploy"));
        leased.run(&step).done().unwrap().unwrap();
        assert_eq!(leased.check(&step).unwrap(), Observed::Done, "{kind}");
        leased.lease_again(8);
        assert_eq!(leased.carry(&step), End::Done, "{kind}: in a retry");
        same(&leased, &once, kind);
    }
}

// Invariant: HOST-2
#[test]
fn interrupted_redeploy_either_continues_or_tells_the_operator_to_retry() {
    for (kind, mut leased) in kinds() {
        leased.carry_until("redeploy");
        let (step, index) = (leased.step("redeploy"), leased.position("redeploy"));
        let mut undisturbed = leased.fork();
        undisturbed.carry_all();
        let raised = undisturbed.picture();
        let mut sample = sample();
        let (mut strikes, mut imports, mut asked) = (0, 0, 0);
        for (fault, meanwhile) in FAULTS {
            for nth in sample.points() {
                let mut struck = leased.fork();
                struck.twin.inject(struck.node, nth, fault);
                let end = struck.carry(&step);
                let Some(change) = struck.twin.struck() else { break };
                let when = format!("{kind}: {fault:?}, {meanwhile:?}, before \"{change}\"");
                strikes += 1;
                imports += usize::from(struck.is_bare());
                match end {
                    End::Died => struck.restart(meanwhile),
                    End::Failed(why) => {
                        assert_eq!(fault, Fault::Fails, "{when}: {why}");
                        assert!(kubelet_runs(&struck) || change.contains("kubelet"), "{when}: {why}");
                        struck.lease_again(8);
                    }
                    End::Done => assert_eq!(fault, Fault::Fails, "{when}"),
                }
                if let Err((_, End::Failed(why))) = struck.carry_from(index) {
                    assert!(why.contains("`liftlock retry ") && fault == Fault::PowerFails, "{when}: {why}");
                    asked += 1;
                    struck.lease_again(9);
                    assert_eq!(struck.carry_from(index), Ok(()), "{when}");
                }
                same(&struck, &raised, &when);
            }
        }
        assert!(
            strikes > sample.share_of(100) && imports > sample.share_of(30),
            "{kind}: {strikes} faults, {imports} during the import"
        );
        // `liftlock retry` should be needed only if the power fails while the operating system is
        // being replaced.
        assert!(asked <= 2, "{kind}: it asked for {asked} retries");
    }
}

#[test]
fn node_still_works_if_replacing_its_operating_system_fails() {
    let mut leased = worker();
    leased.twin.world().replacing = Replacing::Fails;
    let why = fails(&mut leased);
    assert!(why.contains("replace-system") && why.contains("no such image"), "{why}");
    leased.picture();
    assert!(kubelet_runs(&leased) && leased.twin.world().cluster.nodes["w1"].ready);
    assert_eq!(leased.undo(&leased.step("redeploy")), End::Done);
    leased.twin.world().replacing = Replacing::Works;
    leased.lease_again(8);
    leased.carry_all();
}

/// The redeploy command succeeds, but the old operating system is still running.
/// The agent runs the command again only after `liftlock retry`.
#[test]
fn agent_waits_for_a_manual_retry_if_the_redeploy_command_left_the_old_os_running() {
    let mut leased = worker();
    leased.twin.world().replacing = Replacing::DoesNothing;
    let why = fails(&mut leased);
    assert!(why.contains("the old system is still running") && why.contains("`liftlock retry w1`"), "{why}");
    assert_eq!(leased.count("start `/usr/local"), 1);
    assert_contains_all(&leased.fail("redeploy"), &["the command has succeeded"]);
    assert_eq!(leased.count("start `/usr/local"), 1);
    assert!(kubelet_runs(&leased));
    leased.twin.world().replacing = Replacing::Works;
    leased.lease_again(8);
    leased.carry_all();
}

// Invariant: HOST-7
#[test]
fn host_can_be_rolled_back_only_until_its_operating_system_is_replaced() {
    for (kind, leased) in kinds() {
        let before = leased.picture();
        let mut leased = leased.fork();
        let redeploy = leased.position("redeploy");
        leased.carry_until("redeploy");
        let mut failed = leased.fork();
        failed.twin.world().replacing = Replacing::Fails;
        failed.fail("redeploy");
        assert_eq!(failed.unwind_from(redeploy), Ok(()), "{kind}");
        same(&failed, &before, kind);

        leased.carry_all();
        let (at, end) = leased.unwind_from(leased.steps.len() - 1).unwrap_err();
        let End::Failed(why) = end else { panic!("{kind}: {end:?}") };
        assert_eq!(at, redeploy, "{kind}");
        assert_contains_all(&why, &["its whole operating system was replaced", "`liftlock retry"]);
    }
}

// Invariant: HOST-6
/// Covers both invalid settings and settings that differ from the plan.
#[test]
fn redeploy_is_refused_if_its_settings_are_wrong() {
    for (change, expected) in [
        ((|it| it.command.push("--now".to_owned())) as fn(&mut Replacement), "--now"),
        (
            |it| it.store = "/mnt/elsewhere".into(),
            "the folder /mnt/elsewhere is missing. Note: The agent saves this node's files there",
        ),
        (|it| it.keeps.clear(), "is on the root file system"),
        (|it| it.keeps.push("/var/lib".into()), "the agent's state folder /var/lib/liftlock must be erased"),
        (|it| it.command[0] = "/opt/none".to_owned(), "/opt/none"),
    ] {
        let mut leased = worker();
        configure(&leased, change);
        assert_contains_all(&fails(&mut leased), &[expected, "was not replaced"]);
        assert!(kubelet_runs(&leased));
        assert_eq!(leased.count("stop the kubelet"), 0);
    }
}

#[test]
fn redeploy_is_refused_if_the_disk_has_no_room_for_the_exported_files() {
    let mut leased = worker();
    leased.carry_until("redeploy");
    let small = Space { free: (1 << 20) + 1, total: 1 << 30, device: 7 };
    leased.meddle(|machine| machine.mounts.insert(PERSISTENT.into(), small));
    let why = leased.fail("redeploy");
    assert!(why.contains("/mnt/persistent/liftlock") && why.contains("1 MiB are free"), "{why}");
    assert_eq!(leased.meddle(|machine| machine.disk.list("/mnt/persistent/liftlock".into())), [""; 0]);
    assert!(kubelet_runs(&leased));
    leased.meddle(|machine| machine.mounts.clear());
    leased.lease_again(8);
    leased.carry_all();
}

/// A required path is a path that must survive when the operating system is replaced. The agent's
/// configuration lists these paths.
#[test]
fn redeploy_restores_no_files_if_a_required_path_is_missing_on_the_new_system() {
    let mut leased = worker();
    configure(&leased, |replacement| replacement.keeps.push("/srv/shop/settings".into()));
    leased.carry_until("redeploy");
    leased.twin.inject("w1", 1, Fault::Fails);
    // The simulated command that replaces the system keeps only /mnt/persistent. So
    // /srv/shop/settings is missing afterwards.
    let step = leased.step("redeploy");
    while leased.twin.struck().is_none() {
        leased.carry(&step);
    }
    leased.lease_again(8);
    assert!(leased.run(&step).done().is_none(), "the run must not return after the replacement");
    leased.twin.restart("w1", Meanwhile::StillRunning);
    let error = bring_back(&leased, "w1").unwrap_err();
    assert!(matches!(&error, ImportError::NotKept(path) if path == "/srv/shop/settings"), "{error}");
    assert_eq!(leased.read(CNI), None, "nothing may be restored");
    leased.meddle(|machine| machine.disk.put(SETTINGS, "currency = EUR\n", 0o640));
    assert!(matches!(bring_back(&leased, "w1"), Ok(Imported::Back { .. })));
    leased.carry_all();
}

/// Returns a test host whose operating system was just replaced. None of its exported files is
/// restored yet.
fn bare() -> Leased {
    let mut leased = worker();
    leased.carry_until("redeploy");
    assert!(leased.run(&leased.step("redeploy")).done().is_none());
    leased.twin.restart("w1", Meanwhile::StillRunning);
    leased
}

fn bring_back(leased: &Leased, node: &str) -> Result<Imported, ImportError> {
    let (host, node) = (leased.twin.host("w1"), node.parse().unwrap());
    leased.twin.drive(import(&host, &node, "/mnt/persistent/liftlock".into(), None)).done().unwrap()
}

// Invariant: HOST-3
/// A second restore would overwrite newer data.
#[test]
fn files_are_restored_only_once_after_a_redeploy() {
    let mut leased = bare();
    assert!(matches!(bring_back(&leased, "w1"), Ok(Imported::Back { token: FencingToken(7), .. })));
    leased.meddle(|machine| machine.disk.put(CNI, "changed since", 0o644));
    for token in [7, 8] {
        leased.lease_again(token);
        let Ok(Imported::Nothing(why)) = bring_back(&leased, "w1") else { panic!("lease {token}") };
        assert_contains_all(&why, &["this system is not new", "has already received lease"]);
        assert_eq!(leased.read(CNI).as_deref(), Some("changed since"));
    }
    leased.meddle(|machine| machine.disk.put("/var/lib/liftlock/fence", "6 00000000\n", 0o600));
    assert!(matches!(bring_back(&leased, "w1"), Err(ImportError::Fence { .. })));
}

// Invariant: HOST-3
/// After a redeploy, the agent restores its exported files only if the new system has not been used
/// yet. A system counts as used if it already has journals.
#[test]
fn saved_files_are_restored_only_on_a_fresh_operating_system() {
    let leased = bare();
    bring_back(&leased, "w1").unwrap();
    let state = Utf8Path::new("/var/lib/liftlock");
    let with = |fence: Option<&str>, journal: &str| {
        leased.meddle(|machine| {
            machine.disk.remove_tree(&state.join("journal"));
            machine.disk.remove(&state.join("fence"));
            if let Some(damaged) = fence {
                machine.disk.put(state.join("fence"), damaged, 0o600);
            }
            machine.disk.put(state.join("journal").join(journal), "", 0o600);
            machine.disk.put(CNI, "changed since", 0o644);
        });
        bring_back(&leased, "w1").unwrap()
    };
    for (fence, journal) in [
        (None, "p-0123456789ab-7.ended"),
        (None, "p-0123456789ab-8.journal"),
        (Some("7 damaged"), "p-0123456789ab-7.journal"),
    ] {
        assert!(matches!(with(fence, journal), Imported::Nothing(_)), "{fence:?}, {journal}");
        assert_eq!(leased.read(CNI).as_deref(), Some("changed since"));
    }
    // After an interrupted import, the node has the journal of the unfinished lease, but no fencing
    // token. In this state the import must run again.
    assert!(matches!(with(None, "p-0123456789ab-7.journal"), Imported::Back { .. }));
}

// Invariant: HOST-3
/// The test tries to restore files that another node has exported, and files that are damaged.
#[test]
fn redeploy_does_not_restore_files_that_are_damaged_or_belong_to_another_node() {
    let leased = bare();
    let (host, node) = (leased.twin.host("w1"), "w1".parse().unwrap());
    let elsewhere = leased.twin.drive(import(&host, &node, "/mnt/elsewhere".into(), None)).done().unwrap();
    assert!(matches!(elsewhere, Err(ImportError::NoStore(_))), "an unmounted store must be refused");
    let error = bring_back(&leased, "w2").unwrap_err();
    assert!(matches!(&error, ImportError::OtherNodes { others, .. } if others == "w1"), "{error}");
    let index = Utf8Path::new("/mnt/persistent/liftlock/w1-7/index.json");
    let whole = leased.read(index).unwrap();
    leased.meddle(|machine| machine.disk.put(index, whole.replacen("w1", "w2", 1), 0o600));
    let error = bring_back(&leased, "w1").unwrap_err().to_string();
    assert!(error.contains("checksum"), "{error}");
    assert!(leased.is_bare() && leased.read(CNI).is_none());
    leased.meddle(|machine| machine.disk.put(index, whole, 0o600));

    let pack = index.with_file_name("content.pack");
    let mut bytes = leased.meddle(|machine| machine.disk.read(&pack).map(<[u8]>::to_vec)).unwrap();
    bytes[0] ^= 1;
    leased.meddle(|machine| machine.disk.put(&pack, &bytes, 0o600));
    assert!(matches!(bring_back(&leased, "w1"), Err(ImportError::Damaged { .. })));
    assert!(leased.is_bare(), "without a fence the state is incomplete");
    bytes[0] ^= 1;
    leased.meddle(|machine| machine.disk.put(&pack, &bytes, 0o600));
    assert!(matches!(bring_back(&leased, "w1"), Ok(Imported::Back { .. })));
}

/// The error names the program and its version.
#[test]
fn redeploy_fails_if_it_installs_the_wrong_kubelet_version() {
    let leased = bare();
    bring_back(&leased, "w1").unwrap();
    let mut leased = leased;
    let old = leased.meddle(|machine| {
        let kubelet = machine.packages.get_mut("kubelet").unwrap();
        std::mem::replace(&mut kubelet.version, "1.30.4-1.1".to_owned())
    });
    let failed = leased.run(&leased.step("redeploy")).done().unwrap();
    let Err(StepFailure::Refused(why)) = failed else { panic!("{failed:?}") };
    assert_contains_all(&why, &["kubelet has version v1.30.4"]);
    leased.meddle(|machine| machine.packages.get_mut("kubelet").unwrap().version = old);
    leased.carry_all();
}

// Invariant: PROTECT-1
#[test]
fn redeploy_moves_away_the_files_of_the_image_and_keeps_those_of_the_operator() {
    let (of_image, later) = ("/etc/cni/net.d/00-image.conf", "/root/notes");
    let mut leased = worker();
    leased.carry_until("redeploy");
    leased.meddle(|machine| machine.disk.put(SETTINGS, "edited", 0o640));
    assert!(leased.run(&leased.step("redeploy")).done().is_none());
    leased.meddle(|machine| machine.disk.put(of_image, "{}", 0o644));
    leased.restart(Meanwhile::StillRunning);
    leased.meddle(|machine| machine.disk.put(later, "edited", 0o640));
    leased.carry_all();
    assert_eq!([SETTINGS, later].map(|path| leased.read(path).unwrap()), ["edited"; 2]);
    assert_eq!(leased.read(of_image), None);
    assert_eq!(leased.read(format!("/var/lib/liftlock/found-in-image{of_image}")).unwrap(), "{}");
}
