//! Container logs over WebSocket, as browsers request them: chunks are sent as binary or base64 messages.
//!
//! Source of the protocol: k8s.io/apimachinery/pkg/util/httpstream/wsstream.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use http::{Request, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{Message, Role};

use crate::serve::upgrade::{self, Protocol};
use crate::serve::{Answer, Body, messages, text};

/// Supported subprotocols. The empty one is for clients that offer none.
const WEBSOCKET: [&str; 3] = ["binary.k8s.io", BASE64, ""];
const BASE64: &str = "base64.binary.k8s.io";

/// Streams the response body as WebSocket messages if the request asks for an upgrade; otherwise returns the response
/// unchanged.
pub(crate) fn carried(answer: Answer, mut request: Request<Incoming>) -> Answer {
    let asked = request.headers().get(header::UPGRADE);
    let is_websocket = asked.is_some_and(|asked| asked.as_bytes().eq_ignore_ascii_case(b"websocket"));
    if !is_websocket || answer.status() != StatusCode::OK {
        return answer;
    }
    let protocol = match upgrade::choose(request.headers(), &WEBSOCKET, &[]) {
        Ok(protocol) => protocol,
        Err(why) => return text(StatusCode::BAD_REQUEST, why),
    };
    let (granted, upgraded) = upgrade::accept(&mut request, protocol);
    tokio::spawn(async move {
        if let Ok(connection) = upgraded.await {
            send(TokioIo::new(connection), answer.into_body(), protocol == Protocol::WebSocket(BASE64)).await;
        }
    });
    granted
}

async fn send<S>(connection: S, mut body: Body, as_text: bool)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let socket = WebSocketStream::from_raw_socket(connection, Role::Server, None).await;
    let (mut sink, mut stream) = socket.split();
    // Client messages are ignored; read only to detect the close.
    let reading = async { while messages::next(&mut stream).await.is_some() {} };
    let message = |bytes: Bytes| if as_text { Message::text(STANDARD.encode(bytes)) } else { Message::Binary(bytes) };
    let writing = async {
        // Send an empty message first, so that the client knows the stream is established before there is any log
        // output.
        if sink.send(message(Bytes::new())).await.is_err() {
            return;
        }
        while let Some(Ok(frame)) = body.frame().await {
            let Ok(bytes) = frame.into_data() else { continue };
            if sink.send(message(bytes)).await.is_err() {
                return;
            }
        }
        messages::goodbye(&mut sink).await;
    };
    messages::serve(reading, writing).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_log_comes_in_messages_and_ends_with_a_goodbye() {
        for (as_text, expected) in
            [(false, Message::Binary(Bytes::from_static(b"alive\n"))), (true, Message::text("YWxpdmUK"))]
        {
            let (near, far) = tokio::io::duplex(1024);
            let sending = tokio::spawn(send(near, text(StatusCode::OK, "alive\n").into_body(), as_text));
            let client = WebSocketStream::from_raw_socket(far, Role::Client, None).await;
            let said: Vec<_> = client.filter_map(|message| std::future::ready(message.ok())).collect().await;
            let [first, message, Message::Close(Some(_))] = &said[..] else { panic!("{said:?}") };
            assert_eq!((first.is_empty(), message), (true, &expected));
            sending.await.expect("it ended");
        }
    }
}
