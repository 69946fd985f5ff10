//! Limits the number of connections that have not made a gRPC call yet.
//!
//! Every connection needs a file descriptor before the coordinator knows who opened it. So a client
//! must make its first call within [`FIRST_CALL`]. At most [`STRANGERS`] connections may be waiting
//! for their first call. If there are more, the coordinator closes the oldest of them. If the
//! system has no file descriptor left, the coordinator logs this and waits.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Sleep, sleep};
use tokio_stream::Stream;
use tonic::service::Interceptor;
use tonic::transport::server::{Connected, TcpConnectInfo};
use tonic::{Request, Status};

/// The time that a client has to make its first gRPC call after it connects. The TLS handshake
/// counts towards this time.
const FIRST_CALL: Duration = Duration::from_secs(20);

/// The maximum number of connections that have not made a gRPC call yet. Agents and operators make
/// their first call as soon as they are connected.
const STRANGERS: usize = 256;

/// The pause after a connection could not be accepted, for example because the system had no file
/// descriptor left.
const BREATH: Duration = Duration::from_millis(250);

/// The connections that have not made a call yet.
#[derive(Clone, Default)]
pub(super) struct Connections(Arc<Mutex<Hall>>);

#[derive(Default)]
struct Hall {
    /// The connections that have not made a gRPC call yet, oldest first.
    strangers: BTreeMap<u64, Arc<Stranger>>,
    arrivals: u64,
    /// True if a warning about too many connections was logged.
    crowded: bool,
}

struct Stranger {
    address: SocketAddr,
    shown_out: AtomicBool,
    reader: AtomicWaker,
}

impl Connections {
    fn hall(&self) -> MutexGuard<'_, Hall> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The stream of new connections.
    pub(super) fn incoming(self, listener: TcpListener) -> impl Stream<Item = io::Result<Guest>> {
        futures::stream::unfold((self, listener), |(connections, listener)| async move {
            let guest = connections.next(&listener).await;
            Some((Ok(guest), (connections, listener)))
        })
    }

    async fn next(&self, listener: &TcpListener) -> Guest {
        let mut said = false;
        loop {
            match listener.accept().await {
                Ok((stream, address)) => {
                    let _ = stream.set_nodelay(true);
                    return self.admit(stream, address);
                }
                Err(error) => {
                    if !said {
                        tracing::error!(%error, "the coordinator cannot accept a new connection: close other connections, or increase the limit of open files (LimitNOFILE in systemd)");
                        said = true;
                    }
                    sleep(BREATH).await;
                }
            }
        }
    }

    fn admit(&self, stream: TcpStream, address: SocketAddr) -> Guest {
        let stranger =
            Arc::new(Stranger { address, shown_out: AtomicBool::new(false), reader: AtomicWaker::new() });
        let mut hall = self.hall();
        hall.arrivals += 1;
        let number = hall.arrivals;
        hall.strangers.insert(number, Arc::clone(&stranger));
        if hall.strangers.len() <= STRANGERS {
            hall.crowded = false;
        } else {
            if !hall.crowded {
                tracing::warn!(
                    newest_client = %address,
                    "more than {STRANGERS} clients are connected but have sent no request: closing the oldest of these connections"
                );
                hall.crowded = true;
            }
            if let Some((_, oldest)) = hall.strangers.pop_first() {
                oldest.show_out();
            }
        }
        drop(hall);
        Guest { stream, connections: self.clone(), number, stranger, deadline: Box::pin(sleep(FIRST_CALL)) }
    }

    /// Records that the client at this address has made its first call. Its connection no longer
    /// counts towards the limit [`STRANGERS`]. This function does not check the client's
    /// permissions: TLS and the services do that.
    pub(super) fn spoke(&self, address: SocketAddr) {
        self.hall().strangers.retain(|_, stranger| stranger.address != address);
    }

    fn is_stranger(&self, number: u64) -> bool {
        self.hall().strangers.contains_key(&number)
    }
}

impl Stranger {
    fn show_out(&self) {
        self.shown_out.store(true, Ordering::Release);
        self.reader.wake();
    }
}

/// An interceptor that records the first gRPC call on each connection. After this call, the limits
/// for unknown clients no longer apply to the connection.
#[derive(Clone)]
pub(super) struct Greeter(pub(super) Connections);

impl Interceptor for Greeter {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(address) = request.remote_addr() {
            self.0.spoke(address);
        }
        Ok(request)
    }
}

/// A connection that is closed if the client does not make its first call in time.
pub(super) struct Guest {
    stream: TcpStream,
    connections: Connections,
    number: u64,
    stranger: Arc<Stranger>,
    deadline: Pin<Box<Sleep>>,
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.connections.hall().strangers.remove(&self.number);
    }
}

impl Connected for Guest {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}

impl AsyncRead for Guest {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stranger.reader.register(cx.waker());
        if self.stranger.shown_out.load(Ordering::Acquire) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if self.deadline.as_mut().poll(cx).is_ready() && self.connections.is_stranger(self.number) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Guest {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    async fn listener() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_closed_if_the_client_stays_silent() {
        let (listener, address) = listener().await;
        let connections = Connections::default();
        let (silent, caller) =
            (TcpStream::connect(address).await.unwrap(), TcpStream::connect(address).await.unwrap());
        let (mut first, mut second) = (connections.next(&listener).await, connections.next(&listener).await);
        connections.spoke(caller.local_addr().unwrap());
        let closed = first.read_u8().await.unwrap_err();
        assert_eq!(closed.kind(), io::ErrorKind::TimedOut);
        let waited = tokio::time::timeout(FIRST_CALL * 3, second.read_u8()).await;
        assert!(waited.is_err(), "a connection was closed after its first call: {waited:?}");
        drop(silent);
    }

    /// A connection is silent until its client makes a gRPC call.
    #[tokio::test]
    async fn oldest_silent_connection_is_closed_when_there_are_too_many() {
        let (listener, address) = listener().await;
        let connections = Connections::default();
        let mut guests = Vec::new();
        for _ in 0..=STRANGERS {
            let outside = TcpStream::connect(address).await.unwrap();
            guests.push((connections.next(&listener).await, outside));
        }
        let oldest = guests[0].0.read_u8().await.unwrap_err();
        assert_eq!(oldest.kind(), io::ErrorKind::ConnectionAborted);
        assert!(!guests[1].0.stranger.shown_out.load(Ordering::Acquire));
        assert_eq!(connections.hall().strangers.len(), STRANGERS);
    }
}
