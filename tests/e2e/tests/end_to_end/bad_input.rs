//! Invalid input, damaged files and full disks: Liftlock reports each with one clear error, and
//! loses nothing.

use std::fs;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_fleet::operator::Operator;
use liftlock_fleet::{Fleet, proofs};
use liftlock_proto::v1::agent_service_client::AgentServiceClient;
use liftlock_proto::v1::{
    AgentMessage, Hello, ListNodesRequest, NodeFacts, NodePhase, RolloutPhase, agent_message,
};
use liftlock_standin::cluster::Shape;
use liftlock_standin::etcd::Ensemble;
use liftlock_standin::fault::Point;
use liftlock_standin::pki::write_secret;
use liftlock_trust::enrollment::Identity;
use tonic::Code;
use tonic::transport::Channel;

use crate::{
    PLAN, Printed, TO, apply, despite_halts, ends, fails, fails_with, kubeadm_package, leases_of, node,
    policy, raised, restart_agent, run, small_fleet, tree, upgrade_until,
};

#[tokio::test]
async fn upgrade_to_an_unavailable_or_older_version_is_refused_with_a_reason() {
    let fleet = small_fleet().await;
    for (version, why) in
        [("v1.31.9", "version-not-offered"), ("v1.33.0", "must go through v1.32"), ("v1.29.0", "downgrade")]
    {
        let refused = fails(&fleet, 3, &["plan", version, "--accept", "api-outage"]).await;
        refused.must_contain(&[why, version]);
        // The test has no terminal, so `apply` cannot ask for confirmation. Its error must still be
        // about the invalid version, not about the terminal.
        let apply = ["apply", version, "--accept", "api-outage"];
        assert_eq!(fails(&fleet, 3, &apply).await, refused);
        assert_eq!(fails(&fleet, 3, &[&apply[..], &["--dry-run"]].concat()).await, refused);
    }
    fails(&fleet, 3, &["plan", "v1.31.2"]).await.must_contain(&["--accept api-outage"]);
    let apply = ["apply", "v1.31.2", "--accept", "api-outage"];
    fails(&fleet, 2, &apply).await.must_contain(&["without a terminal", "--dry-run", "--yes"]);
    assert_eq!(run(&fleet, &[&apply[..], &["--dry-run"]].concat()).await, run(&fleet, &PLAN).await);
}

#[tokio::test]
async fn invalid_plan_file_is_refused_with_line_and_column() {
    let fleet = Fleet::without_agents(&Shape::new(1, 0)).await.unwrap();
    let file = fleet.folder().join("plan.yaml");
    fs::write(&file, "apiVersion: liftlock.dev/v1\nkind: UpgradePlan\nspec:\n  toVersion: banana\n").unwrap();
    let refused = fails(&fleet, 2, &["apply", "--yes", "--file", file.as_str()]).await;
    refused.must_contain(&["plan.yaml is not a valid UpgradePlan. Cause: line 4, column 14"]);
    for verb in ["plan", "diff"] {
        let refused = fails_with(&fleet, 2, &[verb, "-f", "-"], "kind: Pod\n").await;
        refused.must_contain(&["standard input", "expected UpgradePlan"]);
    }
    for (content, expected) in [
        (&b"kind: \xff"[..], "line 1, column 7: this is not UTF-8 text"),
        (b"kind: \"\\e[2J\\nPlan p-0: raised\"", "line 1, column 7: kind: "),
        (b"\"\\e[2J\": 1", "\\u{1b}[2J: unknown field"),
    ] {
        fs::write(&file, content).unwrap();
        let refused = fails(&fleet, 2, &["plan", "--file", file.as_str()]).await;
        let plain = !refused.contains('\u{1b}') && refused.trim_end().lines().count() == 1;
        assert!(plain && refused.contains(expected), "{refused:?}");
    }
    let missing = fails(&fleet, 1, &["plan", "--file", "/no/such/plan.yaml"]).await;
    missing.must_contain(&["/no/such/plan.yaml"]);
    for version in ["banana", "1.31.", "v1.31.2-rc.1"] {
        fails(&fleet, 2, &["plan", version]).await;
    }
    fails(&fleet, 3, &["plan", "1.31"]).await.must_contain(&["there is no release for \"v1.31\""]);
}

/// Tries to enrol a node with a token. Returns the agent's exit code and its standard error.
async fn enrol(fleet: &Fleet, node: &str, token: &str) -> (i32, String) {
    let tree = tree(fleet, node);
    let file = fleet.folder().join(format!("token-of-{node}"));
    write_secret(&file, token).unwrap();
    let (url, root, state) = (fleet.url(), tree.root(), tree.agent_state());
    let place = ["--root", root.as_str(), "--state-dir", state.as_str()];
    let token = ["--coordinator", &url, "--node", node, "--token-file", file.as_str()];
    let output = fleet.agent_program(&[&["enroll"][..], &token, &place].concat()).await.unwrap();
    (output.code, output.stderr)
}

// Invariant: ACCESS-3
#[tokio::test]
async fn node_cannot_enrol_with_an_invalid_join_token() {
    let fleet = Fleet::without_agents(&Shape::new(1, 1)).await.unwrap();
    let token = fleet.token(&["--node", "w1"]).await.unwrap();
    let refused = async |what: &str, node: &str, token: &str, why: &str| {
        let (code, output) = enrol(&fleet, node, token).await;
        assert!(code != 0 && output.contains(why), "{what} was accepted: {output}");
        output
    };

    refused("nonsense", "w1", "liftlock1.nonsense", "not a join token").await;
    refused("a token of another node", "cp1", &token, "refused").await;
    let parts: Vec<&str> = token.split('.').collect();
    let wrong = "0".repeat(64);
    refused("a wrong secret", "w1", &token.replace(parts[2], &wrong), "refused").await;
    let output = refused("a foreign CA", "w1", &token.replace(parts[3], &wrong), "CA").await;
    assert!(!output.contains(parts[2]), "the error shows a secret");

    let (code, output) = enrol(&fleet, "w1", &token).await;
    assert_eq!(code, 0, "the right token works after the failed attempts: {output}");
    refused("a used token", "w1", &token, "used").await;

    let revoked = fleet.token(&["--node", "cp1"]).await.unwrap();
    run(&fleet, &["token", "revoke", revoked.split('.').nth(1).unwrap()]).await;
    refused("a revoked token", "cp1", &revoked, "refused").await;

    let short = fleet.token(&["--node", "cp1", "--ttl", "1s"]).await.unwrap();
    tokio::time::sleep(Duration::from_millis(1200)).await;
    refused("an expired token", "cp1", &short, "refused").await;
}

#[tokio::test]
async fn only_one_agent_can_run_on_a_node() {
    let fleet = Fleet::start(&Shape::new(1, 0)).await.unwrap();
    let config = tree(&fleet, "cp1").at("/etc/liftlock/agent.toml");
    let second = fleet.agent_program(&["run", "--config", config.as_str()]).await.unwrap();
    assert_eq!(second.code, 1, "{}", second.stderr);
    second.stderr.must_contain(&["another agent already runs on this node", "`systemctl status "]);
    assert!(!fleet.log_of("cp1").contains("has replaced this one"), "the first agent lost its connection");
}

/// Reads an agent's private key and certificates from a folder.
fn identity_in(folder: &Utf8Path) -> Identity {
    let read = |file: &str| fs::read_to_string(folder.join(file)).unwrap();
    Identity { key_pem: read("key.pem"), certificate_pem: read("cert.pem"), ca_pem: read("ca.pem") }
}

/// Reads the private key and the certificates of a node's agent.
fn identity_of(fleet: &Fleet, node: &str) -> Identity {
    identity_in(&tree(fleet, node).agent_state().join("identity"))
}

async fn channel(fleet: &Fleet, identity: &Identity) -> Result<Channel, tonic::transport::Error> {
    identity.endpoint(&fleet.url().parse().unwrap())?.connect().await
}

/// Opens a session as an agent does, and sends `messages`. Returns the gRPC status with which the
/// coordinator ended the session.
async fn session(channel: Channel, messages: Vec<AgentMessage>) -> tonic::Status {
    let outbound = tokio_stream::StreamExt::chain(tokio_stream::iter(messages), tokio_stream::pending());
    let mut inbound = match AgentServiceClient::new(channel).session(outbound).await {
        Ok(answer) => answer.into_inner(),
        Err(status) => return status,
    };
    loop {
        match tokio::time::timeout(Duration::from_secs(20), inbound.message()).await.unwrap() {
            Ok(Some(_)) => {}
            Ok(None) => return tonic::Status::ok("ended"),
            Err(status) => return status,
        }
    }
}

fn message_from(node: &str, message: agent_message::Message) -> AgentMessage {
    AgentMessage { node: node.to_owned(), message: Some(message) }
}

fn hello() -> agent_message::Message {
    agent_message::Message::Hello(Hello {
        agent_version: "0.1.0".to_owned(),
        step_list_version: liftlock_proto::step::STEP_LIST_VERSION,
        ..Hello::default()
    })
}

// Invariant: ACCESS-1
#[tokio::test]
async fn agent_that_claims_to_be_another_node_is_disconnected() {
    let mut fleet = Fleet::start(&Shape::new(1, 1)).await.unwrap();
    fleet.kill_agent("w1").unwrap();
    let identity = identity_of(&fleet, "w1");
    let first = session(channel(&fleet, &identity).await.unwrap(), vec![message_from("cp1", hello())]).await;
    assert_eq!(first.code(), Code::PermissionDenied, "{first}");
    assert!(first.message().contains("w1") && first.message().contains("cp1"), "{first}");
    let facts =
        agent_message::Message::Facts(Box::new(NodeFacts { control_plane: true, ..NodeFacts::default() }));
    let later = vec![message_from("w1", hello()), message_from("cp1", facts)];
    let later = session(channel(&fleet, &identity).await.unwrap(), later).await;
    assert_eq!(later.code(), Code::PermissionDenied, "every message is checked: {later}");
}

// Invariant: ACCESS-1
#[tokio::test]
async fn agents_and_operators_cannot_use_each_others_grpc_service() {
    let fleet = Fleet::start(&Shape::new(1, 1)).await.unwrap();
    let agent = channel(&fleet, &identity_of(&fleet, "w1")).await.unwrap();
    let mut as_operator = liftlock_proto::v1::operator_service_client::OperatorServiceClient::new(agent);
    let refused = as_operator.list_nodes(ListNodesRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");

    let operator = identity_in(&fleet.operator_identity());
    let refused = session(channel(&fleet, &operator).await.unwrap(), vec![message_from("w1", hello())]).await;
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
}

#[tokio::test]
async fn certificate_issued_by_another_coordinator_is_refused() {
    let mut fleet = Fleet::start(&Shape::new(1, 1)).await.unwrap();
    let other = Fleet::without_agents(&Shape::new(1, 0)).await.unwrap();
    // Call the coordinator of `fleet` as an operator whose certificate comes from another fleet.
    let foreign =
        fleet.cli_as(&other.operator_identity(), &["nodes", "--coordinator", &fleet.url()]).await.unwrap();
    assert!(foreign.code != 0 && foreign.stderr.contains("certificate"), "{}", foreign.stderr);

    // Connect as an agent that trusts the CA of `fleet`, but presents a certificate from the CA of
    // `other`.
    let ca_pem = identity_of(&fleet, "w1").ca_pem;
    let identity = Identity { ca_pem, ..identity_in(&other.operator_identity()) };
    if let Ok(channel) = channel(&fleet, &identity).await {
        let ended = session(channel, vec![message_from("w1", hello())]).await;
        assert_ne!(ended.code(), Code::Ok, "a foreign certificate was accepted");
    }
    // The coordinator still answers an operator with a valid certificate.
    let mut operator = Operator::connect(&fleet.operator_identity()).await.unwrap();
    assert!(operator.nodes().await.is_ok(), "the coordinator still answers");
    fleet.kill_agent("w1").unwrap();
}

/// Returns the path of a node's journal. Panics unless the node has exactly one journal.
fn journal_of(fleet: &Fleet, node: &str) -> Utf8PathBuf {
    let folder = tree(fleet, node).agent_state().join("journal");
    let files = folder.read_dir_utf8().unwrap().map(|entry| entry.unwrap().into_path());
    let mut files: Vec<Utf8PathBuf> = files.filter(|path| path.extension() == Some("journal")).collect();
    assert_eq!(files.len(), 1, "{files:?}");
    files.remove(0)
}

// Invariant: CRASH-3
#[tokio::test]
async fn damaged_journal_halts_the_upgrade() {
    let mut fleet = small_fleet().await;
    let fault = upgrade_until(&fleet, "cp1", &Point::KubeadmStarted).await;
    fleet.kill_agent("cp1").unwrap();
    fault.disarm().unwrap();

    let journal = journal_of(&fleet, "cp1");
    let good = fs::read(&journal).unwrap();
    let mut bad = good.clone();
    bad[good.len() / 2] ^= 0x40;
    fs::write(&journal, &bad).unwrap();
    fleet.start_agent("cp1").await.unwrap();
    // The agent keeps running, so that it can report the damage to the operator.
    let rollout = ends(&fleet, RolloutPhase::Halted).await;
    node(&rollout, "cp1").failure.must_contain(&["is damaged at byte ", journal.as_str()]);
    fleet.log_of("cp1").must_contain(&["is damaged at byte "]);
    assert_eq!(fs::read(&journal).unwrap(), bad, "the damaged journal was changed");
    assert_eq!(node(&rollout, "w1").phase(), NodePhase::Prepared, "no other node is upgraded");

    // The operator follows the advice in the error message: moves the damaged journal away, and
    // retries the node under a new lease.
    fs::rename(&journal, fleet.folder().join("evidence")).unwrap();
    restart_agent(&mut fleet, "cp1").await;
    run(&fleet, &["retry", "cp1"]).await;
    raised(&fleet, TO).await;
    assert_eq!(leases_of(&fleet, "cp1").await.len(), 2);
}

#[tokio::test]
async fn plan_is_refused_if_a_disk_has_no_room_for_a_backup() {
    let fleet = small_fleet().await;
    let tree = tree(&fleet, "cp1");
    // A huge sparse file makes etcd's data look so large that no disk has room for a backup of it.
    let wal = tree.at("/var/lib/etcd/member/wal/0.tmp");
    fs::File::create(&wal).unwrap().set_len(1 << 43).unwrap();
    fails(&fleet, 3, &PLAN).await.must_contain(&["disk-space", "cp1", "MiB are free"]);
    fs::remove_file(wal).unwrap();
    run(&fleet, &PLAN).await;
}

// Invariant: NODE-6
/// The plan is refused even if the operator passes `--accept drift`.
#[tokio::test]
async fn plan_is_refused_if_a_manifest_is_unreadable() {
    let fleet = small_fleet().await;
    let manifest = tree(&fleet, "cp1").manifest("kube-scheduler");
    let whole = fs::read_to_string(&manifest).unwrap();
    fs::write(&manifest, whole.replace("spec:", "spec: [")).unwrap();
    let refused = fails(&fleet, 3, &[&PLAN[..], &["--accept", "drift"]].concat()).await;
    refused.must_contain(&["unreadable-file", "on cp1", "manifests/kube-scheduler.yaml. Cause: line "]);
}

// Invariant: BACKUP-2
#[tokio::test]
async fn incomplete_etcd_snapshot_is_never_renamed_to_its_final_file_name() {
    let mut fleet = small_fleet().await;
    // Limit the size of the files that the agent writes. The snapshot exceeds this limit, but the
    // journal and the logs do not.
    fleet.limit_file_size("cp1", 100 * 1024).unwrap();
    apply(&fleet, policy()).await;
    let rollout = ends(&fleet, RolloutPhase::Halted).await;
    rollout.reason.must_contain(&["etcd-snapshot"]);
    for backup in proofs::backups_of(&fleet, "cp1").unwrap() {
        assert!(!backup.join("etcd-snapshot.db").exists(), "an incomplete snapshot has the final name");
    }
    assert_eq!(fleet.cluster.kubeadm_config_version(), "v1.30.4");
    restart_agent(&mut fleet, "cp1").await;
    run(&fleet, &["retry", "cp1"]).await;
    raised(&fleet, TO).await;
}

/// Makes etcd produce bad snapshots, and checks that the upgrade halts before it changes anything.
/// Then removes the fault and finishes the upgrade.
async fn damage_stops_the_upgrade_early(damage: fn(&Ensemble, bool), why: &[&str]) -> Fleet {
    let fleet = small_fleet().await;
    damage(&fleet.cluster.etcd, true);
    apply(&fleet, policy()).await;
    ends(&fleet, RolloutPhase::Halted).await.reason.must_contain(why);
    assert_eq!(fleet.cluster.kubeadm_config_version(), "v1.30.4");
    assert_eq!(kubeadm_package(&fleet, "cp1"), "1.30.4-1.1", "kubeadm must not be installed");
    damage(&fleet.cluster.etcd, false);
    run(&fleet, &["retry", "cp1"]).await;
    raised(&fleet, TO).await;
    fleet
}

// Invariant: BACKUP-1
#[tokio::test]
async fn etcd_snapshot_with_a_wrong_checksum_stops_the_upgrade_before_any_change() {
    damage_stops_the_upgrade_early(Ensemble::corrupt_snapshots, &["etcd-snapshot"]).await;
}

// Invariant: BACKUP-5
#[tokio::test]
async fn upgrade_halts_before_changing_the_node_if_the_etcd_snapshot_cannot_be_restored() {
    let why = ["cannot be restored", "Nothing on cp1 was changed"];
    let fleet = damage_stops_the_upgrade_early(Ensemble::corrupt_database, &why).await;
    let backup = proofs::backups_of(&fleet, "cp1").unwrap().remove(0);
    assert!(!backup.join("rehearsal").exists(), "the folder of the trial restore is left");
    fs::read_to_string(backup.join("etcd-snapshot.json")).unwrap().must_contain(&["etcdctl 3.5.12"]);
}

// Invariant: NODE-7
#[tokio::test]
async fn plan_is_refused_during_an_etcd_alarm() {
    let fleet = small_fleet().await;
    fleet.cluster.etcd.raise_nospace("cp1");
    let refused = fails(&fleet, 3, &["plan", "v1.31.2", "--accept", "api-outage"]).await;
    refused.must_contain(&["etcd-alarm", "NOSPACE on cp1"]);
}

#[tokio::test]
async fn failed_image_pull_halts_the_rollout_before_any_lease_is_granted() {
    let fleet = small_fleet().await;
    fleet.cluster.machine("w2").unwrap().runtime.refuse_image(Some("kube-proxy:v1.31.2"));
    apply(&fleet, policy()).await;
    let rollout = ends(&fleet, RolloutPhase::Halted).await;
    rollout.reason.must_contain(&["w2", "kube-proxy:v1.31.2"]);
    assert!(leases_of(&fleet, "cp1").await.is_empty());
}

#[tokio::test]
async fn drain_does_not_delete_unmanaged_pods_by_default() {
    let fleet = small_fleet().await;
    fleet.cluster.add_unmanaged_pod("debug", "w1");
    apply(&fleet, despite_halts(policy())).await;
    let rollout = ends(&fleet, RolloutPhase::Halted).await;
    node(&rollout, "w1").failure.must_contain(&["default/debug", "--delete-unmanaged-pods"]);
    assert_eq!(fleet.cluster.kubelet_version("w1"), "v1.30.4");
}

#[tokio::test]
async fn error_for_an_unreachable_coordinator_includes_its_url() {
    let mut fleet = Fleet::without_agents(&Shape::new(1, 0)).await.unwrap();
    fleet.kill_coordinator().unwrap();
    fails(&fleet, 5, &["nodes"]).await.must_contain(&[&fleet.url()]);
}
