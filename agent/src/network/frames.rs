//! The format of messages on the socket between the agent's root process and its network process.
//! Each message starts with a four-byte length, followed by the protobuf data. An empty message is
//! a heartbeat.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use liftlock_proto::limits::MAX_AGENT_MESSAGE;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The size limit for a message between the agent's two processes, in bytes. The largest message to
/// or from the coordinator fits within this limit.
const MAX_MESSAGE_BYTES: usize = MAX_AGENT_MESSAGE + (1 << 20);

/// Each of the agent's two processes sends an empty heartbeat message if it has sent nothing for
/// this long.
const HEARTBEAT: Duration = Duration::from_secs(5);

/// If one process of the agent receives nothing for this long, it assumes that the other process
/// hangs. Without this limit, the network process would stay connected to the coordinator while the
/// root process hangs.
const SILENCE: Duration = Duration::from_secs(15);

/// Sends `messages` to the agent's other process. Returns when the stream of messages ends or the
/// other process closes the socket.
pub(super) async fn send<M: Message>(mut socket: impl AsyncWrite + Unpin, messages: impl Stream<Item = M>) {
    let mut messages = pin!(messages);
    loop {
        let bytes = match timeout(HEARTBEAT, messages.next()).await {
            Ok(Some(message)) => message.encode_to_vec(),
            Ok(None) => return,
            Err(_) => Vec::new(),
        };
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes();
        if socket.write_all(&[&length, bytes.as_slice()].concat()).await.is_err() {
            return;
        }
    }
}

/// Returns the stream of messages from the agent's other process. The stream ends if that process
/// closes the socket, hangs, or sends an invalid message.
pub(super) fn receive<M: Message + Default + 'static>(
    socket: impl AsyncRead + Unpin + Send + 'static,
) -> BoxStream<'static, M> {
    let messages = futures::stream::unfold(socket, async |mut socket| match next(&mut socket).await {
        Ok(message) => Some((message, socket)),
        Err(error) => {
            tracing::debug!(%error, "the connection between the agent's two processes has ended");
            None
        }
    });
    messages.fuse().boxed()
}

async fn next<M: Message + Default>(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<M> {
    loop {
        let length = usize::try_from(timeout(SILENCE, socket.read_u32()).await??).unwrap_or(usize::MAX);
        if length > MAX_MESSAGE_BYTES {
            return Err(io::Error::other(format!(
                "the agent's other process sent a message of {length} bytes, which is too large"
            )));
        }
        if length > 0 {
            let mut bytes = vec![0; length];
            timeout(SILENCE, socket.read_exact(&mut bytes)).await??;
            return Ok(M::decode(bytes.as_slice())?);
        }
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1::GrpcStatus;
    use tokio::io::duplex;

    use super::*;

    fn message() -> GrpcStatus {
        GrpcStatus { code: 1, message: "hello".to_owned() }
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_keep_an_idle_connection_between_the_agent_processes_open() {
        let (near, far) = duplex(64);
        let late = futures::stream::once(tokio::time::sleep(SILENCE * 10)).map(|()| message());
        let (received, ()) = tokio::join!(receive::<GrpcStatus>(far).collect::<Vec<_>>(), send(near, late));
        assert_eq!(received, [message()]);

        let (_hanging, far) = duplex(64);
        assert_eq!(receive::<GrpcStatus>(far).next().await, None);
    }

    #[tokio::test]
    async fn oversized_or_invalid_message_ends_the_connection() {
        for bytes in [&[0xff; 4][..], &[0, 0, 0, 1, 0xff]] {
            let (mut near, far) = duplex(64);
            near.write_all(bytes).await.unwrap();
            let first = timeout(SILENCE / 2, receive::<GrpcStatus>(far).next()).await;
            assert_eq!(first, Ok(None));
        }
    }
}
