//! Tests how long certificates are valid, and how certificates and the coordinator's CA are
//! replaced.

use std::fs;

use camino::Utf8Path;
use liftlock_fleet::Fleet;
use liftlock_identity::authority::{Authority, CheckedRequest, now_s};
use liftlock_identity::clock::SystemClock;
use liftlock_identity::subject::Peer;
use liftlock_proto::v1::operator_service_client::OperatorServiceClient;
use liftlock_proto::v1::{EnrollRequest, ListNodesRequest};
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::Point;
use liftlock_standin::pki::write_secret;
use liftlock_trust::enrollment::{CertificateRequest, Identity, Trust, request_certificate};

use super::{channel, identity_in, identity_of, log_in};
use crate::{
    LIMIT, Printed, TO, events, fails, raised, restart_coordinator, run, run_json, see, small_fleet, tree,
    upgrade_until,
};

const HOUR: i64 = 3600;

fn certificate_in(folder: &Utf8Path) -> Peer {
    Peer::of_pem(&fs::read_to_string(folder.join("cert.pem")).unwrap()).unwrap()
}

/// Gives the agent of w1 a certificate that is `hours` hours old, and restarts the agent. Then
/// waits until the agent has renewed the certificate. Returns the identity that the agent had
/// before the renewal.
async fn restart_after(fleet: &mut Fleet, hours: i64) -> Identity {
    fleet.kill_agent("w1").unwrap();
    let folder = identity_of(fleet, "w1");
    let (identity, peer) = (identity_in(&folder), certificate_in(&folder));
    let authority =
        Authority::open(fleet.coordinator_state().join("ca").as_std_path(), &SystemClock).unwrap();
    let key = CheckedRequest::parse(&CertificateRequest::for_key(&identity.key_pem, "w1").unwrap().csr_der)
        .unwrap();
    let from_s = now_s(&SystemClock) - hours * HOUR;
    let certificate_pem =
        authority.sign(&key, &peer.subject, &peer.scope, from_s..from_s + 24 * HOUR).unwrap();
    write_secret(&folder.join("cert.pem"), &certificate_pem).unwrap();
    fleet.start_agent("w1").await.unwrap();
    see("a new certificate", || certificate_in(&folder).not_before_s > from_s + HOUR).await;
    Identity { certificate_pem, ..identity }
}

// Invariant: ACCESS-10
#[tokio::test]
async fn certificates_last_a_day_for_agents_and_a_week_for_users() {
    let fleet = Fleet::start(&Shape::new(1, 0)).await.unwrap();
    let hours =
        |folder: &Utf8Path| (certificate_in(folder).not_after_s - now_s(&SystemClock) + HOUR / 2) / HOUR;
    assert_eq!(hours(&identity_of(&fleet, "cp1")), 24);
    assert_eq!(hours(&log_in(&fleet, &["--operator", "otto"]).await), 7 * 24);
}

// Invariant: ACCESS-10
#[tokio::test]
async fn attacker_cannot_renew_a_certificate_with_an_old_key_after_key_rotation() {
    let mut fleet = Fleet::start(&Shape::new(1, 1)).await.unwrap();
    let stolen = restart_after(&mut fleet, 13).await;
    let old = Peer::of_pem(&stolen.certificate_pem).unwrap();
    assert_ne!(certificate_in(&identity_of(&fleet, "w1")).key_sha256, old.key_sha256);
    let request = EnrollRequest {
        subject: "w1".to_owned(),
        csr_der: CertificateRequest::for_key(&stolen.key_pem, "w1").unwrap().csr_der,
        expired_certificate_pem: stolen.certificate_pem,
        ..EnrollRequest::default()
    };
    let refused =
        request_certificate(&fleet.url().parse().unwrap(), Trust::CaPem(stolen.ca_pem), request).await;
    format!("{:?}", refused.unwrap_err()).must_contain(&["cannot be replaced"]);
}

#[tokio::test]
async fn upgrade_continues_after_a_node_was_off_for_days() {
    let mut fleet = small_fleet().await;
    let fault = upgrade_until(&fleet, "w1", &Point::KubeadmStarted).await;
    restart_after(&mut fleet, 3 * 24).await;
    fault.disarm().unwrap();
    raised(&fleet, TO).await;
    fleet.log_of("w1").must_contain(&["has replaced the agent's expired certificate"]);
}

#[tokio::test]
async fn agent_falls_back_to_renewing_its_expired_certificate_if_its_join_token_is_revoked() {
    let mut fleet = Fleet::start(&Shape::new(1, 1)).await.unwrap();
    let token = fleet.token(&["--node", "w1"]).await.unwrap();
    run(&fleet, &["token", "revoke", token.split('.').nth(1).unwrap()]).await;
    write_secret(&tree(&fleet, "w1").at("/etc/liftlock/join-token"), &token).unwrap();
    restart_after(&mut fleet, 3 * 24).await;
    fleet.log_of("w1").must_contain(&["cannot enrol with the join token"]);
}

// Invariant: ACCESS-9
#[tokio::test]
async fn node_role_is_copied_from_the_join_token_into_the_agent_certificate() {
    let mut fleet = Fleet::without_agents(&Shape::new(1, 0)).await.unwrap();
    let token = fleet.token(&["--nodes", "cp1", "--role", "worker"]).await.unwrap();
    let file = fleet.folder().join("token");
    write_secret(&file, &token).unwrap();
    let state = format!("--state-dir={}", tree(&fleet, "cp1").agent_state());
    let enroll =
        ["enroll", "--node=cp1", "--token-file", file.as_str(), "--coordinator", &fleet.url(), &state];
    fleet.agent_program(&enroll).await.unwrap().success().unwrap();
    assert_eq!(certificate_in(&identity_of(&fleet, "cp1")).scope.to_string(), "worker");
    fleet.start_agent("cp1").await.unwrap();
    let mut operator = fleet.operator().await.unwrap();
    operator.wait_for_facts(&fleet.nodes(), LIMIT).await.unwrap();
    assert!(!operator.nodes().await.unwrap()[0].facts.as_ref().unwrap().control_plane);
}

// Invariant: ACCESS-11
#[tokio::test]
async fn coordinator_ca_can_be_rotated_during_an_upgrade() {
    let mut fleet = small_fleet().await;
    let state = format!("--state-dir={}", fleet.coordinator_state());
    let otto = log_in(&fleet, &["--operator", "otto"]).await;
    let old = identity_in(&otto);
    let before = fleet.nodes().into_iter().map(|node| identity_of(&fleet, &node));
    let before: Vec<_> = before.map(|folder| (certificate_in(&folder).key_sha256, folder)).collect();
    let fault = upgrade_until(&fleet, "cp1", &Point::KubeadmStarted).await;
    run(&fleet, &["ca", "rotate", &state]).await;
    fails(&fleet, 3, &["ca", "finish", &state]).await.must_contain(&["systemctl restart liftlock"]);
    fleet.cli(&["doctor"]).await.unwrap().stdout.must_contain(&["does not use the new CA yet"]);
    restart_coordinator(&mut fleet).await;
    see("new certificates", || before.iter().all(|(key, folder)| certificate_in(folder).key_sha256 != *key))
        .await;
    fleet.cli_as(&otto, &["nodes"]).await.unwrap().success().unwrap();
    fails(&fleet, 3, &["ca", "finish", &state]).await.must_contain(&["lose their access: operator otto."]);
    log_in(&fleet, &["--operator", "otto"]).await;
    run(&fleet, &["ca", "finish", &state]).await;
    fleet.cli(&["doctor"]).await.unwrap().stdout.must_contain(&["still trusts the old CA"]);
    restart_coordinator(&mut fleet).await;
    fault.disarm().unwrap();
    raised(&fleet, TO).await;

    fleet.cli_as(&otto, &["nodes"]).await.unwrap().success().unwrap();
    let outdated = Identity { ca_pem: identity_in(&otto).ca_pem, ..old };
    let mut client = OperatorServiceClient::new(channel(&fleet, &outdated));
    client.list_nodes(ListNodesRequest::default()).await.unwrap_err();
}

#[tokio::test]
async fn forced_ca_rotation_revokes_unused_tokens_and_tells_users_to_log_in_again() {
    let mut fleet = Fleet::start(&Shape::new(1, 0)).await.unwrap();
    let state = format!("--state-dir={}", fleet.coordinator_state());
    let otto = log_in(&fleet, &["--operator", "otto"]).await;
    fleet.token(&["--operator", "before"]).await.unwrap();
    run(&fleet, &["ca", "rotate", &state]).await;
    restart_coordinator(&mut fleet).await;
    fleet.token(&["--operator", "during"]).await.unwrap();
    assert!(revoked_tokens(&fleet).await.is_empty());

    let forced = fleet.cli(&["ca", "finish", "--force", &state]).await.unwrap().success().unwrap();
    forced.stderr.must_contain(&["will lose their access", "operator otto"]);
    for subject in ["--operator=too-late", "--nodes=w1,w2"] {
        fails(&fleet, 3, &["token", "create", subject]).await.must_contain(&["systemctl restart liftlock"]);
    }
    assert!(events(&fleet, "ca-replaced").await.is_empty());
    restart_coordinator(&mut fleet).await;
    let refused = fleet.cli_as(&otto, &["nodes"]).await.unwrap();
    refused.stderr.must_contain(&["run `liftlock login` with a new token"]);
    fleet.token(&["--operator", "after"]).await.unwrap();
    restart_coordinator(&mut fleet).await;
    assert_eq!(revoked_tokens(&fleet).await, ["before", "during"]);
    assert_eq!(events(&fleet, "ca-replaced").await.len(), 1);
}

/// The names of the nodes and users whose tokens are revoked, in alphabetical order.
async fn revoked_tokens(fleet: &Fleet) -> Vec<String> {
    let tokens = run_json(fleet, &["token", "list"]).await;
    let revoked = tokens.as_array().unwrap().iter().filter(|token| token["revoked"] == true);
    let mut names: Vec<String> = revoked.map(|token| token["name"].as_str().unwrap().to_owned()).collect();
    names.sort();
    names
}

// Invariant: ACCESS-11
#[tokio::test]
async fn agents_reconnect_after_the_coordinator_is_restored_from_a_backup_with_the_old_ca() {
    let mut fleet = Fleet::start(&Shape::new(1, 1)).await.unwrap();
    let (state, saved) = (format!("--state-dir={}", fleet.coordinator_state()), fleet.folder().join("saved"));
    run(&fleet, &["backup", "--output", saved.as_str(), &state]).await;
    let folder = identity_of(&fleet, "w1");
    let old_key = certificate_in(&folder).key_sha256;
    run(&fleet, &["ca", "rotate", &state]).await;
    restart_coordinator(&mut fleet).await;
    see("a certificate from the next CA", || certificate_in(&folder).key_sha256 != old_key).await;

    fleet.kill_coordinator().unwrap();
    run(&fleet, &["restore", saved.as_str(), "--replace", &state]).await;
    fleet.start_coordinator().await.unwrap();
    fleet.operator().await.unwrap().wait_for_facts(&fleet.nodes(), LIMIT).await.unwrap();
}
