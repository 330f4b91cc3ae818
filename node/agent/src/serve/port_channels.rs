//! Port-forward over WebSocket channels (`v4.channel.k8s.io`), as used by the Python client.
//!
//! The request lists the ports. The n-th port uses channel 2n for data and 2n + 1 for errors; the first message on each
//! is the port number, little-endian. Each port gets a single connection. Source:
//! `pkg/kubelet/server/portforward/websocket.go` of Kubernetes (protocol only).

use bytes::Bytes;
use futures::SinkExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_tungstenite::tungstenite::protocol::Message;

use super::Upgraded;
use crate::serve::Query;
use crate::serve::budget::{CHUNK, Share};
use crate::serve::messages::{self, message};
use crate::serve::metered::{self, Sink, Source};

/// WebSocket subprotocol name.
pub(crate) const SUBPROTOCOL: &str = "v4.channel.k8s.io";
/// Channel numbers are one byte, and each port needs two channels.
const MAX_PORTS: usize = 128;

/// Parses the requested ports from `ports` (API server) and `port` (kubelet). Each may be a comma-separated list.
pub(crate) fn ports(query: &Query) -> Result<Vec<u16>, String> {
    let mut ports = Vec::new();
    let lists = query.all("ports").iter().chain(query.all("port"));
    for text in lists.flat_map(|list| list.split(',')) {
        match text.trim().parse::<u16>() {
            Ok(port @ 1..) => ports.push(port),
            _ => return Err(format!("unable to parse {text:?} as a port: it must be a number from 1 to 65535")),
        }
    }
    match ports.len() {
        0 => Err("query parameter \"ports\" is required".to_owned()),
        count if count > MAX_PORTS => Err(format!("at most {MAX_PORTS} ports can be forwarded at once")),
        _ => Ok(ports),
    }
}

/// Serves one client until it disconnects or all port connections have closed.
pub(crate) async fn serve<S: Upgraded, C, F>(connection: S, ports: &[u16], share: Share, connect: C)
where
    C: Fn(u16) -> F,
    F: Future<Output = Result<TcpStream, String>> + Send + 'static,
{
    let (sink, stream) = metered::accept(connection, share).await;
    let (output, queue) = mpsc::channel(4);
    // Dropping the set on return closes the connections.
    let mut forwards = JoinSet::new();
    let mut inputs = Vec::new();
    for ((&port, data), error) in ports.iter().zip((0..=u8::MAX).step_by(2)).zip((1..=u8::MAX).step_by(2)) {
        let (input, received) = mpsc::channel(2);
        inputs.push(Some(input));
        let channels = PortChannels { data, error, output: output.clone() };
        forwards.spawn(channels.forward(port, received, connect(port)));
    }
    drop(output);
    messages::serve(read(stream, inputs), write(sink, queue)).await;
}

/// Channel numbers of one port, and the queue of messages to the client.
struct PortChannels {
    data: u8,
    error: u8,
    output: mpsc::Sender<Message>,
}

impl PortChannels {
    async fn forward(
        self,
        port: u16,
        received: mpsc::Receiver<Bytes>,
        connecting: impl Future<Output = Result<TcpStream, String>>,
    ) {
        for channel in [self.data, self.error] {
            if self.output.send(message(channel, &port.to_le_bytes())).await.is_err() {
                return;
            }
        }
        match connecting.await {
            Ok(connection) => self.copy(connection, received).await,
            Err(why) => drop(self.output.send(message(self.error, why.as_bytes())).await),
        }
    }

    /// Copies in both directions until the pod closes the connection.
    async fn copy(&self, connection: TcpStream, mut received: mpsc::Receiver<Bytes>) {
        let (mut reader, mut writer) = connection.into_split();
        let to_pod = async {
            while let Some(bytes) = received.recv().await {
                if writer.write_all(&bytes).await.is_err() {
                    break;
                }
            }
            let _ = writer.shutdown().await;
            std::future::pending::<()>().await;
        };
        let to_client = async {
            let mut buffer = vec![0; CHUNK];
            while let Ok(count @ 1..) = reader.read(&mut buffer).await {
                if self.output.send(message(self.data, &buffer[..count])).await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = to_client => {}
            () = to_pod => {}
        }
    }
}

/// Dispatches client messages to their ports until the client disconnects.
async fn read<S: Upgraded>(mut stream: Source<S>, mut inputs: Vec<Option<mpsc::Sender<Bytes>>>) {
    while let Some((channel, payload)) = messages::next(&mut stream).await {
        // Error channels are output-only.
        let Some(slot) = inputs.get_mut(usize::from(channel / 2)).filter(|_| channel % 2 == 0) else { continue };
        if let Some(input) = slot
            && !messages::enqueue(input, &payload).await
        {
            *slot = None;
        }
    }
}

/// Sends output from the ports, and closes the WebSocket after the last one finishes.
async fn write<S: Upgraded>(mut sink: Sink<S>, mut queue: mpsc::Receiver<Message>) {
    while let Some(message) = queue.recv().await {
        if sink.send(message).await.is_err() {
            return;
        }
    }
    messages::close(&mut sink).await;
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tokio::net::TcpListener;
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::protocol::Role;
    use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

    use super::*;

    #[test]
    fn ports_are_parsed_from_the_query() {
        let ports = |query: &str| {
            let request =
                http::Request::builder().uri(format!("/portForward/a/b?{query}")).body(()).expect("a request");
            ports(&Query::from_request(&request))
        };
        assert_eq!(ports("ports=80,8080"), Ok(vec![80, 8080]));
        assert_eq!(ports("port=82&ports=80%2C81"), Ok(vec![80, 81, 82]));
        for wrong in ["", "ports=", "ports=0", "ports=65536", "ports=http", "other=80"] {
            assert!(ports(wrong).is_err(), "{wrong}");
        }
        let many = vec!["1"; MAX_PORTS + 1].join(",");
        assert!(ports(&format!("ports={many}")).is_err());
    }

    #[tokio::test]
    async fn each_port_has_a_channel_for_bytes_and_one_for_errors() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("listens");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(async move {
            let (mut connection, _) = listener.accept().await.expect("a connection");
            let mut request = [0; 4];
            connection.read_exact(&mut request).await.expect("four bytes");
            assert_eq!(&request, b"ping");
            connection.write_all(b"pong").await.expect("writes");
        });
        let (near, far) = tokio::io::duplex(1024);
        let serving = tokio::spawn(async move {
            let connect = |port| async move {
                if port == 0x1234 {
                    TcpStream::connect(address).await.map_err(|error| error.to_string())
                } else {
                    Err("connection refused".to_owned())
                }
            };
            serve(near, &[0x1234, 7], crate::serve::budget::session_with_spare(0), connect).await;
        });
        let mut client = WebSocketStream::from_raw_socket(far, Role::Client, None).await;
        client.send(message(0, b"ping")).await.expect("sends");
        let mut channels: [Vec<u8>; 4] = Default::default();
        loop {
            match client.next().await.expect("more").expect("a message") {
                Message::Binary(bytes) => channels[usize::from(bytes[0])].extend(&bytes[1..]),
                Message::Close(frame) => break assert_eq!(frame.expect("a reason").code, CloseCode::Normal),
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(channels[0], b"\x34\x12pong");
        assert_eq!(channels[1], b"\x34\x12");
        assert_eq!(channels[2], b"\x07\x00");
        assert_eq!(channels[3], b"\x07\x00connection refused");
        // The next read responds to the close frame.
        let _ = client.next().await;
        serving.await.expect("ends");
    }
}
