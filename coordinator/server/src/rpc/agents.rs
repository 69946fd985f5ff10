//! The service for agents: enrolment, and a stream that stays open while an agent runs.

use std::convert::Infallible;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{Stream, StreamExt};
use liftlock_identity::subject::{Peer, Role};
use liftlock_keeper::{Keeper, Outbox, SessionId, Turn};
use liftlock_proto::limits::{MAX_AGENT_MESSAGE, MAX_NODES};
use liftlock_proto::name::{NameError, NodeName};
use liftlock_proto::v1;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_proto::v1::agent_service_server::{AgentService, AgentServiceServer};
use liftlock_proto::v1::coordinator_message::Message as ToAgent;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;
use tonic::{Request, Response, Status, Streaming};

use super::access::caller;
use super::inbox::Inbox;
use super::{status, with_keeper};

/// The maximum number of messages that may be queued for an agent. If there are more, the agent
/// counts as unresponsive. A control plane may get a question for every running drain at once.
const OUTBOX: usize = MAX_NODES + 64;

/// The maximum number of an agent's messages that may wait for the keeper. All reports of a lease fit,
/// so that a slow disk does not keep the coordinator from reading the renewals behind them.
const WAITING: u32 = 256;

/// A message counts as one more for each time that it has this many bytes.
const USUAL_BYTES: usize = 4096;

/// The most enrolments that are handled at once. Each needs a thread.
const ENROLMENTS: usize = 4;

/// The maximum size of a message from an agent, in bytes. It is large enough for a control plane's
/// report on thousands of nodes and their pods.
pub const MAX_MESSAGE: usize = MAX_AGENT_MESSAGE;

/// The maximum size of an enrolment request, in bytes. Anyone who can reach the port can send such
/// a request.
pub const MAX_ENROLMENT: usize = 16 * 1024;

/// After opening a stream, an agent must send its `Hello` within this time.
pub const HELLO_WITHIN: Duration = Duration::from_secs(10);

/// The gRPC service for agents. Its methods need different message size limits. tonic allows only
/// one limit per server, so each method has its own server.
#[derive(Clone)]
pub struct AgentsServer {
    enrolment: AgentServiceServer<Agents>,
    session: AgentServiceServer<Agents>,
}

impl AgentsServer {
    /// Creates the service. Call this within a runtime.
    pub fn new(keeper: Arc<Keeper>) -> Self {
        let inbox = Inbox::open(Arc::clone(&keeper));
        let server =
            AgentServiceServer::new(Agents { keeper, inbox, enrolments: Semaphore::new(ENROLMENTS) });
        Self {
            enrolment: server.clone().max_decoding_message_size(MAX_ENROLMENT),
            session: server.max_decoding_message_size(MAX_MESSAGE),
        }
    }
}

impl NamedService for AgentsServer {
    const NAME: &'static str = AgentServiceServer::<Agents>::NAME;
}

impl Service<http::Request<Body>> for AgentsServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        // Only the `Session` call accepts large messages. This is safe because `Session` checks the
        // client's certificate before it reads any message.
        let is_session = request.uri().path().ends_with("/Session");
        if is_session { self.session.call(request) } else { self.enrolment.call(request) }
    }
}

/// Answers the gRPC calls of agents.
struct Agents {
    keeper: Arc<Keeper>,
    inbox: Inbox,
    enrolments: Semaphore,
}

#[tonic::async_trait]
impl AgentService for Agents {
    async fn enroll(
        &self,
        request: Request<v1::EnrollRequest>,
    ) -> Result<Response<v1::EnrollResponse>, Status> {
        let certified = {
            let _place = self.enrolments.acquire().await;
            with_keeper(&self.keeper, move |keeper| keeper.enroll(request.get_ref())).await?
        };
        // The client uses the certificate at once, and TLS refuses a certificate that is not valid
        // yet. So wait until it is valid, but at most one second. `valid_in` exceeds one second
        // only if the clock was set back.
        sleep(certified.valid_in.min(Duration::from_secs(1))).await;
        Ok(Response::new(v1::EnrollResponse {
            certificate_pem: certified.certificate_pem,
            ca_pem: certified.ca_pem,
        }))
    }

    type SessionStream = Pin<Box<dyn Stream<Item = Result<v1::CoordinatorMessage, Status>> + Send>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let peer = caller(&self.keeper, &request, &[Role::Agent])?;
        let node: NodeName = peer
            .subject
            .name
            .parse()
            .map_err(|error: NameError| Status::unauthenticated(error.to_string()))?;
        let (outbox, answers): (Outbox, _) = mpsc::channel(OUTBOX);
        let agent_stream = AgentStream {
            keeper: Arc::clone(&self.keeper),
            inbox: self.inbox.clone(),
            node,
            incoming: request.into_inner(),
        };
        tokio::spawn(agent_stream.run(peer, outbox));
        let answers = ReceiverStream::new(answers)
            .map(|answer| answer.map(|message| v1::CoordinatorMessage { message: Some(*message) }));
        Ok(Response::new(Box::pin(answers)))
    }
}

/// The gRPC stream of one agent, from the agent's first message (`Hello`) until the stream ends.
struct AgentStream {
    keeper: Arc<Keeper>,
    inbox: Inbox,
    node: NodeName,
    incoming: Streaming<v1::AgentMessage>,
}

impl AgentStream {
    async fn run(mut self, peer: Peer, outbox: Outbox) {
        let session = match self.open(peer, outbox.clone()).await {
            Ok(session) => session,
            Err(why) => return end(&self.node, &outbox.downgrade(), why),
        };
        let answers = outbox.downgrade();
        drop(outbox);
        let ended = self.listen(session, &answers).await;
        let node = self.node;
        let close = move |turn: &mut Turn<'_>| {
            if let Err(why) = ended {
                end(&node, &answers, why);
            }
            turn.close_session(&node, session);
        };
        self.inbox.put(close).await;
    }

    async fn open(&mut self, peer: Peer, outbox: Outbox) -> Result<SessionId, Status> {
        let first = timeout(HELLO_WITHIN, self.next()).await.map_err(|_| {
            Status::deadline_exceeded(format!(
                "the agent connected, but did not send its opening message (Hello) within {} s",
                HELLO_WITHIN.as_secs()
            ))
        })?;
        let Some(FromAgent::Hello(hello)) = first? else {
            return Err(Status::invalid_argument(
                "the agent did not start the connection with the expected message (Hello). Hint: Install \
                 the same version of Liftlock on the node and on the coordinator",
            ));
        };
        let (node, (opened, session)) = (self.node.clone(), oneshot::channel());
        self.inbox
            .put(move |turn| drop(opened.send(turn.open_session(&node, Some(peer), hello, outbox))))
            .await;
        session.await.map_err(|_| internal_error())?.map_err(|error| status(&error))
    }

    /// Reads the agent's messages until the stream or the session ends. Answers heartbeats at once,
    /// and queues all other messages.
    async fn listen(&mut self, session: SessionId, answers: &Answers) -> Result<(), Status> {
        let room = Arc::new(Semaphore::new(WAITING as usize));
        while let Some(message) = self.next().await? {
            if !self.needs_turn(&message, answers)? {
                continue;
            }
            let size = u32::try_from(1 + message.encoded_len() / USUAL_BYTES).unwrap_or(u32::MAX);
            let place = Arc::clone(&room).acquire_many_owned(size.min(WAITING / 3)).await;
            let (node, answers) = (self.node.clone(), answers.clone());
            let handle = move |turn: &mut Turn<'_>| {
                // After a panic the session ends too, so that the agent sends its reports again.
                let handled = catch_unwind(AssertUnwindSafe(|| turn.handle_message(&node, session, message)));
                if let Err(why) = handled
                    .map_err(|_| internal_error())
                    .and_then(|handled| handled.map_err(|error| status(&error)))
                {
                    end(&node, &answers, why);
                    turn.close_session(&node, session);
                }
                drop(place);
            };
            self.inbox.put(handle).await;
        }
        Ok(())
    }

    /// Handles a heartbeat or a line of output. Returns true for every other message, and for a
    /// renewal that the keeper must refuse.
    fn needs_turn(&self, message: &FromAgent, answers: &Answers) -> Result<bool, Status> {
        let outbox = answers.upgrade().ok_or_else(|| Status::aborted("the session has ended"))?;
        match message {
            FromAgent::OutputLine(line) => {
                self.keeper.show_output(&self.node, line);
                Ok(false)
            }
            FromAgent::RenewLease(renewal) => {
                let renewed = self.keeper.renew(&self.node, renewal).map_err(|error| status(&error))?;
                Ok(renewed.is_none_or(|renewed| outbox.try_send(Ok(Box::new(renewed))).is_err()))
            }
            _ => Ok(true),
        }
    }

    /// Receives the agent's next message. Fails if the node in the message is not the node in the
    /// agent's certificate.
    async fn next(&mut self) -> Result<Option<FromAgent>, Status> {
        let Some(v1::AgentMessage { node, message }) = self.incoming.message().await? else {
            return Ok(None);
        };
        if node != self.node.as_str() {
            return Err(Status::permission_denied(format!(
                "the agent's certificate is for the node {}, but the agent sent a message as the node \"{}\"",
                self.node,
                node.escape_default().take(64).collect::<String>(),
            )));
        }
        match message {
            None => Err(Status::invalid_argument(
                "the agent sent a message that the coordinator does not understand. Hint: Install the same \
                 version of Liftlock on both machines",
            )),
            known => Ok(known),
        }
    }
}

/// The way to an agent, for as long as the keeper keeps its session. Then the stream ends.
type Answers = mpsc::WeakSender<Result<Box<ToAgent>, Status>>;

/// Tells an agent why its session ends, unless it has ended already.
fn end(node: &NodeName, answers: &Answers, why: Status) {
    if let Some(outbox) = answers.upgrade() {
        tracing::info!(why = why.message(), "ended the session of the agent on {node}");
        let _ = outbox.try_send(Err(why));
    }
}

fn internal_error() -> Status {
    Status::internal(
        "the session ended because of an internal error in the coordinator. Hint: Report this error with \
         the output of `journalctl -u liftlock`",
    )
}
