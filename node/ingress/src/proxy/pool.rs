//! A worker's connections to backends.
//!
//! A connection carries one request at a time, also with HTTP/2, so that a slow client cannot fill a flow control
//! window that others depend on.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use corten_routes::{BackendTls, Protocol};
use futures::future::Either;
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::body::RequestBody;
use super::certificates::Connector;
use super::connection::BUFFER_BYTES;
use super::headers::contains;
use super::outcome::HANDSHAKE_FAILED;
use super::socket::Stream;

/// An idle connection is closed by the second sweep. That is before the 5 s of Node.js and Apache, so that a request
/// rarely meets a backend that is just closing its connection.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
const MAX_IDLE: usize = 512;
/// Time for which other endpoints are preferred to one that could not be reached.
const AVOID_TIME: Duration = Duration::from_secs(10);

pub(super) type Request = http::Request<RequestBody>;

pub(super) struct Pool {
    state: Mutex<State>,
    changes: Notify,
    /// For backends without TLS settings.
    unverified: Option<Connector>,
}

/// How a connection is made. Only requests that agree on it share one.
#[derive(Clone)]
pub(super) struct Transport {
    pub(super) protocol: Protocol,
    pub(super) connector: Option<Arc<Connector>>,
}

impl PartialEq for Transport {
    fn eq(&self, other: &Self) -> bool {
        self.protocol == other.protocol
            && self.connector.as_ref().map(Arc::as_ptr) == other.connector.as_ref().map(Arc::as_ptr)
    }
}

#[derive(Default)]
struct State {
    idle: BTreeMap<SocketAddr, Vec<Upstream>>,
    idle_count: usize,
    unreachable: BTreeMap<SocketAddr, Outage>,
    /// The addresses and pod CIDRs of the nodes that do not respond.
    unreachable_nodes: Vec<IpNet>,
    is_sweeping: bool,
}

/// The failed connections to an endpoint since the last successful one.
struct Outage {
    first: Instant,
    last: Instant,
}

/// A connection to a backend.
pub(super) struct Upstream {
    address: SocketAddr,
    transport: Transport,
    sender: Sender,
    /// Whether it was idle at the last sweep and ever since.
    is_stale: bool,
}

enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(http2::SendRequest<RequestBody>),
}

impl Pool {
    pub(super) fn new() -> Arc<Self> {
        let unverified = Connector::new(&BackendTls::default());
        Arc::new(Self { state: Mutex::default(), changes: Notify::new(), unverified })
    }

    pub(super) fn is_reachable(&self, address: SocketAddr) -> bool {
        let state = self.state.lock();
        !state.unreachable.contains_key(&address) && !contains(&state.unreachable_nodes, address.ip())
    }

    /// Returns since when connections to an endpoint fail.
    pub(super) fn unreachable_since(&self, address: SocketAddr) -> Option<Instant> {
        self.state.lock().unreachable.get(&address).map(|outage| outage.first)
    }

    pub(super) fn is_on_unreachable_node(&self, address: SocketAddr) -> bool {
        contains(&self.state.lock().unreachable_nodes, address.ip())
    }

    pub(super) fn set_unreachable_nodes(&self, ranges: &[IpNet]) {
        ranges.clone_into(&mut self.state.lock().unreachable_nodes);
        self.changes.notify_waiters();
    }

    /// Returns after the next call of [`Self::set_unreachable_nodes`] or [`Self::endpoints_changed`].
    pub(super) fn changed(&self) -> impl Future<Output = ()> {
        self.changes.notified()
    }

    /// A request that waits for an endpoint or a node that does not respond may have an alternative now.
    /// Otherwise nothing is notified, because that wakes every open request.
    pub(super) fn endpoints_changed(&self) {
        let state = self.state.lock();
        if !state.unreachable_nodes.is_empty() || !state.unreachable.is_empty() {
            self.changes.notify_waiters();
        }
    }

    /// Returns the idle connection that was used last.
    pub(super) fn take(&self, address: SocketAddr, transport: &Transport) -> Option<Upstream> {
        let State { idle, idle_count, .. } = &mut *self.state.lock();
        let idle = idle.get_mut(&address)?;
        let index = idle.iter().rposition(|upstream| upstream.transport == *transport && upstream.is_ready())?;
        *idle_count -= 1;
        Some(idle.swap_remove(index))
    }

    pub(super) fn release(self: &Arc<Self>, mut upstream: Upstream) {
        let mut state = self.state.lock();
        if state.idle_count < MAX_IDLE && !upstream.is_closed() {
            upstream.is_stale = false;
            state.idle_count += 1;
            state.idle.entry(upstream.address).or_default().push(upstream);
            self.start_sweeping(&mut state);
        }
    }

    pub(super) async fn connect(
        self: &Arc<Self>,
        address: SocketAddr,
        transport: &Transport,
        limit: Duration,
    ) -> io::Result<Upstream> {
        let mut is_in_handshake = false;
        let open = async {
            let stream = open_tcp(address).await?;
            is_in_handshake = transport.protocol.tls;
            self.handshake(stream, address, transport).await
        };
        let sender = match self.attempt(address, limit, open).await {
            Err(error) if is_in_handshake => {
                return Err(io::Error::other(format!("{HANDSHAKE_FAILED}: {}", corten_http::describe(&error))));
            }
            result => result?,
        };
        Ok(Upstream { address, transport: transport.clone(), sender, is_stale: false })
    }

    pub(super) async fn connect_tcp(self: &Arc<Self>, address: SocketAddr, limit: Duration) -> io::Result<TcpStream> {
        self.attempt(address, limit, open_tcp(address)).await
    }

    /// Remembers an endpoint that cannot be reached.
    async fn attempt<T>(
        self: &Arc<Self>,
        address: SocketAddr,
        limit: Duration,
        open: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let result = tokio::time::timeout(limit, open).await.unwrap_or(Err(io::ErrorKind::TimedOut.into()));
        let mut state = self.state.lock();
        if result.is_ok() {
            state.unreachable.remove(&address);
        } else {
            let now = Instant::now();
            state.unreachable.entry(address).or_insert(Outage { first: now, last: now }).last = now;
            self.start_sweeping(&mut state);
        }
        result
    }

    async fn handshake(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        Transport { protocol, connector }: &Transport,
    ) -> io::Result<Sender> {
        let stream: Pin<Box<dyn Stream>> = if protocol.tls {
            let connector = connector.as_deref().or(self.unverified.as_ref()).ok_or(io::ErrorKind::Unsupported)?;
            let name = connector.server_name.clone().unwrap_or_else(|| address.ip().into());
            Box::pin(connector.by_protocol[usize::from(protocol.http2)].connect(name, stream).await?)
        } else {
            Box::pin(stream)
        };
        if protocol.http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.initial_stream_window_size(BUFFER_BYTES).max_header_list_size(BUFFER_BYTES);
            let handshake = builder.max_send_buf_size(BUFFER_BYTES as usize).handshake(TokioIo::new(stream));
            let (sender, connection) = handshake.await.map_err(io::Error::other)?;
            tokio::spawn(connection);
            return Ok(Sender::Http2(sender));
        }
        let mut builder = http1::Builder::new();
        let handshake = builder.max_buf_size(BUFFER_BYTES as usize).handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        tokio::spawn(connection.with_upgrades());
        Ok(Sender::Http1(sender))
    }

    /// Sweeps until the pool is empty, so that an idle proxy has no timers.
    fn start_sweeping(self: &Arc<Self>, state: &mut State) {
        if !std::mem::replace(&mut state.is_sweeping, true) {
            let pool = Arc::clone(self);
            tokio::spawn(async move {
                while pool.state.lock().sweep() {
                    tokio::time::sleep(SWEEP_INTERVAL).await;
                }
            });
        }
    }
}

async fn open_tcp(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    rustix::net::sockopt::set_socket_keepalive(&stream, true)?;
    Ok(stream)
}

impl State {
    /// Returns whether anything is left.
    fn sweep(&mut self) -> bool {
        self.idle.retain(|_, idle| {
            idle.retain_mut(|upstream| !std::mem::replace(&mut upstream.is_stale, true) && !upstream.is_closed());
            !idle.is_empty()
        });
        self.idle_count = self.idle.values().map(Vec::len).sum();
        self.unreachable.retain(|_, outage| outage.last.elapsed() < AVOID_TIME);
        self.is_sweeping = self.idle_count > 0 || !self.unreachable.is_empty();
        self.is_sweeping
    }
}

impl Upstream {
    #[expect(clippy::result_large_err, reason = "hyper returns the request, so that it can be sent again")]
    pub(super) fn send(
        &mut self,
        request: Request,
    ) -> impl Future<Output = Result<http::Response<Incoming>, TrySendError<Request>>> {
        match &mut self.sender {
            Sender::Http1(sender) => Either::Left(sender.try_send_request(request)),
            Sender::Http2(sender) => Either::Right(sender.try_send_request(request)),
        }
    }

    fn is_ready(&self) -> bool {
        match &self.sender {
            Sender::Http1(sender) => sender.is_ready(),
            Sender::Http2(sender) => sender.is_ready(),
        }
    }

    fn is_closed(&self) -> bool {
        match &self.sender {
            Sender::Http1(sender) => sender.is_closed(),
            Sender::Http2(sender) => sender.is_closed(),
        }
    }
}
