//! Limits the connections of clients that have not authenticated yet. These clients are called
//! strangers. This module also closes the connections of any client whose certificate is revoked.
//!
//! Even a stranger's connection uses one of the coordinator's file descriptors. So the coordinator
//! limits the number of such connections ([`MAX_UNAUTHENTICATED_CONNECTIONS`]), their duration
//! ([`AUTHENTICATE_WITHIN`]) and their calls ([`MAX_UNAUTHENTICATED_CALLS`]). Strangers cannot
//! displace a client that has authenticated.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::task::AtomicWaker;
use liftlock_identity::subject::Peer;
use liftlock_keeper::Keeper;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep, sleep, timeout_at};
use tokio_stream::Stream;
use tonic::service::Interceptor;
use tonic::transport::server::{Connected, TcpConnectInfo};
use tonic::{Request, Status};

use crate::rpc::access::authenticated;

/// How long a client has to authenticate, including the TLS handshake. After this time, the
/// connection is closed.
const AUTHENTICATE_WITHIN: Duration = Duration::from_secs(20);

/// The maximum number of connections whose client has not authenticated yet. Agents and operators
/// authenticate as soon as they are connected.
const MAX_UNAUTHENTICATED_CONNECTIONS: usize = 256;

/// While a client has authenticated within this time, a full table of strangers is taken for agents
/// that all connect at once. New connections then wait, instead of displacing unfinished handshakes.
const PROGRESS_WITHIN: Duration = Duration::from_secs(1);

/// The maximum number of gRPC calls that an unauthenticated client may make on one connection. An
/// enrolment needs one call.
pub(super) const MAX_UNAUTHENTICATED_CALLS: u64 = 16;

/// How often the coordinator looks for connections whose certificate was revoked. When it finds
/// one, it waits this long again before it closes the connection. The client can then still receive
/// the last answer.
const REVOKED_EVERY: Duration = Duration::from_secs(1);

/// How long the server waits if it fails to accept a connection, for example because the system has
/// no file descriptor left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The open connections of one port.
#[derive(Clone, Default)]
pub(super) struct Connections(Arc<Mutex<Open>>);

/// The open connections on one port, keyed by a sequence number. Newer connections have higher
/// numbers.
#[derive(Default)]
struct Open {
    strangers: BTreeMap<u64, Arc<Connection>>,
    /// The connections whose client has authenticated with a certificate.
    certified: BTreeMap<u64, (Peer, Arc<Connection>)>,
    last_number: u64,
    /// True if a warning about too many connections was logged.
    crowded: bool,
    /// When a client last authenticated, or when the first of the present strangers came.
    progress_at: Option<Instant>,
    /// Notified when a stranger has authenticated or left.
    room: Arc<Notify>,
}

struct Connection {
    address: SocketAddr,
    /// The number of gRPC calls that the client has made without authenticating.
    calls: AtomicU64,
    closed: AtomicBool,
    task: AtomicWaker,
}

impl Connections {
    fn open(&self) -> MutexGuard<'_, Open> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The stream of new connections.
    pub(super) fn incoming(self, listener: TcpListener) -> impl Stream<Item = io::Result<ClientStream>> {
        futures::stream::unfold((self, listener), |(connections, listener)| async move {
            let guest = connections.next(&listener).await;
            Some((Ok(guest), (connections, listener)))
        })
    }

    async fn next(&self, listener: &TcpListener) -> ClientStream {
        self.wait_for_room().await;
        let mut logged = false;
        loop {
            match listener.accept().await {
                Ok((stream, address)) => {
                    let _ = stream.set_nodelay(true);
                    return self.admit(stream, address);
                }
                Err(error) => {
                    if !logged {
                        tracing::error!(%error, "the coordinator cannot accept a new connection. \
                            Hint: Close other connections, or increase the limit of open files (LimitNOFILE \
                            in systemd)");
                        logged = true;
                    }
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    async fn wait_for_room(&self) {
        let room = Arc::clone(&self.open().room);
        let deadline = || {
            let open = self.open();
            open.progress_at
                .filter(|_| open.strangers.len() >= MAX_UNAUTHENTICATED_CONNECTIONS)
                .map(|at| at + PROGRESS_WITHIN)
        };
        while let Some(deadline) = deadline().filter(|deadline| *deadline > Instant::now()) {
            let _ = timeout_at(deadline, room.notified()).await;
        }
    }

    fn admit(&self, stream: TcpStream, address: SocketAddr) -> ClientStream {
        let connection = Arc::new(Connection {
            address,
            calls: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            task: AtomicWaker::new(),
        });
        let mut open = self.open();
        open.last_number += 1;
        let number = open.last_number;
        if open.strangers.is_empty() {
            open.progress_at = Some(Instant::now());
        }
        open.strangers.insert(number, Arc::clone(&connection));
        let crowded = open.strangers.len() > MAX_UNAUTHENTICATED_CONNECTIONS;
        if crowded {
            if !open.crowded {
                tracing::warn!(
                    newest_client = %address,
                    "more than {MAX_UNAUTHENTICATED_CONNECTIONS} connections are not authenticated, so the \
                     coordinator closes some of them"
                );
            }
            open.close_one_unauthenticated();
        }
        open.crowded = crowded;
        drop(open);
        let deadline = Box::pin(sleep(AUTHENTICATE_WITHIN));
        ClientStream { stream, connections: self.clone(), number, connection, deadline }
    }

    /// Records that the user at this address has signed in to the web page. The limits for
    /// unauthenticated clients no longer apply to the connection.
    pub(super) fn signed_in(&self, address: SocketAddr) {
        self.open().take_unauthenticated(address);
    }

    /// Records that the client at this address has a valid certificate. The limits for
    /// unauthenticated clients no longer apply to the connection.
    fn certified(&self, address: SocketAddr, peer: Peer) {
        let mut open = self.open();
        if let Some((number, connection)) = open.take_unauthenticated(address) {
            open.certified.insert(number, (peer, connection));
        }
    }

    /// Counts a gRPC call from a client without a valid certificate. Returns false if the client
    /// has made too many such calls.
    fn allows_call(&self, address: SocketAddr) -> bool {
        let open = self.open();
        let stranger = open.strangers.values().find(|stranger| stranger.address == address);
        stranger
            .is_none_or(|stranger| stranger.calls.fetch_add(1, Ordering::Relaxed) < MAX_UNAUTHENTICATED_CALLS)
    }

    /// Closes a connection if its client's certificate is revoked, or if the client is a user whose
    /// certificate has expired. This also ends all streams on that connection. Runs until the task
    /// is stopped.
    pub(super) async fn close_revoked(self, keeper: Arc<Keeper>) {
        loop {
            let revoked: Vec<Arc<Connection>> = (self.open().certified.values())
                .filter(|(peer, _)| keeper.check_peer(peer).is_err())
                .map(|(_, connection)| Arc::clone(connection))
                .collect();
            sleep(REVOKED_EVERY).await;
            for connection in revoked {
                connection.close();
            }
        }
    }

    fn is_unauthenticated(&self, number: u64) -> bool {
        self.open().strangers.contains_key(&number)
    }
}

impl Open {
    fn take_unauthenticated(&mut self, address: SocketAddr) -> Option<(u64, Arc<Connection>)> {
        let (&number, _) = self.strangers.iter().find(|(_, stranger)| stranger.address == address)?;
        self.progress_at = Some(Instant::now());
        self.room.notify_one();
        self.strangers.remove_entry(&number)
    }

    /// Closes one unauthenticated connection of the IP addresses that have the most. This way, a flood
    /// of connections from one machine does not disconnect an agent that is still in its TLS handshake.
    ///
    /// It closes the one of middle age. If it closed the oldest, agents that come faster than a
    /// handshake takes would displace each other for ever. If it closed the newest, silent clients
    /// would lock everybody out.
    fn close_one_unauthenticated(&mut self) {
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for stranger in self.strangers.values() {
            *counts.entry(stranger.address.ip()).or_default() += 1;
        }
        let most = counts.values().max();
        let crowd = self.strangers.iter().filter(|(_, stranger)| counts.get(&stranger.address.ip()) == most);
        let numbers: Vec<u64> = crowd.map(|(&number, _)| number).collect();
        let number = numbers.get(numbers.len().saturating_sub(1) / 2);
        if let Some(stranger) = number.and_then(|number| self.strangers.remove(number)) {
            stranger.close();
        }
    }
}

impl Connection {
    fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.task.wake();
    }
}

/// An interceptor for all gRPC calls. It limits the number of calls from clients that have no valid
/// certificate. It does not check permissions; the gRPC services do that.
#[derive(Clone)]
pub(super) struct CallLimiter {
    pub(super) connections: Connections,
    pub(super) keeper: Arc<Keeper>,
}

impl Interceptor for CallLimiter {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let Some(address) = request.remote_addr() else { return Ok(request) };
        if let Ok(peer) = authenticated(&self.keeper, &request) {
            self.connections.certified(address, peer);
        } else if !self.connections.allows_call(address) {
            return Err(Status::resource_exhausted(format!(
                "without a valid certificate, a client may make only {MAX_UNAUTHENTICATED_CALLS} calls per \
                 connection. Hint: Enrol with a join token to get a certificate"
            )));
        }
        Ok(request)
    }
}

/// A TCP connection of a client. The coordinator can close the connection at any time, even while a
/// request is being served.
pub(super) struct ClientStream {
    stream: TcpStream,
    connections: Connections,
    number: u64,
    connection: Arc<Connection>,
    /// The client must authenticate by this time. Otherwise the connection is closed.
    deadline: Pin<Box<Sleep>>,
}

impl ClientStream {
    /// Fails if the connection must be closed now. Otherwise registers the task's waker, so that
    /// the task wakes up when it is time to close the connection.
    fn check_open(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.connection.task.register(cx.waker());
        if self.connection.closed.load(Ordering::Acquire) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        if self.deadline.as_mut().poll(cx).is_ready() && self.connections.is_unauthenticated(self.number) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(())
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        let mut open = self.connections.open();
        open.strangers.remove(&self.number);
        open.certified.remove(&self.number);
        open.room.notify_one();
    }
}

impl Connected for ClientStream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_open(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        // Also check before each write whether the connection must be closed. A check before each
        // read is not enough: if a client stops reading, the server may block in a write and never
        // read again.
        self.check_open(cx)?;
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
    use tokio::net::TcpSocket;

    use super::*;

    /// Held by each test that fills the table. Together they would open more than the 1,024 files that
    /// an ordinary user's process may have.
    static FULL_TABLE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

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
        connections.signed_in(caller.local_addr().unwrap());
        let closed = first.read_u8().await.unwrap_err();
        assert_eq!(closed.kind(), io::ErrorKind::TimedOut);
        let waited = tokio::time::timeout(AUTHENTICATE_WITHIN * 3, second.read_u8()).await;
        assert!(waited.is_err(), "a connection was closed after its client had signed in: {waited:?}");
        drop(silent);
    }

    /// A connection counts as unauthenticated until its client has proved its identity, for example
    /// in a gRPC call.
    #[tokio::test]
    async fn oldest_and_newest_unauthenticated_connections_stay_when_there_are_too_many() {
        const HALF: usize = MAX_UNAUTHENTICATED_CONNECTIONS / 2;
        let _alone = FULL_TABLE.lock().await;
        let (listener, address) = listener().await;
        let connections = Connections::default();
        let mut guests = Vec::new();
        for _ in 0..2 * MAX_UNAUTHENTICATED_CONNECTIONS {
            let _outside = TcpStream::connect(address).await.unwrap();
            guests.push(connections.next(&listener).await);
        }
        let closed = (0..guests.len()).filter(|&nth| guests[nth].connection.closed.load(Ordering::Acquire));
        assert!(closed.eq(HALF..guests.len() - HALF));
        assert_eq!(guests[HALF].read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        assert_eq!(connections.open().strangers.len(), MAX_UNAUTHENTICATED_CONNECTIONS);
    }

    #[tokio::test]
    async fn new_connection_waits_while_the_others_authenticate() {
        let _alone = FULL_TABLE.lock().await;
        let ((listener, address), connections, mut guests) =
            (listener().await, Connections::default(), Vec::new());
        for _ in 0..MAX_UNAUTHENTICATED_CONNECTIONS {
            let _outside = TcpStream::connect(address).await.unwrap();
            guests.push(connections.next(&listener).await);
        }
        tokio::time::pause();
        connections.open().progress_at = Some(Instant::now());
        let mut room = std::pin::pin!(connections.wait_for_room());
        assert!(futures::poll!(&mut room).is_pending());
        connections.signed_in(guests[7].connection.address);
        assert!(futures::poll!(&mut room).is_ready());
    }

    // Invariant: ACCESS-7
    #[tokio::test]
    async fn connection_flood_from_one_machine_does_not_disconnect_other_machines() {
        let _alone = FULL_TABLE.lock().await;
        let (listener, address) = listener().await;
        let connections = Connections::default();
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        let _agent = socket.connect(address).await.unwrap();
        let of_agent = connections.next(&listener).await;
        let mut flood = Vec::new();
        for _ in 0..MAX_UNAUTHENTICATED_CONNECTIONS + 10 {
            let _outside = TcpStream::connect(address).await.unwrap();
            flood.push(connections.next(&listener).await);
        }
        let is_closed = |guest: &ClientStream| guest.connection.closed.load(Ordering::Acquire);
        assert!(!is_closed(&of_agent));
        assert_eq!(flood.iter().filter(|guest| is_closed(guest)).count(), 11);
    }
}
