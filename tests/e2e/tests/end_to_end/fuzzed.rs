//! Checks that each fuzz target accepts real files and messages, and processes them completely. See
//! tests/fuzz/README.md.

#[path = "../../../fuzz/src/lib.rs"]
#[expect(unreachable_pub, reason = "the file is also the library of the fuzzer")]
mod targets;

use std::{env, fs, thread};

use liftlock_core::approval::{Approved, Proposal, Received};
use liftlock_fleet::keys;
use liftlock_proto::plan::Purpose;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_proto::v1::asked::Kind as Asked;
use liftlock_proto::v1::coordinator_message::Message as Order;
use liftlock_proto::v1::{self, answer, from_network, join_answer};
use liftlock_standin::fault::Point;
use liftlock_standin::packages::sha256;
use liftlock_trust::approval::{NAMESPACE, Signature, statement};
use prost::Message;
use ssh_key::{HashAlg, LineEnding};

use crate::{TO, below, policy, small_fleet, tree, upgrade_until};

/// Runs a fuzz target, which must accept the input. If `LIFTLOCK_FUZZ_CORPUS` is set, saves the
/// input in the fuzzer's corpus.
#[track_caller]
fn accepts(name: &str, target: fn(&[u8]) -> Option<()>, input: &[u8]) {
    // A fuzz target starts its own Tokio runtime. So run it in a new thread, outside of the test's
    // runtime.
    let result = thread::scope(|scope| scope.spawn(|| target(input)).join().unwrap());
    assert_eq!(result, Some(()), "{name}, with the first byte {}", input[0]);
    if let Ok(corpus) = env::var("LIFTLOCK_FUZZ_CORPUS") {
        fs::create_dir_all(format!("{corpus}/{name}")).unwrap();
        fs::write(format!("{corpus}/{name}/{}", sha256(input)), input).unwrap();
    }
}

/// Converts a binary journal to text with one record per line.
fn lines(mut journal: &[u8]) -> Vec<u8> {
    let mut records = Vec::new();
    while let Some((&[a, b, c, d, ..], rest)) = journal.split_first_chunk::<12>() {
        let (record, rest) = rest.split_at(u32::from_le_bytes([a, b, c, d]) as usize);
        records.push(record);
        journal = rest;
    }
    records.join(&b'\n')
}

/// One question of each kind.
fn questions() -> Vec<v1::Asked> {
    let all = [
        Asked::ListBackups(v1::ListBackups::default()),
        Asked::VerifyBackups(v1::VerifyBackups::default()),
        Asked::PruneBackups(v1::PruneBackups { dry_run: true, ..Default::default() }),
        Asked::RehearseSnapshot(v1::RehearseSnapshot::default()),
        Asked::RehearseUpgrade(v1::RehearseUpgrade::default()),
        Asked::RehearseRollback(v1::RehearseRollback::default()),
        Asked::DescribeEtcd(v1::DescribeEtcd::default()),
        Asked::ShowProtectedPaths(v1::ShowProtectedPaths::default()),
        Asked::CompareProtectedPaths(v1::CompareProtectedPaths::default()),
        Asked::PreviewAddons(v1::PreviewAddons { version: TO.to_string(), ..Default::default() }),
        Asked::Invite(v1::Invite { node: "w9".to_owned(), role: 3, ..Default::default() }),
        Asked::ListCommands(v1::ListCommands::default()),
        Asked::ReadOutput(v1::ReadOutput::default()),
        Asked::CheckMachine(v1::CheckMachine::default()),
        Asked::DescribeAgent(v1::DescribeAgent::default()),
        Asked::DescribeAgentPackage(v1::DescribeAgentPackage::default()),
        Asked::UpgradeAgent(v1::UpgradeAgent::default()),
        Asked::DescribeWorkloads(v1::DescribeWorkloads::default()),
    ];
    all.map(|kind| v1::Asked { kind: Some(kind) }).into()
}

/// Builds an input for the fuzz target `to_coordinator`. In this input, the agents connect, and an
/// operator starts an upgrade. After the first lease, the operator sends an empty request of each
/// kind.
fn conversation(nodes: &[v1::NodeEntry], plan: &v1::Plan, replies: &[v1::Reply]) -> Vec<u8> {
    fn frame(kind: u8, message: &impl Message) -> Vec<u8> {
        [vec![kind], message.encode_length_delimited_to_vec()].concat()
    }
    let agent_frame = |node: &v1::NodeEntry, payload| {
        frame(0, &v1::AgentMessage { node: node.name.clone(), message: Some(payload) })
    };
    let (plan_id, fencing_token) = (|| plan.id.clone(), 1);
    let mut frames = Vec::new();
    for node in nodes {
        frames.push(agent_frame(node, FromAgent::Hello(v1::Hello::default())));
        frames.push(agent_frame(node, FromAgent::Facts(Box::new(node.facts.clone().unwrap()))));
    }
    let outcome = replies.last().cloned().map(answer::Outcome::Reply);
    frames.push(agent_frame(
        &nodes[0],
        FromAgent::Answer(v1::Answer { id: 0, outcome, ..v1::Answer::default() }),
    ));
    let request =
        v1::MakePlanRequest { to_version: TO.to_string(), policy: plan.policy.clone(), ..Default::default() };
    frames.push(frame(2, &request));
    let prepared = FromAgent::PrepareReport(v1::PrepareReport {
        plan_id: plan_id(),
        failure: String::new(),
        rehearsal: Some(v1::UpgradeRehearsal::none("why")),
    });
    frames.extend(nodes.iter().map(|node| agent_frame(node, prepared.clone())));
    let step =
        v1::StepReport { plan_id: plan_id(), fencing_token, state: 1, attempt: 1, ..Default::default() };
    let lease = [
        FromAgent::RenewLease(v1::RenewLease { plan_id: plan_id(), fencing_token }),
        FromAgent::StepReport(step),
        FromAgent::LeaseEnd(v1::LeaseEnd { plan_id: plan_id(), fencing_token, ..Default::default() }),
    ];
    frames.extend(lease.map(|payload| agent_frame(&nodes[0], payload)));
    frames.extend([1].into_iter().chain(3..28).map(|kind| frame(kind, &())));
    frames.concat()
}

/// Builds an input for the fuzz target `to_agent`. The input contains the orders for a signed
/// upgrade of cp1, and then one order of each remaining kind. The caller must prepend one byte,
/// which tells the target whether the agent requires signatures.
fn orders(proposal: v1::Proposal) -> Vec<u8> {
    let plan = proposal.plans[0].clone();
    let mut proposal = Proposal::try_from(proposal).unwrap();
    proposal.terms.cluster_ca = vec![targets::CLUSTER_CA.to_owned()];
    let mut approved = Approved::new(1, proposal);
    let text = statement(&approved.root(), Purpose::Raise, 1);
    let pem = keys::private_key("alice").sign(NAMESPACE, HashAlg::Sha512, text.as_bytes()).unwrap();
    let signature =
        Signature { purpose: Purpose::Raise, expires_at_ms: 1, pem: pem.to_pem(LineEnding::LF).unwrap() };
    let signed = signature.verify(&approved.root()).unwrap();
    approved.signatures.push(Received { operator: "alice".to_owned(), signature, signed });
    let approval = approved.approval(0, &"cp1".parse().unwrap());
    let v1::PlannedNode { prepare, steps, role, .. } = plan.nodes[0].clone();
    let (plan_id, plan_hash, fencing_token, ttl_ms) = (plan.id, plan.hash, 1, u32::MAX);
    let upgrade = [
        Order::Welcome(v1::Welcome::default()),
        Order::FactsRequest(v1::FactsRequest::default()),
        Order::Prepare(v1::Prepare {
            plan_id: plan_id.clone(),
            steps: prepare,
            approval: approval.clone(),
            rehearse: true,
        }),
        Order::Grant(v1::Grant {
            plan_id,
            plan_hash,
            fencing_token,
            ttl_ms,
            role,
            steps,
            purpose: v1::Purpose::Raise.into(),
            known: Vec::new(),
            approval,
        }),
        Order::LeaseRenewed(v1::LeaseRenewed { fencing_token, ttl_ms }),
    ];
    let invitation = Some(join_answer::Outcome::Invitation(v1::Invitation::default()));
    let others = [
        Order::JoinAnswer(v1::JoinAnswer { fencing_token, outcome: invitation }),
        Order::CertificatePem("certificate".to_owned()),
        Order::MarkNodes(v1::MarkNodes { id: 1, nodes: vec!["w1".to_owned()], ..v1::MarkNodes::default() }),
        Order::LeaseEndRecorded(v1::LeaseEndRecorded { fencing_token }),
        Order::LeaseRefused(v1::LeaseRefused { fencing_token, reason: "ended".to_owned() }),
        Order::TidyBackups(v1::TidyBackups::default()),
    ];
    let questions =
        questions().into_iter().map(|asked| Order::Question(v1::Question { id: 1, asked: Some(asked) }));
    let frame = |order| {
        let kind = Some(from_network::Kind::Message(v1::CoordinatorMessage { message: Some(order) }));
        v1::FromNetwork { kind }.encode_length_delimited_to_vec()
    };
    upgrade.into_iter().chain(questions).chain(others).flat_map(frame).collect()
}

#[tokio::test]
async fn fuzz_targets_can_parse_the_files_and_messages_produced_by_an_upgrade() {
    let fleet = small_fleet().await;
    let mut operator = fleet.operator().await.unwrap();
    let versions = operator.client.list_versions(v1::ListVersionsRequest {}).await.unwrap().into_inner();
    let gates = operator.client.list_gates(v1::ListGatesRequest::default()).await.unwrap().into_inner();
    let nodes = operator.nodes().await.unwrap();
    let request =
        v1::MakePlanRequest { to_version: TO.to_string(), policy: Some(policy()), ..Default::default() };
    let forecast = operator.client.make_plan(request).await.unwrap().into_inner();
    let _fault = upgrade_until(&fleet, "w1", &Point::KubeadmStarted).await;
    let proposal = operator.client.get_proposal(v1::GetProposalRequest {}).await.unwrap().into_inner();

    let real = include_bytes!("../../../fixtures/real/etcd/snapshot/snapshot.db");
    accepts("etcd_file", targets::etcd_file, real);
    let small = liftlock_model::bolt::database(7, &[("/registry/a".to_owned(), vec![1; 20])]);
    accepts("etcd_file", targets::etcd_file, &small);
    let mut files = below(tree(&fleet, "cp1").agent_state()).into_iter();
    let journal = fs::read(files.find(|path| path.extension() == Some("ended")).unwrap()).unwrap();
    accepts("journal", targets::journal, &journal);
    accepts("journal", targets::journal, &lines(&journal));
    let mut replies = Vec::new();
    for asked in questions() {
        let request = v1::AskRequest { node: "cp1".to_owned(), asked: Some(asked) };
        replies.extend(operator.client.ask(request).await.ok().and_then(|answer| answer.into_inner().reply));
    }
    assert!(replies.len() >= 10, "{replies:?}");
    let signed = proposal.proposal.clone().unwrap();
    accepts("to_coordinator", targets::to_coordinator, &conversation(&nodes, &signed.plans[0], &replies));
    for needs_signature in [0, 1] {
        accepts("to_agent", targets::to_agent, &[vec![needs_signature], orders(signed.clone())].concat());
    }
    let answers = [
        operator.rollout().await.unwrap().encode_to_vec(),
        v1::ListNodesResponse { nodes, age_s: 0 }.encode_to_vec(),
        v1::HistoryResponse { events: operator.history().await.unwrap() }.encode_to_vec(),
        gates.encode_to_vec(),
        operator.client.list_tokens(v1::ListTokensRequest {}).await.unwrap().into_inner().encode_to_vec(),
        versions.encode_to_vec(),
        proposal.encode_to_vec(),
        forecast.encode_to_vec(),
    ];
    let replies =
        replies.into_iter().map(|reply| (8, v1::AskResponse { reply: Some(reply) }.encode_to_vec()));
    for (kind, answer) in (0..).zip(answers).chain(replies) {
        accepts("to_operator", targets::to_operator, &[vec![kind], answer].concat());
    }
}
