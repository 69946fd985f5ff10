//! Messages on the socket between the two halves: the length in four bytes, then the protobuf
//! message. An empty message only shows that its sender is alive.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The largest message, in bytes. It has room for the largest message of a session.
const LARGEST: usize = 5 << 20;

/// How long a half sends nothing before it sends an empty message.
const HEARTBEAT: Duration = Duration::from_secs(5);

/// After this time without any message, the other half counts as hanging. Without this limit, the
/// network half would keep the connection of a hanging agent alive.
const SILENCE: Duration = Duration::from_secs(15);

/// Sends these messages, until they end or the other half closes the socket.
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

/// The messages from the other half. They end if it closes the socket, hangs, or sends something
/// invalid.
pub(super) fn receive<M: Message + Default + 'static>(
    socket: impl AsyncRead + Unpin + Send + 'static,
) -> BoxStream<'static, M> {
    let messages = futures::stream::unfold(socket, async |mut socket| match next(&mut socket).await {
        Ok(message) => Some((message, socket)),
        Err(error) => {
            tracing::debug!(%error, "the connection between the two halves of the agent has ended");
            None
        }
    });
    messages.fuse().boxed()
}

async fn next<M: Message + Default>(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<M> {
    loop {
        let length = usize::try_from(timeout(SILENCE, socket.read_u32()).await??).unwrap_or(usize::MAX);
        if length > LARGEST {
            return Err(io::Error::other(format!("a message of {length} bytes is too large")));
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
    async fn idle_half_keeps_its_connection_but_a_hanging_one_loses_it() {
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
