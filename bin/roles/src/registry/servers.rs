//! Connects the registry to the other servers.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use corten_apiserver::SERVERS_PREFIX;
use corten_pki::Pki;
use corten_registry::{Incoming, Members};
use corten_store::{Role, Snapshot, Store};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::HOST;
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio_util::task::AbortOnDropHandle;

use crate::config::SERVER_RECORDS;
use crate::dialer::Dialer;
use crate::image_copies::INVENTORIES;
use crate::records::{below, changed};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Time without a quorum after which a request is given up: no server is known to be dead or alive then.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct OtherServers {
    store: Store,
    dialer: Dialer,
}

/// The fields of a server's record that lead to it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    address: IpAddr,
    api_port: u16,
}

/// Returns the addresses of the servers that are alive; none if the store is not shared.
pub(super) fn alive(snapshot: &Snapshot) -> impl Iterator<Item = &str> {
    below(snapshot, SERVERS_PREFIX).map(|(address, _)| address)
}

pub(super) fn members(snapshot: &Snapshot) -> Members {
    let alive: BTreeSet<&str> = alive(snapshot).collect();
    let servers: Vec<_> = addresses(snapshot).collect();
    let is_alive = |address: &SocketAddr| servers.len() == 1 || alive.contains(address.ip().to_string().as_str());
    servers.iter().map(|(name, address)| ((*name).to_owned(), is_alive(address))).collect()
}

fn addresses(snapshot: &Snapshot) -> impl Iterator<Item = (&str, SocketAddr)> {
    below(snapshot, SERVER_RECORDS).filter_map(|(name, entry)| {
        let Record { address, api_port } = serde_json::from_slice(&entry.value).ok()?;
        Some((name, SocketAddr::new(address, api_port)))
    })
}

impl corten_registry::Servers for OtherServers {
    fn members(&self, snapshot: &Snapshot) -> Members {
        members(snapshot)
    }

    fn has_workers(&self, snapshot: &Snapshot) -> bool {
        below(snapshot, INVENTORIES).nth(1).is_some()
    }

    fn changed(&self, revision: u64) -> BoxFuture<'_, ()> {
        // The first prefix has the servers' records and the cluster version.
        let watches = ["/registry/corten/", SERVERS_PREFIX, INVENTORIES]
            .map(|prefix| changed(&self.store, prefix, revision).boxed());
        futures::future::select_all(watches).map(drop).boxed()
    }

    fn send<'a>(
        &'a self,
        server: &'a str,
        request: http::Request<Incoming>,
    ) -> BoxFuture<'a, io::Result<http::Response<Incoming>>> {
        async move {
            tokio::select! {
                response = self.exchange(server, request) => response,
                () = self.died(server) => Err(io::Error::other("it is down")),
                () = self.lost_quorum() => Err(io::Error::other("the servers have no quorum")),
            }
        }
        .boxed()
    }
}

impl OtherServers {
    pub(crate) fn new(store: &Store, pki: &Pki) -> anyhow::Result<Self> {
        Ok(Self { store: store.clone(), dialer: Dialer::new(pki.kubelet_client_tls()?) })
    }

    async fn exchange(
        &self,
        server: &str,
        mut request: http::Request<Incoming>,
    ) -> io::Result<http::Response<Incoming>> {
        let address = addresses(&self.store.snapshot()).find(|(name, _)| *name == server).map(|(_, address)| address);
        let address = address.ok_or_else(|| io::Error::other("it is not a member"))?;
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, self.dialer.connect(address)).await??;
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
        loop {
            let revision = self.store.revision();
            if members(&self.store.snapshot()).get(server) != Some(&true) {
                return;
            }
            corten_registry::Servers::changed(self, revision).await;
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
