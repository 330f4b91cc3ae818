//! Connections to other members.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::AsyncBufReadExt;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::State;
use super::protocol::{self, Request, Response, within};
use crate::cluster_version;
use crate::view::View;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// An unused connection is closed after this time, well before the server would do so.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
const QUEUE_CAPACITY: usize = 1024;

/// Each kind of traffic has its own connection, so that it does not wait for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lane {
    Entries,
    Heartbeats,
    /// Elections and status.
    Control,
    Snapshot,
    Proposals,
    Reads,
    Membership,
}

impl Lane {
    /// The connection is replaced if a response takes longer.
    fn timeout(self) -> Duration {
        match self {
            Self::Heartbeats | Self::Control | Self::Reads => Duration::from_secs(2),
            Self::Entries | Self::Proposals => Duration::from_secs(5),
            Self::Membership => Duration::from_secs(15),
            Self::Snapshot => SNAPSHOT_TIMEOUT,
        }
    }
}

/// The target of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    /// A member, at its current address.
    Member(u64),
    /// An address, and the member that must be there.
    Address(SocketAddr, Option<u64>),
}

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum CallError {
    /// The member certainly did not receive the request.
    #[error("{0}")]
    NotSent(String),
    #[error("{0}")]
    NoResponse(String),
}

type Responder = oneshot::Sender<Result<Response, CallError>>;
type Call = (Request, Responder);

/// Opens connections.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) cluster: u64,
    pub(super) view: Arc<View>,
    pub(super) tls: TlsConnector,
    pub(super) server_name: ServerName<'static>,
    pub(super) state: watch::Receiver<State>,
    /// New addresses that members have announced. Without them, a member that moved could not vote for the leader that
    /// is needed to commit its address.
    pub(super) announced: Arc<Mutex<HashMap<u64, SocketAddr>>>,
}

impl Dialer {
    /// Returns the target's current address, and the member that must be there.
    fn resolve(&self, target: Target) -> Option<(SocketAddr, Option<u64>)> {
        match target {
            Target::Address(address, id) => Some((address, id)),
            Target::Member(id) => {
                let address = self.state.borrow().membership.members.get(&id).map(|peer| peer.address);
                Some((self.announced.lock().get(&id).copied().or(address)?, Some(id)))
            }
        }
    }

    async fn connect(&self, target: Target) -> Result<(TlsStream<TcpStream>, SocketAddr), String> {
        let (address, to) = self.resolve(target).ok_or("it is not a member")?;
        let connect = async {
            let stream = within(CONNECT_TIMEOUT, TcpStream::connect(address)).await?;
            stream.set_nodelay(true)?;
            let handshake = async {
                let mut stream = self.tls.connect(self.server_name.clone(), stream).await?;
                let version = cluster_version::of(&self.view.snapshot());
                let hello = Request::Hello { version, cluster: self.cluster, to };
                protocol::write(&mut stream, &hello).await?;
                match protocol::read(&mut stream).await? {
                    Response::Refused(why) => Err(io::Error::other(why)),
                    _ => Ok((stream, address)),
                }
            };
            within(HANDSHAKE_TIMEOUT, handshake).await
        };
        connect.await.map_err(|error| {
            self.announced.lock().retain(|_, announced| *announced != address);
            format!("cannot connect to {address}: {error}")
        })
    }
}

/// The clients of one member, created on first use.
pub(super) struct Clients {
    dialer: Dialer,
    shared: Mutex<HashMap<(u64, Lane), Client>>,
}

impl Clients {
    pub(super) fn new(dialer: Dialer) -> Self {
        Self { dialer, shared: Mutex::default() }
    }

    /// Records the address at which a member says it is. Returns whether that is news.
    pub(super) fn announced(&self, id: u64, address: SocketAddr) -> bool {
        let is_member = self.dialer.state.borrow().membership.members.contains_key(&id);
        let has_moved = is_member && self.address(id) != Some(address);
        if is_member {
            self.dialer.announced.lock().insert(id, address);
        }
        has_moved
    }

    /// Returns the address at which a member is expected.
    pub(super) fn address(&self, id: u64) -> Option<SocketAddr> {
        self.dialer.resolve(Target::Member(id)).map(|(address, _)| address)
    }

    pub(super) fn get(&self, id: u64, lane: Lane) -> Client {
        self.shared.lock().entry((id, lane)).or_insert_with(|| self.unshared(Target::Member(id), lane)).clone()
    }

    /// Returns a client with a connection of its own.
    pub(super) fn unshared(&self, target: Target, lane: Lane) -> Client {
        let (sender, calls) = mpsc::channel(QUEUE_CAPACITY);
        tokio::spawn(run(self.dialer.clone(), target, lane, calls));
        Client(sender)
    }
}

/// Sends requests in order over one connection, which it opens on demand.
#[derive(Clone)]
pub(super) struct Client(mpsc::Sender<Call>);

impl Client {
    /// Queues the request at once.
    pub(super) fn call(&self, request: Request) -> impl Future<Output = Result<Response, CallError>> + Send + use<> {
        let (client, (responder, response)) = (self.clone(), oneshot::channel());
        let is_queued = self.0.try_send((request, responder)).is_ok();
        async move {
            let _keeps_the_connection_open = client;
            if !is_queued {
                return Err(CallError::NotSent("too many requests are waiting".to_owned()));
            }
            response.await.unwrap_or_else(|_| Err(CallError::NoResponse("the connection was lost".to_owned())))
        }
    }
}

async fn run(dialer: Dialer, target: Target, lane: Lane, mut calls: mpsc::Receiver<Call>) {
    let (mut is_reachable, mut unsent) = (true, None);
    loop {
        let next = if unsent.is_some() { unsent.take() } else { calls.recv().await };
        let Some(first) = next else { return };
        let connected = dialer.connect(target).await;
        if let (Target::Member(id), Lane::Heartbeats) = (target, lane)
            && std::mem::replace(&mut is_reachable, connected.is_ok()) != is_reachable
        {
            let member = dialer.state.borrow().name_of(id);
            match &connected {
                Ok(_) => tracing::info!(member, "a member is reachable again"),
                Err(error) => tracing::warn!(member, error, "a member is unreachable"),
            }
        }
        match connected {
            Ok((stream, address)) => {
                let has_moved = || dialer.resolve(target).is_some_and(|(current, _)| current != address);
                unsent = exchange(stream, lane.timeout(), first, &mut calls, has_moved).await;
            }
            Err(why) => {
                for (_, responder) in [first].into_iter().chain(std::iter::from_fn(|| calls.try_recv().ok())) {
                    let _ = responder.send(Err(CallError::NotSent(why.clone())));
                }
            }
        }
    }
}

/// Uses a connection until it fails or is idle. If the member has moved, returns the next call unsent: nothing closes a
/// connection to an address that is gone, and a write that is lost on it cannot be repeated.
async fn exchange(
    stream: TlsStream<TcpStream>,
    timeout: Duration,
    first: Call,
    calls: &mut mpsc::Receiver<Call>,
    has_moved: impl Fn() -> bool,
) -> Option<Call> {
    let (reader, mut writer) = tokio::io::split(stream);
    let (mut reader, (sent, mut waiting)) = (BufReader::new(reader), mpsc::channel::<Responder>(QUEUE_CAPACITY));
    let send = async {
        let mut next = first;
        loop {
            let (request, responder) = next;
            if !responder.is_closed()
                && (sent.send(responder).await.is_err() || protocol::write(&mut writer, &request).await.is_err())
            {
                return None;
            }
            next = calls.recv().await?;
            if has_moved() {
                return Some(next);
            }
        }
    };
    let receive = async {
        loop {
            let responder = tokio::select! {
                biased;
                Some(responder) = waiting.recv() => responder,
                // Notices a closed connection before a request is lost on it.
                _ = tokio::time::timeout(IDLE_TIMEOUT, reader.fill_buf()) => return,
            };
            let response = within(timeout, protocol::read(&mut reader)).await;
            let has_failed = response.is_err();
            let _ = responder.send(response.map_err(|error| CallError::NoResponse(format!("no response: {error}"))));
            if has_failed {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        unsent = send => unsent,
        () = receive => None,
    }
}
