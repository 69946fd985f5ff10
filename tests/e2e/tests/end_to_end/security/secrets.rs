//! Tests that files with secrets are protected, and that the coordinator calls only allowed URLs.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use liftlock_fleet::{EXPORT_KEY, Fleet, STORE, Terms};
use liftlock_standin::cluster::Shape;
use liftlock_standin::pki::write_secret;
use liftlock_standin::webhook::Webhook;
use liftlock_trust::encryption::SecretKey;
use secrecy::ExposeSecret as _;

use crate::{
    LIMIT, Printed, TO, apply, below, document, fails, fails_with, policy_for_one_worker, raised, run, see,
    small_fleet, tree,
};

fn has(file: &camino::Utf8Path, text: &str) -> bool {
    String::from_utf8_lossy(&fs::read(file).unwrap()).contains(text)
}

// Invariant: BACKUP-7
#[tokio::test]
async fn encrypted_coordinator_backup_cannot_be_read_without_its_key() {
    let mut fleet = small_fleet().await;
    let [file, key_file] = ["saved", "key"].map(|name| fleet.folder().join(name));
    let (key, state) = (SecretKey::generate(), format!("--state-dir={}", fleet.coordinator_state()));
    run(&fleet, &["backup", "--output", file.as_str(), &state, "--encrypt-to", &key.recipient().to_string()])
        .await;
    assert!(has(&file, "age-encryption.org/v1") && !has(&file, "PRIVATE KEY"));
    fleet.kill_coordinator().unwrap();
    let restore = ["restore", file.as_str(), &state, "--replace", "--decrypt-with", key_file.as_str()];
    write_secret(&key_file, SecretKey::generate().text().expose_secret()).unwrap();
    fails(&fleet, 1, &restore).await.must_contain(&["key"]);
    let both = [SecretKey::generate(), key].map(|key| key.text().expose_secret().to_owned());
    write_secret(&key_file, &both.join("\n")).unwrap();
    run(&fleet, &restore).await;
    fleet.start_coordinator().await.unwrap();
    fleet.operator().await.unwrap().wait_for_facts(&fleet.nodes(), LIMIT).await.unwrap();
}

// Invariant: HOST-8
#[tokio::test]
async fn node_encrypts_the_data_that_it_saves_before_its_os_is_replaced() {
    let terms = Terms { redeploy: true, export_key: true, signatures: 1, ..Terms::default() };
    let mut fleet = Fleet::start_on(&Shape::new(1, 1), terms).await.unwrap();
    for node in fleet.nodes() {
        let file = tree(&fleet, &node).at(EXPORT_KEY);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        write_secret(&file, SecretKey::generate().text().expose_secret()).unwrap();
    }
    apply(&fleet, liftlock_proto::v1::Policy { redeploy: true, ..policy_for_one_worker() }).await;
    run(&fleet, &["approve", "--yes", "--sign", &fleet.key_of("alice").unwrap()]).await;
    for node in fleet.nodes() {
        let tree = tree(&fleet, &node);
        see("the new system", || tree.at("/etc/os-release").exists()).await;
        let files: Vec<_> =
            below(tree.at(STORE)).into_iter().filter(|path| path.extension() == Some("age")).collect();
        assert_eq!(files.len(), 2);
        let readable =
            below(tree.at(STORE)).into_iter().find(|path| path.is_file() && has(path, "PRIVATE KEY"));
        assert_eq!(readable, None);
        fleet.start_new_system(&node, LIMIT).await.unwrap();
    }
    raised(&fleet, TO).await;
}

// Invariant: HOOK-5
#[tokio::test]
async fn hook_url_in_an_upgradeplan_is_refused_unless_the_coordinator_allows_it() {
    let (fleet, webhook) = (small_fleet().await, Webhook::start().unwrap());
    let text = document(&format!("  hooks:\n    beforePlan: [{{url: \"{}\"}}]\n", webhook.url));
    let refused = fails_with(&fleet, 3, &["apply", "-f", "-", "--yes", "--detach"], &text).await;
    refused.must_contain(&["hook-url", "/etc/liftlock/coordinator.toml"]);
}

#[tokio::test]
async fn doctor_warns_if_everybody_can_read_the_configuration() {
    let mut fleet = Fleet::start(&Shape::new(1, 0)).await.unwrap();
    fleet.reconfigure_coordinator("").await.unwrap();
    for (mode, warns) in [(0o644, true), (0o640, false)] {
        fs::set_permissions(fleet.folder().join("coordinator.toml"), fs::Permissions::from_mode(mode))
            .unwrap();
        let report = fleet.cli(&["doctor"]).await.unwrap().stdout;
        assert_eq!(report.contains("chmod 0640"), warns, "{report}");
    }
}
