//! A TCP relay that can hold data back, as a broken network does.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

/// Data that is about to pass the relay.
pub(crate) struct Passing<'a> {
    /// The first bytes of the connection.
    pub(crate) opening: &'a str,
    /// Whether the data comes from the server.
    pub(crate) is_answer: bool,
    pub(crate) bytes: usize,
}

/// Passes each connection on to the first of `servers` that accepts it, until the process ends. Data
/// waits as long as `is_held` is true for it.
pub(crate) fn relay(
    listener: TcpListener,
    servers: Vec<SocketAddr>,
    is_held: impl Fn(&Passing<'_>) -> bool + Clone + Send + 'static,
) {
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(servers.as_slice()) else { continue };
            let opening = Arc::new(OnceLock::new());
            for (from, to, is_answer) in [(&client, &server, false), (&server, &client, true)] {
                let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                let (opening, is_held) = (Arc::clone(&opening), is_held.clone());
                _ = to.set_nodelay(true);
                thread::spawn(move || {
                    let mut buffer = vec![0; 1 << 16];
                    while let Ok(bytes @ 1..) = from.read(&mut buffer) {
                        let data = &buffer[..bytes];
                        let opening = opening.get_or_init(|| String::from_utf8_lossy(data).into_owned());
                        while is_held(&Passing { opening, is_answer, bytes }) {
                            thread::sleep(Duration::from_millis(50));
                        }
                        if to.write_all(data).is_err() {
                            break;
                        }
                    }
                    _ = to.shutdown(Shutdown::Write);
                });
            }
        }
    });
}
