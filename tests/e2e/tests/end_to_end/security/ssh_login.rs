//! Tests in which a user logs in with a registered SSH key.

use std::fs;

use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::process;
use liftlock_proto::v1::RolloutPhase;

use super::fleet;
use crate::holds::window;
use crate::{APPLY, PLAN, Printed, document, ends, events, fails, restart_coordinator, run, run_json};

// Invariant: ACCESS-14
#[tokio::test]
async fn pipeline_logs_in_and_signs_with_its_key_until_its_name_is_revoked() {
    let mut fleet = fleet(1).await;
    let (key, stranger) = (fleet.key_of("alice").unwrap(), fleet.key_of("mallory").unwrap());
    let register = ["token", "create", "--operator", "ci", "--rights", "rollouts", "--public-key", &key];
    let registered = run_json(&fleet, &register).await;
    assert_eq!(run_json(&fleet, &register).await, registered);
    fails(&fleet, 3, &["token", "create", "--viewer", "bob", "--public-key", &key])
        .await
        .must_contain(&["already"]);
    restart_coordinator(&mut fleet).await;
    fleet.operator().await.unwrap().wait_for_facts(&fleet.nodes(), crate::LIMIT).await.unwrap();

    // Each job starts on a new machine.
    let job = async |number: u8, key: &str, arguments: &[&str]| {
        let (folder, url) = (fleet.folder().join(format!("job-{number}")), fleet.url());
        let environment = [
            ("LIFTLOCK_IDENTITY", folder.as_str()),
            ("LIFTLOCK_COORDINATOR", url.as_str()),
            ("LIFTLOCK_CA", registered["ca_sha256"].as_str().unwrap()),
            ("LIFTLOCK_SSH_KEY", key),
        ];
        process::run(&Binaries::find().unwrap().liftlock, arguments, &environment).await.unwrap()
    };
    assert_eq!(job(1, &stranger, &["nodes"]).await.code, 6);
    assert_eq!(job(2, &key, &["token", "list"]).await.code, 6, "the key has only its own rights");
    let pasted = job(2, &fs::read_to_string(&key).unwrap(), &["nodes"]).await;
    assert!(pasted.code == 2 && !pasted.stderr.contains("BEGIN"), "{pasted:?}");
    let beside_a_login = fleet.cli(&["token", "list", "--ssh-key", &key]).await.unwrap();
    assert_eq!(beside_a_login.code, 6, "a named key must not get the rights of a stored login");
    job(3, &key, &PLAN).await.success().unwrap().stderr.must_contain(&["only signed plans", &key]);
    job(4, &key, &APPLY).await.success().unwrap();
    ends(&fleet, RolloutPhase::Raised).await;
    assert_eq!(events(&fleet, "plan-signed").await[0].operator, "ci");

    run(&fleet, &["token", "revoke", "ci"]).await;
    let refused = job(5, &key, &["nodes"]).await;
    assert_eq!(refused.code, 6);
    refused.stderr.must_contain(&["not registered, or was revoked"]);
}

#[tokio::test]
async fn stored_key_replaces_a_certificate_that_is_no_longer_good() {
    let fleet = fleet(0).await;
    let (key, folder, url) = (fleet.key_of("bob").unwrap(), fleet.folder().join("bob-home"), fleet.url());
    let registered = run_json(&fleet, &["token", "create", "--viewer", "bob", "--public-key", &key]).await;
    let login = ["login", "--coordinator", &url, "--ssh-key", &key, "--ca"];
    let foreign = fleet.cli_as(&folder, &[&login[..], &[&"0".repeat(64)]].concat()).await.unwrap();
    assert!(foreign.code != 0 && !folder.join("cert.pem").exists(), "{foreign:?}");
    let login = [&login[..], &[registered["ca_sha256"].as_str().unwrap()]].concat();
    fleet.cli_as(&folder, &login).await.unwrap().success().unwrap();

    let mut expired = rcgen::CertificateParams::default();
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let expired = expired.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
    fs::write(folder.join("cert.pem"), &expired).unwrap();
    fleet.cli_as(&folder, &["nodes"]).await.unwrap().success().unwrap().stdout.must_contain(&["cp1"]);
    assert_ne!(fs::read_to_string(folder.join("cert.pem")).unwrap(), expired);
    run(&fleet, &["token", "revoke", "bob"]).await;
    assert_ne!(fleet.cli_as(&folder, &["nodes"]).await.unwrap().code, 0);
}

#[tokio::test]
async fn signer_is_warned_if_the_signature_ends_before_the_maintenance_window_opens() {
    let fleet = fleet(1).await;
    let key = fleet.key_of("alice").unwrap();
    let apply = ["apply", "-f", "-", "--yes", "--detach", "--sign", &key, "--valid-for", "1h"];
    let applied = fleet.cli_with_input(&apply, &document(&window(3))).await.unwrap().success().unwrap();
    applied.stderr.must_contain(&["the next maintenance window opens at"]);
    let again = fleet.cli(&["approve", "--yes", "--sign", &key, "--valid-for", "5h"]).await.unwrap();
    assert!(again.code == 0 && !again.stderr.contains("your signature expires"), "{again:?}");
}
