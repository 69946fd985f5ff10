//! The fuzzer's targets read real files and messages to the end. See tests/fuzz/README.md.

#[path = "../../fuzz/src/lib.rs"]
#[expect(unreachable_pub, reason = "the file is also the library of the fuzzer")]
mod targets;

use std::{env, fs};

use liftlock::core::approval::{Approved, Proposal, Received};
use liftlock_proto::approval::{NAMESPACE, Signature, statement};
use liftlock_proto::plan::Purpose;
use liftlock_proto::v1::agent_message::Message as Said;
use liftlock_proto::v1::{self, coordinator_message, from_network};
use liftlock_tests::fleet::keys;
use liftlock_tests::standin::fault::Point;
use liftlock_tests::standin::packages::sha256;
use prost::Message as _;
use ssh_key::{HashAlg, LineEnding};

use crate::{below, small_fleet, tree, upgrade_until};

/// Runs a target, which must accept the input, and saves the input if the fuzzer needs it.
#[track_caller]
fn accepts(name: &str, target: fn(&[u8]) -> Option<()>, input: &[u8]) {
    assert_eq!(target(input), Some(()), "{name}");
    if let Ok(corpus) = env::var("LIFTLOCK_FUZZ_CORPUS") {
        fs::create_dir_all(format!("{corpus}/{name}")).unwrap();
        fs::write(format!("{corpus}/{name}/{}", sha256(input)), input).unwrap();
    }
}

/// The records of a journal, one in each line.
fn lines(mut journal: &[u8]) -> Vec<u8> {
    let mut records = Vec::new();
    while let Some((&[a, b, c, d, ..], rest)) = journal.split_first_chunk::<12>() {
        let (record, rest) = rest.split_at(u32::from_le_bytes([a, b, c, d]) as usize);
        records.push(record);
        journal = rest;
    }
    records.join(&b'\n')
}

/// The messages of all agents up to the end of the first lease.
fn conversation(nodes: &[v1::NodeEntry], plan_id: &str) -> Vec<u8> {
    let (plan_id, fencing_token) = (|| plan_id.to_owned(), 1);
    let greetings = nodes.iter().flat_map(|node| {
        [Said::Hello(v1::Hello::default()), Said::Facts(Box::new(node.facts.clone().unwrap()))]
            .map(|said| (node, said))
    });
    let prepared = Said::PrepareReport(v1::PrepareReport { plan_id: plan_id(), failure: String::new() });
    let lease = [
        Said::RenewLease(v1::RenewLease { plan_id: plan_id(), fencing_token }),
        Said::StepReport(v1::StepReport {
            plan_id: plan_id(),
            fencing_token,
            state: 1,
            attempt: 1,
            ..Default::default()
        }),
        Said::LeaseEnd(v1::LeaseEnd { plan_id: plan_id(), fencing_token, ..Default::default() }),
    ];
    let all = greetings
        .chain(nodes.iter().map(|node| (node, prepared.clone())))
        .chain(lease.map(|said| (&nodes[0], said)));
    let message = |(node, said): (&v1::NodeEntry, Said)| v1::AgentMessage {
        node: node.name.clone(),
        message: Some(said),
    };
    all.flat_map(|said| message(said).encode_length_delimited_to_vec()).collect()
}

/// The lease of cp1, with a signature.
fn grant(proposal: v1::Proposal) -> v1::FromNetwork {
    let steps = proposal.plans[0].nodes[0].steps.clone();
    let mut approved = Approved::new(1, Proposal::try_from(proposal).unwrap());
    let text = statement(&approved.root(), Purpose::Raise, 1);
    let pem = keys::private_key("alice").sign(NAMESPACE, HashAlg::Sha512, text.as_bytes()).unwrap();
    let signature =
        Signature { purpose: Purpose::Raise, expires_at_ms: 1, pem: pem.to_pem(LineEnding::LF).unwrap() };
    let signed = signature.verify(&approved.root()).unwrap();
    approved.signatures.push(Received { operator: "alice".to_owned(), signature, signed });
    let grant =
        v1::Grant { steps, approval: approved.approval(0, &"cp1".parse().unwrap()), ..v1::Grant::default() };
    let message = Some(coordinator_message::Message::Grant(grant));
    v1::FromNetwork { kind: Some(from_network::Kind::Message(v1::CoordinatorMessage { message })) }
}

#[tokio::test]
async fn targets_accept_the_files_and_messages_of_an_upgrade() {
    let fleet = small_fleet().await;
    let mut operator = fleet.operator().await.unwrap();
    let versions = operator.client.list_versions(v1::ListVersionsRequest {}).await.unwrap().into_inner();
    let gates = operator.client.list_gates(v1::ListGatesRequest::default()).await.unwrap().into_inner();
    let nodes = operator.nodes().await.unwrap();
    let _fault = upgrade_until(&fleet, "w1", &Point::KubeadmStarted).await;
    let proposal = operator.client.get_proposal(v1::GetProposalRequest {}).await.unwrap().into_inner();

    let real = include_bytes!("../../fixtures/real/etcd/snapshot/snapshot.db");
    accepts("etcd_file", targets::etcd_file, real);
    let small = liftlock_agent::twin::bolt::database(7, &[("/registry/a".to_owned(), vec![1; 20])]);
    accepts("etcd_file", targets::etcd_file, &small);
    let mut files = below(tree(&fleet, "cp1").agent_state()).into_iter();
    let journal = fs::read(files.find(|path| path.extension() == Some("ended")).unwrap()).unwrap();
    accepts("journal", targets::journal, &journal);
    accepts("journal", targets::journal, &lines(&journal));
    let signed = proposal.proposal.clone().unwrap();
    accepts("to_coordinator", targets::to_coordinator, &conversation(&nodes, &signed.plans[0].id));
    accepts("to_agent", targets::to_agent, &grant(signed).encode_to_vec());
    let answers = [
        operator.rollout().await.unwrap().encode_to_vec(),
        v1::ListNodesResponse { nodes }.encode_to_vec(),
        v1::HistoryResponse { events: operator.history().await.unwrap() }.encode_to_vec(),
        gates.encode_to_vec(),
        operator.client.list_tokens(v1::ListTokensRequest {}).await.unwrap().into_inner().encode_to_vec(),
        versions.encode_to_vec(),
        proposal.encode_to_vec(),
    ];
    for (kind, answer) in (0..).zip(answers) {
        accepts("to_operator", targets::to_operator, &[vec![kind], answer].concat());
    }
}
