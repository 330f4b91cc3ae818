//! The control plane role: store, PKI, API server, image registry, controllers and scheduler.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corten_admin_api::routes::{CLUSTER_INFO, JOBS};
use corten_apiserver::{Identity, Server};
use corten_base::{Clock, Random, Tasks, blocking};
use corten_client::Informers;
use corten_config::{Configuration, LiveConfig};
use corten_controllers::{CertificateOrder, ClusterCidr, Signer, SilentNodes};
use corten_etcd::LocalMember;
use corten_health::Health;
use corten_jobs::{Job, Jobs, Next, RunsOn, async_trait};
use corten_join::{ClusterInfo, Fallback};
use corten_members::Fence;
use corten_pki::{Pki, PkiOptions, SigningParams};
use corten_server::{CONTROLLERS_LEASE, ClusterFiles, NodeConnector, Peers, ServerContext};
use corten_store::{Role, Store};
use futures::future::{BoxFuture, FutureExt};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::node::{self, Node, NodeConnection};
use crate::revocation::{self, SaveCredentials};
use crate::{dashboard, datastore, disk_reserve, fallback, history, ingress, options, scheduling};

/// Short, because a corrected clock can invalidate certificates at any moment.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// The receiver of the [`ClusterFiles`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilesFor {
    /// A snapshot.
    Snapshot,
    /// A new server, which also needs the access to an external etcd.
    Server,
}

/// Configuration of the control plane.
pub struct ControlPlaneConfig {
    /// The options.
    pub live: LiveConfig,
    /// Reads the keys and options that belong to the cluster and not to this server.
    pub read_files: Arc<dyn Fn(FilesFor) -> anyhow::Result<ClusterFiles> + Send + Sync>,
    /// Called before the API is served, and after every certificate renewal.
    pub save_credentials: SaveCredentials,
    /// The driver of the background jobs.
    pub jobs: Jobs,
    /// Source of time.
    pub clock: Clock,
    /// Source of randomness.
    pub random: Random,
}

/// A running control plane.
pub struct ControlPlane {
    cx: Arc<ServerContext>,
    server: Arc<Server>,
    fallback: Arc<Fallback>,
    fence: Box<Fence>,
    health: Arc<Health>,
    silent_nodes: watch::Sender<SilentNodes>,
}

impl ControlPlane {
    /// Starts the components as `tasks`. The API server is serving on `listeners` when this returns.
    pub fn start(
        config: ControlPlaneConfig,
        listeners: Vec<TcpListener>,
        tasks: &Tasks,
    ) -> BoxFuture<'_, anyhow::Result<Self>> {
        Box::pin(async move {
            let (started, clock) = (config.live.started(), &config.clock);
            let (store, pki) = (datastore::open(started, clock.clone()), open_pki(started, clock));
            // The store is created first, so that a used PKI without a store means lost data.
            let (store, pki) = match Pki::was_used(&started.paths().pki_dir()) {
                true => tokio::try_join!(store, pki)?,
                false => (store.await?, pki.await?),
            };
            corten_ca_rotation::check_keys(&store, &pki)?;
            if store.is_shared() {
                corten_members::replicate(started, &store, &pki).await?;
            }
            let fence = Box::new(Fence::new(started, &store, &pki).await?);
            let server = start_api(&config, &store, &pki).await?;
            let peers = Arc::new(Peers::new(&store, &pki, started.node().api_port)?);
            history::start(&server, started, Arc::clone(&peers)).await;
            datastore::record_cluster_id(started, &store);
            let fallback = fallback::start(&server, &store, &pki, started.node().api_address().into(), clock, tasks)?;
            let reader = fallback::informer_client(&server, &fallback);
            let informers = Informers::new(reader.clone(), tasks.cancelled());
            let cx = Arc::new(ServerContext {
                config: config.live.clone(),
                store,
                pki,
                clock: clock.clone(),
                api: Arc::downgrade(&server),
                nodes: informers.get(),
                informers,
                peers,
                jobs: config.jobs.clone(),
                tasks: tasks.clone(),
                restart_lock: tokio::sync::Mutex::default(),
            });
            let health = corten_health::start(&cx, reader)?;
            start_features(&cx, &health, &config)?;
            for listener in listeners {
                tasks.spawn("api", Arc::clone(&server).serve(listener, cx.pki.apiserver_tls()?, tasks.cancelled()));
            }
            let plane = Self { cx, server, fallback, fence, health, silent_nodes: watch::Sender::default() };
            plane.start_controllers(&config.random)?;
            plane.start_scheduler(&config.random)?;
            started.options.etcd_listen.map_or(Ok(()), |address| plane.serve_etcd(address))?;
            Ok(plane)
        })
    }

    /// Returns the API server.
    #[must_use]
    pub fn server(&self) -> &Arc<Server> {
        &self.server
    }

    /// Returns this server's view of the cluster's health.
    #[must_use]
    pub fn health(&self) -> &Arc<Health> {
        &self.health
    }

    /// Returns the cluster's keys and certificates.
    #[must_use]
    pub fn pki(&self) -> &Arc<Pki> {
        &self.cx.pki
    }

    /// Connects this machine's node in process. Its client uses the other servers while this one cannot use the store.
    #[must_use]
    pub fn node_connection(&self) -> NodeConnection {
        let node = self.cx.started().node();
        let (store, cluster) = (self.cx.store.clone(), self.cx.pki.cluster_fingerprint());
        NodeConnection {
            url: node.url(),
            client: fallback::node_client(&self.server, &self.fallback, &node.name),
            informers: self.cx.informers.clone(),
            pki: self.cx.pki.node(),
            recreate_node: true,
            // A new member learns the epoch with the cluster's data.
            lineage: Box::new(move || corten_network::Lineage::new(&cluster, store.epoch()?)),
            revocations: Arc::clone(self.server.revocations()),
        }
    }

    /// Returns the choice between this server and the others.
    #[must_use]
    pub fn fallback(&self) -> &Arc<Fallback> {
        &self.fallback
    }

    /// Subscribes to this server's role in the store.
    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        self.cx.store.role()
    }

    /// Tells the controllers which nodes do not respond to this server's own.
    pub fn use_failure_detection(&self, node: &Node, tasks: &Tasks) {
        node::forward_unreachable(node.network(), self.silent_nodes.clone(), "node-failures", tasks, |nodes| {
            nodes.iter().map(|node| (node.name.clone(), node.since)).collect()
        });
    }

    /// Waits until another server turns out to have been restored or recovered. This one must then stop.
    pub fn abandoned(&self) -> BoxFuture<'_, anyhow::Error> {
        self.fence.abandoned().boxed()
    }

    /// Closes the store. The tasks must have stopped.
    pub async fn close(self) {
        self.server.leave().await;
        self.server.flush_audit_log().await;
        self.server.flush_history().await;
        self.cx.store.close().await;
    }

    fn start_controllers(&self, random: &Random) -> anyhow::Result<()> {
        let (cx, config) = (&self.cx, self.cx.started());
        let cluster_cidrs =
            config.network().ranges.cluster_cidrs().into_iter().zip(config.options.node_cidr_mask_sizes());
        let controllers = corten_controllers::Config {
            clock: cx.clock.clone(),
            random: random.clone(),
            root_ca_pem: self.cx.pki.ca_pem().to_owned(),
            apiserver_addresses: self.cx.pki.apiserver_addresses().to_vec(),
            signer: signer(Arc::clone(&self.cx.pki), self.cx.store.clone()),
            cluster_cidrs: cluster_cidrs.map(|(cidr, node_mask_size)| ClusterCidr { cidr, node_mask_size }).collect(),
            load_balancer_pool: config.options.load_balancer_pool.clone(),
            api_address: config.options.api_address,
            service_cidrs: config.network().ranges.service_cidrs(),
            overlay_port: config.options.overlay_port,
            peer_port: config.options.peer_port,
            silent_nodes: self.silent_nodes.subscribe(),
            replace_pods_after: config.options.replace_pods_after,
            disabled: config.options.disable_controllers.clone(),
        };
        let (client, informers) = (cx.client(Identity::controller_manager())?, self.cx.informers.clone());
        let ingress = ingress::start(cx)?;
        let run = move |stop: CancellationToken| {
            let ingress = stop.clone().run_until_cancelled_owned(Arc::clone(&ingress).lead());
            let others = corten_controllers::run(client.clone(), informers.clone(), controllers.clone(), stop);
            // The term ends when the other controllers have stopped.
            futures::future::select(others, ingress.then(|_| std::future::pending::<()>()).boxed()).map(drop).boxed()
        };
        self.server.add_metrics(corten_client::queue_metrics);
        cx.add_elected_job("controllers", CONTROLLERS_LEASE, Box::new(run))?;
        self.report_health("controller-manager");
        Ok(())
    }

    fn start_scheduler(&self, random: &Random) -> anyhow::Result<()> {
        let cx = &self.cx;
        let scheduler = corten_scheduler::Config {
            profiles: options::scheduler_profiles(&cx.started().options)?,
            ..corten_scheduler::Config::new(cx.clock.clone(), random.clone())
        };
        let (decisions, metrics) = (scheduler.decisions.clone(), scheduler.metrics.clone());
        self.server.add_metrics(move |out| metrics.collect(out));
        scheduling::serve(cx, Box::new(move |path| decisions.get_json(path)));
        let (client, informers) = (cx.client(Identity::scheduler())?, self.cx.informers.clone());
        let run = move |stop| corten_scheduler::run(client.clone(), informers.clone(), scheduler.clone(), stop).boxed();
        cx.add_elected_job("scheduler", scheduling::LEASE, Box::new(run))?;
        self.report_health("scheduler");
        Ok(())
    }

    fn serve_etcd(&self, address: SocketAddr) -> anyhow::Result<()> {
        let (config, tasks) = (self.cx.started(), &self.cx.tasks);
        let listener = std::net::TcpListener::bind(address)
            .and_then(|listener| listener.set_nonblocking(true).and_then(|()| TcpListener::from_std(listener)))
            .with_context(|| format!("cannot listen on --etcd-listen {address}"))?;
        let ip = if address.ip().is_unspecified() { config.node().ip } else { address.ip() };
        let client_url = format!("https://{}", SocketAddr::new(ip, address.port()));
        let (member, tls) =
            (LocalMember { name: config.node().name.clone(), client_url }, self.cx.pki.administrators_tls(&[b"h2"])?);
        let revocations = Arc::clone(self.server.revocations());
        tasks.spawn(
            "etcd",
            corten_etcd::serve(self.cx.store.clone(), listener, tls, revocations, member, tasks.cancelled()),
        );
        Ok(())
    }

    /// A failed component stops the process, so a component is healthy until it is cancelled.
    fn report_health(&self, name: &'static str) {
        let stopping = self.cx.tasks.cancelled();
        self.server.add_component(name, move || (!stopping.is_cancelled()).ok_or_else(|| "it has stopped".into()));
    }
}

/// Adds the routes and the jobs of every feature.
fn start_features(cx: &Arc<ServerContext>, health: &Arc<Health>, config: &ControlPlaneConfig) -> anyhow::Result<()> {
    let save_credentials = revocation::start(cx, Arc::clone(&config.save_credentials), config.random.clone())?;
    save_credentials(&cx.pki)?;
    cx.jobs.add("certificates", RunsOn::Each, Renewal { cx: Arc::clone(cx), save_credentials });
    let read_files = Arc::clone(&config.read_files);
    corten_members::serve(cx, Box::new(move || read_files(FilesFor::Server)));
    let snapshots = corten_snapshots::start(cx, health, (config.read_files)(FilesFor::Snapshot))?;
    let reserve = disk_reserve::for_pushes(cx.started().options.node_settings()?.eviction);
    let registry = corten_cluster_images::start(cx, health, reserve, config.random.clone())?;
    corten_remote_builds::serve(registry)?;
    corten_applications::serve(cx)?;
    corten_ca_rotation::start(cx, health);
    corten_maintenance::start(cx, health, snapshots);
    corten_options::start(cx, options::COMPONENTS)?;
    // Alerts start last, because a diagnosis without a feature's facts would resolve its alerts.
    corten_alerts::start(cx, health);
    cx.follow_leadership();
    Ok(())
}

async fn start_api(config: &ControlPlaneConfig, store: &Store, pki: &Arc<Pki>) -> anyhow::Result<Arc<Server>> {
    let (started, ranges) = (config.live.started(), config.live.started().network().ranges);
    let server = Server::new(corten_apiserver::Config {
        store: store.clone(),
        clock: config.clock.clone(),
        random: config.random.clone(),
        service_range: (ranges.service_cidr.network(), ranges.service_cidr.prefix_len()),
        second_service_range: ranges.ipv6.map(|it| (it.service_cidr.network(), it.service_cidr.prefix_len())),
        dns_address: Some(ranges.dns_address()),
        node_address: started.node().ip,
        port: started.node().api_port,
        pki: Arc::clone(pki),
        dialer: Arc::new(NodeConnector::new(pki.kubelet_client_tls()?, started.node().ips())),
    });
    let server = server.await.context("cannot start the API server")?;
    options::apply(&server, &started.options)?;
    if let Some(audit) = options::audit(&started.options)? {
        let path = audit.file.as_ref().map_or_else(|| "-".into(), |file| file.path.clone());
        server.start_audit_log(audit).with_context(|| format!("cannot open --audit-log-path {}", path.display()))?;
    }
    let (store, pki, is_passive) = (store.clone(), Arc::clone(pki), started.options.passive);
    server.add_document(CLUSTER_INFO, move |path| {
        let epoch = store.epoch().filter(|_| path.is_empty())?;
        Some(serde_json::json!(ClusterInfo::new(&pki, epoch, is_passive)))
    });
    let jobs = config.jobs.clone();
    server.add_document(JOBS, move |path| path.is_empty().then(|| serde_json::json!(jobs.list())));
    dashboard::serve(&server, config.random.clone());
    Ok(server)
}

async fn open_pki(config: &Configuration, clock: &Clock) -> anyhow::Result<Arc<Pki>> {
    let options = PkiOptions {
        node_name: config.node().name.clone(),
        addresses: config.node().ips(),
        service_address: IpAddr::V4(config.network().ranges.api_address()),
        names: config.options.certificate_names(),
    };
    let (dir, now) = (config.paths().pki_dir(), clock.now());
    let opened = blocking(move || Pki::open(&dir, &options, now)).await.context("the task panicked")?;
    Ok(Arc::new(opened.context("cannot open the cluster's PKI")?))
}

/// Adapts the cluster CA to the controllers' signer interface.
fn signer(pki: Arc<Pki>, store: Store) -> Signer {
    Signer::new(move |CertificateOrder { request, usages, lifetime, serial, now }| {
        let serial = revocation::serial(&store, &request, serial);
        pki.sign(&SigningParams { request: &request, usages: &usages, lifetime, serial, now })
    })
}

/// Renews certificates well before they expire. Established connections are unaffected.
struct Renewal {
    cx: Arc<ServerContext>,
    save_credentials: SaveCredentials,
}

#[async_trait]
impl Job for Renewal {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        if self.cx.pki.renew(self.cx.clock.now()).context("cannot renew the cluster's certificates")? {
            tracing::info!("certificates were renewed");
            (self.save_credentials)(&self.cx.pki)?;
        }
        Ok(Next::After(RENEWAL_INTERVAL))
    }
}
