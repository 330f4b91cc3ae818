//! The control plane role: store, PKI, API server, image registry, controllers and scheduler.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use corten_admin_api::routes::CLUSTER_INFO;
use corten_apiserver::{Identity, Server};
use corten_base::{Clock, Random, Tasks, blocking};
use corten_client::Informers;
use corten_config::cluster::{CACHE_FILE, Cache};
use corten_config::network::Ranges;
use corten_config::paths::Paths;
use corten_config::{Options, identity};
use corten_controllers::{CertificateOrder, ClusterCidr, Signer, SilentNodes};
use corten_etcd::LocalMember;
use corten_join::{ClusterInfo, Fallback};
use corten_pki::{Pki, PkiOptions, SigningParams};
use corten_store::{Role, Store};
use futures::future::{BoxFuture, FutureExt};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::LiveConfig;
use crate::dialer::{Dialer, NodeConnector};
use crate::election::Election;
use crate::fence::Fence;
use crate::health::Health;
use crate::members::Members;
use crate::{backup, dashboard, datastore, fallback, registry, scheduling};

/// Short, because a corrected clock can invalidate certificates at any moment.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Saves the administrator's credentials.
type SaveCredentials = dyn Fn(&Pki) -> anyhow::Result<()> + Send + Sync;

/// Small files by name.
pub type ClusterFiles = BTreeMap<String, Bytes>;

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
    pub save_credentials: Arc<SaveCredentials>,
    /// Source of time.
    pub clock: Clock,
    /// Source of randomness.
    pub random: Random,
}

impl ControlPlaneConfig {
    /// Returns the options with which the process started.
    pub(crate) fn options(&self) -> &Options {
        &self.live.started().options
    }

    pub(crate) fn node(&self) -> &identity::Identity {
        self.live.started().node()
    }

    pub(crate) fn paths(&self) -> &Paths {
        self.live.started().paths()
    }

    pub(crate) fn ranges(&self) -> Ranges {
        self.live.started().network().ranges
    }
}

/// Adds the current cluster options to the files for a snapshot or a new server.
pub(crate) fn with_cluster_options(mut files: ClusterFiles, live: &LiveConfig) -> ClusterFiles {
    files.insert(CACHE_FILE.to_owned(), Cache::of(live.current().cache.document.clone()).encode().into());
    files
}

/// A running control plane.
pub struct ControlPlane {
    store: Store,
    pki: Arc<Pki>,
    server: Arc<Server>,
    informers: Informers,
    fallback: Arc<Fallback>,
    fence: Box<Fence>,
    health: Arc<Health>,
    silent_nodes: watch::Sender<SilentNodes>,
}

impl ControlPlane {
    /// Starts the components as `tasks`. The API server is serving on `listeners` when this returns.
    pub fn start(
        mut config: ControlPlaneConfig,
        listeners: Vec<TcpListener>,
        tasks: &Tasks,
    ) -> BoxFuture<'_, anyhow::Result<Self>> {
        Box::pin(async move {
            // The store is created first, so that a used PKI without a store means lost data.
            let (store, pki) = match Pki::was_used(&config.paths().pki_dir()) {
                true => tokio::try_join!(datastore::open(&config), open_pki(&config))?,
                false => (datastore::open(&config).await?, open_pki(&config).await?),
            };
            crate::config::ca_rotation::check_keys(&store, &pki)?;
            let members = Members::start(&config, &store, &pki).await?;
            let fence = Box::new(Fence::new(&config, &store, &pki).await?);
            let server =
                Server::new(server_config(&config, &store, &pki)?).await.context("cannot start the API server")?;
            server.set_admission_plugins(&config.options().enable_admission_plugins);
            if let Some(audit) = config.options().audit()? {
                let path = audit.file.as_ref().map_or_else(|| "-".into(), |file| file.path.clone());
                let started = server.start_audit_log(audit);
                started.with_context(|| format!("cannot open --audit-log-path {}", path.display()))?;
            }
            server.set_oidc_providers(config.options().oidc()?)?;
            crate::history::start(&server, &config, &pki).await?;
            datastore::record_cluster_id(&config, &store);
            crate::revocation::start(&server, &mut config, &pki, tasks)?;
            (config.save_credentials)(&pki)?;
            members.serve(&server);
            serve_cluster_info(&server, store.clone(), Arc::clone(&pki), config.options().passive);
            let (snapshots, schedule) = backup::start(&server, &store, &config, tasks);
            let controller = client(&server, Identity::controller_manager());
            crate::backup_schedule::start(&config.live, controller, &config.clock, tasks);
            dashboard::serve(&server, config.random.clone());
            let registry = registry::start(&server, &store, &config, &pki, tasks)?;
            let fallback = fallback::start(&server, &store, &pki, &config, tasks)?;
            let reader = fallback::informer_client(&server, &fallback);
            let informers = Informers::new(reader.clone(), tasks.cancelled());
            let health = Health::start(&server, &store, &config, &pki, reader, schedule, tasks);
            crate::maintenance::start(&server, &health, &informers, snapshots, tasks)?;
            crate::why::serve(&server, &health);
            crate::alerts::start(&server, &health, tasks);
            let copies = config.options().image_copies.into();
            crate::image_copies::start(&server, &store, &informers, registry, copies, tasks);
            crate::config::start(&config.live, &server, &store, &informers, &pki, &config.clock, tasks);
            for listener in listeners {
                tasks.spawn("api", Arc::clone(&server).serve(listener, pki.apiserver_tls()?, tasks.cancelled()));
            }
            let save = Arc::clone(&config.save_credentials);
            tasks.spawn("renewal", renew(Arc::clone(&pki), save, config.clock.clone(), tasks.cancelled()));
            let control_plane =
                Self { store, pki, server, informers, fallback, fence, health, silent_nodes: watch::Sender::default() };
            control_plane.start_controllers(&config, tasks)?;
            control_plane.start_scheduler(&config, tasks)?;
            config.options().etcd_listen.map_or(Ok(()), |address| control_plane.serve_etcd(&config, address, tasks))?;
            Ok(control_plane)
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
        &self.pki
    }

    /// Returns the informers that all components in this process share.
    #[must_use]
    pub fn informers(&self) -> &Informers {
        &self.informers
    }

    /// Returns an in-process client that acts as `user`.
    #[must_use]
    pub fn client(&self, user: Identity) -> kube::Client {
        client(&self.server, user)
    }

    /// Returns the client of this machine's node. It uses the other servers while this one cannot use the store.
    #[must_use]
    pub fn node_client(&self, name: &str) -> kube::Client {
        fallback::node_client(&self.server, &self.fallback, name)
    }

    /// Returns the choice between this server and the others.
    #[must_use]
    pub fn fallback(&self) -> &Arc<Fallback> {
        &self.fallback
    }

    /// Returns the source of its node's lineage. A new member learns the epoch with the cluster's data.
    pub fn lineage(&self) -> corten_network::CurrentLineage {
        let (store, cluster) = (self.store.clone(), self.pki.cluster_fingerprint());
        Box::new(move || corten_network::Lineage::new(&cluster, store.epoch()?))
    }

    /// Subscribes to this server's role in the store.
    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        self.store.role()
    }

    /// Tells the controllers which nodes do not respond to this server's own.
    pub fn use_failure_detection(&self, node: &crate::Node, tasks: &Tasks) {
        crate::node::forward_unreachable(node.network(), self.silent_nodes.clone(), "node-failures", tasks, |nodes| {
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
        self.store.close().await;
    }

    fn start_controllers(&self, config: &ControlPlaneConfig, tasks: &Tasks) -> anyhow::Result<()> {
        let cluster_cidrs = config.ranges().cluster_cidrs().into_iter().zip(config.options().node_cidr_mask_sizes());
        let controllers = corten_controllers::Config {
            clock: config.clock.clone(),
            random: config.random.clone(),
            root_ca_pem: self.pki.ca_pem().to_owned(),
            apiserver_addresses: self.pki.apiserver_addresses().to_vec(),
            signer: signer(Arc::clone(&self.pki), self.store.clone()),
            cluster_cidrs: cluster_cidrs.map(|(cidr, node_mask_size)| ClusterCidr { cidr, node_mask_size }).collect(),
            load_balancer_pool: config.options().load_balancer_pool.clone(),
            api_address: config.options().api_address,
            service_cidrs: config.ranges().service_cidrs(),
            overlay_port: config.options().overlay_port,
            peer_port: config.options().peer_port,
            silent_nodes: self.silent_nodes.subscribe(),
            replace_pods_after: config.options().replace_pods_after,
            disabled: config.options().disable_controllers.clone(),
        };
        let (client, informers) = (self.client(Identity::controller_manager()), self.informers.clone());
        let ingress = crate::ingress::start(self, config, tasks)?;
        let run = move |stop: CancellationToken| {
            let ingress = stop.clone().run_until_cancelled_owned(Arc::clone(&ingress).lead());
            let others = corten_controllers::run(client.clone(), informers.clone(), controllers.clone(), stop);
            // The term ends when the other controllers have stopped.
            futures::future::select(others, ingress.then(|_| std::future::pending::<()>()).boxed()).map(drop).boxed()
        };
        self.server.add_metrics(corten_client::queue_metrics);
        let election = self.election(config, "kube-controller-manager");
        tasks.spawn("controllers", election.lead(tasks.cancelled(), Box::new(run)));
        self.report_health("controller-manager", tasks.cancelled());
        Ok(())
    }

    fn start_scheduler(&self, config: &ControlPlaneConfig, tasks: &Tasks) -> anyhow::Result<()> {
        let scheduler = corten_scheduler::Config {
            profiles: config.options().scheduler_profiles()?,
            ..corten_scheduler::Config::new(config.clock.clone(), config.random.clone())
        };
        let (decisions, metrics) = (scheduler.decisions.clone(), scheduler.metrics.clone());
        self.server.add_metrics(move |out| metrics.collect(out));
        scheduling::serve(self, config, Box::new(move |path| decisions.get_json(path)))?;
        let (client, informers) = (self.client(Identity::scheduler()), self.informers.clone());
        let run = move |stop| corten_scheduler::run(client.clone(), informers.clone(), scheduler.clone(), stop).boxed();
        tasks.spawn("scheduler", self.election(config, scheduling::LEASE).lead(tasks.cancelled(), Box::new(run)));
        self.report_health("scheduler", tasks.cancelled());
        Ok(())
    }

    fn election(&self, config: &ControlPlaneConfig, lease: &'static str) -> Election {
        let (client, identity) = (self.client(Identity::controller_manager()), config.node().name.clone());
        let (informers, clock) = (self.informers.clone(), config.clock.clone());
        Election { client, informers, lease, identity, clock, role: self.store.role() }
    }

    fn serve_etcd(&self, config: &ControlPlaneConfig, address: SocketAddr, tasks: &Tasks) -> anyhow::Result<()> {
        let listener = std::net::TcpListener::bind(address)
            .and_then(|listener| listener.set_nonblocking(true).and_then(|()| TcpListener::from_std(listener)))
            .with_context(|| format!("cannot listen on --etcd-listen {address}"))?;
        let ip = if address.ip().is_unspecified() { config.node().ip } else { address.ip() };
        let client_url = format!("https://{}", SocketAddr::new(ip, address.port()));
        let (member, tls) =
            (LocalMember { name: config.node().name.clone(), client_url }, self.pki.administrators_tls(&[b"h2"])?);
        let revocations = Arc::clone(self.server.revocations());
        tasks.spawn(
            "etcd",
            corten_etcd::serve(self.store.clone(), listener, tls, revocations, member, tasks.cancelled()),
        );
        Ok(())
    }

    /// A failed component stops the process, so a component is healthy until it is cancelled.
    fn report_health(&self, name: &'static str, stopping: CancellationToken) {
        self.server
            .add_component(name, move || if stopping.is_cancelled() { Err("it has stopped".into()) } else { Ok(()) });
    }
}

pub(crate) fn client(server: &Arc<Server>, user: Identity) -> kube::Client {
    kube::Client::new(server.service(user), "default")
}

fn serve_cluster_info(server: &Server, store: Store, pki: Arc<Pki>, is_passive: bool) {
    server.add_document(CLUSTER_INFO, move |path| {
        let epoch = store.epoch().filter(|_| path.is_empty())?;
        Some(serde_json::json!(ClusterInfo::new(&pki, epoch, is_passive)))
    });
}

fn server_config(
    config: &ControlPlaneConfig,
    store: &Store,
    pki: &Arc<Pki>,
) -> anyhow::Result<corten_apiserver::Config> {
    Ok(corten_apiserver::Config {
        store: store.clone(),
        clock: config.clock.clone(),
        random: config.random.clone(),
        service_range: (config.ranges().service_cidr.network(), config.ranges().service_cidr.prefix_len()),
        second_service_range: config.ranges().ipv6.map(|it| (it.service_cidr.network(), it.service_cidr.prefix_len())),
        dns_address: Some(config.ranges().dns_address()),
        node_address: config.node().ip,
        port: config.node().api_port,
        pki: Arc::clone(pki),
        dialer: Arc::new(NodeConnector {
            dialer: Dialer::new(pki.kubelet_client_tls()?),
            own_ips: config.node().ips(),
        }),
    })
}

async fn open_pki(config: &ControlPlaneConfig) -> anyhow::Result<Arc<Pki>> {
    let options = PkiOptions {
        node_name: config.node().name.clone(),
        addresses: config.node().ips(),
        service_address: IpAddr::V4(config.ranges().api_address()),
        names: config.options().certificate_names(),
    };
    let (dir, now) = (config.paths().pki_dir(), config.clock.now());
    let opened = blocking(move || Pki::open(&dir, &options, now)).await.context("the task panicked")?;
    Ok(Arc::new(opened.context("cannot open the cluster's PKI")?))
}

/// Adapts the cluster CA to the controllers' signer interface.
fn signer(pki: Arc<Pki>, store: Store) -> Signer {
    Signer::new(move |CertificateOrder { request, usages, lifetime, serial, now }| {
        let serial = crate::revocation::serial(&store, &request, serial);
        pki.sign(&SigningParams { request: &request, usages: &usages, lifetime, serial, now })
    })
}

/// Renews certificates well before they expire. Established connections are unaffected.
async fn renew(pki: Arc<Pki>, save_credentials: Arc<SaveCredentials>, clock: Clock, cancel: CancellationToken) {
    while cancel.run_until_cancelled(tokio::time::sleep(RENEWAL_INTERVAL)).await.is_some() {
        let renewed = pki.renew(clock.now()).map_err(anyhow::Error::from).and_then(|renewed| {
            if renewed {
                tracing::info!("certificates were renewed");
                save_credentials(&pki)?;
            }
            Ok(())
        });
        if let Err(error) = renewed {
            tracing::error!(error = format!("{error:#}"), "cannot renew the cluster's certificates; will retry");
        }
    }
}
