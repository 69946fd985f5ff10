//! What an attacker can do after taking over one part of Liftlock. See SECURITY.md.

mod coordinator;
mod identities;
mod network_process;
mod rights;
mod secrets;
mod signing;
mod ssh_login;
mod table;

use std::fs;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_fleet::impostor::Forged;
use liftlock_fleet::{Fleet, Terms, keys};
use liftlock_identity::clock::{Clock as _, SystemClock};
use liftlock_proto::plan::{Purpose, Role};
use liftlock_proto::step::Step;
use liftlock_proto::v1;
use liftlock_standin::cluster::Shape;
use liftlock_standin::pki::write_secret;
use liftlock_trust::approval::{NAMESPACE, NodeAuthorization, Position, Signature, Tree, statement};
use liftlock_trust::enrollment::Identity;
use ssh_key::{HashAlg, LineEnding};
use tonic::transport::Channel;

use crate::{FROM, tree};

/// The refusal of a node that requires one signature.
const NO_VALID_SIGNATURE: &str =
    "too few valid signatures. The node's agent.toml requires 1, but the plan has 0.";

/// Starts a cluster with the nodes cp1, w1 and w2, and a machine n1 that has not joined the
/// cluster. `signatures` is the number of signatures that the agents require for a plan.
async fn fleet(signatures: usize) -> Fleet {
    let shape = Shape { machines: 1, ..Shape::new(1, 2) };
    Fleet::start_on(&shape, Terms { signatures, ..Terms::default() }).await.unwrap()
}

/// Creates a token by running `liftlock token create` with `options`, and logs in with that token.
/// Returns the folder that contains the user's identity.
async fn log_in(fleet: &Fleet, options: &[&str]) -> Utf8PathBuf {
    let name = options[1];
    let (file, folder) = (fleet.folder().join(name), fleet.folder().join("home").join(name));
    write_secret(&file, &fleet.token(options).await.unwrap()).unwrap();
    let login = ["login", "--token-file", file.as_str(), "--coordinator", &fleet.url()];
    fleet.cli_as(&folder, &login).await.unwrap().success().unwrap();
    folder
}

/// The folder with the identity of a node's agent.
fn identity_of(fleet: &Fleet, node: &str) -> Utf8PathBuf {
    tree(fleet, node).agent_state().join("identity")
}

fn identity_in(folder: &Utf8Path) -> Identity {
    let read = |file: &str| fs::read_to_string(folder.join(file)).unwrap();
    Identity { key_pem: read("key.pem"), certificate_pem: read("cert.pem"), ca_pem: read("ca.pem") }
}

/// Returns a gRPC channel to the coordinator. The channel authenticates with `identity`, and
/// connects on the first request.
fn channel(fleet: &Fleet, identity: &Identity) -> Channel {
    identity.endpoint(&fleet.url().parse().unwrap()).unwrap().connect_lazy()
}

/// The hashes of the cluster's CA.
async fn cluster_ca(fleet: &Fleet) -> Vec<String> {
    let nodes = fleet.operator().await.unwrap().nodes().await.unwrap();
    nodes.into_iter().find_map(|node| node.facts?.cluster).unwrap().ca_cert_hashes
}

fn drain() -> Step {
    Step::Drain {
        timeout_seconds: 60,
        delete_unmanaged_pods: true,
        delete_empty_dir_data: true,
        allow_only_schedulable_node: true,
        on_blocked: liftlock_proto::blocked::OnBlocked::default(),
    }
}

fn reset() -> Step {
    Step::KubeadmReset { role: Role::Worker }
}

fn join() -> Step {
    Step::KubeadmJoin { version: FROM, role: Role::Worker, ignore_preflight_errors: Vec::new() }
}

/// Returns a `NodeAuthorization` for `node` in a made-up plan, with `steps` as the node's only
/// steps. A `NodeAuthorization` is the part of a plan that concerns one node. Operators sign these
/// parts.
fn share(cluster_ca: &[String], node: &str, steps: Vec<Step>) -> NodeAuthorization {
    NodeAuthorization {
        plan: "ab".repeat(32),
        position: Position { proposed_at_ms: 1000, stop: 0 },
        node: node.parse().unwrap(),
        prepare: Vec::new(),
        steps,
        rollback_steps: None,
        rolls_back_on_failure: false,
        cluster_ca: cluster_ca.to_vec(),
        invitation_key: None,
        package_digests: Vec::new(),
    }
}

/// Signs `share`, which is one node's part of a plan. Each operator in `operators` signs once for
/// each purpose in `purposes`. The signatures expire at `expires_at_ms`.
fn approval(
    share: &NodeAuthorization,
    operators: &[&str],
    purposes: &[Purpose],
    expires_at_ms: u64,
) -> v1::Approval {
    let share = serde_json::to_vec(share).unwrap();
    let tree = Tree::of([share.clone(), b"the share of another node".to_vec()].into_iter());
    let sign = |operator: &str, purpose| {
        let text = statement(&tree.root(), purpose, expires_at_ms);
        let signature =
            keys::private_key(operator).sign(NAMESPACE, HashAlg::Sha512, text.as_bytes()).unwrap();
        Signature { purpose, expires_at_ms, pem: signature.to_pem(LineEnding::LF).unwrap() }.into()
    };
    let signatures =
        operators.iter().flat_map(|operator| purposes.iter().map(|purpose| sign(operator, *purpose)));
    v1::Approval { share, proof: tree.proof(0), signatures: signatures.collect() }
}

fn in_an_hour() -> u64 {
    SystemClock.unix_ms() + 3_600_000
}

/// Returns a lease that runs the steps in `share`, which is one node's part of a plan. The lease
/// carries a signature from each operator in `operators`.
fn signed(share: &NodeAuthorization, operators: &[&str]) -> Forged {
    let approval = Some(approval(share, operators, &[Purpose::Raise], in_an_hour()));
    Forged { plan: share.plan.clone(), purpose: Purpose::Raise, steps: share.steps.clone(), approval }
}

/// The number of bootstrap tokens in the cluster.
fn bootstrap_tokens(fleet: &Fleet) -> usize {
    let secrets = fleet.cluster.objects.list("secrets", None);
    secrets.iter().filter(|secret| secret.pointer("/stringData/token-secret").is_some()).count()
}

fn is_member(fleet: &Fleet, node: &str) -> bool {
    tree(fleet, node).at("/etc/kubernetes/kubelet.conf").exists()
}
