//! Tests which changes to protected paths halt the upgrade, which are reported, and which are allowed.

use camino::Utf8Path;
use liftlock_agent_engine::step::Observed;
use liftlock_agent_node::protect::copies::TREE_LIMIT;
use liftlock_agent_node::protect::kubeadm_files;
use liftlock_agent_node::protect::rules::Rules;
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
#[test]
fn changed_protected_file_stays_and_the_backup_has_its_earlier_version() {
    let mut leased = sealed();
    let earlier = [NETWORK, CA].map(|path| leased.read(path));
    put(&leased, NETWORK, "{}", 0o666);
    put(&leased, CA, "another authority", 0o644);
    put(&leased, "/etc/default/shop/small", "in a folder that is too large to copy", 0o640);
    let changed = leased.picture();
    assert_eq!(verify(&mut leased), End::Done);
    same(&leased, &changed, "protected paths");
    let folder = leased.backups().remove(0).join("earlier");
    assert_eq!([NETWORK, CA].map(|path| leased.read(format!("{folder}{path}"))), earlier);
    for part in [&format!("{NETWORK} (content changed, mode changed)"), CA, "shop/small", folder.as_str()] {
        leased.reported(part);
    }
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

// Invariant: PROTECT-5
#[test]
fn operators_files_beside_those_of_kubeadm_are_read_only_for_commands() {
    let leased = Leased::new(&Twin::new(shape(1, 0)), "cp1", Role::FirstControlPlane);
    for path in ["enc/enc.yaml", "manifests/vip.yaml", "manifests/.kubelet-keep", "tmp/x", "free/x"] {
        put(&leased, &format!("/etc/kubernetes/{path}"), "", 0o600);
    }
    put(&leased, RULES, "except /etc/kubernetes/free\n", 0o644);
    let host = leased.twin.host("cp1");
    let others =
        async { kubeadm_files::others(host.files.as_ref(), &host.layout, &Rules::load(&host).await?).await };
    let mut others = leased.twin.drive(others).done().unwrap().unwrap();
    others.sort();
    assert_eq!(others, ["/etc/kubernetes/enc", "/etc/kubernetes/manifests/vip.yaml", CA]);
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
fn protected_files_are_not_copied_without_enough_space() {
    let mut leased = worker();
    leased.carry_until("seal-protected-paths");
    leased.mount("/etc/kubernetes/tmp", (1 << 20) + 1);
    let why = leased.fail("seal-protected-paths");
    assert_contains_all(&why, &["copies of the protected files need 65 MiB", "only 1 MiB are free"]);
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
fn report_names_ten_changed_paths_and_counts_the_others() {
    let mut leased = sealed();
    for number in 10..22 {
        put(&leased, &format!("/etc/default/shop/new{number}"), "", 0o640);
    }
    assert_eq!(verify(&mut leased), End::Done);
    leased.reported("new19 (newly created) and 2 more");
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
