//! The connection to the coordinator: mutual TLS over TCP, or the network of a simulation.

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::causes::causes;
use liftlock_proto::v1::agent_service_client::AgentServiceClient;
use liftlock_proto::v1::{AgentMessage, CoordinatorMessage, EnrollRequest, EnrollResponse};
use liftlock_trust::enrollment::{EnrollmentError, Identity, Trust, request_certificate};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::identity::Issuer;

/// The coordinator's messages in order, until the stream ends.
pub type IncomingMessages = BoxStream<'static, Result<CoordinatorMessage, Status>>;

/// Opens streams to the coordinator.
#[async_trait]
pub trait Transport: Issuer {
    /// Opens a stream to the coordinator. Every message that arrives on the channel `outgoing` is
    /// sent on this stream.
    async fn open(
        &self,
        coordinator: &CoordinatorUrl,
        identity: &Identity,
        outgoing: mpsc::Receiver<AgentMessage>,
    ) -> Result<IncomingMessages, TransportError>;
    /// A random number between 0 and the largest `u32`. The backoff uses it as jitter, so that
    /// agents do not all reconnect at the same time.
    fn jitter(&self) -> u32;
}

/// Why no stream was opened.
#[derive(Debug)]
pub enum TransportError {
    /// The coordinator did not answer.
    Unreachable(String),
    /// The coordinator answered, but refused to open the stream.
    Refused(Status),
}

/// Connects to the coordinator with mutual TLS.
#[derive(Debug, Clone, Copy, Default)]
pub struct TlsTransport;

#[async_trait]
impl Transport for TlsTransport {
    async fn open(
        &self,
        coordinator: &CoordinatorUrl,
        identity: &Identity,
        outgoing: mpsc::Receiver<AgentMessage>,
    ) -> Result<IncomingMessages, TransportError> {
        let endpoints = identity.endpoints(coordinator);
        let endpoints = endpoints.map_err(|error| TransportError::Unreachable(causes(&error)))?;
        let channel =
            endpoints.connect().await.map_err(|error| TransportError::Unreachable(causes(&error)))?;
        let mut client = AgentServiceClient::new(channel);
        let stream = client.session(ReceiverStream::new(outgoing)).await.map_err(TransportError::Refused)?;
        Ok(stream.into_inner().boxed())
    }

    fn jitter(&self) -> u32 {
        jitter()
    }
}

#[async_trait]
impl Issuer for TlsTransport {
    async fn request_certificate(
        &self,
        coordinator: &CoordinatorUrl,
        trust: Trust,
        request: EnrollRequest,
    ) -> Result<EnrollResponse, EnrollmentError> {
        request_certificate(coordinator, trust, request).await
    }
}

/// A random number for [`Transport::jitter`].
pub fn jitter() -> u32 {
    // If the system provides no random number, return the maximum, which gives the longest wait.
    getrandom::u32().unwrap_or(u32::MAX)
}
