//! Remote command streams over WebSocket (`channel.k8s.io` and its versions 4 and 5), and byte stream tunnels.
//!
//! The first byte of a message is its channel; in v5 the message `[255, channel]` closes a channel. Before v4 there is
//! no final status: the client gets an error message on failure and nothing on success. In the text-only subprotocols
//! the channel is an ASCII digit and the payload is base64. Source of the protocol: KEP-4006.

use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::SinkExt;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Message};

use super::Upgraded;
use crate::serve::budget::{CHUNK, Share};
use crate::serve::messages::{self, message};
use crate::serve::metered::{self, Sink, Source};
use crate::serve::streams::{Channel, Remote, StreamOptions};

/// Supported subprotocols in order of preference. A client that offers none gets the original, unversioned protocol.
pub(crate) const SUBPROTOCOLS: [&str; 6] = [
    "v5.channel.k8s.io",
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
    "channel.k8s.io",
    "base64.channel.k8s.io",
    "",
];
/// v5 close signal: the message's second byte is the channel that the client closes.
const CLOSE: u8 = 255;

/// Serves one client's streams. The task ends when the returned `output` is dropped or the client disconnects.
pub(crate) async fn remote<S: Upgraded>(
    connection: S,
    subprotocol: &'static str,
    options: StreamOptions,
    share: Share,
) -> (Remote, JoinHandle<()>) {
    let (sink, stream) = metered::accept(connection, share).await;
    let (stdin, stdin_end) = mpsc::channel(2);
    let (resize, resize_end) = mpsc::channel(1);
    let (output, queue) = mpsc::channel(4);
    let task = tokio::spawn(async move {
        let inputs = Inputs {
            stdin: options.stdin.then_some(stdin),
            resize: Some(resize),
            supports_close: subprotocol.starts_with("v5"),
            is_text: is_text(subprotocol),
        };
        messages::serve(read(stream, inputs), write(sink, queue, (options, subprotocol))).await;
    });
    (Remote { stdin: stdin_end, resize: resize_end, output }, task)
}

struct Inputs {
    stdin: Option<mpsc::Sender<Bytes>>,
    resize: Option<mpsc::Sender<Bytes>>,
    supports_close: bool,
    is_text: bool,
}

fn is_text(subprotocol: &str) -> bool {
    subprotocol.contains("base64")
}

/// Decodes a base64 client message.
fn from_text((digit, payload): (u8, Bytes)) -> Option<(u8, Bytes)> {
    Some((digit.checked_sub(b'0')?, STANDARD.decode(payload).ok()?.into()))
}

/// Encodes a message to the client as base64.
fn text_message(channel: u8, payload: &[u8]) -> Message {
    Message::text(format!("{channel}{}", STANDARD.encode(payload)))
}

/// Dispatches client messages to their channels until the client disconnects.
async fn read<S: Upgraded>(mut stream: Source<S>, mut inputs: Inputs) {
    while let Some(message) = messages::next(&mut stream).await {
        let message = if inputs.is_text { from_text(message) } else { Some(message) };
        let Some((channel, payload)) = message else { continue };
        match channel {
            CLOSE if inputs.supports_close && payload.first() == Some(&Channel::Stdin.number()) => inputs.stdin = None,
            0 => {
                if let Some(stdin) = &inputs.stdin
                    && !messages::enqueue(stdin, &payload).await
                {
                    inputs.stdin = None;
                }
            }
            4 => {
                if let Some(resize) = &inputs.resize {
                    messages::enqueue(resize, &payload).await;
                }
            }
            _ => {}
        }
    }
}

/// Sends session output, then closes the WebSocket with code 1000.
async fn write<S: Upgraded>(
    mut sink: Sink<S>,
    mut queue: mpsc::Receiver<(Channel, Bytes)>,
    (options, subprotocol): (StreamOptions, &str),
) {
    let message: fn(u8, &[u8]) -> Message = if is_text(subprotocol) { text_message } else { message };
    // Clients wait for a first message before they consider the connection established.
    let first = if options.stdout { Channel::Stdout } else { Channel::Error };
    if sink.send(message(first.number(), &[])).await.is_err() {
        return;
    }
    while let Some((channel, mut bytes)) = queue.recv().await {
        if channel == Channel::Error && !subprotocol.starts_with('v') {
            let Some(why) = failure_message(&bytes) else { continue };
            bytes = why;
        }
        if sink.send(message(channel.number(), &bytes)).await.is_err() {
            return;
        }
    }
    messages::close(&mut sink).await;
}

/// Extracts the error message from a status.
fn failure_message(status: &[u8]) -> Option<Bytes> {
    let status: Value = serde_json::from_slice(status).ok()?;
    status["message"].as_str().map(|why| Bytes::copy_from_slice(why.as_bytes()))
}

/// Unwraps a byte stream that is carried in binary messages (SPDY through a WebSocket tunnel).
pub(crate) async fn tunnel<S: Upgraded>(connection: S, share: Share) -> DuplexStream {
    let (mut sink, mut stream) = metered::accept(connection, share).await;
    let (near, far) = tokio::io::duplex(64 * 1024);
    let (mut far_reader, mut far_writer) = tokio::io::split(far);
    tokio::spawn(async move {
        let inbound = async {
            while let Some(bytes) = stream.next().await {
                far_writer.write_all(&bytes).await?;
            }
            far_writer.shutdown().await
        };
        let outbound = async {
            let mut buffer = vec![0; CHUNK];
            loop {
                let count = far_reader.read(&mut buffer).await?;
                if count == 0 {
                    let close_frame = CloseFrame { code: CloseCode::Normal, reason: "".into() };
                    let _ = sink.send(Message::Close(Some(close_frame))).await;
                    return io::Result::Ok(());
                }
                if sink.send(Message::Binary(Bytes::copy_from_slice(&buffer[..count]))).await.is_err() {
                    return Ok(());
                }
            }
        };
        let _ = tokio::join!(inbound, outbound);
    });
    near
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;

    async fn received_messages(subprotocol: &'static str, status: &'static str) -> Vec<String> {
        let (near, far) = tokio::io::duplex(1024);
        let options = StreamOptions { stdin: false, stdout: true, stderr: false, tty: false };
        let (remote, serving) = remote(near, subprotocol, options, crate::serve::budget::session_with_spare(0)).await;
        for (channel, text) in [(Channel::Stdout, "hello"), (Channel::Error, status)] {
            remote.output.send((channel, Bytes::from_static(text.as_bytes()))).await.expect("taken");
        }
        drop(remote);
        let client = WebSocketStream::from_raw_socket(far, Role::Client, None).await;
        let text = |message: Message| match message {
            Message::Binary(bytes) => Some(format!("{}{}", bytes[0], String::from_utf8_lossy(&bytes[1..]))),
            Message::Text(text) => Some(text.to_string()),
            _ => None,
        };
        let received = client.filter_map(|message| std::future::ready(message.ok().and_then(text))).collect().await;
        serving.await.expect("it ended");
        received
    }

    #[tokio::test]
    async fn unversioned_subprotocol_sends_no_status() {
        let (fine, failed) = (r#"{"status":"Success"}"#, r#"{"status":"Failure","message":"no"}"#);
        for first in ["channel.k8s.io", ""] {
            assert_eq!(received_messages(first, fine).await, ["1", "1hello"]);
            assert_eq!(received_messages(first, failed).await, ["1", "1hello", "3no"]);
        }
        assert_eq!(received_messages("v4.channel.k8s.io", fine).await, ["1", "1hello", "3{\"status\":\"Success\"}"]);
    }

    #[tokio::test]
    async fn text_subprotocol_uses_base64_in_both_directions() {
        assert_eq!(
            received_messages("base64.channel.k8s.io", r#"{"message":"no"}"#).await,
            ["1", "1aGVsbG8=", "3bm8="]
        );
        let read = |message: &'static [u8]| from_text((message[0], Bytes::from_static(&message[1..])));
        assert_eq!(read(b"0aGVsbG8="), Some((0, Bytes::from_static(b"hello"))));
        assert_eq!([read(b"0h"), read(b"\0aGVsbG8=")], [None, None]);
    }
}
