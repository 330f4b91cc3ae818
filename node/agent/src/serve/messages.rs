//! Channel-multiplexed WebSocket messages, shared by remote commands and port-forward. The first byte is the channel
//! number.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::SinkExt;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Message};

use super::Upgraded;
use super::budget::CHUNK;
use super::metered::{Sink, Source};

/// Time to wait for the client's response to a close frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the channel and payload of the client's next message, or `None` once it has disconnected.
pub(super) async fn next<S: Upgraded>(stream: &mut Source<S>) -> Option<(u8, Bytes)> {
    while let Some(bytes) = stream.next().await {
        if let Some(&channel) = bytes.first() {
            return Some((channel, bytes.slice(1..)));
        }
    }
    None
}

/// Queues copies of a payload's chunks, so that the queue holds no message alive. Returns whether it is still open.
pub(super) async fn enqueue(queue: &mpsc::Sender<Bytes>, payload: &[u8]) -> bool {
    for chunk in payload.chunks(CHUNK) {
        let Ok(permit) = queue.reserve().await else { return false };
        permit.send(Bytes::copy_from_slice(chunk));
    }
    true
}

/// Builds a message for the given channel.
pub(super) fn message(channel: u8, payload: &[u8]) -> Message {
    let mut bytes = BytesMut::with_capacity(payload.len() + 1);
    bytes.put_u8(channel);
    bytes.put_slice(payload);
    Message::Binary(bytes.freeze())
}

/// Closes the WebSocket with code 1000 (normal closure), whatever the command's result.
pub(super) async fn close<S: Upgraded>(sink: &mut Sink<S>) {
    let frame = CloseFrame { code: CloseCode::Normal, reason: "".into() };
    // Ignore errors: the client may have disconnected already.
    let _ = sink.send(Message::Close(Some(frame))).await;
    let _ = sink.close().await;
}

/// Runs until `reading` ends, or until `writing` has sent a close frame and the client has responded. Closing earlier
/// could discard data that the client has not read.
pub(super) async fn serve(reading: impl Future<Output = ()>, writing: impl Future<Output = ()>) {
    tokio::pin!(reading);
    tokio::select! {
        () = writing => drop(tokio::time::timeout(CLOSE_TIMEOUT, reading).await),
        () = &mut reading => {}
    }
}
