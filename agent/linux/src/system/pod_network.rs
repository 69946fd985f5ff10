//! Sends a request from the network namespace of a pod, so that the pod needs no program of its own.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use liftlock_agent_host::probe::Request;
use nix::sched::{CloneFlags, setns};
use tokio::sync::oneshot;

/// The header of a DNS query: an ID, the wish for recursion, and one question (RFC 1035, 4.1.1).
const QUERY: [u8; 12] = [0x4c, 0x4c, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];

/// Sends the request as the process `pid` would. Ends within `limit`.
pub(crate) async fn send(pid: u64, request: Request, limit: Duration) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
    let (done, result) = oneshot::channel();
    // A thread of tokio's pool would stay in the namespace, and do other work there.
    std::thread::Builder::new().spawn(move || {
        let entered = setns(namespace, CloneFlags::CLONE_NEWNET).map_err(io::Error::from);
        drop(done.send(entered.and_then(|()| send_here(&request, limit))));
    })?;
    result.await.map_err(io::Error::other)?
}

fn send_here(request: &Request, limit: Duration) -> io::Result<()> {
    let sent = match request {
        Request::Connect(address) => TcpStream::connect_timeout(address, limit).map(drop),
        Request::LookUp(server, name) => look_up(*server, name, limit),
    };
    sent.map_err(|error| match error.kind() {
        ErrorKind::TimedOut | ErrorKind::WouldBlock => io::Error::other("no answer"),
        _ => error,
    })
}

/// The name may lack an IPv4 address. The server then answers without an error too.
fn look_up(server: SocketAddr, name: &str, limit: Duration) -> io::Result<()> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(limit))?;
    let mut query = QUERY.to_vec();
    for label in name.split('.').filter(|label| !label.is_empty()) {
        query.push(u8::try_from(label.len()).map_err(io::Error::other)?);
        query.extend(label.bytes());
    }
    // The end of the name, the type A, and the class IN.
    query.extend([0, 0, 1, 0, 1]);
    socket.send(&query)?;
    let mut header = [0; 4];
    let length = socket.recv(&mut header)?;
    let [.., status] = header;
    match status & 0xf {
        _ if length < header.len() => Err(io::Error::other("the answer is no DNS message")),
        0 => Ok(()),
        code => Err(io::Error::other(format!("the answer has the error code {code}"))),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(30);

    #[test]
    fn connection_needs_a_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        send_here(&Request::Connect(listener.local_addr().unwrap()), LIMIT).unwrap();
        let closed = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        closed.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let request = Request::Connect(closed.local_addr().unwrap().as_socket().unwrap());
        assert_eq!(send_here(&request, LIMIT).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    }

    #[test]
    fn lookup_needs_an_answer_without_an_error() {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let request = Request::LookUp(server.local_addr().unwrap(), "a.bc.".to_owned());
        let answered = |status: u8| {
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    let mut query = [0; 64];
                    let (length, client) = server.recv_from(&mut query).unwrap();
                    assert_eq!(&query[12..length], b"\x01a\x02bc\0\0\x01\0\x01");
                    query[3] = status;
                    server.send_to(&query[..length], client).unwrap();
                });
                send_here(&request, LIMIT).map_err(|error| error.to_string())
            })
        };
        assert_eq!(answered(0x80), Ok(()));
        assert_eq!(answered(0x82).unwrap_err(), "the answer has the error code 2");
        assert_eq!(send_here(&request, Duration::from_millis(10)).unwrap_err().to_string(), "no answer");
    }
}
