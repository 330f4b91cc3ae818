//! The server: builds the stages from a [`Config`], and connects them to the transports.

mod access;
mod auditing;
mod background;
mod coalescing;
mod dispatch;
mod extension;
mod feed;
mod history;
mod key_uses;
mod listener;
mod network;
mod policy_status;
mod request_log;
mod service;
mod shared_store;
mod static_pods;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, OnceLock};

use corten_admin_api::Route;
use corten_api::status::Status;
use corten_base::{Clock, Random};
use corten_pki::{Pki, PkiError};
use corten_store::Store;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::admission::{Admission, ImagePolicy, ImageUse, OptionalPlugin, SystemWrite};
use crate::aggregator::Aggregator;
use crate::authn::jwt::Tokens;
use crate::authn::{Authenticator, CertificateUse, OidcConfig, OidcConfigError, legacy_token_usage};
use crate::authz::Authorizer;
use crate::bootstrap;
use crate::discovery::openapi;
use crate::flow_control::Flows;
use crate::flow_control::memory::RequestMemory;
use crate::flow_control::parking::Parking;
use crate::handlers::documents::{Documents, RouteRequest};
use crate::handlers::health::Health;
use crate::handlers::{Handlers, Watches};
use crate::http::response::Response;
use crate::identity::Identity;
use crate::kubelet::NodeDialer;
use crate::metrics::Metrics;
use crate::outbound::Outbound;
use crate::sessions::Sessions;
use crate::storage::Storage;
use crate::write::Pipeline;
pub use access::formats;
pub use extension::{Caller, Extension};
pub use feed::FeedSource;
pub use history::{HistoryConfig, PeerTransport};
pub use key_uses::KeyUser;
pub use service::Service;
pub use static_pods::decode_static_pod;

/// How many uses of legacy tokens can wait for their Secret's last-used label to be written.
const MAX_PENDING_TOKEN_USES: usize = 64;

/// Configuration of a [`Server`].
pub struct Config {
    /// The object store.
    pub store: Store,
    /// The wall clock.
    pub clock: Clock,
    /// Source of generated names, UIDs and allocated addresses.
    pub random: Random,
    /// The cluster IP range; its first address is that of the `kubernetes` Service.
    pub service_range: (Ipv4Addr, u8),
    /// The IPv6 cluster IP range; `None` if the cluster is IPv4-only.
    pub second_service_range: Option<(Ipv6Addr, u8)>,
    /// Cluster IP of the `kube-dns` Service; `None` if the cluster has no DNS.
    pub dns_address: Option<Ipv4Addr>,
    /// The advertise address, published as the endpoint of the `kubernetes` Service.
    pub node_address: IpAddr,
    /// Port at which this server is reached.
    pub port: u16,
    /// Keys and certificates.
    pub pki: Arc<Pki>,
    /// Opens connections to kubelets.
    pub dialer: Arc<dyn NodeDialer>,
}

/// The API server. Serves requests in process ([`Server::service`]) and over TLS ([`Server::serve`]).
pub struct Server {
    handlers: Handlers,
    /// Extensions by path prefix.
    extensions: RwLock<Vec<(&'static str, Arc<dyn Extension>)>>,
    /// Ends long-running requests and background tasks when the server stops.
    stopping: CancellationToken,
    key_uses: Option<key_uses::KeyUses>,
    /// See [`Server::has_store`].
    has_store: tokio::sync::watch::Sender<bool>,
}

/// Why a server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The cluster's keys or certificates are unusable.
    #[error("cannot use the cluster's keys")]
    Pki(#[from] PkiError),
    /// The bootstrap objects cannot be written.
    #[error("cannot write bootstrap objects")]
    Bootstrap(#[source] Status),
}

impl Server {
    /// Creates a server on the store, and writes the bootstrap objects that are missing. If the store is unavailable,
    /// that continues in the background, and the server is not ready until it succeeds.
    pub fn new(config: Config) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        async move {
            let addresses = bootstrap::Addresses {
                server: SocketAddr::new(config.node_address, config.port),
                service_range: config.service_range,
                second_service_range: config.second_service_range,
                dns: config.dns_address,
            };
            let (used_tokens, token_uses) = mpsc::channel(MAX_PENDING_TOKEN_USES);
            let pki = Arc::clone(&config.pki);
            let server = Arc::new(Self::assemble(config, used_tokens)?);
            let Handlers { pipeline, health, .. } = &server.handlers;
            match bootstrap::run(pipeline, &addresses, &health.post_start_hooks).await {
                Err(status) if status.code == 503 => {
                    tracing::warn!(error = status.message, "cannot write the bootstrap objects yet; retrying");
                    background::retry_bootstrap(&server, addresses);
                }
                result => {
                    result.map_err(StartError::Bootstrap)?;
                    // The task below repeats this if it fails.
                    let _ = bootstrap::aggregation::reconcile(pipeline.storage(), &pki).await;
                }
            }
            let storage = Arc::clone(&server.handlers.authenticator.storage);
            server.handlers.aggregator.spawn(bootstrap::aggregation::run(storage, pki));
            background::spawn(&server, addresses, token_uses);
            Ok(server)
        }
        .boxed()
    }

    fn assemble(
        config: Config,
        used_legacy_tokens: mpsc::Sender<legacy_token_usage::SecretRef>,
    ) -> Result<Self, PkiError> {
        let Config { store, clock, random, pki, dialer, .. } = config;
        let stopping = CancellationToken::new();
        let tokens = Arc::new(Tokens::new(pki.service_account_key(), pki.other_service_account_key(), random.clone())?);
        let outbound = Arc::new(Outbound::new(store.clone(), Arc::clone(&dialer)));
        let dual_stack = config.second_service_range.is_some();
        let storage = Arc::new(Storage::new(store.clone(), clock, random, dual_stack, Arc::clone(&outbound)));
        let authorizer = Arc::new(Authorizer::new(store.clone(), Arc::clone(&storage.pods)));
        let admission = Admission::new(
            Arc::clone(&storage),
            Arc::clone(&authorizer),
            Arc::clone(&tokens),
            Arc::clone(&outbound),
            pki.ca_pem().to_owned(),
        );
        let metrics = Arc::<Metrics>::default();
        let verifier = pki.client_verifier()?;
        let expirations = Arc::default();
        let authenticator = Authenticator {
            storage: Arc::clone(&storage),
            tokens,
            oidc: Arc::default(),
            revocations: Arc::default(),
            expirations,
            verifier,
            used_legacy_tokens,
        };
        let handlers = Handlers {
            aggregator: Aggregator::start(
                Arc::clone(&storage),
                Arc::clone(&outbound),
                pki.front_proxy_client(),
                &stopping,
            ),
            audit: OnceLock::new(),
            pipeline: Arc::new(Pipeline::new(Arc::clone(&storage), admission)),
            watches: Arc::new(Watches::new(Arc::clone(&storage), Arc::clone(&metrics), stopping.clone())),
            sessions: Sessions::new(authenticator.clone(), Arc::clone(&authorizer), pki.retired_cas()),
            authenticator,
            authorizer,
            dialer,
            health: Health::new(store, stopping.clone()),
            documents: Documents::default(),
            node_deletion_warning: OnceLock::new(),
            openapi: openapi::Cache::default(),
            metrics,
            flows: Flows::default(),
            parking: Parking::default(),
            memory: RequestMemory::default(),
            log_searches: crate::handlers::log_search::SearchLimiter::default(),
            address: SocketAddr::new(config.node_address, config.port),
        };
        Ok(Self {
            handlers,
            extensions: RwLock::default(),
            stopping,
            key_uses: key_uses::KeyUses::new(&pki),
            has_store: tokio::sync::watch::Sender::new(true),
        })
    }

    /// Returns the API in process, as `user`: a `tower` service that `kube::Client` accepts.
    #[must_use]
    pub fn service(self: &Arc<Self>, user: Identity) -> Service {
        Service { server: Arc::clone(self), user }
    }

    /// Replaces the OpenID providers. Each is first contacted when one of its users arrives.
    pub fn set_oidc_providers(&self, configs: Vec<OidcConfig>) -> Result<(), OidcConfigError> {
        let Authenticator { oidc, storage, .. } = &self.handlers.authenticator;
        oidc.replace(configs, storage.clock())
    }

    /// Subscribes to the connections of clients with certificates, except nodes.
    #[must_use]
    pub fn certificate_uses(&self) -> tokio::sync::broadcast::Receiver<CertificateUse> {
        self.handlers.authenticator.expirations.uses.subscribe()
    }

    /// Sets the admission plugins that run in addition to the default ones.
    pub fn set_admission_plugins(&self, plugins: &[OptionalPlugin]) {
        self.handlers.pipeline.admission().set_enabled(plugins);
    }

    /// Sets the rules of the cluster's registry. Only the first call has an effect.
    pub fn set_image_policy(&self, policy: Box<dyn ImagePolicy>) {
        self.handlers.pipeline.admission().image_policy.get_or_init(|| policy);
    }

    /// Decides whether a namespace may use an image name, as admission does for its pods.
    #[must_use]
    pub fn may_use_image(&self, namespace: &str, image: &str) -> ImageUse {
        let policy = self.handlers.pipeline.admission().image_policy.get();
        policy.map_or(ImageUse::Allowed, |policy| policy.may_use(namespace, image))
    }

    /// Sets the check of every write to a ConfigMap or a Secret in `kube-system`. It must not block for long.
    pub fn guard_system_objects(&self, check: impl Fn(&SystemWrite<'_>) -> Result<(), Status> + Send + Sync + 'static) {
        *self.handlers.pipeline.admission().system_guard.write() = Some(Box::new(check));
    }

    /// Sets the source of a warning for a client that deletes a Node, which receives the node's name. Only the first call
    /// has an effect.
    pub fn warn_of_node_deletion(
        &self,
        source: impl Fn(String) -> BoxFuture<'static, Option<String>> + Send + Sync + 'static,
    ) {
        self.handlers.node_deletion_warning.get_or_init(|| Box::new(source));
    }

    fn storage(&self) -> &Storage {
        self.handlers.pipeline.storage()
    }

    /// Ends watches and other long-running requests.
    pub fn stop(&self) {
        self.stopping.cancel();
    }

    /// Registers a control plane component, such as `scheduler`, for `componentstatuses`. `check` runs on every such
    /// request and must not block.
    pub fn add_component(&self, name: &'static str, check: impl Fn() -> Result<(), String> + Send + Sync + 'static) {
        self.handlers.health.components.add(name, Box::new(check));
    }

    /// Adds the metrics of a control plane component to `/metrics`. `source` runs on every scrape and must not block.
    pub fn add_metrics(&self, source: impl Fn(&mut corten_base::metrics::Exposition) + Send + Sync + 'static) {
        self.handlers.metrics.sources.lock().push(Box::new(source));
    }

    /// Serves read-only JSON under a route. `source` receives the remaining path segments and must not block.
    pub fn add_document(&self, route: Route, source: impl Fn(&[&str]) -> Option<Value> + Send + Sync + 'static) {
        self.handlers.documents.add(route, source);
    }

    /// Serves all methods under a route, which RBAC authorizes as a non-resource path.
    pub fn add_route(
        &self,
        route: Route,
        handler: impl Fn(RouteRequest) -> BoxFuture<'static, Result<Response, Status>> + Send + Sync + 'static,
    ) {
        self.handlers.documents.add_route(route, Arc::new(handler));
    }
}
