//! Container logs over WebSocket, as browsers request them: chunks are sent as binary or base64 messages.
//!
//! Source of the protocol: k8s.io/apimachinery/pkg/util/httpstream/wsstream.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::SinkExt;
use http::{Request, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::tungstenite::protocol::Message;

use super::Upgraded;
use crate::serve::budget::{CHUNK, Share};
use crate::serve::upgrade::{self, Protocol};
use crate::serve::{Body, HttpResponse, messages, metered, text};

/// Supported subprotocols. The empty one is for clients that offer none.
const WEBSOCKET: [&str; 3] = ["binary.k8s.io", BASE64, ""];
const BASE64: &str = "base64.binary.k8s.io";

/// Streams the response body as WebSocket messages if the request asks for an upgrade; otherwise returns the response
/// unchanged. Either holds `share` until it ends.
pub(crate) fn upgrade_if_requested(
    response: HttpResponse,
    mut request: Request<Incoming>,
    share: Share,
) -> HttpResponse {
    let requested = request.headers().get(header::UPGRADE);
    let is_websocket = requested.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket"));
    if !is_websocket || response.status() != StatusCode::OK {
        let hold = move |error| {
            let _share = &share;
            error
        };
        return response.map(|body| body.map_err(hold).boxed());
    }
    let protocol = match upgrade::negotiate(request.headers(), &WEBSOCKET, &[]) {
        Ok(protocol) => protocol,
        Err(why) => return text(StatusCode::BAD_REQUEST, why),
    };
    let (switching, upgraded) = upgrade::accept(&mut request, protocol);
    tokio::spawn(async move {
        if let Ok(connection) = upgraded.await {
            send(TokioIo::new(connection), response.into_body(), protocol == Protocol::WebSocket(BASE64), share).await;
        }
    });
    switching
}

async fn send<S: Upgraded>(connection: S, mut body: Body, as_text: bool, share: Share) {
    let (mut sink, mut stream) = metered::accept(connection, share).await;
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
            for chunk in bytes.chunks(CHUNK) {
                if sink.send(message(bytes.slice_ref(chunk))).await.is_err() {
                    return;
                }
            }
        }
        messages::close(&mut sink).await;
    };
    messages::serve(reading, writing).await;
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;

    #[tokio::test]
    async fn log_is_sent_as_messages_followed_by_a_close_frame() {
        for (as_text, expected) in
            [(false, Message::Binary(Bytes::from_static(b"alive\n"))), (true, Message::text("YWxpdmUK"))]
        {
            let (near, far) = tokio::io::duplex(1024);
            let sending = tokio::spawn(send(
                near,
                text(StatusCode::OK, "alive\n").into_body(),
                as_text,
                crate::serve::budget::session_with_spare(0),
            ));
            let client = WebSocketStream::from_raw_socket(far, Role::Client, None).await;
            let received: Vec<_> = client.filter_map(|message| std::future::ready(message.ok())).collect().await;
            let [first, message, Message::Close(Some(_))] = &received[..] else { panic!("{received:?}") };
            assert_eq!((first.is_empty(), message), (true, &expected));
            sending.await.expect("it ended");
        }
    }
}
