//! Tests which changes to protected paths are undone, which are reported, and which are allowed.

use camino::Utf8Path;
use liftlock_agent_engine::step::Observed;
use liftlock_agent_node::protect::copies::TREE_LIMIT;
use liftlock_model::Twin;
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;

use super::every_step::same;
use super::harness::{End, Leased, assert_contains_all, shape};

const NETWORK: &str = "/etc/default/net.d/10-flannel.conflist";
const CA: &str = "/etc/kubernetes/pki/ca.crt";
const RULES: &str = "/etc/liftlock/protect.d/shop.conf";

/// Returns a worker that has protected files. No step of its lease has run yet.
fn worker() -> Leased {
    let leased = Leased::new(&Twin::new(shape(3, 2)), "w1", Role::Worker);
    leased.meddle(|machine| {
        machine.disk.put("/etc/machine-id", "0123456789abcdef\n", 0o444);
        machine.disk.put(NETWORK, "{\"name\": \"cbr0\"}", 0o644);
        machine.disk.put("/root/.ssh/authorized_keys", "ssh-ed25519 AAAA", 0o600);
        machine.disk.put(RULES, "/etc/default/shop\n", 0o644);
        machine.disk.put("/etc/liftlock/protect.d/net.conf", "/etc/default/net.d\n", 0o644);
        machine.disk.put("/data/queue/offset", "1", 0o600);
        machine.disk.put("/etc/default/shop/large", vec![7; usize::try_from(TREE_LIMIT).unwrap()], 0o600);
        machine.disk.put("/etc/default/shop/small", "of the shop", 0o640);
        machine.disk.put("/var/log/kubeadm-join.log", "[preflight] Running\n", 0o600);
    });
    leased
}

/// Returns a worker on which the step `seal-protected-paths` has run. The upgrade has not changed
/// the worker yet.
fn sealed() -> Leased {
    let mut leased = worker();
    leased.carry_until("install-kubeadm");
    leased
}

fn verify(leased: &mut Leased) -> End {
    leased.carry(&Step::VerifyProtectedPaths {})
}

fn put(leased: &Leased, path: &str, content: &str, mode: u32) {
    leased.meddle(|machine| machine.disk.put(path, content, mode));
}

fn remove(leased: &Leased, path: &str) {
    assert!(leased.meddle(|machine| machine.disk.remove(Utf8Path::new(path))), "{path}");
}

// Invariant: PROTECT-1
/// Before the file is restored, its changed content is saved in the node's backup.
#[test]
fn changed_protected_file_is_restored() {
    let mut leased = sealed();
    let before = leased.picture();
    put(&leased, NETWORK, "{\"name\": \"other\"}", 0o666);
    put(&leased, "/etc/default/net.d/00-stray.conf", "{}", 0o644);
    put(&leased, CA, "another authority", 0o644);
    assert_eq!(verify(&mut leased), End::Done);
    same(&leased, &before, "protected paths");
    let backup = leased.backups().remove(0);
    let found: Vec<String> = leased.meddle(|machine| {
        let files = machine.disk.below(&backup).into_iter();
        let found = files.filter(|(path, _)| path.as_str().contains("/found-"));
        found.map(|(_, file)| String::from_utf8_lossy(&file.content).into_owned()).collect()
    });
    assert_eq!(found, ["{}", "{\"name\": \"other\"}", "another authority"]);
    leased.reported(&format!("restored {NETWORK} (content changed, mode changed)"));
    let report = leased
        .log
        .lines()
        .into_iter()
        .find(|line| line.contains("the agent has restored their earlier state"));
    assert_contains_all(
        &report.unwrap(),
        &[
            backup.as_str(),
            "/found-",
            "copy these versions back",
            NETWORK,
            "00-stray.conf (newly created)",
            CA,
        ],
    );
}

// Invariant: PROTECT-1
#[test]
fn changes_unrelated_to_the_upgrade_are_reported_but_not_undone() {
    let mut leased = sealed();
    put(&leased, "/root/.ssh/authorized_keys", "ssh-ed25519 BBBB", 0o600);
    put(&leased, "/data/queue/offset", "2", 0o600);
    remove(&leased, "/etc/machine-id");
    let before = leased.picture();
    assert_eq!(verify(&mut leased), End::Done);
    same(&leased, &before, "protected paths");
    let reports: Vec<String> = leased
        .log
        .lines()
        .into_iter()
        .filter(|line| line.contains("The agent leaves them as they are"))
        .collect();
    let [report] = reports.as_slice() else { panic!("{reports:#?}") };
    assert_contains_all(report, &["/root/.ssh/authorized_keys (content", "/etc/machine-id (deleted"]);
    assert!(!report.contains("/data"), "files in use must not be reported: {report}");
}

// Invariant: PROTECT-1
/// The verification fails for a changed file that cannot be restored. It succeeds after the
/// operator adds a rule that allows this file to change.
#[test]
fn verification_fails_if_a_protected_file_cannot_be_restored() {
    let mut leased = sealed();
    put(&leased, "/etc/default/shop/small", "of another shop", 0o640);
    put(&leased, "/etc/default/shop/new", "", 0o640);
    put(&leased, NETWORK, "{}", 0o644);
    let why = leased.fail("verify-protected-paths");
    assert_contains_all(
        &why,
        &[
            "/etc/default/shop/small (content changed). Cause: the agent has no copy",
            "/etc/default/shop/new (newly created). Cause: the agent removes new files only",
            "`liftlock retry w1`",
        ],
    );
    assert!(!why.contains(NETWORK), "{why}");
    let network = leased.read(NETWORK);
    assert_eq!(network.as_deref(), Some("{\"name\": \"cbr0\"}"), "restorable files must be restored");
    put(&leased, RULES, "except /etc/default/shop/small\nexcept /etc/default/shop/new\n", 0o644);
    assert_eq!(verify(&mut leased), End::Done);
    put(&leased, "/etc/default/shop/large", "less", 0o600);
    assert_contains_all(&leased.fail("verify-protected-paths"), &["/etc/default/shop/large"]);
    put(&leased, RULES, "live /etc/default/shop\n", 0o644);
    assert_eq!(verify(&mut leased), End::Done);
}

// Invariant: PROTECT-1
#[test]
fn upgrade_may_change_a_protected_file_only_if_kubeadm_owns_it() {
    let twin = Twin::new(shape(3, 1));
    let mut leased = Leased::new(&twin, "cp1", Role::FirstControlPlane);
    let key = "/etc/kubernetes/pki/sa.key";
    put(&leased, key, "key", 0o600);
    leased.carry_until("verify-protected-paths");
    assert_eq!(leased.check(&Step::VerifyProtectedPaths {}).unwrap(), Observed::Done);
    put(&leased, "/etc/kubernetes/pki/apiserver.crt", "renewed once more", 0o644);
    put(&leased, "/etc/kubernetes/tmp/kubeadm-backup-x/x", "", 0o600);
    assert_eq!(leased.check(&Step::VerifyProtectedPaths {}).unwrap(), Observed::Done);
    put(&leased, key, "another key", 0o600);
    assert_eq!(leased.check(&Step::VerifyProtectedPaths {}).unwrap(), Observed::Partial);
}

#[test]
fn protected_log_may_grow_and_rotate_but_not_be_rewritten() {
    let log = "/var/log/kubeadm-join.log";
    let mut leased = sealed();
    put(&leased, log, "[preflight] Running\nmore\n", 0o600);
    assert_eq!(verify(&mut leased), End::Done);
    put(&leased, &format!("{log}.1"), "[preflight] Running\nmore\n", 0o600);
    put(&leased, log, "new\n", 0o600);
    assert_eq!(verify(&mut leased), End::Done);
    remove(&leased, &format!("{log}.1"));
    assert_contains_all(
        &leased.fail("verify-protected-paths"),
        &[&format!("{log} (old log entries were changed")],
    );
    remove(&leased, log);
    assert_contains_all(&leased.fail("verify-protected-paths"), &[&format!("{log} (deleted")]);
}

#[test]
fn rollback_restores_a_protected_file_that_another_program_changed() {
    let leased = worker();
    let before = leased.picture();
    let mut leased = leased.fork();
    leased.carry_until("kubeadm-upgrade-node");
    put(&leased, NETWORK, "{}", 0o644);
    assert_eq!(leased.unwind_from(leased.position("install-kubeadm")), Ok(()));
    same(&leased, &before, "protected paths");
}

#[test]
fn invalid_protection_rule_stops_the_upgrade_before_any_change() {
    let mut leased = worker();
    put(&leased, RULES, "# ours\nsrv/shop\n", 0o644);
    let why = leased.prepare(&Step::MeasureSpace { role: Role::Worker }).unwrap_err().to_string();
    let place = format!("The invalid line is {RULES}:2. ");
    assert_contains_all(&why, &["\"srv/shop\" is not an absolute path", &place]);
    leased.carry_until("seal-protected-paths");
    assert_contains_all(&leased.fail("seal-protected-paths"), &[&place]);
}

#[test]
fn verification_fails_if_the_saved_state_of_protected_paths_is_missing_or_damaged() {
    let mut leased = worker();
    assert_eq!(leased.carry(&leased.step("back-up-node")), End::Done);
    assert_contains_all(&leased.fail("verify-protected-paths"), &["has no record of these files"]);
    assert_eq!(leased.carry(&Step::SealProtectedPaths {}), End::Done);
    let manifest = leased.backups().remove(0).join("protected.json");
    put(&leased, manifest.as_str(), "{}", 0o600);
    assert_contains_all(&leased.fail("verify-protected-paths"), &[manifest.as_str()]);
}

/// The copies of the protected files have mode 0600, and the backup's index.json lists them.
#[test]
fn copies_of_protected_files_have_mode_0600_and_appear_in_the_backup_index() {
    let leased = sealed();
    let backup = leased.backups().remove(0);
    let index = leased.read(backup.join("index.json")).unwrap();
    for name in ["protected.json", "protected.pack"] {
        let mode = leased.meddle(|machine| machine.disk.file(&backup.join(name)).unwrap().mode);
        assert_eq!(mode, 0o600, "{name}");
        assert_contains_all(&index, &[&format!("\"{name}\"")]);
    }
    let copied = leased.read(backup.join("protected.pack")).unwrap().len();
    assert!(copied < 1000, "the shop's large file must not be copied: {copied}");
}

#[test]
fn failure_explains_five_changed_paths_and_counts_the_others() {
    let mut leased = sealed();
    for number in 1..=7 {
        put(&leased, &format!("/etc/default/shop/new{number}"), "", 0o640);
    }
    let why = leased.fail("verify-protected-paths");
    assert_eq!(why.matches("(newly created)").count(), 5, "{why}");
    assert_contains_all(&why, &["the agent's log lists 2 more", "`liftlock retry w1`"]);
    leased.reported("/etc/default/shop/new7");
}

// Invariant: PROTECT-1
#[test]
fn network_plug_in_keeps_its_renewed_token_and_its_new_file() {
    let files = ["/etc/cni/net.d/calico-kubeconfig", "/etc/cni/net.d/00-multus.conf"];
    let mut leased = worker();
    put(&leased, files[0], "old", 0o600);
    leased.carry_until("install-kubeadm");
    for file in files {
        put(&leased, file, "new", 0o600);
    }
    assert_eq!(verify(&mut leased), End::Done);
    leased.reported(files[0]);
    assert_eq!(leased.unwind_from(leased.position("seal-protected-paths")), Ok(()));
    assert_eq!(files.map(|file| leased.read(file).unwrap()), ["new", "new"]);
}
