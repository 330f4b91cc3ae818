//! The components of a server that its features use.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use corten_admin_api::Route;
use corten_api::api::core::v1::Node;
use corten_api::status::Status;
use corten_apiserver::{Identity, Response, RouteRequest, Server};
use corten_base::{Clock, Tasks};
use corten_client::{Informer, Informers};
use corten_config::cluster::{CACHE_FILE, Cache};
use corten_config::{Configuration, LiveConfig};
use corten_jobs::Jobs;
use corten_pki::Pki;
use corten_store::{Role, Snapshot, Store};
use futures::FutureExt;

use crate::peers::Peers;
use crate::responses::{forbidden, unavailable};

/// Small files by name: the keys and options that belong to the cluster, and not to one server.
pub type ClusterFiles = BTreeMap<String, Bytes>;

/// A running server, as its features see it.
pub struct ServerContext {
    /// The options.
    pub config: LiveConfig,
    /// This server's copy of the store, which may lag.
    pub store: Store,
    /// The cluster's keys and certificates.
    pub pki: Arc<Pki>,
    /// The wall clock.
    pub clock: Clock,
    /// The API server. It owns the features through their routes.
    pub api: Weak<Server>,
    /// The informers that all components in this process share.
    pub informers: Informers,
    /// The informer of Nodes.
    pub nodes: Informer<Node>,
    /// The client for the other servers.
    pub peers: Arc<Peers>,
    /// The background jobs.
    pub jobs: Jobs,
    /// The tasks of the process.
    pub tasks: Tasks,
    /// Held during a request that a restart for new options or keys must not interrupt.
    pub restart_lock: tokio::sync::Mutex<()>,
}

impl ServerContext {
    /// Returns the configuration with which the process started.
    #[must_use]
    pub fn started(&self) -> &Configuration {
        self.config.started()
    }

    /// Returns the name of this server's node.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.started().node().name
    }

    /// Returns the API server, unless it has stopped.
    pub fn api(&self) -> Result<Arc<Server>, Status> {
        self.api.upgrade().ok_or_else(Status::no_such_path)
    }

    /// Returns an in-process client that acts as `user`.
    pub fn client(&self, user: Identity) -> Result<kube::Client, Status> {
        Ok(kube::Client::new(self.api()?.service(user), "default"))
    }

    /// Serves a route. `handle` receives `state` with each request.
    pub fn serve<S, F>(&self, route: Route, state: &Arc<S>, handle: fn(Arc<S>, RouteRequest) -> F)
    where
        S: Send + Sync + 'static,
        F: Future<Output = Result<Response, Status>> + Send + 'static,
    {
        let state = Arc::clone(state);
        if let Some(api) = self.api.upgrade() {
            api.add_route(route, move |request| handle(Arc::clone(&state), request).boxed());
        }
    }

    /// Fails unless the user has every permission. `action` completes the refusal, as in "rotate the CA".
    pub fn require_administrator(&self, user: &Identity, action: &str) -> Result<(), Status> {
        let denied = |_| forbidden(format!("only system:masters and cluster-admin may {action}"));
        self.api()?.caller(user.clone()).authorize("*", "*", "*", "", "").map_err(denied)
    }

    /// Returns a snapshot with every acknowledged write.
    pub async fn read(&self) -> Result<Snapshot, Status> {
        self.store.read().await.map_err(unavailable)
    }

    /// Whether this server has lost contact with a quorum.
    #[must_use]
    pub fn is_disconnected(&self) -> bool {
        *self.store.role().borrow() == Role::Disconnected
    }

    /// Whether the data is in an external etcd.
    #[must_use]
    pub fn has_external_etcd(&self) -> bool {
        self.started().options.uses_external_etcd()
    }

    /// Returns the addresses of the servers that can use the store.
    #[must_use]
    pub fn registered(&self) -> Vec<IpAddr> {
        match self.api.upgrade().filter(|_| !self.is_disconnected()) {
            Some(api) if self.store.is_shared() => api.servers(),
            Some(_) => vec![self.started().node().ip],
            None => Vec::new(),
        }
    }

    /// Adds the current cluster options to the files for a snapshot or a new server.
    #[must_use]
    pub fn with_cluster_options(&self, mut files: ClusterFiles) -> ClusterFiles {
        files.insert(CACHE_FILE.to_owned(), Cache::of(self.config.current().cache.document.clone()).encode().into());
        files
    }
}
