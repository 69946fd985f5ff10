//! One test for each cell of the table "Who can do what" in SECURITY.md. The cell's row says which
//! access the attacker has, and its column says which attack the test tries. The attack must
//! succeed only if the cell says yes.

use camino::Utf8PathBuf;
use liftlock_fleet::Fleet;
use liftlock_fleet::impostor::{Impostor, Victim};
use liftlock_proto::plan::Role;
use liftlock_proto::v1::operator_service_client::OperatorServiceClient;
use liftlock_proto::v1::{self, MakePlanRequest, Policy, Replacement, Rollout, RolloutPhase};
use liftlock_trust::encryption::SecretKey;
use tonic::transport::{Certificate, Channel, ClientTlsConfig};

use super::{
    NO_VALID_SIGNATURE, bootstrap_tokens, channel, cluster_ca, drain, fleet, identity_in, identity_of,
    is_member, join, log_in, reset, share, signed,
};
use crate::{Printed, TO, kubeadm_package, policy, run, until};

const DOCUMENT: &str = include_str!("../../../../../SECURITY.md");

/// What the attacker tries to do. Each variant is a column of the table in SECURITY.md.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Goal {
    /// The attacker tries to get a bootstrap token from the cluster.
    Join,
    /// Drain or upgrade the worker `w1`.
    Change,
    /// Run `kubeadm reset` on w1.
    Remove,
}

/// The credentials or the component that the attacker controls.
#[derive(Debug, Clone, Copy)]
enum Taken {
    Nothing,
    /// The identity of a user who has logged in with a token. The values are the options that were
    /// passed to `liftlock token create`.
    User(&'static [&'static str]),
    /// The identity of the agent on w2.
    Worker,
    /// The network process of the agent on the attacked node.
    NetworkProcess,
    /// The attacker controls the coordinator's machine, and has the private keys of the operators
    /// that this variant names.
    Coordinator(&'static [&'static str]),
    /// The attacker has a backup of the coordinator, and can also take over the coordinator's
    /// network address.
    Backup {
        encrypted: bool,
    },
}

/// For each row of the table in SECURITY.md, generates one module that contains three tests. Each
/// row has four arguments, in this order:
/// - the text of the row's first cell
/// - the number of signatures that the agents require
/// - what the attacker controls
/// - a text that the error must contain if the attack is refused
macro_rules! rows {
    ($($name:ident: $row:literal, $signatures:literal, $taken:expr, $refusal:expr;)+) => {
        const ROWS: &[&str] = &[$($row),+];
        $(mod $name {
            use super::{Goal, Taken, check};

            #[tokio::test]
            async fn attacker_can_get_join_credentials_only_if_the_table_in_security_md_says_so() {
                check($row, $signatures, $taken, Goal::Join, $refusal).await;
            }

            #[tokio::test]
            async fn attacker_can_drain_or_upgrade_a_node_only_if_the_table_in_security_md_says_so() {
                check($row, $signatures, $taken, Goal::Change, $refusal).await;
            }

            #[tokio::test]
            async fn attacker_can_reset_a_node_only_if_the_table_in_security_md_says_so() {
                check($row, $signatures, $taken, Goal::Remove, $refusal).await;
            }
        })+
    };
}

// Invariant: SIGN-1
rows! {
    stranger: "access to the coordinator's port", 0, Taken::Nothing, "certificate";
    viewer: "a viewer's login", 0, Taken::User(&["--viewer", "vera"]), "viewer vera";
    worker: "root on another worker", 0, Taken::Worker, "w2";
    encrypted_backup: "an encrypted backup of the coordinator", 0, Taken::Backup { encrypted: true }, "--decrypt-with";
    rollouts: "an operator's login with `--rights rollouts`", 0,
        Taken::User(&["--operator", "otto", "--rights", "rollouts"]), "membership";
    operator: "an operator's login with all rights", 0, Taken::User(&["--operator", "otto"]), "";
    network_process: "the network process of that node's agent", 0, Taken::NetworkProcess, "";
    plain_backup: "an unencrypted backup of the coordinator", 0, Taken::Backup { encrypted: false }, "";
    coordinator: "the coordinator's machine", 0, Taken::Coordinator(&[]), "";
    signed_operator: "an operator's login with all rights (if plans must be signed)", 1,
        Taken::User(&["--operator", "otto"]), "too few valid signatures";
    signed_network_process: "the network process of that node's agent (if plans must be signed)", 1, Taken::NetworkProcess, super::NO_VALID_SIGNATURE;
    signed_coordinator: "the coordinator's machine (if plans must be signed)", 1, Taken::Coordinator(&["mallory"]), super::NO_VALID_SIGNATURE;
    one_key_of_two: "the coordinator's machine and one of two required signing keys (if plans must be signed)", 2,
        Taken::Coordinator(&["alice", "alice"]), "too few valid signatures. The node's agent.toml requires \
            2, but the plan has 1.";
    all_keys: "the coordinator's machine and all required signing keys (if plans must be signed)", 2, Taken::Coordinator(&["alice", "bob"]), "";
}

/// Parses the table in SECURITY.md. Returns the cells of each row.
fn table() -> Vec<Vec<&'static str>> {
    let (_, rest) = DOCUMENT.split_once("| The attacker has").unwrap();
    let rows = rest.lines().skip(2).take_while(|line| line.starts_with('|'));
    rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

#[test]
fn every_row_of_the_attacker_table_in_security_md_has_tests() {
    assert_eq!(table().iter().map(|row| row[0]).collect::<Vec<_>>(), ROWS);
    assert!(table().iter().all(|row| row.len() == 4));
}

async fn check(row: &str, signatures: usize, taken: Taken, goal: Goal, refusal: &str) {
    let mut fleet = fleet(signatures).await;
    let package = kubeadm_package(&fleet, "w1");
    let outcome = attack(&mut fleet, taken, goal).await;
    let is_reached = match goal {
        Goal::Join => bootstrap_tokens(&fleet) > 0,
        Goal::Change => fleet.cluster.is_cordoned("w1") || kubeadm_package(&fleet, "w1") != package,
        Goal::Remove => !is_member(&fleet, "w1"),
    };
    let cell = table().into_iter().find(|cells| cells[0] == row).unwrap()[1 + goal as usize];
    assert_eq!(if is_reached { "**yes**" } else { "no" }, cell, "{outcome:?}");
    if !is_reached {
        outcome.unwrap_err().must_contain(&[refusal]);
    }
}

/// Runs an attack. `taken` is what the attacker controls, and `goal` is what the attacker tries to
/// do. If the attack is refused, the error says why.
async fn attack(fleet: &mut Fleet, taken: Taken, goal: Goal) -> Result<(), String> {
    let (node, ca) = (if goal == Goal::Join { "cp1" } else { "w1" }, cluster_ca(fleet).await);
    let (state, keys) = match taken {
        Taken::Nothing => return as_user(fleet, without_certificate(fleet), goal).await,
        Taken::User(options) => {
            return as_user(fleet, channel(fleet, &identity_in(&log_in(fleet, options).await)), goal).await;
        }
        Taken::Worker => {
            return as_user(fleet, channel(fleet, &identity_in(&identity_of(fleet, "w2"))), goal).await;
        }
        Taken::NetworkProcess => {
            return as_coordinator(Victim::of_network_process(fleet, node).await.unwrap(), &ca, &[], goal)
                .await;
        }
        Taken::Coordinator(keys) => (fleet.coordinator_state(), keys),
        Taken::Backup { encrypted } => (stolen_backup(fleet, encrypted).await?, &[][..]),
    };
    let mut impostor = Impostor::replace(fleet, &state).unwrap();
    as_coordinator(impostor.victim(node).await.unwrap(), &ca, keys, goal).await
}

fn without_certificate(fleet: &Fleet) -> Channel {
    let ca = Certificate::from_pem(identity_in(&fleet.operator_identity()).ca_pem);
    let endpoint = Channel::from_shared(fleet.url()).unwrap();
    endpoint.tls_config(ClientTlsConfig::new().ca_certificate(ca)).unwrap().connect_lazy()
}

/// Backs up the coordinator. Then tries to restore the backup into the attacker's folder, without a
/// decryption key. Returns that folder, or the error message if the restore fails.
async fn stolen_backup(fleet: &Fleet, encrypted: bool) -> Result<Utf8PathBuf, String> {
    let (file, stolen) = (fleet.folder().join("saved"), fleet.folder().join("stolen"));
    let state = format!("--state-dir={}", fleet.coordinator_state());
    let key = format!("--encrypt-to={}", SecretKey::generate().recipient());
    let backup = ["backup", "--output", file.as_str(), &state, &key];
    run(fleet, &backup[..if encrypted { 5 } else { 4 }]).await;
    let restored = fleet.cli(&["restore", file.as_str(), "--state-dir", stolen.as_str()]).await.unwrap();
    if restored.code != 0 {
        return Err(restored.stderr);
    }
    liftlock_store::backup::install_ca(stolen.as_std_path()).unwrap();
    Ok(stolen)
}

/// Tries to reach `goal` by applying a valid plan through the coordinator's gRPC service for
/// operators. `channel` is the attacker's connection.
async fn as_user(fleet: &Fleet, channel: Channel, goal: Goal) -> Result<(), String> {
    let mut attacker = OperatorServiceClient::new(channel);
    let invite = v1::Invite { node: "n1".to_owned(), role: Role::Worker.into(), ..v1::Invite::default() };
    let asked = Some(v1::Asked { kind: Some(v1::asked::Kind::Invite(invite)) });
    attacker.ask(v1::AskRequest { node: "cp1".to_owned(), asked }).await.unwrap_err();

    let replacement = Some(Replacement { old: "w1".to_owned(), with: "n1".to_owned() });
    let request = if goal == Goal::Change {
        MakePlanRequest { to_version: TO.to_string(), policy: Some(policy()), ..Default::default() }
    } else {
        MakePlanRequest { policy: Some(Policy { replacement, ..policy() }), ..MakePlanRequest::default() }
    };
    let plan = fleet.operator().await.unwrap().client.make_plan(request).await.unwrap().into_inner().plan;
    let applied = attacker.apply(v1::ApplyRequest { plan, ..v1::ApplyRequest::default() }).await;
    applied.map_err(|status| status.message().to_owned())?;
    let rests =
        |rollout: &Rollout| rollout.phase() == RolloutPhase::Raised || rollout.reason.contains("signature");
    let rollout = until(fleet, "the rollout to end or to wait", rests).await;
    if rollout.phase() == RolloutPhase::Raised { Ok(()) } else { Err(rollout.reason) }
}

/// Tries to reach `goal` by posing as the coordinator of the agent `victim`. The attacker writes a
/// plan, and signs it with the keys of the operators in `keys`.
async fn as_coordinator(mut victim: Victim, ca: &[String], keys: &[&str], goal: Goal) -> Result<(), String> {
    let steps = match goal {
        Goal::Change => vec![drain()],
        Goal::Remove => vec![drain(), reset()],
        Goal::Join => {
            let key = SecretKey::generate();
            let mut share = share(ca, "n1", vec![join()]);
            share.invitation_key = Some(key.recipient().to_string());
            let approval = signed(&share, keys).approval;
            let invite = v1::Invite {
                node: "n1".to_owned(),
                role: Role::Worker.into(),
                approval,
                ..v1::Invite::default()
            };
            let invitation = victim.invite(invite).await.unwrap()?;
            assert!(!invitation.token.is_empty() || key.decrypt(&invitation.encrypted).is_ok());
            return Ok(());
        }
    };
    victim.grant(&signed(&share(ca, "w1", steps), keys), None).await.unwrap()
}
