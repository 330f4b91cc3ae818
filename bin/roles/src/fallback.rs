//! Connects a server's in-process clients to the other servers, for the time in which it cannot use the store.

use std::sync::Arc;

use corten_apiserver::{Identity, Server};
use corten_base::{Clock, Tasks};
use corten_join::{Caller, Fallback, ServerUrl};
use corten_pki::Pki;
use corten_store::Store;
use http::{Method, Request};
use kube::client::Body;

pub(crate) fn start(
    server: &Server,
    store: &Store,
    pki: &Pki,
    own: ServerUrl,
    clock: &Clock,
    tasks: &Tasks,
) -> anyhow::Result<Arc<Fallback>> {
    let fallback = Fallback::new(own, pki.node().api_tls()?, pki.admin_tls()?, clock.clone());
    let (shared, has_store, store) = (Arc::clone(&fallback), server.has_store(), store.clone());
    tasks.spawn_until_stopped("fallback", async move { shared.run(has_store, move || store.epoch()).await });
    Ok(fallback)
}

/// Returns the client of the shared informers. Only reads fall back, so that a former leader cannot write through it.
pub(crate) fn informer_client(server: &Arc<Server>, fallback: &Arc<Fallback>) -> kube::Client {
    let is_read = |request: &Request<Body>| request.method() == Method::GET;
    let local = server.service(Identity::controller_manager());
    kube::Client::new(fallback.service(local, Caller::Admin, is_read), "default")
}

pub(crate) fn node_client(server: &Arc<Server>, fallback: &Arc<Fallback>, name: &str) -> kube::Client {
    let may_forward = |request: &Request<Body>| {
        let path = request.uri().path();
        // Another server would not give the routes to an unlabelled node. The local ones follow the informers.
        let is_routing_table = path.starts_with(corten_admin_api::routes::INGRESS.path());
        // A server that was removed may not know it yet, and must not create its Node again.
        let is_registration = request.method() == Method::POST && path == "/api/v1/nodes";
        !is_routing_table && !is_registration
    };
    kube::Client::new(fallback.service(server.service(Identity::node(name)), Caller::Node, may_forward), "default")
}
