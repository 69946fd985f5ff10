//! Gives arbitrary bytes to the code that reads files and messages. No function may panic. Each one
//! returns `Some` if the input was valid, so that a test can show that real inputs are read to the end.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, LazyLock};

use camino::Utf8Path;
use liftlock::clock::SystemClock;
use liftlock::core::approval::Proposal;
use liftlock::core::rollout::conduct::Conduct;
use liftlock::identity::authority::{Authority, CheckedRequest};
use liftlock::identity::scope::Scope;
use liftlock::keeper::Keeper;
use liftlock::store::{Batch, Store, StoreError};
use liftlock::view::paint::Paint;
use liftlock::view::plan::{PlanAnswerView, PlanView};
use liftlock::view::{self, View};
use liftlock_agent::disk::{Appender, Disk};
use liftlock_agent::invitation::Invitation;
use liftlock_proto::approval::{self, Signature};
use liftlock_proto::encryption::SecretKey;
use liftlock_proto::name::NodeName;
use liftlock_proto::plan::{self, Plan, Policy};
use liftlock_proto::step::STEP_LIST_VERSION;
use liftlock_proto::v1::{self, asked, coordinator_message, from_network, join_answer};
use liftlock_proto::version::KubernetesVersion;
use prost::Message;

/// Reads etcd's database file.
pub fn etcd_file(bytes: &[u8]) -> Option<()> {
    liftlock_agent::backup::bolt::contents(&mut bytes.to_vec()).ok().map(drop)
}

/// Reads the bytes as a journal. Then reads each line of them as one record with correct checksums,
/// because a fuzzer can hardly guess a checksum.
pub fn journal(bytes: &[u8]) -> Option<()> {
    let read =
        |file| liftlock_agent::engine::journal::records(&OneFile(file), Utf8Path::new("/journal")).ok();
    let mut file = Vec::new();
    for record in bytes.split(|byte| *byte == b'\n') {
        let length = u32::try_from(record.len()).ok()?.to_le_bytes();
        let head = crc32fast::hash(&[&(file.len() as u64).to_le_bytes()[..], &length].concat());
        file.extend([&length, &head.to_le_bytes(), &crc32fast::hash(record).to_le_bytes(), record].concat());
    }
    read(bytes.to_vec()).or(read(file)).map(drop)
}

/// Reads a message of the network half, and the order in it.
pub fn to_agent(bytes: &[u8]) -> Option<()> {
    use coordinator_message::Message as Order;
    static KEY: LazyLock<SecretKey> = LazyLock::new(SecretKey::generate);
    let from_network::Kind::Message(order) = v1::FromNetwork::decode(bytes).ok()?.kind? else { return None };
    let (steps, approval) = match order.message? {
        Order::Grant(v1::Grant { steps, approval, .. })
        | Order::Prepare(v1::Prepare { steps, approval, .. }) => (steps, approval),
        Order::Question(v1::Question {
            asked: Some(v1::Asked { kind: Some(asked::Kind::Invite(invite)) }),
            ..
        }) => (Vec::new(), invite.approval),
        Order::JoinAnswer(v1::JoinAnswer {
            outcome: Some(join_answer::Outcome::Invitation(invitation)),
            ..
        }) => {
            return Invitation::open(invitation, Some(&KEY), &[]).ok().map(drop);
        }
        _ => return None,
    };
    plan::steps(steps).ok()?;
    approval::open(&approval?).ok()?.1.pop().map(drop)
}

/// Gives a keeper a series of messages from agents, each after its length. Starts an upgrade as soon
/// as the facts allow it. Also reads the bytes as each request that has more than plain values.
pub fn to_coordinator(mut bytes: &[u8]) -> Option<()> {
    static AUTHORITY: LazyLock<Option<Arc<Authority>>> = LazyLock::new(|| {
        Authority::open(&tempfile::tempdir().ok()?.path().join("ca"), &SystemClock).ok().map(Arc::new)
    });
    let keeper = Keeper::open(Box::new(Forgetful), AUTHORITY.clone()?, Box::new(SystemClock)).ok()?;
    _ = CheckedRequest::parse(bytes);
    _ = v1::EnrollRequest::decode(bytes).map(|request| keeper.enroll(&request));
    _ = v1::CreateTokenRequest::decode(bytes).map(|request| Scope::parse(&request.scope));
    _ = v1::ApplyRequest::decode(bytes)
        .map(|request| (request.plan.map(Plan::try_from), request.conduct.map(Conduct::try_from)));
    _ = v1::MakePlanRequest::decode(bytes).map(|request| request.policy.map(Policy::try_from));
    _ = v1::ApproveRequest::decode(bytes)
        .map(|request| Signature::try_from(request.signature?).ok()?.verify(&[0; 32]));

    let policy = v1::Policy {
        drain_timeout_seconds: 60,
        accepted: vec!["api-outage".to_owned()],
        ..v1::Policy::default()
    };
    let policy = Policy::try_from(policy).ok()?;
    let (outbox, mut orders) = tokio::sync::mpsc::channel(1024);
    let mut sessions = BTreeMap::new();
    while let Ok(said) = v1::AgentMessage::decode_length_delimited(&mut bytes) {
        let (Ok(node), Some(message)) = (said.node.parse::<NodeName>(), said.message) else { break };
        if let v1::agent_message::Message::Hello(hello) = message {
            let hello = v1::Hello { step_list_version: STEP_LIST_VERSION, ..hello };
            sessions.extend(
                keeper.open_session(&node, None, hello, outbox.clone()).map(|session| (node, session)),
            );
        } else if let Some(session) = sessions.get(&node) {
            _ = keeper.hear(&node, *session, message);
        }
        if let Ok(path) = keeper.plan(KubernetesVersion::new(1, 31, 2), &policy) {
            _ = keeper.apply_conducted(&path, &Conduct::default(), None, "fuzzer");
        }
        while orders.try_recv().is_ok() {}
    }
    view::nodes::NodesView::from(v1::ListNodesResponse { nodes: keeper.nodes() }).table(Paint::OFF);
    view::rollout::RolloutView::from(keeper.rollout(None).ok()?).table(Paint::OFF);
    Some(())
}

/// Reads the rest of the bytes as the answer that the first byte selects, and prints it.
pub fn to_operator(bytes: &[u8]) -> Option<()> {
    fn print<M: Message + Default, V: View + From<M>>(bytes: &[u8]) -> Option<()> {
        V::from(M::decode(bytes).ok()?).table(Paint::OFF);
        Some(())
    }
    match bytes.split_first()? {
        (0, rest) => print::<v1::Rollout, view::rollout::RolloutView>(rest),
        (1, rest) => print::<v1::ListNodesResponse, view::nodes::NodesView>(rest),
        (2, rest) => print::<v1::HistoryResponse, view::history::HistoryView>(rest),
        (3, rest) => print::<v1::ListGatesResponse, view::gates::GatesView>(rest),
        (4, rest) => print::<v1::ListTokensResponse, view::tokens::TokensView>(rest),
        (5, rest) => print::<v1::ListVersionsResponse, view::versions::VersionsView>(rest),
        (_, rest) => {
            let proposal = Proposal::try_from(v1::GetProposalResponse::decode(rest).ok()?.proposal?).ok()?;
            proposal.root();
            let flaw = proposal.flaw();
            let onward = proposal.plans.into_iter().map(PlanView::from).collect();
            PlanAnswerView { onward, with_commands: true, ..PlanAnswerView::default() }.table(Paint::OFF);
            flaw.is_none().then_some(())
        }
    }
}

/// A store that keeps nothing.
struct Forgetful;

impl Store for Forgetful {
    fn load(&self) -> Result<BTreeMap<String, Vec<u8>>, StoreError> {
        Ok(BTreeMap::new())
    }

    fn commit(&self, _: &Batch) -> Result<(), StoreError> {
        Ok(())
    }
}

/// A read-only disk on which every file has this content.
struct OneFile(Vec<u8>);

fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Disk for OneFile {
    fn read(&self, _: &Utf8Path) -> io::Result<Option<Vec<u8>>> {
        Ok(Some(self.0.clone()))
    }

    fn list(&self, _: &Utf8Path) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn create_folder(&self, _: &Utf8Path) -> io::Result<()> {
        read_only()
    }

    fn replace(&self, _: &Utf8Path, _: &[u8]) -> io::Result<()> {
        read_only()
    }

    fn append_to(&self, _: &Utf8Path, _: u64) -> io::Result<Box<dyn Appender>> {
        read_only()
    }

    fn rename(&self, _: &Utf8Path, _: &Utf8Path) -> io::Result<()> {
        read_only()
    }

    fn remove(&self, _: &Utf8Path) -> io::Result<()> {
        read_only()
    }
}
