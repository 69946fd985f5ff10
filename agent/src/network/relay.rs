//! Connects the agent's root process to other machines. All traffic goes through the socket of the
//! agent's network process.

use std::future::ready;
use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use camino::Utf8PathBuf;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::v1::from_network::Kind as Answer;
use liftlock_proto::v1::request_certificate::Trust as TrustMessage;
use liftlock_proto::v1::to_network::Kind as Request;
use liftlock_proto::v1::{
    AgentMessage, EnrollRequest, EnrollResponse, FromNetwork, GrpcStatus, OpenSession, RequestCertificate,
    ToNetwork,
};
use liftlock_trust::enrollment::{DialError, EnrollmentError, Identity, Trust};
use liftlock_trust::pinned::ForeignCa;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::frames;
use crate::identity::Issuer;
use crate::session::{IncomingMessages, Transport, TransportError, jitter};

/// The error message if a connection ends and the network process reports no reason.
const NO_REASON_ERROR: &str = "the service liftlock-agent-network, which connects this agent to the \
                               coordinator, has stopped answering. Hint: See `systemctl status \
                               liftlock-agent-network`";

/// How long the agent's root process waits before it asks the network process again to serve
/// metrics. The root process must ask again if, for example, the network process has restarted.
const METRICS_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The socket of the network process.
#[derive(Debug, Clone)]
pub struct Relay(pub Utf8PathBuf);

impl Relay {
    /// Opens a connection to the network process, and returns the stream of answers. Sends the
    /// request `first`, which states the purpose of the connection. Then sends the requests in
    /// `rest`.
    async fn call(
        &self,
        first: Request,
        rest: impl Stream<Item = Request> + Send + 'static,
    ) -> Result<BoxStream<'static, Answer>, String> {
        let socket = UnixStream::connect(&self.0).await.map_err(|error| {
            format!(
                "cannot connect to the service liftlock-agent-network at {}. Cause: {error}. Hint: See \
                 `systemctl status liftlock-agent-network.socket`",
                self.0
            )
        })?;
        let (from_network, to_network) = socket.into_split();
        let requests = stream::iter([first]).chain(rest).map(|request| ToNetwork { kind: Some(request) });
        tokio::spawn(frames::send(to_network, requests));
        Ok(frames::receive(from_network).filter_map(|message: FromNetwork| ready(message.kind)).boxed())
    }

    /// Asks the network process to serve metrics at this address. Calls `metrics` for each scrape.
    /// Never returns.
    pub async fn serve_metrics<F: Future<Output = String>>(
        &self,
        address: SocketAddr,
        metrics: impl Fn() -> F,
    ) {
        loop {
            let (reply, texts) = mpsc::channel(1);
            let first = Request::ServeMetrics(address.to_string());
            if let Ok(mut answers) = self.call(first, ReceiverStream::new(texts)).await {
                while let Some(Answer::MetricsWanted(_)) = answers.next().await {
                    let _ = reply.send(Request::Metrics(metrics().await)).await;
                }
            }
            drop(reply);
            tokio::time::sleep(METRICS_RETRY_DELAY).await;
        }
    }
}

#[async_trait]
impl Transport for Relay {
    async fn open(
        &self,
        coordinator: &CoordinatorUrl,
        identity: &Identity,
        outgoing: mpsc::Receiver<AgentMessage>,
    ) -> Result<IncomingMessages, TransportError> {
        let Identity { key_pem, certificate_pem, ca_pem } = identity.clone();
        let open = OpenSession { coordinator: coordinator.to_string(), key_pem, certificate_pem, ca_pem };
        let answers =
            self.call(Request::OpenSession(open), ReceiverStream::new(outgoing).map(Request::Message));
        let mut answers = answers.await.map_err(TransportError::Unreachable)?;
        match answers.next().await {
            Some(Answer::Opened(_)) => {}
            Some(Answer::Unreachable(why)) => return Err(TransportError::Unreachable(why)),
            Some(Answer::Failed(failure)) => return Err(TransportError::Refused(status(failure))),
            _ => return Err(TransportError::Unreachable(NO_REASON_ERROR.to_owned())),
        }
        let heard = answers.map(|answer| match answer {
            Answer::Message(message) => Ok(message),
            Answer::Failed(failure) => Err(status(failure)),
            _ => Err(Status::internal(NO_REASON_ERROR)),
        });
        Ok(heard.boxed())
    }

    fn jitter(&self) -> u32 {
        jitter()
    }
}

#[async_trait]
impl Issuer for Relay {
    async fn request_certificate(
        &self,
        coordinator: &CoordinatorUrl,
        trust: Trust,
        request: EnrollRequest,
    ) -> Result<EnrollResponse, EnrollmentError> {
        let trust = Some(match trust {
            Trust::CaSha256(hash) => TrustMessage::CaSha256(hash),
            Trust::CaPem(pem) => TrustMessage::CaPem(pem),
        });
        let wanted =
            RequestCertificate { coordinator: coordinator.to_string(), trust, request: Some(request) };
        let answer = match self.call(Request::RequestCertificate(wanted), stream::empty()).await {
            Ok(mut answers) => answers.next().await,
            Err(why) => Some(Answer::Unreachable(why)),
        };
        let coordinator = coordinator.clone();
        Err(match answer {
            Some(Answer::Certified(response)) => return Ok(response),
            Some(Answer::ForeignCa(expected)) => {
                EnrollmentError::ForeignCa { coordinator, cause: ForeignCa { expected } }
            }
            Some(Answer::Refused(why)) => {
                EnrollmentError::Refused { coordinator, status: Box::new(status(why)) }
            }
            Some(Answer::Failed(why)) => {
                EnrollmentError::NotNow { coordinator, status: Box::new(status(why)) }
            }
            Some(Answer::Unreachable(why)) => {
                EnrollmentError::Connect { coordinator, source: DialError::Reported(why) }
            }
            _ => EnrollmentError::Connect {
                coordinator,
                source: DialError::Reported(NO_REASON_ERROR.to_owned()),
            },
        })
    }
}

fn status(GrpcStatus { code, message }: GrpcStatus) -> Status {
    Status::new(code.into(), message)
}
