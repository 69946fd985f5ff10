//! `liftlock-agent detour`: passes connections to other control planes. It only copies encrypted
//! bytes, and has neither privileges nor keys.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::pin;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::half_open;

/// How long a server may take to accept a connection. This allows for one lost packet.
const CONNECT: Duration = Duration::from_secs(2);

/// After this silence, the kernel checks whether the other end of a connection still exists.
const SILENCE: Duration = Duration::from_secs(30);

/// Runs until the detour is closed and, without `cut`, until its last connection has ended.
/// Standard input must be the listening socket, and standard output the lifeline to the agent.
pub async fn run(servers: Vec<SocketAddr>, cut: bool) -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let listener = std::net::TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let lifeline = std::os::unix::net::UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    listener.local_addr().map_err(|_| io::Error::other("only the agent can start this process"))?;
    listener.set_nonblocking(true)?;
    lifeline.set_nonblocking(true)?;
    // All API servers have the same port. The detour around etcd serves only this machine.
    let watched = servers.first().copied().filter(|_| !cut);
    let stuck = async {
        match watched {
            Some(server) => half_open::is_stuck(server).await,
            None => std::future::pending().await,
        }
    };
    serve(listener.try_into()?, lifeline.try_into()?, servers, cut, stuck).await
}

/// Stops listening as soon as it cannot help, because this node's own server may still answer.
///
/// `stuck` ends if another machine cannot connect. Unless one has connected before, the process then
/// leaves a second byte in the lifeline.
async fn serve(
    listener: TcpListener,
    mut lifeline: UnixStream,
    mut servers: Vec<SocketAddr>,
    cut: bool,
    stuck: impl Future<Output = ()>,
) -> io::Result<()> {
    let (mut connections, mut stuck, mut serves_others) = (JoinSet::new(), pin!(stuck), false);
    lifeline.write_u8(1).await?;
    let ended = loop {
        tokio::select! {
            biased;
            Some(passed) = connections.join_next() => {
                if let Ok(Err(error)) = passed {
                    break Err(error);
                }
            }
            accepted = listener.accept() => match accepted {
                Ok((client, from)) => {
                    serves_others = serves_others || is_another_machine(from);
                    connections.spawn(pass_on(client, servers.clone()));
                    let next = servers.len().min(1);
                    servers.rotate_left(next);
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => break Err(error),
            },
            _ = lifeline.read_u8() => break Ok(()),
            () = &mut stuck, if !serves_others => {
                break lifeline.write_u8(1).await.and(Err(io::Error::other("other machines cannot connect")));
            }
        }
    };
    // Dropping the sockets would not close them, because they are also the standard streams.
    SockRef::from(&listener).shutdown(std::net::Shutdown::Both)?;
    lifeline.shutdown().await?;
    if cut {
        connections.abort_all();
    }
    while connections.join_next().await.is_some() {}
    ended
}

/// Asks the routing table, and sends nothing. The way to an own address starts at that address.
fn is_another_machine(client: SocketAddr) -> bool {
    let source = Socket::new(Domain::for_address(client), Type::DGRAM, None).and_then(|socket| {
        socket.connect(&client.into())?;
        socket.local_addr()
    });
    source.ok().and_then(|source| source.as_socket()).is_some_and(|source| source.ip() != client.ip())
}

/// Connects the client to the first server that accepts. Fails only if none does.
async fn pass_on(client: TcpStream, servers: Vec<SocketAddr>) -> io::Result<()> {
    for server in servers {
        if let Ok(Ok(server)) = timeout(CONNECT, TcpStream::connect(server)).await {
            // Many clients end with a reset, such as the health checks of load balancers.
            let _ = copy(client, server).await;
            return Ok(());
        }
    }
    Err(io::Error::other("no other control plane accepts connections"))
}

async fn copy(mut client: TcpStream, mut server: TcpStream) -> io::Result<()> {
    for side in [&client, &server] {
        side.set_nodelay(true)?;
        SockRef::from(side).set_tcp_keepalive(&TcpKeepalive::new().with_time(SILENCE))?;
    }
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;
    use tokio::task::JoinHandle;

    use super::*;

    /// A port that refuses connections until the socket listens.
    fn port() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap();
        (socket, address)
    }

    async fn detour(
        servers: Vec<SocketAddr>,
        cut: bool,
    ) -> (SocketAddr, UnixStream, JoinHandle<io::Result<()>>) {
        watched_detour(servers, cut, std::future::pending()).await
    }

    async fn watched_detour(
        servers: Vec<SocketAddr>,
        cut: bool,
        stuck: impl Future<Output = ()> + Send + 'static,
    ) -> (SocketAddr, UnixStream, JoinHandle<io::Result<()>>) {
        let ((socket, address), (mut lifeline, theirs)) = (port(), UnixStream::pair().unwrap());
        let process = tokio::spawn(serve(socket.listen(8).unwrap(), theirs, servers, cut, stuck));
        lifeline.read_u8().await.unwrap();
        (address, lifeline, process)
    }

    // Invariant: API-2
    #[tokio::test]
    async fn end_of_the_agent_closes_the_listener_but_cuts_no_connection() {
        let ((_dead, dead), (server, alive)) = (port(), port());
        let server = server.listen(8).unwrap();
        let (address, mut lifeline, process) = detour(vec![dead, alive], false).await;
        let mut client = TcpStream::connect(address).await.unwrap();
        let (mut accepted, _) = server.accept().await.unwrap();
        lifeline.shutdown().await.unwrap();
        lifeline.read_u8().await.unwrap_err();
        TcpStream::connect(address).await.unwrap_err();
        client.write_u8(7).await.unwrap();
        accepted.write_u8(8).await.unwrap();
        assert_eq!((accepted.read_u8().await.unwrap(), client.read_u8().await.unwrap()), (7, 8));
        drop((client, accepted));
        process.await.unwrap().unwrap();
    }

    // Invariant: API-4
    #[tokio::test]
    async fn end_of_the_agent_cuts_the_connections_to_other_etcd_members() {
        let (server, alive) = port();
        let server = server.listen(8).unwrap();
        let (address, mut lifeline, process) = detour(vec![alive], true).await;
        let mut client = TcpStream::connect(address).await.unwrap();
        let _accepted = server.accept().await.unwrap();
        lifeline.shutdown().await.unwrap();
        client.read_u8().await.unwrap_err();
        process.await.unwrap().unwrap();
    }

    // Invariant: API-2
    #[tokio::test]
    async fn stuck_handshake_closes_only_a_detour_that_has_served_no_other_machine() {
        for (from, closes) in [([127, 0, 0, 1], true), ([127, 0, 0, 2], false)] {
            let ((server, alive), (get_stuck, stuck)) = (port(), tokio::sync::oneshot::channel());
            let server = server.listen(8).unwrap();
            let (address, mut lifeline, process) =
                watched_detour(vec![alive], false, async { stuck.await.unwrap() }).await;
            let client = TcpSocket::new_v4().unwrap();
            client.bind((from, 0).into()).unwrap();
            drop((client.connect(address).await.unwrap(), server.accept().await.unwrap()));
            get_stuck.send(()).unwrap();
            if closes {
                assert_eq!(lifeline.read_u8().await.unwrap(), 1);
            } else {
                drop((TcpStream::connect(address).await.unwrap(), server.accept().await.unwrap()));
                lifeline.shutdown().await.unwrap();
            }
            assert_eq!(process.await.unwrap().is_err(), closes);
        }
    }

    // Invariant: API-2
    #[tokio::test]
    async fn detour_closes_when_it_leads_nowhere() {
        let (_dead, dead) = port();
        let (address, mut lifeline, process) = detour(vec![dead], false).await;
        let _client = TcpStream::connect(address).await.unwrap();
        lifeline.read_u8().await.unwrap_err();
        process.await.unwrap().unwrap_err();
    }
}
