//! Port-forward handler. Each connection to a pod port is a pair of SPDY streams.
//!
//! Protocol `portforward.k8s.io`: for each connection the client opens an `error` stream and a `data` stream with the
//! same `requestid` and the target `port` (client-go tools/portforward). Newer clients tunnel SPDY through a WebSocket
//! (KEP-4006); others use WebSocket channels, which `port_channels` serves.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustix::net::sockopt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::Upgraded;
use crate::lookup::PodView;
use crate::ports::Runtime;
use crate::serve::budget::{self, CHUNK, STREAM_BYTES, Share};
use crate::serve::spdy::{self, Output, Stream};
use crate::serve::upgrade::{self, Protocol};
use crate::serve::{HttpResponse, Node, Query, port_channels, text, websocket};

const WEBSOCKET: [&str; 2] = ["SPDY/3.1+portforward.k8s.io", port_channels::SUBPROTOCOL];
const SPDY: [&str; 1] = ["portforward.k8s.io"];
/// Time allowed for the second stream of a pair, as in the kubelet.
const PAIR_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection whose second stream has not been opened yet.
struct StreamPair {
    deadline: Instant,
    error: Option<Output>,
    data: Option<Stream>,
}

/// Accepts the upgrade and serves connections until the client disconnects.
pub(crate) fn handle(
    node: &Node,
    pod: &Arc<PodView>,
    mut request: Request<Incoming>,
    mut share: Share,
) -> HttpResponse {
    let protocol = match upgrade::negotiate(request.headers(), &WEBSOCKET, &SPDY) {
        Ok(protocol) => protocol,
        Err(why) => return text(StatusCode::BAD_REQUEST, why),
    };
    let ports = match protocol {
        Protocol::WebSocket(port_channels::SUBPROTOCOL) => match port_channels::ports(&Query::from_request(&request)) {
            Ok(ports) => ports,
            Err(why) => return text(StatusCode::BAD_REQUEST, why),
        },
        _ => Vec::new(),
    };
    // The second share is for the streams inside a tunnel.
    let Ok(inner) = share.grow(2 * STREAM_BYTES * ports.len()).and_then(|()| share.another(0)) else {
        return budget::refusal(&node.stream_budget);
    };
    let (response, upgraded) = upgrade::accept(&mut request, protocol);
    let target = Target { runtime: Arc::clone(node.lookup.runtime()), uid: pod.uid.clone() };
    tokio::spawn(async move {
        let Ok(connection) = upgraded.await else { return };
        let connection = TokioIo::new(connection);
        match protocol {
            Protocol::WebSocket(port_channels::SUBPROTOCOL) => {
                port_channels::serve(connection, &ports, share, |port| target.clone().connect(port)).await;
            }
            Protocol::WebSocket(_) => target.serve(websocket::tunnel(connection, share).await, inner).await,
            Protocol::Spdy(_) => target.serve(connection, share).await,
        }
    });
    response
}

/// The pod to connect to.
#[derive(Clone)]
struct Target {
    runtime: Arc<dyn Runtime>,
    uid: String,
}

impl Target {
    async fn serve<S: Upgraded>(&self, connection: S, share: Share) {
        let (mut streams, _connection) = spdy::accept(connection, share);
        let mut pairs: HashMap<String, StreamPair> = HashMap::new();
        loop {
            let deadline = pairs.values().map(|pair| pair.deadline).min();
            let stream = tokio::select! {
                stream = streams.recv() => stream,
                () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    reset_expired(&mut pairs).await;
                    continue;
                }
            };
            let Some(stream) = stream else { return };
            let id = stream.headers.get("requestid").cloned().unwrap_or_default();
            let kind = stream.headers.get("streamtype").map(String::as_str);
            if !matches!(kind, Some("error" | "data")) {
                stream.output.reset().await;
                continue;
            }
            let new = StreamPair { deadline: Instant::now() + PAIR_TIMEOUT, error: None, data: None };
            let pair = pairs.entry(id.clone()).or_insert(new);
            if kind == Some("error") {
                pair.error = Some(stream.output);
            } else {
                pair.data = Some(stream);
            }
            if pair.error.is_some()
                && pair.data.is_some()
                && let Some(StreamPair { error: Some(error), data: Some(data), .. }) = pairs.remove(&id)
            {
                let target = self.clone();
                tokio::spawn(async move { target.forward(data, &error).await });
            }
        }
    }

    async fn connect(self, port: u16) -> Result<TcpStream, String> {
        let failed = |why: String| format!("error forwarding port {port} to pod {}: {why}", self.uid);
        let connection = self.runtime.connect(&self.uid, port).await.map_err(|error| failed(error.message))?;
        // The kernel would let each buffer grow to megabytes, and charges them to this process.
        sockopt::set_socket_send_buffer_size(&connection, STREAM_BYTES)
            .and_then(|()| sockopt::set_socket_recv_buffer_size(&connection, STREAM_BYTES))
            .map_err(|error| failed(error.to_string()))?;
        Ok(connection)
    }

    async fn forward(&self, data: Stream, error: &Output) {
        let port = data.headers.get("port").cloned().unwrap_or_default();
        let connected = match port.parse::<u16>() {
            Ok(number @ 1..) => self.clone().connect(number).await,
            _ => Err(format!("error forwarding port {port} to pod {}: {port:?} is not a valid port", self.uid)),
        };
        match connected {
            Ok(connection) => copy(connection, data).await,
            Err(why) => {
                let _ = error.send(Bytes::from(why)).await;
                data.output.reset().await;
            }
        }
        error.finish().await;
    }
}

async fn reset_expired(pairs: &mut HashMap<String, StreamPair>) {
    let now = Instant::now();
    let expired: Vec<_> = pairs.extract_if(|_, pair| pair.deadline <= now).collect();
    for (_, StreamPair { error, data, .. }) in expired {
        if let Some(output) = error.or(data.map(|stream| stream.output)) {
            output.reset().await;
        }
    }
}

/// Copies in both directions; each direction closes independently.
async fn copy(connection: TcpStream, data: Stream) {
    let Stream { mut input, output, .. } = data;
    let (mut reader, mut writer) = connection.into_split();
    let to_pod = async {
        while let Some(bytes) = input.recv().await {
            if writer.write_all(&bytes).await.is_err() {
                return;
            }
        }
        let _ = writer.shutdown().await;
    };
    let to_client = async {
        let mut buffer = vec![0; CHUNK];
        while let Ok(count @ 1..) = reader.read(&mut buffer).await {
            if output.send(Bytes::copy_from_slice(&buffer[..count])).await.is_err() {
                return;
            }
        }
        output.finish().await;
    };
    // Finish when the pod closes its side: a client may keep its half open indefinitely.
    tokio::select! {
        () = to_client => {}
        () = async { to_pod.await; output.closed().await } => {}
    }
}
