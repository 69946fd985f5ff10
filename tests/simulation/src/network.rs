//! The simulated network between the agents and the coordinator. Each message has a random delay,
//! but the messages of one stream stay in order. A connection can break, or stop delivering
//! messages in one or both directions. An old stream may still deliver messages after a new stream
//! has opened.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use liftlock_agent::identity::Issuer;
use liftlock_agent::session::{IncomingMessages, Transport, TransportError};
use liftlock_agent_host::Clock;
use liftlock_keeper::SessionId;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use liftlock_proto::v1::{AgentMessage, CoordinatorMessage, EnrollRequest, EnrollResponse, HeldLease, Hello};
use liftlock_trust::enrollment::{DialError, EnrollmentError, Identity, Trust};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::invariants::Invariants;
use super::lock;
use super::random::Random;
use super::sabotage::Sabotage;
use super::schedule::Way;

/// The keep-alive timeout. If one side of a connection does not answer for this long, both sides
/// close the connection.
const KEEP_ALIVE: Duration = Duration::from_secs(20);

/// How long a node tries to connect if it gets no answer.
const DIAL: Duration = Duration::from_secs(10);

/// The network. Clones share its state.
#[derive(Clone)]
pub(super) struct Network {
    invariants: Invariants,
    sabotage: Option<Sabotage>,
    state: Arc<Mutex<State>>,
}

struct State {
    now: Duration,
    random: Random,
    /// Whether the coordinator listens.
    listens: bool,
    partitions: Vec<Partition>,
    connections: BTreeMap<u64, Connection>,
    numbers: u64,
    /// The messages in transit, ordered by arrival time. Each message is stored with the number of
    /// its connection.
    under_way: BTreeMap<(Duration, u64), (u64, Delivery)>,
}

struct Partition {
    node: String,
    way: Way,
    until: Duration,
}

/// The agent's requests to renew its lease. Each entry has the fencing token and the time of one
/// request. The invariant checks read these entries.
type Renewals = Arc<Mutex<VecDeque<(u64, Duration)>>>;

/// A stream between an agent and the coordinator.
struct Connection {
    node: String,
    from_agent: mpsc::Receiver<AgentMessage>,
    to_agent: mpsc::UnboundedSender<Result<CoordinatorMessage, Status>>,
    renewals: Renewals,
    session: Option<Session>,
    /// The arrival time of the message that was last sent to the coordinator. Later messages must
    /// not arrive before this time, so that the stream stays in order.
    last_up: Duration,
    /// The arrival time of the message that was last sent to the agent. Later messages must not
    /// arrive before this time, so that the stream stays in order.
    last_down: Duration,
    /// Whether the agent will send nothing more.
    hung_up: bool,
}

/// The coordinator's side of a stream.
struct Session {
    id: SessionId,
    inbox: mpsc::Receiver<Result<Box<ToAgent>, Status>>,
}

/// A message in transit between an agent and the coordinator.
enum Delivery {
    /// A message to the coordinator; `None` if the agent has closed the stream.
    Up(Option<Box<FromAgent>>),
    /// A message to the agent, or an error that ends the stream.
    Down(Result<ToAgent, Status>),
}

/// A message that has arrived at the coordinator.
pub(super) struct Arrived {
    pub(super) connection: u64,
    pub(super) node: String,
    pub(super) session: Option<SessionId>,
    pub(super) message: Option<FromAgent>,
}

/// A node's side of the network.
pub(super) struct NodeTransport {
    pub(super) network: Network,
    pub(super) node: String,
    pub(super) clock: Arc<dyn Clock>,
}

/// The result of an attempt to connect to the coordinator. `Ok` contains the agent's side of the
/// new stream. `Err` contains the duration of the attempt and the reason why it failed.
type Dialled =
    Result<(mpsc::UnboundedReceiver<Result<CoordinatorMessage, Status>>, Renewals), (Duration, &'static str)>;

fn reset() -> Delivery {
    Delivery::Down(Err(Status::unavailable("the connection was reset")))
}

impl Network {
    pub(super) fn new(seed: u64, invariants: &Invariants, sabotage: Option<Sabotage>) -> Self {
        let state = State {
            now: Duration::ZERO,
            random: Random::apart(seed, 2),
            listens: false,
            partitions: Vec::new(),
            connections: BTreeMap::new(),
            numbers: 0,
            under_way: BTreeMap::new(),
        };
        Self { invariants: invariants.clone(), sabotage, state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn tick(&self, now: Duration) {
        lock(&self.state).now = now;
    }

    fn dial(&self, node: &str, from_agent: mpsc::Receiver<AgentMessage>) -> Dialled {
        let mut state = lock(&self.state);
        if [Way::Up, Way::Down].into_iter().any(|way| state.cut_off_until(node, way).is_some()) {
            return Err((DIAL, "no answer"));
        }
        if !state.listens {
            return Err((Duration::from_millis(2), "connection refused"));
        }
        let (to_agent, heard) = mpsc::unbounded_channel();
        let renewals = Renewals::default();
        state.numbers += 1;
        let (number, now) = (state.numbers, state.now);
        let connection = Connection {
            node: node.to_owned(),
            from_agent,
            to_agent,
            renewals: Arc::clone(&renewals),
            session: None,
            last_up: now,
            last_down: now,
            hung_up: false,
        };
        state.connections.insert(number, connection);
        Ok((heard, renewals))
    }

    /// Sets whether the coordinator accepts connections. Passing `false` simulates a coordinator
    /// that has exited, and closes all its connections.
    pub(super) fn listen(&self, listens: bool) {
        let mut state = lock(&self.state);
        state.listens = listens;
        if listens {
            return;
        }
        let numbers: Vec<u64> = state.connections.keys().copied().collect();
        for number in numbers {
            if let Some(connection) = state.connections.get_mut(&number) {
                connection.session = None;
            }
            state.send(number, reset());
        }
        // Messages on their way to the coordinator are lost.
        state.under_way.retain(|_, (_, delivery)| matches!(delivery, Delivery::Down(_)));
    }

    /// Holds back a node's messages until the time `until`. `way` selects the direction: to the
    /// node, from the node, or both.
    pub(super) fn part(&self, node: &str, way: Way, until: Duration) {
        let mut state = lock(&self.state);
        state.partitions.push(Partition { node: node.to_owned(), way, until });
        // If the outage lasts longer than `KEEP_ALIVE`, the node's connections time out. The agent
        // and the coordinator each notice the timeout after a random delay.
        let give_up = state.now + KEEP_ALIVE;
        if until > give_up {
            for number in state.of(node) {
                let late = state.random.time(0..5_000);
                let timeout = Err(Status::unavailable("keep-alive timed out"));
                state.send_at(number, give_up + late, Delivery::Down(timeout));
                let late = state.random.time(0..60_000);
                state.send_at(number, give_up + late, Delivery::Up(None));
            }
        }
    }

    /// Whether a network partition currently cuts off any node.
    pub(super) fn is_parted(&self) -> bool {
        let state = lock(&self.state);
        state.partitions.iter().any(|partition| partition.until > state.now)
    }

    /// Breaks a node's connections. Both sides notice it.
    pub(super) fn reset(&self, node: &str) {
        let mut state = lock(&self.state);
        for number in state.of(node) {
            state.send(number, reset());
            state.send(number, Delivery::Up(None));
        }
    }

    /// Closes the connections of an agent that has ended. `silently` is true if the agent's machine
    /// has stopped too. The coordinator then notices the closed connections only after
    /// [`KEEP_ALIVE`].
    pub(super) fn process_ended(&self, node: &str, silently: bool) {
        let mut state = lock(&self.state);
        for number in state.of(node) {
            if let Some(connection) = state.connections.get_mut(&number) {
                connection.hung_up = true;
            }
            let at = state.now + if silently { KEEP_ALIVE } else { Duration::ZERO };
            let late = state.random.time(1..50);
            state.send_at(number, at + late, Delivery::Up(None));
        }
    }

    /// Sends the messages that the agents and the coordinator have queued. Returns whether there
    /// were any.
    pub(super) fn pump(&self) -> bool {
        let mut state = lock(&self.state);
        let mut moved = false;
        let numbers: Vec<u64> = state.connections.keys().copied().collect();
        for number in numbers {
            while let Some(mut heard) =
                state.connections.get_mut(&number).and_then(Connection::take_from_agent)
            {
                moved = true;
                if let (Some(Sabotage::NoTokenCheck), Some(FromAgent::Hello(hello))) =
                    (self.sabotage, &mut heard)
                {
                    hello.highest_token = 0;
                }
                if self.sabotage == Some(Sabotage::EndsAreLost)
                    && matches!(heard, Some(FromAgent::LeaseEnd(_)))
                {
                    continue;
                }
                if let Some(heard) = &heard {
                    self.note_heard(&state, number, heard);
                }
                state.send(number, Delivery::Up(heard.map(Box::new)));
            }
            while let Some(message) = state.connections.get_mut(&number).and_then(Connection::take_to_agent) {
                moved = true;
                let unmarks =
                    |sent: &ToAgent| matches!(sent, ToAgent::MarkNodes(order) if order.nodes.is_empty());
                if self.sabotage == Some(Sabotage::MarksStay) && message.as_ref().is_ok_and(unmarks) {
                    continue;
                }
                if let Ok(ToAgent::Grant(grant)) = &message
                    && let Some(connection) = state.connections.get(&number)
                {
                    self.invariants.sends_lease(&connection.node, grant.fencing_token);
                }
                state.send(number, Delivery::Down(message));
            }
        }
        moved
    }

    /// Records an agent's messages about its lease, such as renewals.
    fn note_heard(&self, state: &State, number: u64, heard: &FromAgent) {
        let Some(connection) = state.connections.get(&number) else { return };
        match heard {
            FromAgent::RenewLease(renewal) => {
                let mut renewals = lock(&connection.renewals);
                renewals.push_back((renewal.fencing_token, state.now));
            }
            FromAgent::LeaseEnd(ended)
            | FromAgent::Hello(Hello { held: Some(HeldLease { ended: Some(ended), .. }), .. }) => {
                self.invariants.gives_up(&connection.node, ended.fencing_token);
            }
            _ => {}
        }
    }

    /// The time at which the next message arrives or the next network partition ends.
    pub(super) fn next(&self) -> Option<Duration> {
        let state = lock(&self.state);
        let arrives = state.under_way.first_key_value().map(|((at, _), _)| *at);
        let heals = state.partitions.iter().map(|partition| partition.until).min();
        arrives.into_iter().chain(heals).min()
    }

    /// Returns the next message that has arrived at the coordinator. Before that, delivers to the
    /// agents all messages that have an earlier arrival time.
    pub(super) fn arrive(&self) -> Option<Arrived> {
        let mut state = lock(&self.state);
        let now = state.now;
        state.partitions.retain(|partition| partition.until > now);
        while let Some(entry) = state.under_way.first_entry() {
            if entry.key().0 > now {
                return None;
            }
            let (number, delivery) = entry.remove();
            let message = match delivery {
                Delivery::Down(message) => {
                    state.hand_down(number, message);
                    continue;
                }
                Delivery::Up(message) => message,
            };
            let Some(connection) = state.connections.get(&number) else { continue };
            let node = connection.node.clone();
            if let Some(until) = state.cut_off_until(&node, Way::Up) {
                let late = state.random.time(1..2_000);
                state.send_at(number, until + late, Delivery::Up(message));
                continue;
            }
            let session = connection.session.as_ref().map(|session| session.id);
            if message.is_none() {
                state.connections.remove(&number);
            }
            return Some(Arrived {
                connection: number,
                node,
                session,
                message: message.map(|message| *message),
            });
        }
        None
    }

    /// Stores the session that the coordinator has opened for a stream.
    pub(super) fn opened(
        &self,
        connection: u64,
        id: SessionId,
        inbox: mpsc::Receiver<Result<Box<ToAgent>, Status>>,
    ) {
        if let Some(connection) = lock(&self.state).connections.get_mut(&connection) {
            connection.session = Some(Session { id, inbox });
        }
    }

    /// Ends a stream, as the coordinator does when it refuses an agent.
    pub(super) fn refuse(&self, connection: u64, why: Status) {
        let mut state = lock(&self.state);
        if let Some(connection) = state.connections.get_mut(&connection) {
            connection.session = None;
        }
        state.send(connection, Delivery::Down(Err(why)));
    }

    /// Sends a message to a node as if the coordinator had sent it.
    pub(super) fn forge(&self, node: &str, message: &ToAgent) {
        let mut state = lock(&self.state);
        for number in state.of(node) {
            state.send(number, Delivery::Down(Ok(message.clone())));
        }
    }
}

impl State {
    fn of(&self, node: &str) -> Vec<u64> {
        let of_node = self.connections.iter().filter(|(_, connection)| connection.node == node);
        of_node.map(|(number, _)| *number).collect()
    }

    fn cut_off_until(&self, node: &str, way: Way) -> Option<Duration> {
        let cuts = |partition: &&Partition| {
            partition.node == node && partition.until > self.now && [Way::Both, way].contains(&partition.way)
        };
        self.partitions.iter().filter(cuts).map(|partition| partition.until).max()
    }

    /// Returns a random delay for a message. Most delays are short, and a few are long.
    fn delay(&mut self) -> Duration {
        if self.random.percent(5) { self.random.time(100..3_000) } else { self.random.time(1..20) }
    }

    /// Sends a message, which arrives after a random delay.
    fn send(&mut self, number: u64, delivery: Delivery) {
        let at = self.now + self.delay();
        self.send_at(number, at, delivery);
    }

    /// Sends a message. It arrives at the time `at`, unless it must wait for an earlier message.
    fn send_at(&mut self, number: u64, at: Duration, delivery: Delivery) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        let last = match delivery {
            Delivery::Up(_) => &mut connection.last_up,
            Delivery::Down(_) => &mut connection.last_down,
        };
        *last = at.max(*last);
        self.numbers += 1;
        self.under_way.insert((*last, self.numbers), (number, delivery));
    }

    fn hand_down(&mut self, number: u64, item: Result<ToAgent, Status>) {
        let Some(connection) = self.connections.get(&number) else { return };
        let node = connection.node.clone();
        // Deliver errors even while the network is cut off. An error stands for a lost connection,
        // which a real agent notices by itself.
        if item.is_ok()
            && let Some(until) = self.cut_off_until(&node, Way::Down)
        {
            let late = self.random.time(1..2_000);
            return self.send_at(number, until + late, Delivery::Down(item));
        }
        let ends = item.is_err();
        let message = item.map(|message| CoordinatorMessage { message: Some(message) });
        let gone = connection.to_agent.send(message).is_err();
        if ends || gone {
            if connection.session.is_some() || !connection.hung_up {
                // The coordinator does not notice at once that the stream has ended. It notices
                // only when it receives the `Delivery::Up(None)` that is sent below.
                if let Some(connection) = self.connections.get_mut(&number) {
                    connection.hung_up = true;
                }
                self.send(number, Delivery::Up(None));
            } else {
                self.connections.remove(&number);
            }
        }
    }
}

impl Connection {
    /// Takes the agent's next message. Returns `None` if no message is waiting, and `Some(None)` if
    /// the agent has just closed the stream.
    #[expect(clippy::option_option, reason = "there is no message yet, the end, or a message")]
    fn take_from_agent(&mut self) -> Option<Option<FromAgent>> {
        match self.from_agent.try_recv() {
            Ok(message) => Some(message.message),
            Err(mpsc::error::TryRecvError::Empty) => None,
            Err(mpsc::error::TryRecvError::Disconnected) => {
                (!std::mem::replace(&mut self.hung_up, true)).then_some(None)
            }
        }
    }

    /// Takes the coordinator's next message to the agent.
    fn take_to_agent(&mut self) -> Option<Result<ToAgent, Status>> {
        let session = self.session.as_mut()?;
        match session.inbox.try_recv() {
            Ok(message) => Some(message.map(|message| *message)),
            Err(mpsc::error::TryRecvError::Empty) => None,
            Err(mpsc::error::TryRecvError::Disconnected) => {
                self.session = None;
                Some(Err(Status::aborted("the session has ended")))
            }
        }
    }
}

#[async_trait]
impl Transport for NodeTransport {
    async fn open(
        &self,
        _: &CoordinatorUrl,
        _: &Identity,
        from_agent: mpsc::Receiver<AgentMessage>,
    ) -> Result<IncomingMessages, TransportError> {
        match self.network.dial(&self.node, from_agent) {
            Ok((heard, renewals)) => {
                let (invariants, node) = (self.network.invariants.clone(), self.node.clone());
                let heard = UnboundedReceiverStream::new(heard);
                Ok(heard.inspect(move |heard| note_read(&invariants, &node, &renewals, heard)).boxed())
            }
            Err((takes, why)) => {
                self.clock.sleep(takes).await;
                Err(TransportError::Unreachable(why.to_owned()))
            }
        }
    }

    fn jitter(&self) -> u32 {
        u32::try_from(lock(&self.network.state).random.within(0..u64::from(u32::MAX))).unwrap_or_default()
    }
}

#[async_trait]
impl Issuer for NodeTransport {
    async fn request_certificate(
        &self,
        coordinator: &CoordinatorUrl,
        _: Trust,
        _: EnrollRequest,
    ) -> Result<EnrollResponse, EnrollmentError> {
        let source = DialError::Reported("this network has no certificates".to_owned());
        Err(EnrollmentError::Connect { coordinator: coordinator.clone(), source })
    }
}

/// Called when the agent reads a message from the coordinator. If the message grants or renews a
/// lease, records this in `invariants`.
fn note_read(
    invariants: &Invariants,
    node: &str,
    renewals: &Renewals,
    heard: &Result<CoordinatorMessage, Status>,
) {
    let Ok(CoordinatorMessage { message: Some(message) }) = heard else { return };
    match message {
        ToAgent::Grant(grant) => {
            invariants.granted(node, grant.fencing_token, Duration::from_millis(grant.ttl_ms.into()));
        }
        ToAgent::LeaseRenewed(renewed) => {
            let mut renewals = lock(renewals);
            while let Some((token, sent)) = renewals.pop_front() {
                if token == renewed.fencing_token {
                    invariants.renewed(node, token, sent, Duration::from_millis(renewed.ttl_ms.into()));
                    break;
                }
            }
        }
        _ => {}
    }
}
