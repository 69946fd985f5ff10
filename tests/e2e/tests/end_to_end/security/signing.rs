//! Tests in which operators sign plans on the command line.

use std::fmt::Write as _;
use std::fs;

use camino::Utf8Path;
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::process::{self, Process};
use liftlock_fleet::{Fleet, Terms, keys, proofs};
use liftlock_proto::v1::{Rollout, RolloutPhase};
use liftlock_standin::fault::Point;
use liftlock_standin::packages::sha256;

use super::{fleet, is_member};
use crate::{
    APPLY, DESPITE_HALTS, FROM, LIMIT, PLAN, Printed, TO, below, ends, events, fails, kubeadm_package,
    leases_of, pause_at, reached, restart_agent, restart_coordinator, run, see, two_stops, until,
    until_reason,
};

/// Runs a command with `--sign` and this operator's key.
async fn sign(fleet: &Fleet, operator: &str, arguments: &[&str]) {
    run(fleet, &[arguments, &["--sign", &fleet.key_of(operator).unwrap()]].concat()).await;
}

async fn path_ends(fleet: &Fleet) {
    let has_ended = |rollout: &Rollout| {
        assert_ne!(rollout.phase(), RolloutPhase::Halted, "{}\n{}", rollout.reason, fleet.end_of_logs());
        rollout.phase() == RolloutPhase::Raised && rollout.onward.is_empty()
    };
    until(fleet, "the end of the path", has_ended).await;
}

#[tokio::test]
async fn plan_signature_stays_valid_after_restarting_an_agent_and_the_coordinator() {
    let mut fleet =
        Fleet::start_on(&two_stops(1, 2), Terms { signatures: 1, ..Terms::default() }).await.unwrap();
    let fault = pause_at(&fleet, "w1", &Point::KubeadmStarted);
    sign(&fleet, "alice", &APPLY).await;
    reached(&fleet, &fault).await;
    restart_agent(&mut fleet, "w1").await;
    restart_coordinator(&mut fleet).await;
    fault.disarm().unwrap();
    path_ends(&fleet).await;
    proofs::everything_runs(&fleet, TO).unwrap();
    assert_eq!(events(&fleet, "plan-signed").await.len(), 1);
    assert!(!fleet.log_of("w1").contains("not check the signatures of plans"));
}

/// Simulated nodes have no programs to rehearse with, but they prepare as real nodes do.
#[tokio::test]
async fn rehearsal_alone_needs_a_signature_and_starts_nothing() {
    let fleet = fleet(1).await;
    let rehearse = [&PLAN[..], &["--rehearse", "-o", "json"]].concat();
    fails(&fleet, 3, &rehearse).await.must_contain(&["Add --sign KEY"]);
    let key = fleet.key_of("alice").unwrap();
    fails(&fleet, 2, &[&PLAN[..], &["--sign", &key]].concat()).await.must_contain(&["--rehearse"]);
    let answer = run(&fleet, &[&rehearse[..], &["--sign", &key]].concat()).await;
    let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
    let nodes = answer["rehearsal"].as_array().unwrap();
    assert_eq!(nodes.len(), answer["plan"]["nodes"].as_array().unwrap().len());
    assert!(nodes.iter().all(|node| node["checks"][0]["verdict"] == "not-rehearsed"), "{nodes:?}");
    assert!(events(&fleet, "plan-applied").await.is_empty());
}

// Invariant: SIGN-2
#[tokio::test]
async fn rollout_waits_until_both_required_operators_have_signed() {
    let fleet = fleet(2).await;
    let stranger = fleet.key_of("mallory").unwrap();
    fails(&fleet, 3, &[&APPLY[..], &["--sign", &stranger]].concat())
        .await
        .must_contain(&["no connected agent accepts"]);
    sign(&fleet, "alice", &APPLY).await;
    sign(&fleet, "alice", &["approve", "--yes"]).await;
    until_reason(&fleet, "The node's agent.toml requires 2, but the plan has 1.").await;
    assert_eq!(leases_of(&fleet, "cp1").await, [0_u64; 0]);
    let shown = fleet.cli(&["approve", "--dry-run"]).await.unwrap().success().unwrap();
    shown.stderr.must_contain(&["v1.31.2", "local has signed the plan with the key SHA256:"]);
    sign(&fleet, "bob", &["approve", "--yes"]).await;
    ends(&fleet, RolloutPhase::Raised).await;
}

#[tokio::test]
async fn undo_collects_two_signatures() {
    let (fleet, approve) = (fleet(2).await, ["approve", "--yes"]);
    let rehearse = ["--rehearse", "--sign", &fleet.key_of("alice").unwrap()];
    fails(&fleet, 3, &[&PLAN[..], &rehearse].concat())
        .await
        .must_contain(&["only a rollout can collect them"]);
    sign(&fleet, "alice", &APPLY).await;
    sign(&fleet, "bob", &approve).await;
    path_ends(&fleet).await;
    crate::undo::write_v1beta3(&fleet);
    sign(&fleet, "alice", &["undo", "--yes", "--detach", "--accept", "api-outage,data-loss"]).await;
    until_reason(&fleet, "requires 2, but the plan has 1").await;
    sign(&fleet, "bob", &approve).await;
    path_ends(&fleet).await;
    assert_eq!(fleet.cluster.kubeadm_config_version(), FROM.to_string());
    for node in ["cp1", "w1", "w2"] {
        assert_eq!(fleet.cluster.kubelet_version(node), FROM.to_string(), "{node}");
    }
}

// Invariant: SIGN-3
#[tokio::test]
async fn manual_cluster_rollback_waits_for_the_signature_of_an_operator() {
    let fleet = fleet(1).await;
    let package = kubeadm_package(&fleet, "cp1");
    fleet.cluster.add_unmanaged_pod("debug", "w2");
    sign(&fleet, "alice", &[&APPLY[..], &DESPITE_HALTS].concat()).await;
    ends(&fleet, RolloutPhase::Halted).await;
    let warned = fleet.cli(&["rollback", "--cluster", "--dry-run"]).await.unwrap().success().unwrap();
    warned.stderr.must_contain(&["will stop at the first upgraded node", "--sign KEY"]);
    assert!(events(&fleet, "rollback-ordered").await.is_empty());
    run(&fleet, &["rollback", "--cluster"]).await;
    until_reason(&fleet, "the rollback needs a valid signature").await;
    assert_eq!(fleet.cluster.kubelet_version("w1"), TO.to_string());
    let shown = fleet.cli(&["approve", "--rollback", "--dry-run"]).await.unwrap().success().unwrap();
    shown.stderr.must_contain(&["you allow nodes to undo this plan"]);
    sign(&fleet, "bob", &["approve", "--rollback", "--yes"]).await;
    ends(&fleet, RolloutPhase::RolledBack).await;
    assert_eq!(
        (kubeadm_package(&fleet, "cp1"), fleet.cluster.kubelet_version("w1")),
        (package, FROM.to_string())
    );
}

// Invariant: BACK-4
#[tokio::test]
async fn rollback_can_be_aborted_while_it_waits_for_a_signature() {
    let fleet = fleet(1).await;
    fleet.cluster.add_unmanaged_pod("debug", "w2");
    sign(&fleet, "alice", &[&APPLY[..], &DESPITE_HALTS].concat()).await;
    ends(&fleet, RolloutPhase::Halted).await;
    fails(&fleet, 3, &["retry", "w2", "--delete-unmanaged-pods"]).await.must_contain(&["only signed steps"]);
    run(&fleet, &["rollback", "--cluster"]).await;
    until_reason(&fleet, "the rollback needs a valid signature").await;
    run(&fleet, &["abort"]).await;
    ends(&fleet, RolloutPhase::Aborted).await;
    assert_eq!(fleet.cluster.kubelet_version("w1"), TO.to_string());
}

#[tokio::test]
async fn automatic_rollback_after_a_failure_needs_no_further_signature() {
    let fleet = fleet(1).await;
    fleet.cluster.add_unmanaged_pod("debug", "w2");
    sign(&fleet, "alice", &[&APPLY[..], &["--on-failure", "roll-back-cluster"], &DESPITE_HALTS].concat())
        .await;
    ends(&fleet, RolloutPhase::RolledBack).await;
    assert_eq!(leases_of(&fleet, "w1").await.len(), 2);
    assert_eq!(fleet.cluster.kubelet_version("w1"), FROM.to_string());
}

#[tokio::test]
async fn signed_plan_that_replaces_a_node_revokes_the_credentials_of_the_old_node() {
    let fleet = fleet(1).await;
    sign(&fleet, "alice", &["replace", "w1", "--with", "n1", "--yes"]).await;
    assert!(is_member(&fleet, "n1") && !is_member(&fleet, "w1"));
    assert_eq!(events(&fleet, "token-revoked").await[0].node, "w1");
    see("the refusal of w1", || fleet.log_of("w1").contains("was revoked")).await;
}

/// In this surge upgrade, n1 replaces w1. Then w1 joins the cluster again and replaces w2.
#[tokio::test]
async fn one_signature_is_enough_for_a_whole_surge_upgrade() {
    let fleet = fleet(1).await;
    sign(&fleet, "alice", &[&APPLY[..], &["--strategy", "surge"]].concat()).await;
    path_ends(&fleet).await;
    assert_eq!(["n1", "w1", "w2"].map(|node| is_member(&fleet, node)), [true, true, false]);
    proofs::only_cordoned(&fleet, &[]).unwrap();
}

// Invariant: SIGN-8
#[tokio::test]
async fn package_is_not_installed_unless_the_signed_plan_lists_its_digest() {
    let fleet = fleet(1).await;
    let file = fleet.folder().join("SHA256SUMS");
    let write_digests = |without: &str| {
        let mut text = String::new();
        for package in below(fleet.cluster.machine("cp1").unwrap().facts.repository.clone()) {
            if package.extension() == Some("deb") && !package.as_str().contains(without) {
                writeln!(text, "{}  {package}", sha256(&fs::read(&package).unwrap())).unwrap();
            }
        }
        fs::write(&file, text).unwrap();
    };
    let apply = [&APPLY[..], &["--package-digests", file.as_str()]].concat();
    write_digests("kubelet_1.31.2");
    sign(&fleet, "alice", &apply).await;
    ends(&fleet, RolloutPhase::Halted)
        .await
        .reason
        .must_contain(&["kubelet_1.31.2", "the signed plan does not list"]);
    assert_eq!(leases_of(&fleet, "cp1").await, [0_u64; 0]);
    run(&fleet, &["abort"]).await;
    ends(&fleet, RolloutPhase::Aborted).await;
    write_digests("no package");
    sign(&fleet, "alice", &apply).await;
    ends(&fleet, RolloutPhase::Raised).await;
}

#[tokio::test]
async fn doctor_lists_the_agents_that_accept_unsigned_plans() {
    let mut fleet = fleet(0).await;
    fleet
        .cli(&["doctor"])
        .await
        .unwrap()
        .stdout
        .must_contain(&["unsigned plans are accepted on cp1, n1, w1, w2"]);
    fleet.require_signatures(1);
    restart_agent(&mut fleet, "cp1").await;
    let asked = async || fleet.cli(&["doctor"]).await.unwrap().stdout;
    let end = tokio::time::Instant::now() + LIMIT;
    while !asked().await.contains("unsigned plans are accepted on n1, w1, w2") {
        assert!(tokio::time::Instant::now() < end, "{}", asked().await);
    }
    fleet.operator().await.unwrap().wait_for_facts(&fleet.nodes(), LIMIT).await.unwrap();
    sign(&fleet, "alice", &APPLY).await;
    ends(&fleet, RolloutPhase::Raised).await;
    for log in ["coordinator", "w1"] {
        fleet.log_of(log).must_contain(&["not check the signatures of plans"]);
    }
}

#[tokio::test]
#[ignore = "it needs OpenSSH's ssh-agent; .ci/run runs it"]
async fn operator_signs_with_a_key_in_ssh_agent() {
    let (fleet, binaries) = (fleet(1).await, Binaries::find().unwrap());
    let (socket, public) = (fleet.folder().join("ssh-agent"), fleet.folder().join("alice.pub"));
    fs::write(&public, keys::private_key("alice").public_key().to_openssh().unwrap()).unwrap();
    let (program, log) = (Utf8Path::new("/usr/bin/ssh-agent"), fleet.folder().join("ssh-agent.log"));
    let _agent = Process::start(binaries, program, &["-D", "-a", socket.as_str()], &[], &log).unwrap();
    see("ssh-agent's start", || fs::read_to_string(&log).unwrap().contains("SSH_AUTH_SOCK")).await;
    let identity = fleet.operator_identity();
    let environment = [("SSH_AUTH_SOCK", socket.as_str()), ("LIFTLOCK_IDENTITY", identity.as_str())];
    let apply = [&APPLY[..], &["--sign", public.as_str()]].concat();
    let dry_run = [&APPLY[..4], &["--dry-run", "--sign", public.as_str()]].concat();
    for arguments in [&apply, &dry_run] {
        let refused = process::run(&binaries.liftlock, arguments, &environment).await.unwrap();
        refused.stderr.must_contain(&["ssh-agent cannot sign", "ssh-add"]);
    }
    let added =
        process::run(Utf8Path::new("/usr/bin/ssh-add"), &[fleet.key_of("alice").unwrap()], &environment)
            .await;
    added.unwrap().success().unwrap();
    process::run(&binaries.liftlock, &dry_run, &environment).await.unwrap().success().unwrap();
    process::run(&binaries.liftlock, &apply, &environment).await.unwrap().success().unwrap();
    ends(&fleet, RolloutPhase::Raised).await;
}
