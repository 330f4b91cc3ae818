//! WebSocket connections whose buffers are charged to the budget.
//!
//! A message is buffered whole, and some clients send a file as one message, so a small fixed limit would not do.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{SplitSink, SplitStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::protocol::{Message, Role, WebSocketConfig};

use super::budget::{CHUNK, Exhausted, Share};

/// A message can exist as frames, reassembled and decoded.
const COPIES: usize = 3;
/// Messages up to this size are covered by the session's share.
const FREE_BYTES: usize = 2 * CHUNK;
/// The header and the mask of a client's control frame.
const CONTROL_HEADER_BYTES: usize = 6;

/// The sending half. Its messages must carry at most [`CHUNK`] bytes of payload.
pub(super) type Sink<S> = SplitSink<WebSocketStream<Metered<S>>, Message>;

/// The receiving half.
pub(super) struct Source<S> {
    messages: SplitStream<WebSocketStream<Metered<S>>>,
    buffered: Arc<AtomicUsize>,
}

pub(super) struct Metered<S> {
    connection: S,
    /// Bytes read since the last complete message.
    buffered: Arc<AtomicUsize>,
    /// The highest value of `buffered`. The buffer keeps its capacity.
    peak: usize,
    share: Share,
}

/// Serves WebSocket on an upgraded connection.
pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(connection: S, share: Share) -> (Sink<S>, Source<S>) {
    let buffered = Arc::default();
    let metered = Metered { connection, buffered: Arc::clone(&buffered), peak: FREE_BYTES, share };
    // Pongs accumulate in the write buffer if the client does not read.
    let config =
        WebSocketConfig::default().read_buffer_size(CHUNK).write_buffer_size(0).max_write_buffer_size(4 * CHUNK);
    let (sink, messages) = WebSocketStream::from_raw_socket(metered, Role::Server, Some(config)).await.split();
    (sink, Source { messages, buffered })
}

impl<S: AsyncRead + AsyncWrite + Unpin> Source<S> {
    /// Returns the next text or binary message; `None` once the client has disconnected or exceeded the budget.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        loop {
            match self.messages.next().await? {
                Ok(Message::Ping(payload) | Message::Pong(payload)) => {
                    let buffered = self.buffered.load(Ordering::Relaxed);
                    self.buffered
                        .store(buffered.saturating_sub(CONTROL_HEADER_BYTES + payload.len()), Ordering::Relaxed);
                }
                Err(Error::Io(error)) if error.kind() == io::ErrorKind::OutOfMemory => {
                    tracing::warn!(%error, "closing a WebSocket whose message is too large");
                    return None;
                }
                Ok(Message::Close(_)) | Err(_) => return None,
                Ok(message) => {
                    self.buffered.store(0, Ordering::Relaxed);
                    return Some(message.into_data());
                }
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.connection).poll_read(cx, buffer))?;
        let count = buffer.filled().len() - before;
        let growth = (self.buffered.fetch_add(count, Ordering::Relaxed) + count).saturating_sub(self.peak);
        if growth > 0 {
            self.share.grow(COPIES * growth).map_err(|Exhausted| io::Error::from(io::ErrorKind::OutOfMemory))?;
            self.peak += growth;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::SinkExt;

    use super::*;

    #[tokio::test]
    async fn only_a_message_beyond_the_budget_ends_the_connection() {
        let (near, far) = tokio::io::duplex(CHUNK);
        let (_sink, mut source) = accept(near, crate::serve::budget::session_with_spare(COPIES << 20)).await;
        tokio::spawn(async move {
            let mut client = WebSocketStream::from_raw_socket(far, Role::Client, None).await;
            for mebibytes in [1, 1, 1, 2] {
                let _ = client.send(Message::binary(vec![0; mebibytes << 20])).await;
            }
        });
        for expected in [Some(1), Some(1), Some(1), None] {
            assert_eq!(source.next().await.map(|message| message.len() >> 20), expected);
        }
    }
}
