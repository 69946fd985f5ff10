//! Tests the agents against an attacker who controls the coordinator: which of the attacker's
//! orders do they refuse? The attacker has copies of plans that operators have signed.

use std::fs;

use liftlock_fleet::Fleet;
use liftlock_fleet::impostor::{Forged, Impostor, Victim};
use liftlock_proto::plan::{Purpose, Role};
use liftlock_proto::step::Step;
use liftlock_proto::v1;
use liftlock_trust::approval::{NodeAuthorization, Position};
use liftlock_trust::encryption::SecretKey;

use super::{
    NO_VALID_SIGNATURE, approval, bootstrap_tokens, cluster_ca, drain, fleet, in_an_hour, is_member, join,
    reset, share, signed,
};
use crate::{Printed, TO, below, restart_agent, see, tree};

const ALICE: &[&str] = &["alice"];

/// Starts a fleet, and replaces its coordinator with the attacker's server. `signatures` is the
/// number of signatures that the agents require. Returns the fleet, the attacker's server, and the
/// hashes of the cluster's CA.
async fn taken(signatures: usize) -> (Fleet, Impostor, Vec<String>) {
    let mut fleet = fleet(signatures).await;
    let (ca, state) = (cluster_ca(&fleet).await, fleet.coordinator_state());
    let impostor = Impostor::replace(&mut fleet, &state).unwrap();
    (fleet, impostor, ca)
}

async fn runs(victim: &mut Victim, lease: &Forged) {
    victim.grant(lease, None).await.unwrap().unwrap();
}

async fn refuses(victim: &mut Victim, lease: &Forged, expected: &str) {
    victim.grant(lease, None).await.unwrap().unwrap_err().must_contain(&[expected]);
}

fn foreign_ca() -> Vec<String> {
    vec![format!("sha256:{}", "0".repeat(64))]
}

// Invariant: SIGN-1
#[tokio::test]
async fn agent_runs_only_steps_that_were_signed_for_its_node() {
    let (fleet, mut impostor, ca) = taken(1).await;
    let mut w1 = impostor.victim("w1").await.unwrap();
    let own = share(&ca, "w1", vec![drain()]);
    let good = signed(&own, ALICE);
    let worse = NodeAuthorization { steps: vec![drain(), reset()], ..own.clone() };
    let rewritten =
        v1::Approval { share: serde_json::to_vec(&worse).unwrap(), ..good.approval.clone().unwrap() };
    let expired = approval(&own, ALICE, &[Purpose::Raise], 1);
    let mut extended = expired.clone();
    extended.signatures[0].expires_at_ms = in_an_hour();
    let only_rollback = approval(&own, ALICE, &[Purpose::RollBack], in_an_hour());
    let with = |approval| Forged { approval: Some(approval), ..good.clone() };
    for (lease, why) in [
        (Forged { approval: None, ..good.clone() }, "sent no signature"),
        (Forged { steps: worse.steps.clone(), ..good.clone() }, "the list of steps does not match"),
        (Forged { steps: worse.steps, ..with(rewritten) }, NO_VALID_SIGNATURE),
        (Forged { plan: "cd".repeat(32), ..good.clone() }, "the plan's hash does not match"),
        (signed(&share(&ca, "w2", vec![drain()]), ALICE), "the node's name does not match"),
        (signed(&share(&foreign_ca(), "w1", vec![drain()]), ALICE), "signed for a cluster with the CA"),
        (signed(&own, &["mallory"]), NO_VALID_SIGNATURE),
        (with(expired), "a signature has expired"),
        (with(extended), NO_VALID_SIGNATURE),
        (with(only_rollback), NO_VALID_SIGNATURE),
    ] {
        refuses(&mut w1, &lease, why).await;
        assert!(!fleet.cluster.is_cordoned("w1"), "{why}");
    }
    let fetch = Forged { steps: vec![Step::FetchPackages { version: TO }], ..good.clone() };
    w1.prepare(&fetch).await.unwrap().unwrap_err().must_contain(&["the list of steps does not match"]);
    runs(&mut w1, &good).await;
    assert!(fleet.cluster.is_cordoned("w1"));
}

// Invariant: SIGN-3
#[tokio::test]
async fn attacker_cannot_replay_a_signed_plan_or_start_an_unsigned_rollback() {
    let (mut fleet, mut impostor, ca) = taken(1).await;
    let mut w1 = impostor.victim("w1").await.unwrap();
    let older = share(&ca, "w1", vec![drain()]);
    let newer = NodeAuthorization {
        plan: "cd".repeat(32),
        position: Position { proposed_at_ms: 2000, stop: 0 },
        ..older.clone()
    };
    let lease = signed(&newer, ALICE);
    runs(&mut w1, &lease).await;
    restart_agent(&mut fleet, "w1").await;
    let mut w1 = impostor.victim("w1").await.unwrap();
    let rollback = Forged { purpose: Purpose::RollBack, ..lease.clone() };
    refuses(&mut w1, &rollback, "the rollback needs a valid signature").await;
    assert!(fleet.cluster.is_cordoned("w1"));

    fleet.cluster.cordon("w1", false);
    refuses(&mut w1, &signed(&older, ALICE), "a plan that was signed later").await;
    runs(&mut w1, &lease).await;
    assert!(!fleet.cluster.is_cordoned("w1"), "the node has run the same steps again");
    let both = approval(&newer, ALICE, &[Purpose::Raise, Purpose::RollBack], in_an_hour());
    runs(&mut w1, &Forged { approval: Some(both), ..rollback }).await;
}

// Invariant: SIGN-3
#[tokio::test]
async fn rollback_of_an_upgraded_node_needs_a_signature_even_after_an_agent_crash() {
    let (mut fleet, mut impostor, ca) = taken(1).await;
    let lease = signed(&share(&ca, "w1", vec![drain()]), ALICE);
    let mut w1 = impostor.victim("w1").await.unwrap();
    runs(&mut w1, &lease).await;
    let state = tree(&fleet, "w1").agent_state();
    let closed = || below(state.clone()).into_iter().find(|path| path.extension() == Some("ended"));
    see("the closed journal", || closed().is_some()).await;
    fleet.kill_agent("w1").unwrap();

    // Simulate a crash right after the agent wrote the journal's last record. To do so, undo the
    // agent's two later changes: renaming the journal, and setting `isDone` in signed-lease.json.
    let (journal, last) = (closed().unwrap(), state.join("signed-lease.json"));
    fs::rename(&journal, journal.with_extension("journal")).unwrap();
    let done = fs::read_to_string(&last).unwrap();
    done.must_contain(&[r#""isDone":true"#]);
    fs::write(&last, done.replace(r#""isDone":true"#, r#""isDone":false"#)).unwrap();

    fleet.start_agent("w1").await.unwrap();
    let mut w1 = impostor.victim("w1").await.unwrap();
    let rollback = Forged { purpose: Purpose::RollBack, ..lease };
    refuses(&mut w1, &rollback, "the rollback needs a valid signature").await;
}

// Invariant: SIGN-4
#[tokio::test]
async fn join_credentials_work_only_for_the_machine_in_the_signed_plan() {
    let (fleet, mut impostor, ca) = taken(1).await;
    let (mut cp1, mut n1) = (impostor.victim("cp1").await.unwrap(), impostor.victim("n1").await.unwrap());
    let joining = NodeAuthorization {
        invitation_key: Some(n1.hello.invitation_key.clone()),
        ..share(&ca, "n1", vec![join()])
    };
    let lease = signed(&joining, ALICE);
    let attacker = SecretKey::generate();
    let good = v1::Invite {
        node: "n1".to_owned(),
        role: Role::Worker.into(),
        invitation_key: attacker.recipient().to_string(),
        approval: lease.approval.clone(),
    };
    let upgrade = signed(&share(&ca, "n1", vec![drain()]), ALICE).approval;
    for (invite, why) in [
        (v1::Invite { approval: None, ..good.clone() }, "sent no signature"),
        (v1::Invite { node: "evil".to_owned(), ..good.clone() }, "the node's name does not match"),
        (
            v1::Invite { role: Role::ControlPlane.into(), ..good.clone() },
            "the role of the machine that is joining",
        ),
        (v1::Invite { approval: upgrade, ..good.clone() }, "the role of the machine that is joining"),
    ] {
        cp1.invite(invite).await.unwrap().unwrap_err().must_contain(&[why]);
    }
    assert_eq!(bootstrap_tokens(&fleet), 0);

    let invitation = cp1.invite(good).await.unwrap().unwrap();
    assert_eq!(v1::Invitation { encrypted: Vec::new(), ..invitation.clone() }, v1::Invitation::default());
    assert!(attacker.decrypt(&invitation.encrypted).is_err());
    n1.grant(&lease, Some(&invitation)).await.unwrap().unwrap();
    assert!(is_member(&fleet, "n1"));
}

// Invariant: SIGN-6
#[tokio::test]
async fn machine_refuses_to_join_a_cluster_with_a_different_ca() {
    let foreign = v1::Invitation {
        token: "abcdef.0123456789abcdef".to_owned(),
        api_server: "127.0.0.1:1".to_owned(),
        ca_cert_hashes: foreign_ca(),
        ..v1::Invitation::default()
    };
    // The signed plan tells a new machine which CA the cluster has. The machine must refuse to join
    // a cluster that has a different CA.
    let (_fleet, mut impostor, ca) = taken(1).await;
    let mut n1 = impostor.victim("n1").await.unwrap();
    let refused = n1.grant(&signed(&share(&ca, "n1", vec![join()]), ALICE), Some(&foreign)).await.unwrap();
    refused.unwrap_err().must_contain(&["the credentials are for the wrong cluster"]);

    // After `kubeadm reset`, a node still remembers the CA of its cluster. It must refuse to join a
    // cluster with another CA, even if plans need no signature.
    let (fleet, mut impostor, ca) = taken(0).await;
    let mut w1 = impostor.victim("w1").await.unwrap();
    runs(&mut w1, &signed(&share(&ca, "w1", vec![drain(), reset()]), &[])).await;
    let again = NodeAuthorization { plan: "cd".repeat(32), ..share(&ca, "w1", vec![join()]) };
    let refused = w1.grant(&signed(&again, &[]), Some(&foreign)).await.unwrap();
    refused.unwrap_err().must_contain(&["the credentials are for the wrong cluster"]);
    assert!(!is_member(&fleet, "w1"));
}

// Invariant: SIGN-7
#[tokio::test]
async fn agent_refuses_a_node_reset_that_skips_draining_or_checking_etcd_quorum() {
    let (fleet, mut impostor, ca) = taken(0).await;
    let (mut cp1, mut w1) = (impostor.victim("cp1").await.unwrap(), impostor.victim("w1").await.unwrap());
    refuses(&mut w1, &signed(&share(&ca, "w1", vec![reset()]), &[]), "does not drain the node first").await;
    // The forged lease claims that the control plane cp1 is a worker. The lease also omits the step
    // that checks etcd. The agent must refuse this lease.
    refuses(
        &mut cp1,
        &signed(&share(&ca, "cp1", vec![drain(), reset()]), &[]),
        "no step that checks etcd's quorum",
    )
    .await;
    assert!(is_member(&fleet, "cp1") && is_member(&fleet, "w1") && !fleet.cluster.is_cordoned("cp1"));
}
