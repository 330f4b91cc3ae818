//! The client for requests from one server to another, as a member of `system:masters`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use corten_apiserver::{Incoming, PeerTransport, SERVERS_PREFIX};
use corten_pki::Pki;
use corten_store::{Changes, Record, Role, Snapshot, Store};
use futures::FutureExt;
use http::header::{CONTENT_TYPE, HOST};
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use crate::dialer::connect_tls;
use crate::record;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time without a quorum after which a request is given up: no server is known to be dead or alive then.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// Only these fields of a server's record are read, so that it stays reachable whatever the others hold.
static ADDRESSES: Record<Address> = Record::new("the servers", record::PREFIX, 1);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Address {
    address: IpAddr,
    api_port: u16,
}

/// Sends requests to the other servers.
pub struct Peers {
    store: Store,
    tls: TlsConnector,
    api_port: u16,
}

impl Peers {
    /// The prefixes of the keys on which [`Self::members`] depends.
    pub const KEYS: [&str; 2] = [record::PREFIX, SERVERS_PREFIX];

    /// Creates the client of a server with this API port, which is that of all servers.
    pub fn new(store: &Store, pki: &Pki, api_port: u16) -> anyhow::Result<Self> {
        Ok(Self { store: store.clone(), tls: pki.kubelet_client_tls()?.into(), api_port })
    }

    /// Returns the servers that have a record, each with whether it is alive.
    #[must_use]
    pub fn members(snapshot: &Snapshot) -> BTreeMap<String, bool> {
        let alive: BTreeSet<&str> = snapshot.below(SERVERS_PREFIX).map(|(address, _)| address).collect();
        let servers = Vec::from_iter(ADDRESSES.all(snapshot).filter_map(|(name, record)| Some((name, record.ok()?))));
        let is_alive = |server: &Address| servers.len() == 1 || alive.contains(server.address.to_string().as_str());
        servers.iter().map(|(name, server)| ((*name).to_owned(), is_alive(server))).collect()
    }

    /// Sends a request to a member. It needs no timeout, because it fails when that server dies or this one has had no
    /// quorum for a while.
    pub async fn send(&self, server: &str, request: Request<Incoming>) -> io::Result<Response<Incoming>> {
        let record = ADDRESSES.named(server).read(&self.store.snapshot()).map_err(io::Error::other)?;
        let Address { address, api_port } = record.ok_or_else(|| io::Error::other("it is not a member"))?;
        tokio::select! {
            response = self.exchange(SocketAddr::new(address, api_port), request) => response,
            () = self.died(server) => Err(io::Error::other("it is down")),
            () = self.lost_quorum() => Err(io::Error::other("the servers have no quorum")),
        }
    }

    /// Sends a request to an address, and reads the whole response. It works without a quorum, and the caller limits
    /// its time.
    pub async fn fetch(&self, server: IpAddr, request: Request<Bytes>) -> anyhow::Result<Response<Bytes>> {
        let request = request.map(|body| Full::new(body).map_err(Into::into).boxed_unsync());
        let (head, body) = self.exchange(SocketAddr::new(server, self.api_port), request).await?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().boxed().await.map_err(anyhow::Error::from_boxed)?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    #[expect(clippy::disallowed_methods, reason = "this is the one place")]
    async fn exchange(&self, address: SocketAddr, mut request: Request<Incoming>) -> io::Result<Response<Incoming>> {
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connect_tls(&self.tls, address)).await??;
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
        let connection = AbortOnDropHandle::new(tokio::spawn(connection));
        request.headers_mut().insert(HOST, address.to_string().parse().map_err(io::Error::other)?);
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        Ok(response.map(|body| {
            let holding = body.map_err(move |error| {
                let _held = &connection;
                error.into()
            });
            holding.boxed_unsync()
        }))
    }

    async fn died(&self, server: &str) {
        let mut changes = Changes::of(&self.store, &Self::KEYS);
        while Self::members(&self.store.snapshot()).get(server) == Some(&true) {
            changes.next().await;
        }
    }

    async fn lost_quorum(&self) {
        let mut role = self.store.role();
        while role.wait_for(|role| *role == Role::Disconnected).await.is_ok() {
            let connected = role.wait_for(|role| *role != Role::Disconnected).map(drop);
            if tokio::time::timeout(QUORUM_TIMEOUT, connected).await.is_err() {
                return;
            }
        }
    }
}

#[async_trait]
impl PeerTransport for Peers {
    async fn post(&self, server: IpAddr, path: &str, body: Bytes) -> Result<(u16, Bytes), String> {
        let request = Request::post(path).header(CONTENT_TYPE, "application/json").body(body);
        let response = self.fetch(server, request.map_err(|error| error.to_string())?).await;
        response.map(|it| (it.status().as_u16(), it.into_body())).map_err(|error| format!("{error:#}"))
    }
}
