//! Runs a hook's command as another user, so that the command cannot read the key of the
//! coordinator's CA.
//!
//! The coordinator is not allowed to switch users itself. Instead it connects to a socket, and
//! systemd then starts `liftlock run-hook` as the user `liftlock-hook`. The coordinator sends one
//! line of JSON, and receives the result as one line.

use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

/// The maximum length of a line of JSON on the socket, in bytes.
const LONGEST: u64 = 1 << 20;

/// Asks the service at `socket` to run a hook's command, and waits until the command has ended. The
/// error is a text for operators.
pub(super) async fn call(socket: &Path, invocation: &impl Serialize) -> Result<(), String> {
    let exchange = async {
        let mut stream = UnixStream::connect(socket).await?;
        send(&mut stream, invocation).await?;
        receive(&mut stream).await
    };
    exchange.await.unwrap_or_else(|error: io::Error| {
        Err(format!(
            "cannot start the hook through the socket {}. Cause: {error}. Hint: See `systemctl status \
             liftlock-hook.socket`",
            socket.display()
        ))
    })
}

/// The connection that systemd passes as standard input.
pub(super) fn of_standard_input() -> io::Result<UnixStream> {
    let stream = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    stream.peer_addr()?;
    stream.set_nonblocking(true)?;
    stream.try_into()
}

/// Handles one request from [`call`]: calls the closure `run`, and sends back its result. If the
/// client closes the connection, `run` is cancelled.
pub(super) async fn serve<T: DeserializeOwned, E: ToString>(
    mut stream: UnixStream,
    run: impl AsyncFnOnce(&T) -> Result<(), E>,
) -> io::Result<()> {
    let invocation = receive(&mut stream).await?;
    let ended = tokio::select! {
        ended = run(&invocation) => Some(ended.map_err(|error| error.to_string())),
        _ = stream.read_u8() => None,
    };
    match ended {
        Some(ended) => send(&mut stream, &ended).await,
        None => Ok(()),
    }
}

async fn send(stream: &mut UnixStream, value: &impl Serialize) -> io::Result<()> {
    stream.write_all((serde_json::to_string(value)? + "\n").as_bytes()).await
}

async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut line = String::new();
    BufReader::new(stream.take(LONGEST)).read_line(&mut line).await?;
    serde_json::from_str(&line)
        .map_err(|_| io::Error::other("the process that runs hooks ended without reporting a result"))
}
