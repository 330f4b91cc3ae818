//! Attaches a client over a WebSocket. Its messages carry the input and the output without multiplexing.

use std::io;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http::{HeaderValue, header};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Message, Role, WebSocketConfig};

use super::streams::{Client, Detacher, Selection};
use crate::error::{Error, Result};
use crate::http::{Request, Response, Version, response};

const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// Returns the response to the handshake, and the client.
pub(super) fn connect(
    request: &mut Request,
    mut selection: Selection,
    detach_keys: Vec<u8>,
) -> Result<(Response, Client)> {
    let accept = request.header("sec-websocket-key").map(|key| derive_accept_key(key.as_bytes()));
    let accept = accept.and_then(|accept| HeaderValue::try_from(accept).ok());
    let accept = accept.ok_or_else(|| Error::bad_request("not a WebSocket handshake: Sec-WebSocket-Key is missing"))?;
    if request.version < Version(1, 42) {
        // These versions have no parameters to select the streams.
        (selection.stdin, selection.stdout, selection.stderr) = (true, true, true);
    }
    let ((output, chunks), (keys, input)) = (response::channel(), mpsc::channel(4));
    tokio::spawn(serve(hyper::upgrade::on(&mut request.inner), chunks, keys, Detacher::new(selection, detach_keys)));
    let mut response = response::upgrade("websocket");
    response.headers_mut().insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    let selection = Selection { tty: true, ..selection };
    Ok((response, Client { selection, output, input: selection.stdin.then_some(input) }))
}

async fn serve(
    upgrade: OnUpgrade,
    mut output: mpsc::Receiver<io::Result<Bytes>>,
    input: mpsc::Sender<Bytes>,
    mut detacher: Detacher,
) {
    let Ok(connection) = upgrade.await else { return };
    let limit = Some(MAX_MESSAGE_BYTES);
    let config = WebSocketConfig::default().max_message_size(limit).max_frame_size(limit);
    let socket = WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config)).await;
    let (mut sink, mut messages) = socket.split();
    let read = async {
        while let Some(Ok(message)) = messages.next().await {
            if message.is_binary() || message.is_text() {
                let (bytes, is_detached) = detacher.filter(message.into_data().into());
                // Input that the process does not take is discarded.
                let _ = input.send(bytes.into()).await;
                if is_detached {
                    return;
                }
            }
        }
    };
    let write = async {
        while let Some(Ok(chunk)) = output.recv().await
            && sink.send(Message::Binary(chunk)).await.is_ok()
        {}
    };
    tokio::select! {
        () = read => {}
        () = write => {}
    }
    drop((input, output));
    let _ = sink.close().await;
}
