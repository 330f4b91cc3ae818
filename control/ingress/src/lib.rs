//! Compiles Ingresses and Gateway API objects into the routing table of the proxies.
//!
//! Architecture invariant: no table is published before all of its inputs are known, so a restart withdraws no route.
//! The only exception is a namespace whose Secrets change faster than they can be read.

mod acme;
mod annotations;
mod inputs;
mod object;
mod plan;
mod providers;
mod publish;
mod rounds;
mod secret;
mod sources;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_api::api::core::v1::ObjectReference;
use corten_api::status::Status;
use corten_base::Clock;
use corten_client::{Informers, Key, Recorder};
use corten_routes::{Table, version_1};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use ipnet::IpNet;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

pub use acme::{AcmeConfig, DnsZones, ExternalAccount};
use plan::Plan;
pub use plan::is_object_name;
use providers::ProviderErrors;
use rounds::FetchRounds;
use sources::Sources;

/// The namespace of the controller's own objects.
const NAMESPACE: &str = "kube-system";
/// Certificates expire without an event, and the events about problems expire too.
const REFRESH_INTERVAL: Duration = Duration::from_mins(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// After a plan, changes wait this many times its duration, which bounds the CPU share of planning.
const THROTTLE_FACTOR: u32 = 2;

/// Configuration of the controller.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The certificate authority for automatic HTTPS, if that is enabled.
    pub acme: Option<AcmeConfig>,
    /// Load balancers in front of the nodes, whose statements about clients are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// The IngressClasses of other controllers that the proxy serves too, and `cert-manager` for its annotations.
    pub replaces: Vec<String>,
    /// The Secret of the certificate for hosts that have none.
    pub default_certificate: Option<Key>,
    /// Whether LoadBalancer Services get addresses from a pool, and not the nodes' own.
    pub has_address_pool: bool,
    /// The pod and Service CIDRs, which a URL of a route reaches only by naming a Service.
    pub internal_ranges: Vec<IpNet>,
    /// Ports of the control plane, which no Gateway may use.
    pub reserved_ports: Vec<u16>,
    /// A secret that all servers share. The keys of session cookies are derived from it.
    pub cluster_secret: String,
}

/// A node that reads its table.
pub struct Reader {
    /// Its name.
    pub node: String,
    /// Whether it is the node of this server.
    pub is_server: bool,
    /// Whether it knows only version 1 of the table.
    pub needs_version_1: bool,
}

/// The ingress controller of one server.
pub struct Controller {
    config: Config,
    clock: Clock,
    informers: Informers,
    /// `None` until the inputs are known.
    plans: watch::Sender<Option<Arc<Plan>>>,
    /// Only the leader finds any.
    provider_errors: watch::Sender<ProviderErrors>,
}

impl Controller {
    /// Creates an idle controller, which uses the client of `informers`.
    #[must_use]
    pub fn new(config: Config, informers: Informers, clock: Clock) -> Arc<Self> {
        Arc::new(Self {
            config,
            clock,
            informers,
            plans: watch::Sender::new(None),
            provider_errors: watch::Sender::default(),
        })
    }

    /// Keeps the table up to date. Never returns.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let sources = Sources::new(self.informers.clone());
            tokio::join!(sources.watch_routes(), self.keep_planning(&sources));
        })
    }

    /// Writes statuses and events, obtains certificates and checks identity providers. Only one server may do so at a
    /// time. Never returns.
    pub fn lead(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let recorder = Recorder::new(self.informers.client().clone(), publish::COMPONENT, None);
            tokio::join!(publish::run(&self, &recorder), acme::run(&self, &recorder), providers::run(&self));
        })
    }

    /// Returns the updates of a node's table as lines of JSON. It stays empty unless the node runs the proxy, because it
    /// holds private keys.
    pub fn feed(&self, reader: Reader) -> BoxStream<'static, Bytes> {
        Box::pin(stream::unfold(
            (self.plans.subscribe(), None::<Table>, reader),
            |(mut plans, sent, reader)| async move {
                loop {
                    let table =
                        plans.borrow_and_update().as_ref().map(|it| it.table_for(&reader.node, reader.is_server));
                    let table = if reader.needs_version_1 { table.map(version_1::convert) } else { table };
                    if let Some(update) = table.as_ref().and_then(|table| table.changes_since(sent.as_ref())) {
                        return Some((update.to_line().into(), (plans, table, reader)));
                    }
                    plans.changed().await.ok()?;
                }
            },
        ))
    }

    /// Returns the object of a route of the table, for the events of a node.
    pub fn reference(&self, route: &str) -> Result<ObjectReference, Status> {
        let plan = self.plans.borrow().clone();
        let plan = plan.ok_or_else(|| Status::failure(503, "ServiceUnavailable", "the routes are not known yet"))?;
        let report = plan.reports.iter().find(|report| report.object.options().route.name == route);
        report.map(|report| report.object.reference()).ok_or_else(Status::no_such_path)
    }

    async fn keep_planning(&self, sources: &Arc<Sources>) {
        let mut backends = None;
        let mut config_maps = None;
        let mut provider_errors = self.provider_errors.subscribe();
        let mut rounds = FetchRounds::default();
        loop {
            if sources.is_synced() {
                let is_used = plan::is_used(&sources.inputs.lock(), &self.config);
                let uses_maps = is_used && plan::uses_config_maps(&sources.inputs.lock(), &self.config);
                backends = is_used.then(|| backends.take().unwrap_or_else(|| sources.watch_backends()));
                config_maps = uses_maps.then(|| config_maps.take().unwrap_or_else(|| sources.watch_config_maps()));
            }
            if sources.is_synced() {
                let started = Instant::now();
                let mut plan = self.plan(sources, backends.is_some());
                let pause = started.elapsed() * THROTTLE_FACTOR;
                let unknown = std::mem::take(&mut plan.unknown_secrets);
                if !rounds.must_wait_for(&unknown) {
                    // An unknown Secret may have a certificate.
                    plan.orders.retain(|key, _| !unknown.contains(key));
                    sources.inputs.lock().cluster.secrets.retain(|key, _| plan.used_secrets.contains(key));
                    self.plans.send_replace(Some(Arc::new(plan)));
                    sleep(pause).await;
                }
                match sources.fetch_secrets(&unknown).await {
                    Ok(()) => rounds.record(&unknown),
                    Err(_) => sleep(RETRY_DELAY).await,
                }
                if !unknown.is_empty() {
                    continue;
                }
            }
            tokio::select! {
                _ = timeout(REFRESH_INTERVAL, sources.changed.notified()) => {}
                _ = provider_errors.changed() => {}
            }
        }
    }

    fn plan(&self, sources: &Sources, is_used: bool) -> Plan {
        let mut inputs = sources.inputs.lock();
        if !is_used {
            inputs.objects.remove(&object::Kind::ConfigMap);
            inputs.cluster = inputs::Cluster::default();
        }
        inputs.provider_errors.clone_from(&self.provider_errors.borrow());
        let mut plan = plan::plan(&inputs, &self.config, self.clock.now());
        inputs.cluster.used_services = std::mem::take(&mut plan.used_services);
        plan
    }
}
