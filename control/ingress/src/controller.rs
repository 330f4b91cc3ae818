//! [`Controller`], which connects the watches, the planning and the work of the leader.

use std::sync::Arc;

use bytes::Bytes;
use corten_api::api::core::v1::ObjectReference;
use corten_api::status::Status;
use corten_base::Clock;
use corten_client::{Informers, Recorder};
use corten_routes::{FeedVersion, Table};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::inputs::{self, ProviderErrors};
use crate::metadata::Kind;
use crate::plan::{self, Plan};
use crate::rounds::FetchRounds;
use crate::sources::Sources;
use crate::{Config, REFRESH_INTERVAL, RETRY_DELAY, acme, providers, publish};

/// After a plan, changes wait this many times its duration, which bounds the CPU share of planning.
const THROTTLE_FACTOR: u32 = 2;

/// A node that reads its table.
pub struct Reader {
    /// Its name.
    pub node: String,
    /// Whether it is the node of this server.
    pub is_server: bool,
    /// The version of the table that it has asked for.
    pub version: FeedVersion,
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
            sources.inputs.lock().started = self.clock.now();
            tokio::join!(sources.watch_routes(), self.keep_planning(&sources));
        })
    }

    /// Writes statuses and events, obtains certificates and checks identity providers. Only one server may do so at a
    /// time. Never returns.
    pub fn lead(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (client, clock) = (self.informers.client(), &self.clock);
            let recorder = Recorder::new(client.clone(), publish::COMPONENT, None);
            tokio::join!(
                publish::run(client, &recorder, clock, self.plans.subscribe()),
                acme::run(self.config.acme.as_ref(), client, &recorder, clock, self.plans.subscribe()),
                providers::run(&self.config.internal_ranges, &self.provider_errors, self.plans.subscribe()),
            );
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
                    let table = table.map(reader.version.convert);
                    if let Some(update) = table.as_ref().and_then(|table| table.changes_since(sent.as_ref())) {
                        let line = update.to_line();
                        let _span = tracing::debug_span!("routes", node = reader.node).entered();
                        tracing::debug!(bytes = line.len(), "sending the changes of the routing table");
                        return Some((line.into(), (plans, table, reader)));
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

    #[tracing::instrument(name = "routes", level = "debug", skip_all)]
    fn plan(&self, sources: &Sources, is_used: bool) -> Plan {
        let mut inputs = sources.inputs.lock();
        if !is_used {
            inputs.objects.remove(&Kind::ConfigMap);
            inputs.cluster = inputs::Cluster::default();
        }
        inputs.provider_errors.clone_from(&self.provider_errors.borrow());
        let mut plan = plan::plan(&inputs, &self.config, self.clock.now());
        inputs.cluster.used_services = std::mem::take(&mut plan.used_services);
        tracing::debug!(objects = plan.reports.len(), sites = plan.table.sites.len(), "planned the routing table");
        plan
    }
}
