//! The fuzz target for the messages that an agent receives. A real agent runs on a simulated
//! control plane.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _};
use liftlock_agent::identity::{Enrolled, IdentityStore, Issuer};
use liftlock_agent::session::{Agent, AgentContext, IncomingMessages, Tasks, Transport, TransportError};
use liftlock_agent_node::invitation::Invitation;
use liftlock_agent_node::resources::Resources;
use liftlock_agent_node::signing::Signing;
use liftlock_agent_steps as steps;
use liftlock_model::memory_disk::MemoryDisk;
use liftlock_model::{Shape, Twin};
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::retention::Retention;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_proto::v1::coordinator_message::Message as Order;
use liftlock_proto::v1::{self, from_network, join_answer, to_network};
use liftlock_proto::version::KubernetesVersion;
use liftlock_trust::approval::Signers;
use liftlock_trust::encryption::SecretKey;
use liftlock_trust::enrollment::{DialError, EnrollmentError, Identity, Trust};
use prost::Message as _;
use tokio::sync::{mpsc, watch};

/// The hash of the cluster's CA, as set in the agent's configuration. The agent uses it when
/// checking signatures.
pub const CLUSTER_CA: &str = "sha256:0000000000000000000000000000000000000000000000000000000000000000";

/// The maximum number of times that the agent is polled for one fuzz input. The simulated time
/// advances between two polls.
const POLLS: usize = 2000;

/// How many times the fuzz target polls a busy agent before delivering the next message. An idle
/// agent gets the message at once.
const POLLS_BETWEEN_MESSAGES: usize = 100;

/// Sends a series of messages to an agent's root process, as the network process would. Each
/// message is prefixed with its length. If the first byte of the input is odd, the agent requires
/// signed plans. No input can contain a valid signature.
///
/// Returns `Some` if a lease succeeds. If the agent requires signatures, no lease can succeed, so a
/// failed lease counts too.
///
/// # Panics
///
/// If the agent starts a step without the required signature.
pub fn to_agent(bytes: &[u8]) -> Option<()> {
    static KEY: LazyLock<SecretKey> = LazyLock::new(SecretKey::generate);
    let (first, mut bytes) = bytes.split_first()?;
    let needs_signature = first % 2 == 1;
    to_network_process(bytes);
    let mut messages = VecDeque::new();
    while let Ok(v1::FromNetwork { kind: Some(from_network::Kind::Message(message)) }) =
        v1::FromNetwork::decode_length_delimited(&mut bytes)
    {
        if let Some(Order::JoinAnswer(v1::JoinAnswer {
            outcome: Some(join_answer::Outcome::Invitation(invitation)),
            ..
        })) = message.message.clone()
        {
            _ = Invitation::open(invitation, Some(&KEY), &[]);
        }
        messages.push_back(message);
    }
    let sent = run(messages, needs_signature)?;
    let has_started = sent.iter().any(|message| matches!(message, FromAgent::StepReport(_)));
    assert!(!(needs_signature && has_started), "the agent has started a step without a signature");
    let is_end =
        |it: &FromAgent| matches!(it, FromAgent::LeaseEnd(end) if needs_signature || end.failure.is_empty());
    sent.iter().any(is_end).then_some(())
}

/// Decodes a message from the agent's root process, just as the network process would. Opens no
/// connection.
fn to_network_process(bytes: &[u8]) -> Option<()> {
    let to_network::Kind::OpenSession(open) = v1::ToNetwork::decode(bytes).ok()?.kind? else { return None };
    let v1::OpenSession { coordinator, key_pem, certificate_pem, ca_pem } = open;
    Identity { key_pem, certificate_pem, ca_pem }.endpoint(&coordinator.parse().ok()?).ok().map(drop)
}

/// Runs an agent until it has processed the messages, and returns what the agent has sent.
fn run(mut messages: VecDeque<v1::CoordinatorMessage>, needs_signature: bool) -> Option<Vec<FromAgent>> {
    let (version, offered) = (KubernetesVersion::new(1, 30, 4), KubernetesVersion::new(1, 31, 2));
    let twin = Twin::new(Shape { control_planes: 1, workers: 1, version, offered });
    let outside = Outside::default();
    let (_stop, stopped) = watch::channel(false);
    let mut agent = open(&twin, &outside, needs_signature).now_or_never()??.run(stopped).boxed();
    let (mut tasks, mut sent) = (Vec::<BoxFuture<'static, ()>>::new(), Vec::new());
    let mut context = Context::from_waker(Waker::noop());
    let mut idle_polls = 0;
    for poll in 1..=POLLS {
        if idle_polls > 0 || poll % POLLS_BETWEEN_MESSAGES == 0 {
            outside.state().next.extend(messages.pop_front());
        }
        if agent.poll_unpin(&mut context).is_ready() {
            break;
        }
        tasks.append(&mut outside.state().started);
        let sent_before = sent.len();
        let mut state = outside.state();
        while let Some(message) = state.from_agent.as_mut().and_then(|receiver| receiver.try_recv().ok()) {
            sent.extend(message.message);
        }
        drop(state);
        idle_polls = if tasks.is_empty() && sent.len() == sent_before { idle_polls + 1 } else { 0 };
        if idle_polls > 2 {
            if messages.is_empty() {
                break;
            }
            idle_polls = 1;
        }
        tasks.retain_mut(|task| task.poll_unpin(&mut context).is_pending());
        if !tasks.is_empty() {
            twin.world().advance();
        }
    }
    Some(sent)
}

async fn open(twin: &Twin, outside: &Outside, needs_signature: bool) -> Option<Agent> {
    let signing = Signing {
        checked_kinds: Vec::new(),
        signers: needs_signature.then(|| Signers { keys: ["nobody".to_owned()].into(), required: 1 }),
        cluster_ca: vec![CLUSTER_CA.to_owned()],
    };
    let place = AgentContext {
        host: twin.host("cp1"),
        resources: Resources { signing: Arc::new(signing), ..twin.resources("cp1") },
        node: "cp1".parse().ok()?,
        disk: Arc::new(MemoryDisk::default()),
        steps: Arc::new(steps::runner),
        preparations: Arc::new(steps::preparation),
        tasks: Arc::new(outside.clone()),
        transport: Arc::new(outside.clone()),
        retention: Retention::default(),
    };
    let store = IdentityStore::new(Arc::clone(&place.disk), "/var/lib/liftlock/identity".into());
    let enrolled = Enrolled {
        identity: Identity { key_pem: String::new(), certificate_pem: String::new(), ca_pem: String::new() },
        coordinator: "https://coordinator:7443".parse().ok()?,
        node: place.node.clone(),
        renew_at_ms: u64::MAX,
        ends_at_ms: u64::MAX,
    };
    Agent::open(place, store, enrolled).await.ok()
}

/// A fake for the agent's network connection and for the threads that run its tasks. The fake never
/// wakes a task, because [`run`] polls all tasks again and again.
#[derive(Clone, Default)]
struct Outside(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The messages that the agent can read now.
    next: VecDeque<v1::CoordinatorMessage>,
    from_agent: Option<mpsc::Receiver<v1::AgentMessage>>,
    started: Vec<BoxFuture<'static, ()>>,
}

impl Outside {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Tasks for Outside {
    fn start(&self, work: BoxFuture<'static, ()>) {
        self.state().started.push(work);
    }

    fn start_blocking(&self, work: BoxFuture<'static, ()>) {
        self.start(work);
    }
}

#[async_trait]
impl Transport for Outside {
    async fn open(
        &self,
        _: &CoordinatorUrl,
        _: &Identity,
        from_agent: mpsc::Receiver<v1::AgentMessage>,
    ) -> Result<IncomingMessages, TransportError> {
        self.state().from_agent = Some(from_agent);
        let outside = self.clone();
        let next = move || outside.state().next.pop_front();
        Ok(futures::stream::poll_fn(move |_| next().map_or(Poll::Pending, |it| Poll::Ready(Some(Ok(it)))))
            .boxed())
    }

    fn jitter(&self) -> u32 {
        0
    }
}

#[async_trait]
impl Issuer for Outside {
    async fn request_certificate(
        &self,
        coordinator: &CoordinatorUrl,
        _: Trust,
        _: v1::EnrollRequest,
    ) -> Result<v1::EnrollResponse, EnrollmentError> {
        let source = DialError::Reported("the fuzzer issues no certificates".to_owned());
        Err(EnrollmentError::Connect { coordinator: coordinator.clone(), source })
    }
}
