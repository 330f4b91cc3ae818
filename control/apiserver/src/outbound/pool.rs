//! Connection pools, one for each server name and TLS configuration.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::{CallError, Destination, Trust, tls};
use crate::http::request::Incoming;
use crate::kubelet::{NodeDialer, NodeStream};

/// The timeouts and the idle limit are those of client-go.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_IDLE_PER_ENDPOINT: usize = 25;
const MAX_CLIENTS: usize = 200;

#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    server_name: String,
    trust: Trust,
    has_client_certificate: bool,
    in_cluster: bool,
}

#[derive(Default)]
struct Clients {
    /// Each client with the time of its last use.
    by_key: HashMap<Key, (Client<Connector, Incoming>, Instant)>,
    /// Whether the task that drops unused clients runs.
    is_expiring: bool,
}

pub(super) struct Pool {
    dialer: Arc<dyn NodeDialer>,
    clients: Arc<Mutex<Clients>>,
}

impl Pool {
    pub(super) fn new(dialer: Arc<dyn NodeDialer>) -> Self {
        Self { dialer, clients: Arc::default() }
    }

    /// Returns a client that connects to the authority of a request's URI, and expects `server_name` there.
    pub(super) fn client(
        &self,
        destination: &Destination,
        server_name: String,
        in_cluster: bool,
    ) -> Result<Client<Connector, Incoming>, CallError> {
        let has_client_certificate = destination.client_certificate.is_some();
        let key = Key { server_name, trust: destination.trust.clone(), has_client_certificate, in_cluster };
        if let Some((client, used)) = self.clients.lock().by_key.get_mut(&key) {
            *used = Instant::now();
            return Ok(client.clone());
        }
        let connector = Connector {
            tls: tls::config(destination)?.into(),
            server_name: ServerName::try_from(key.server_name.trim_matches(['[', ']']).to_owned())
                .map_err(|_| CallError::new(format!("invalid host name {:?}", key.server_name)))?,
            dialer: in_cluster.then(|| Arc::clone(&self.dialer)),
        };
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(MAX_IDLE_PER_ENDPOINT)
            .build(connector);
        let mut clients = self.clients.lock();
        if clients.by_key.len() >= MAX_CLIENTS
            && let Some(oldest) = clients.by_key.iter().min_by_key(|(_, (_, used))| *used).map(|(key, _)| key.clone())
        {
            clients.by_key.remove(&oldest);
        }
        if !std::mem::replace(&mut clients.is_expiring, true) {
            tokio::spawn(expire(Arc::downgrade(&self.clients)));
        }
        Ok(clients.by_key.entry(key).or_insert((client, Instant::now())).0.clone())
    }
}

/// Drops unused clients until none is left. Requests in flight keep their connections.
async fn expire(clients: Weak<Mutex<Clients>>) {
    loop {
        tokio::time::sleep(IDLE_TIMEOUT).await;
        let Some(clients) = clients.upgrade() else { return };
        let mut clients = clients.lock();
        clients.by_key.retain(|_, (_, used)| used.elapsed() < IDLE_TIMEOUT);
        if clients.by_key.is_empty() {
            *clients = Clients::default();
            return;
        }
    }
}

/// Opens TLS connections.
#[derive(Clone)]
pub(super) struct Connector {
    tls: TlsConnector,
    server_name: ServerName<'static>,
    /// Reaches cluster addresses; `None` for other hosts.
    dialer: Option<Arc<dyn NodeDialer>>,
}

impl Connector {
    async fn connect(self, uri: Uri) -> Result<TokioIo<Box<dyn NodeStream>>, CallError> {
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let dialed = timeout(DIAL_TIMEOUT, self.dial(authority)).await;
        let stream = dialed.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|error| {
            let why = match error.kind() {
                io::ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
                io::ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
                io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".to_owned(),
                io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
                _ => error.to_string(),
            };
            CallError::new(format!("dial tcp {authority}: {why}"))
        })?;
        match timeout(HANDSHAKE_TIMEOUT, self.tls.connect(self.server_name, stream)).await {
            Ok(Ok(stream)) => Ok(TokioIo::new(Box::new(stream))),
            Ok(Err(error)) => Err(tls::handshake_error(&error)),
            Err(_) => Err(CallError::new("net/http: TLS handshake timeout")),
        }
    }

    async fn dial(&self, authority: &str) -> io::Result<Box<dyn NodeStream>> {
        if let Some(dialer) = &self.dialer {
            return dialer.dial_address(authority.parse().map_err(io::Error::other)?).await;
        }
        let stream = TcpStream::connect(authority).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn NodeStream>>;
    type Error = CallError;
    type Future = BoxFuture<'static, Result<Self::Response, CallError>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), CallError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        self.clone().connect(uri).boxed()
    }
}

impl Connection for Box<dyn NodeStream> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}
