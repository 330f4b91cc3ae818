//! DNS over UDP and TCP.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

const MAX_UDP_QUERY: usize = 4096;
const TCP_TIMEOUT: Duration = Duration::from_secs(10);

/// A source of responses.
pub(super) trait Respond: Send + Sync + 'static {
    /// Limit of concurrent UDP queries.
    const MAX_UDP_TASKS: usize;
    const MAX_CONNECTIONS: usize;

    /// `None` if the bytes are not a query.
    fn respond(&self, client: IpAddr, bytes: &[u8], over_tcp: bool) -> impl Future<Output = Option<Vec<u8>>> + Send;
}

/// Serves until `stop` fires, then finishes the queries that it has read.
pub(super) async fn udp<H: Respond>(socket: UdpSocket, handler: &Arc<H>, stop: &CancellationToken) {
    let (socket, mut tasks, mut buffer) = (Arc::new(socket), JoinSet::new(), vec![0; MAX_UDP_QUERY]);
    while let Some(received) = stop.run_until_cancelled(socket.recv_from(&mut buffer)).await {
        let Ok((len, client)) = received else { continue };
        let (socket, handler, query) = (Arc::clone(&socket), Arc::clone(handler), buffer[..len].to_vec());
        tasks.spawn(
            async move { socket.send_to(&handler.respond(client.ip(), &query, false).await?, client).await.ok() },
        );
        while tasks.try_join_next().is_some() {}
        if tasks.len() >= H::MAX_UDP_TASKS {
            tasks.join_next().await;
        }
    }
    while tasks.join_next().await.is_some() {}
}

/// Serves until `stop` fires, then answers at most one more query on each connection.
pub(super) async fn tcp<H: Respond>(listener: TcpListener, handler: &Arc<H>, stop: &CancellationToken) {
    let mut tasks = JoinSet::new();
    corten_base::accept(&listener, "DNS", stop, |stream| {
        while tasks.try_join_next().is_some() {}
        if tasks.len() < H::MAX_CONNECTIONS {
            tasks.spawn(connection(stream, Arc::clone(handler), stop.clone()));
        }
    })
    .await;
    while tasks.join_next().await.is_some() {}
}

async fn connection(mut stream: TcpStream, handler: Arc<impl Respond>, stop: CancellationToken) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let client = stream.peer_addr()?.ip();
    loop {
        let query = timeout(TCP_TIMEOUT, read_frame(&mut stream)).await??;
        let response = handler.respond(client, &query, true).await.ok_or(io::ErrorKind::InvalidData)?;
        timeout(TCP_TIMEOUT, write_frame(&mut stream, &response)).await??;
        if stop.is_cancelled() {
            return Ok(());
        }
    }
}

/// Reads a message with its length prefix.
pub(super) async fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Writes a message with its length prefix.
pub(super) async fn write_frame(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    stream.write_all(&[&(message.len() as u16).to_be_bytes(), message].concat()).await
}
