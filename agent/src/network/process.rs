//! `liftlock-agent network`: the process of the agent that talks to other machines.

use std::future::{pending, ready};
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net as blocking;
use std::{fs, io};

use camino::Utf8Path;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::causes::causes;
use liftlock_proto::metrics::server;
use liftlock_proto::v1::from_network::Kind as Answer;
use liftlock_proto::v1::request_certificate::Trust as TrustMessage;
use liftlock_proto::v1::to_network::Kind as Request;
use liftlock_proto::v1::{FromNetwork, GrpcStatus, OpenSession, RequestCertificate, ToNetwork};
use liftlock_trust::enrollment::{EnrollmentError, Identity, Trust, request_certificate};
use tokio::net::unix::OwnedWriteHalf;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::frames;
use crate::session::{TlsTransport, Transport as _, TransportError};

type Requests = BoxStream<'static, Request>;

/// Creates a Unix socket at `path`. Replaces a socket that a killed process has left behind.
///
/// # Errors
///
/// Fails if another process listens at `path`, or if `path` is another kind of file.
pub fn listen(path: &Utf8Path) -> io::Result<blocking::UnixListener> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    if is_socket && blocking::UnixStream::connect(path).is_err_and(is_refused) {
        fs::remove_file(path)?;
    }
    blocking::UnixListener::bind(path)
}

/// Carries out the requests of the root process. Returns only if the socket fails.
pub async fn serve(listener: UnixListener) -> io::Result<()> {
    loop {
        tokio::spawn(serve_one(listener.accept().await?.0));
    }
}

async fn serve_one(socket: UnixStream) {
    let (from_root, to_root) = socket.into_split();
    let mut requests =
        frames::receive(from_root).filter_map(|message: ToNetwork| ready(message.kind)).boxed();
    match requests.next().await {
        Some(Request::OpenSession(open)) => session(open, requests, to_root).await,
        Some(Request::RequestCertificate(wanted)) => answer(to_root, stream::once(certificate(wanted))).await,
        Some(Request::ServeMetrics(address)) => {
            if let Ok(address) = address.parse() {
                metrics(address, requests, to_root).await;
            }
        }
        Some(Request::Message(_) | Request::Metrics(_)) | None => {}
    }
}

async fn answer(to_root: OwnedWriteHalf, answers: impl Stream<Item = Answer>) {
    frames::send(to_root, answers.map(|answer| FromNetwork { kind: Some(answer) })).await;
}

/// Forwards messages between the root process and the coordinator, until one of them ends the
/// session.
async fn session(open: OpenSession, mut requests: Requests, to_root: OwnedWriteHalf) {
    // The channel holds only one message. The other messages wait in the root process, which sends
    // the most urgent one first.
    let (sender, outgoing) = mpsc::channel(1);
    let upward = async {
        while let Some(Request::Message(message)) = requests.next().await {
            // Ignore a send error. It means that the stream to the coordinator has ended, and the
            // `answers` stream below reports why.
            let _ = sender.send(message).await;
        }
    };
    let opened = async {
        let OpenSession { coordinator, key_pem, certificate_pem, ca_pem } = open;
        let coordinator = address(&coordinator).map_err(TransportError::Unreachable)?;
        TlsTransport.open(&coordinator, &Identity { key_pem, certificate_pem, ca_pem }, outgoing).await
    };
    let answers = stream::once(opened).flat_map(|opened| match opened {
        Ok(heard) => {
            let heard =
                heard.map(|heard| heard.map_or_else(|error| Answer::Failed(status(&error)), Answer::Message));
            stream::iter([Answer::Opened(true)]).chain(heard).boxed()
        }
        Err(TransportError::Unreachable(why)) => stream::iter([Answer::Unreachable(why)]).boxed(),
        Err(TransportError::Refused(error)) => stream::iter([Answer::Failed(status(&error))]).boxed(),
    });
    tokio::select! {
        () = upward => {}
        () = answer(to_root, answers) => {}
    }
}

async fn certificate(RequestCertificate { coordinator, trust, request }: RequestCertificate) -> Answer {
    let trust = match trust {
        Some(TrustMessage::CaSha256(hash)) => Trust::CaSha256(hash),
        Some(TrustMessage::CaPem(pem)) => Trust::CaPem(pem),
        None => {
            return Answer::Unreachable(
                "internal error: the agent's request for a certificate does not say which CA to trust. \
                 Hint: Please report this bug"
                    .to_owned(),
            );
        }
    };
    let coordinator = match address(&coordinator) {
        Ok(coordinator) => coordinator,
        Err(why) => return Answer::Unreachable(why),
    };
    match request_certificate(&coordinator, trust, request.unwrap_or_default()).await {
        Ok(response) => Answer::Certified(response),
        Err(EnrollmentError::Connect { source, .. }) => Answer::Unreachable(causes(&source)),
        Err(EnrollmentError::Key(error)) => Answer::Unreachable(error.to_string()),
        Err(EnrollmentError::ForeignCa { cause, .. }) => Answer::ForeignCa(cause.expected),
        Err(EnrollmentError::Refused { status: error, .. }) => Answer::Refused(status(&error)),
        Err(EnrollmentError::NotNow { status: error, .. }) => Answer::Failed(status(&error)),
    }
}

/// Serves metrics until the root process closes the socket. For each scrape, this function asks the
/// root process for the text of the metrics.
async fn metrics(address: SocketAddr, mut requests: Requests, to_root: OwnedWriteHalf) {
    let (ask, asked) = mpsc::channel(1);
    let (wait, mut waiting) = mpsc::unbounded_channel::<oneshot::Sender<String>>();
    let text = move || {
        let ask = ask.clone();
        async move {
            let (reply, text) = oneshot::channel();
            let _ = ask.send(reply).await;
            match text.await {
                Ok(text) => text,
                // The root process has sent no metrics. Leave the scrape unanswered, because an
                // empty answer would look as if the agent had no metrics.
                Err(_) => pending().await,
            }
        }
    };
    let questions = ReceiverStream::new(asked).map(|reply| Answer::MetricsWanted(wait.send(reply).is_ok()));
    let texts = async {
        while let Some(Request::Metrics(text)) = requests.next().await {
            if let Ok(reply) = waiting.try_recv() {
                let _ = reply.send(text);
            }
        }
    };
    tokio::select! {
        () = server::serve(address, text) => {}
        () = answer(to_root, questions) => {}
        () = texts => {}
    }
}

fn address(text: &str) -> Result<CoordinatorUrl, String> {
    text.parse::<CoordinatorUrl>().map_err(|error| error.to_string())
}

fn status(status: &Status) -> GrpcStatus {
    let is_local = std::error::Error::source(status).is_some();
    let message = if is_local { causes(status) } else { status.message().to_owned() };
    GrpcStatus { code: status.code().into(), message }
}
