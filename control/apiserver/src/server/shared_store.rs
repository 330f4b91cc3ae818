//! Read barrier, registration and endpoints of a server whose store is shared.

use std::net::IpAddr;
use std::sync::Weak;
use std::time::Duration;

use corten_api::status::Status;
use corten_store::{Role, Store, StoreError};
use futures::FutureExt;
use http::Method;
use tokio::sync::watch;

use super::Server;
use crate::authn::{tokens, user_token};
use crate::bootstrap::endpoints;
use crate::http::request::{Query, decode_path};
use crate::storage;

const RETRY_DELAY: Duration = Duration::from_millis(500);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The transport of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Network,
    InProcess,
}

impl Server {
    /// The read barrier. A request passes it before anything reads the local state, so authentication, authorization,
    /// admission and the handlers all see every write that was acknowledged before the request.
    pub(super) fn catch_up<B>(
        &self,
        request: &http::Request<B>,
        transport: Transport,
    ) -> impl Future<Output = Result<(), Status>> + use<'_, B> {
        // A new member's empty store is no version of the cluster: its node would remove the pods that it still runs.
        let would_find_nothing = || self.store().epoch().is_none() && request.uri().path().starts_with("/api");
        let is_needed = self.store().is_shared() && (needs_barrier(request, transport) || would_find_nothing());
        async move { if is_needed { self.store().read_barrier().await.map_err(storage::unavailable) } else { Ok(()) } }
    }

    /// Returns the addresses of the servers that are alive; empty if the store is not shared.
    #[must_use]
    pub fn servers(&self) -> Vec<IpAddr> {
        endpoints::registered(&self.store().snapshot())
    }

    /// Subscribes to whether this server can use the store. That is false from a failure until it has caught up.
    #[must_use]
    pub fn has_store(&self) -> watch::Receiver<bool> {
        self.has_store.subscribe()
    }

    /// Removes this server, which must have stopped, from the endpoints of the `kubernetes` Service.
    pub async fn leave(&self) {
        let unregister = endpoints::unregister(self.store(), self.handlers.address.ip());
        if let Ok(Err(error)) = tokio::time::timeout(LEAVE_TIMEOUT, unregister).await {
            tracing::debug!(%error, "cannot unregister this server; its registration will expire");
        }
    }

    fn store(&self) -> &Store {
        self.storage().store()
    }
}

fn needs_barrier<B>(request: &http::Request<B>, transport: Transport) -> bool {
    let path = decode_path(request.uri().path());
    match path.split('/').find(|part| !part.is_empty()) {
        Some("api" | "apis") => {}
        // These report on this server, also without a quorum.
        Some("healthz" | "livez" | "readyz" | "metrics" | "version") => return false,
        // A token may have been created on another server a moment ago.
        _ => return request.headers().contains_key(http::header::AUTHORIZATION),
    }
    // A user may have been revoked on the other side of a partition.
    if tokens(request.headers()).is_ok_and(|all| all.iter().any(|token| user_token::parse(token).is_some())) {
        return true;
    }
    let query = Query::parse(request.uri().query());
    match query.get("resourceVersion").filter(|_| request.method() == Method::GET) {
        // A remote watch gets an error from a server without quorum, so that its client tries another.
        Some(_) if query.flag("watch") && transport == Transport::Network => true,
        Some(version) if query.flag("watch") => version.is_empty(),
        Some(version) => version != "0" || query.has("continue"),
        None => true,
    }
}

/// Once the store is shared, registers this server and keeps the endpoints current.
pub(super) async fn run(server: Weak<Server>, store: Store, address: IpAddr) {
    if store.role().wait_for(|role| *role != Role::Standalone).await.is_ok() {
        tokio::select! {
            () = stay_registered(&server, &store, address) => {}
            () = reconcile_endpoints(&server, &store) => {}
            () = end_stale_watches(&server, &store) => {}
        }
    }
}

/// Renews the registration while this server both reaches the leader and hears from it. One that only reaches it could
/// renew its lease, but serve no request.
async fn stay_registered(server: &Weak<Server>, store: &Store, address: IpAddr) {
    let (mut lease, mut role, mut has_store) = (None, store.role(), true);
    loop {
        let renew = async {
            if !has_store {
                store.read_barrier().await?;
            }
            endpoints::register(store, address, &mut lease).await
        };
        let result = tokio::select! {
            biased;
            () = role.wait_for(|role| *role == Role::Disconnected).map(drop) => Err(StoreError::NoQuorum),
            result = renew => result,
        };
        if let Err(error) = &result {
            tracing::debug!(%error, "cannot register this server");
        }
        has_store = result.is_ok();
        match server.upgrade() {
            Some(server) => server.has_store.send_if_modified(|old| std::mem::replace(old, has_store) != has_store),
            None => return,
        };
        let delay = if has_store { endpoints::RENEW_INTERVAL } else { RETRY_DELAY };
        let _ = tokio::time::timeout(delay, role.changed()).await;
    }
}

async fn reconcile_endpoints(server: &Weak<Server>, store: &Store) {
    let mut published = Vec::new();
    loop {
        let Some(server) = server.upgrade() else { return };
        let reconcile = async {
            let snapshot = store.read().await.map_err(storage::unavailable)?;
            let servers = endpoints::registered(&snapshot);
            // Without any endpoint, clients could not reach the first server that is back.
            if !servers.is_empty() {
                endpoints::publish(&server.handlers.pipeline, &servers, server.handlers.address.port()).await?;
            }
            Ok::<_, Status>((snapshot.revision(), servers))
        };
        let result = reconcile.await;
        drop(server);
        match result {
            Ok((revision, servers)) => {
                if std::mem::replace(&mut published, servers) != published {
                    tracing::info!(servers = ?published, "the set of API servers changed");
                }
                storage::changed(store, endpoints::PREFIX.into(), revision).await;
            }
            Err(status) => {
                tracing::debug!(error = status.message, "cannot update the endpoints of the API servers");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// A server without quorum sees no changes, so its remote watchers must move to another.
async fn end_stale_watches(server: &Weak<Server>, store: &Store) {
    let mut role = store.role();
    while role.changed().await.is_ok() {
        if *role.borrow() == Role::Disconnected
            && let Some(server) = server.upgrade()
        {
            server.handlers.watches.end_remote();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_that_accept_any_version_skip_the_barrier() {
        for (method, target, expected) in [
            ("GET", "/api/v1/pods", [true, true]),
            ("GET", "//%61pis/apps/v1/deployments", [true, true]),
            ("GET", "/api/v1/pods?resourceVersion=7", [true, true]),
            ("GET", "/api/v1/pods?resourceVersion=0", [false, false]),
            ("GET", "/api/v1/pods?resourceVersion=0&continue=x", [true, true]),
            ("DELETE", "/api/v1/nodes/a?resourceVersion=0", [true, true]),
            ("GET", "/api/v1/pods?watch=true&resourceVersion=7", [true, false]),
            ("GET", "/api/v1/pods?watch=true&resourceVersion=", [true, true]),
            ("GET", "/readyz", [false, false]),
            ("GET", "/corten/v1/members", [false, false]),
        ] {
            let request = http::Request::builder().method(method).uri(target).body(()).unwrap();
            let actual = [Transport::Network, Transport::InProcess].map(|transport| needs_barrier(&request, transport));
            assert_eq!(actual, expected, "{method} {target}");
        }
    }
}
