//! A client's connection: TLS, HTTP, and the timeouts for idle and slow clients.

use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use http::HeaderValue;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::limiter::Slot;
use super::socket::{RawHead, Socket, Stream};
use super::{Worker, handler};

/// The limit of a message's head, and of each buffer for its body.
pub(super) const BUFFER_BYTES: u32 = 64 << 10;
/// Time for the TLS handshake, and again for the head of the first request.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without a new request, in which the client reads no response either. Longer than that of cloud load balancers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
const IDLE_CHECKS: u32 = 5;
const MAX_STREAMS: u32 = 128;
/// The HTTP/2 window of a connection. It limits an upload to this much per round trip.
const WINDOW_BYTES: u32 = 256 << 10;
/// A fatal `unrecognized_name` alert.
const UNKNOWN_NAME_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];

pub(super) struct Connection {
    pub(super) worker: Arc<Worker>,
    pub(super) peer: IpAddr,
    /// The peer's address and the local port, formatted once.
    pub(super) peer_text: HeaderValue,
    pub(super) port_text: HeaderValue,
    pub(super) port: u16,
    pub(super) is_tls: bool,
    pub(super) raw_head: RawHead,
    /// Increases whenever a request advances.
    pub(super) progress: AtomicU64,
    /// The requests that wait for a backend, and so are subject to their route's timeouts.
    pub(super) waiting: AtomicU32,
    _held: (Slot, TaskTrackerToken),
}

/// Serves a connection on a worker, or closes it if the proxy is at its limit.
pub(super) fn spawn(runtime: &Handle, worker: &Arc<Worker>, port: u16, stream: TcpStream) -> Option<()> {
    let (peer, stream) = (stream.peer_addr().ok()?.ip().to_canonical(), stream.into_std().ok()?);
    let connection = Arc::new(Connection {
        worker: Arc::clone(worker),
        peer,
        peer_text: peer.to_string().try_into().ok()?,
        port_text: port.into(),
        port,
        is_tls: *worker.router().settings.ports.get(&port)?,
        raw_head: RawHead::default(),
        progress: AtomicU64::new(0),
        waiting: AtomicU32::new(0),
        _held: (worker.shared.limiter.acquire(peer)?, worker.shared.connections.token()),
    });
    runtime.spawn(async move {
        let stream = TcpStream::from_std(stream).ok()?;
        let stream = match connection.is_tls {
            true => Box::pin(timeout(START_TIMEOUT, accept_tls(&connection, stream))).await.ok()??,
            false => Box::pin(stream),
        };
        serve(connection, stream).await;
        Some(())
    });
    Some(())
}

async fn accept_tls(connection: &Connection, stream: TcpStream) -> Option<Pin<Box<dyn Stream>>> {
    let mut handshake = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await.ok()?;
    let Some(config) = connection.worker.router().tls_config(connection.port, &handshake.client_hello()) else {
        let _ = handshake.io.write_all(&UNKNOWN_NAME_ALERT).await;
        return None;
    };
    Some(Box::pin(handshake.into_stream(config).await.ok()?))
}

async fn serve(connection: Arc<Connection>, stream: Pin<Box<dyn Stream>>) {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(BUFFER_BYTES as usize).header_read_timeout(None);
    builder
        .http2()
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(BUFFER_BYTES)
        .max_send_buf_size(BUFFER_BYTES as usize)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES * 3 / 4);
    let (socket, shared) = (TokioIo::new(Socket::new(stream, Arc::clone(&connection))), Arc::clone(&connection));
    let service = service_fn(move |request| handler::handle(Arc::clone(&shared), request));
    let mut served = pin!(builder.serve_connection_with_upgrades(socket, service));
    let close_idle = connection.worker.shared.close_idle.child_token();
    let grace = tokio::select! {
        biased;
        _ = &mut served => return,
        () = connection.stalled() => Duration::from_secs(1),
        () = close_idle.cancelled() => super::DRAIN_TIMEOUT,
    };
    served.as_mut().graceful_shutdown();
    let _ = timeout(grace, served).await;
}

impl Connection {
    /// Completes when the client has kept the proxy waiting for too long. Bytes of an incomplete head are no progress.
    async fn stalled(&self) {
        sleep(START_TIMEOUT).await;
        let (mut seen, mut idle_checks) = (self.progress.load(Ordering::Relaxed), 0);
        while seen > 0 && idle_checks < IDLE_CHECKS {
            sleep(IDLE_TIMEOUT / IDLE_CHECKS).await;
            let progress = self.progress.load(Ordering::Relaxed);
            let is_idle = progress == seen && self.waiting.load(Ordering::Relaxed) == 0;
            (seen, idle_checks) = (progress, if is_idle { idle_checks + 1 } else { 0 });
        }
    }
}
