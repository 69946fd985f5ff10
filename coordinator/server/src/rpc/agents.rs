//! The service for agents: enrolment, and a stream that stays open while an agent runs.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::{Stream, StreamExt};
use liftlock_identity::subject::{Peer, Role};
use liftlock_keeper::{Keeper, Outbox, SessionId};
use liftlock_proto::name::{NameError, NodeName};
use liftlock_proto::v1;
use liftlock_proto::v1::agent_message::Message as FromAgent;
use liftlock_proto::v1::agent_service_server::{AgentService, AgentServiceServer};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;
use tonic::{Request, Response, Status, Streaming};

use super::access::caller;
use super::{status, with_keeper};

/// The maximum number of messages that may be queued for an agent. If there are more, the agent
/// counts as unresponsive.
const OUTBOX: usize = 64;

/// The maximum size of a message from an agent, in bytes. It is large enough for a control plane's
/// report on thousands of nodes and their pods.
pub const MAX_MESSAGE: usize = 4 * 1024 * 1024;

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
    /// Creates the service.
    pub fn new(keeper: Arc<Keeper>) -> Self {
        let server = AgentServiceServer::new(Agents { keeper });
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
}

#[tonic::async_trait]
impl AgentService for Agents {
    async fn enroll(
        &self,
        request: Request<v1::EnrollRequest>,
    ) -> Result<Response<v1::EnrollResponse>, Status> {
        let certified = with_keeper(&self.keeper, move |keeper| keeper.enroll(request.get_ref())).await?;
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
        let (outbox, answers) = mpsc::channel(OUTBOX);
        let agent_stream =
            AgentStream { keeper: Arc::clone(&self.keeper), peer, node, incoming: request.into_inner() };
        tokio::spawn(agent_stream.run(outbox));
        let answers = ReceiverStream::new(answers)
            .map(|answer| answer.map(|message| v1::CoordinatorMessage { message: Some(message) }));
        Ok(Response::new(Box::pin(answers)))
    }
}

/// The gRPC stream of one agent, from the agent's first message (`Hello`) until the stream ends.
struct AgentStream {
    keeper: Arc<Keeper>,
    peer: Peer,
    node: NodeName,
    incoming: Streaming<v1::AgentMessage>,
}

impl AgentStream {
    async fn run(mut self, outbox: Outbox) {
        let ended = tokio::select! {
            ended = self.listen(&outbox) => ended,
            () = outbox.closed() => Ok(()),
        };
        if let Err(why) = ended {
            tracing::info!(why = why.message(), "ended the session of the agent on {}", self.node);
            let _ = outbox.try_send(Err(why));
        }
    }

    async fn listen(&mut self, outbox: &Outbox) -> Result<(), Status> {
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
        let (peer, node, answers) = (self.peer.clone(), self.node.clone(), outbox.clone());
        let session = with_keeper(&self.keeper, move |keeper| {
            // The certificate may have been revoked while the stream waited for the `Hello`.
            keeper.check_peer(&peer)?;
            keeper.open_session(&node, Some(peer), hello, answers)
        })
        .await?;
        let _open = OpenSession { keeper: Arc::clone(&self.keeper), node: self.node.clone(), session };
        // Check again, because the certificate may have been revoked since the first check. A
        // revocation ends only open sessions, and this session was not open yet.
        self.keeper.check_peer(&self.peer).map_err(|error| status(&error))?;
        while let Some(message) = self.next().await? {
            let node = self.node.clone();
            if !with_keeper(&self.keeper, move |keeper| keeper.handle_message(&node, session, message))
                .await?
            {
                break;
            }
        }
        Ok(())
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

/// A guard that closes an agent's session when the gRPC stream ends for any reason.
struct OpenSession {
    keeper: Arc<Keeper>,
    node: NodeName,
    session: SessionId,
}

impl Drop for OpenSession {
    fn drop(&mut self) {
        let (keeper, node, session) = (Arc::clone(&self.keeper), self.node.clone(), self.session);
        tokio::task::spawn_blocking(move || keeper.close_session(&node, session));
    }
}
