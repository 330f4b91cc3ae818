//! The control plane role: store, PKI, API server, image registry, controllers and scheduler.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use corten_apiserver::{AuditConfig, Identity, OidcConfig, OptionalPlugin, Server};
use corten_base::{Clock, Random, Tasks, blocking};
use corten_client::Informers;
use corten_controllers::{CertificateOrder, Signer};
use corten_etcd::LocalMember;
use corten_join::{CLUSTER_INFO, ClusterInfo};
use corten_pki::{Pki, PkiOptions, SigningParams};
use corten_store::{Location, Role, Store};
use futures::future::{BoxFuture, FutureExt};
use ipnet::Ipv4Net;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::backup::{self, BackupConfig};
use crate::dialer::Dialer;
use crate::election::Election;
use crate::fence::Fence;
use crate::members::Members;
use crate::{dashboard, datastore, registry, scheduling};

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
    /// Name of this machine, in the serving certificate and as the leader election identity.
    pub node_name: String,
    /// Address at which clients reach the API server.
    pub address: Ipv4Addr,
    /// Port of the API server.
    pub port: u16,
    /// Additional names and addresses in the serving certificate.
    pub tls_sans: Vec<String>,
    /// Where the store keeps its data.
    pub store: Location,
    /// Port on which the servers replicate the store.
    pub peer_port: u16,
    /// Address of the etcd API, if it is served.
    pub etcd_listen: Option<SocketAddr>,
    /// Scheduled snapshots.
    pub backup: BackupConfig,
    /// The audit log, if there is one.
    pub audit: Option<AuditConfig>,
    /// The OpenID provider of the API and the dashboard, if there is one.
    pub oidc: Option<OidcConfig>,
    /// The ACME server, if automatic HTTPS is enabled.
    pub acme: Option<corten_ingress_controller::AcmeConfig>,
    /// Load balancers in front of the ingress proxies.
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// Directory of the history journal.
    pub journal_dir: PathBuf,
    /// Size limit of the history journal in bytes; 0 switches it off.
    pub history_size: u64,
    /// Reads the keys and options that belong to the cluster and not to this server.
    pub read_files: Arc<dyn Fn(FilesFor) -> anyhow::Result<ClusterFiles> + Send + Sync>,
    /// Directory of keys and certificates.
    pub pki_dir: PathBuf,
    /// Directory of the image store, which holds the registry's content.
    pub images_dir: PathBuf,
    /// The eviction thresholds of this machine's node, which pushes must not cross.
    pub eviction: corten_agent::settings::Eviction,
    /// Time that the registry keeps an unused image after it lost its last tag; `None` for ever.
    pub registry_retention: Option<Duration>,
    /// CIDR of pod IPs.
    pub cluster_cidr: Ipv4Net,
    /// Prefix length of each node's pod CIDR.
    pub node_cidr_mask_size: u8,
    /// CIDR of Service cluster IPs.
    pub service_cidr: Ipv4Net,
    /// Cluster IP of the `kubernetes` Service.
    pub api_service_address: Ipv4Addr,
    /// Cluster IP of the `kube-dns` Service.
    pub dns_address: Ipv4Addr,
    /// Addresses for LoadBalancer Services; empty to use the nodes' addresses.
    pub load_balancer_pool: Vec<RangeInclusive<Ipv4Addr>>,
    /// UDP port of the VXLAN overlay.
    pub overlay_port: u16,
    /// The admission plugins that run in addition to the default ones.
    pub admission_plugins: Vec<OptionalPlugin>,
    /// Names of controllers that do not run.
    pub disabled_controllers: Vec<String>,
    /// Scheduler profiles.
    pub scheduler_profiles: Vec<corten_scheduler::Profile>,
    /// Called before the API is served, and after every certificate renewal.
    pub save_credentials: Arc<SaveCredentials>,
    /// Source of time.
    pub clock: Clock,
    /// Source of randomness.
    pub random: Random,
}

impl ControlPlaneConfig {
    pub(crate) fn cluster_files(&self) -> anyhow::Result<ClusterFiles> {
        (self.read_files)(FilesFor::Snapshot)
    }
}

/// A running control plane.
pub struct ControlPlane {
    store: Store,
    pki: Arc<Pki>,
    server: Arc<Server>,
    informers: Informers,
    fence: Box<Fence>,
}

impl ControlPlane {
    /// Starts the components as `tasks`. The API server is serving on `listener` when this returns.
    pub fn start(
        config: ControlPlaneConfig,
        listener: TcpListener,
        tasks: &Tasks,
    ) -> BoxFuture<'_, anyhow::Result<Self>> {
        Box::pin(async move {
            // The store is created first, so that a used PKI without a store means lost data.
            let (store, pki) = match Pki::was_used(&config.pki_dir) {
                true => tokio::try_join!(datastore::open(&config), open_pki(&config))?,
                false => (datastore::open(&config).await?, open_pki(&config).await?),
            };
            let members = Members::start(&config, &store, &pki).await?;
            let fence = Box::new(Fence::new(&config, &store, &pki).await?);
            let server =
                Server::new(server_config(&config, &store, &pki)?).await.context("cannot start the API server")?;
            server.enable_admission_plugins(&config.admission_plugins);
            if let Some(audit) = &config.audit {
                let path = audit.file.as_ref().map_or_else(|| "-".into(), |file| file.path.clone());
                let started = server.start_audit_log(audit.clone());
                started.with_context(|| format!("cannot open --audit-log-path {}", path.display()))?;
            }
            if let Some(oidc) = config.oidc.clone() {
                server.enable_oidc(oidc).map_err(anyhow::Error::msg).context("cannot use --oidc-issuer-url")?;
            }
            crate::history::start(&server, &config, &pki).await?;
            datastore::record_cluster_id(&config, &store);
            (config.save_credentials)(&pki)?;
            members.serve(&server);
            serve_cluster_info(&server, store.clone(), Arc::clone(&pki));
            crate::why::serve(&server, &config.clock);
            backup::start(&server, &store, &config, tasks);
            dashboard::serve(&server, config.random.clone());
            registry::start(&server, &store, &config, pki.apiserver_hosts(), tasks);
            tasks.spawn("api", Arc::clone(&server).serve(listener, pki.apiserver_tls()?, tasks.cancelled()));
            let save = Arc::clone(&config.save_credentials);
            tasks.spawn("renewal", renew(Arc::clone(&pki), save, config.clock.clone(), tasks.cancelled()));
            let informers = Informers::new(client(&server, Identity::controller_manager()), tasks.cancelled());
            let control_plane = Self { store, pki, server, informers, fence };
            control_plane.start_controllers(&config, tasks);
            control_plane.start_scheduler(&config, tasks)?;
            config.etcd_listen.map_or(Ok(()), |address| control_plane.serve_etcd(&config, address, tasks))?;
            Ok(control_plane)
        })
    }

    /// Returns the API server.
    #[must_use]
    pub fn server(&self) -> &Arc<Server> {
        &self.server
    }

    /// Returns the cluster's keys and certificates.
    #[must_use]
    pub fn pki(&self) -> &Pki {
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

    /// Subscribes to this server's role in the store.
    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        self.store.role()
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

    fn start_controllers(&self, config: &ControlPlaneConfig, tasks: &Tasks) {
        let controllers = corten_controllers::Config {
            clock: config.clock.clone(),
            random: config.random.clone(),
            root_ca_pem: self.pki.ca_pem().to_owned(),
            apiserver_addresses: self.pki.apiserver_addresses().to_vec(),
            signer: signer(Arc::clone(&self.pki)),
            cluster_cidr: config.cluster_cidr,
            node_cidr_mask_size: config.node_cidr_mask_size,
            load_balancer_pool: config.load_balancer_pool.clone(),
            service_cidr: config.service_cidr,
            overlay_port: config.overlay_port,
            peer_port: config.peer_port,
            disabled: config.disabled_controllers.clone(),
        };
        let (client, informers) = (self.client(Identity::controller_manager()), self.informers.clone());
        let ingress = crate::ingress::start(self, config, tasks);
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
    }

    fn start_scheduler(&self, config: &ControlPlaneConfig, tasks: &Tasks) -> anyhow::Result<()> {
        let scheduler = corten_scheduler::Config {
            profiles: config.scheduler_profiles.clone(),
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
        let (client, identity) = (self.client(Identity::controller_manager()), config.node_name.clone());
        let (informers, clock) = (self.informers.clone(), config.clock.clone());
        Election { client, informers, lease, identity, clock, role: self.store.role() }
    }

    fn serve_etcd(&self, config: &ControlPlaneConfig, address: SocketAddr, tasks: &Tasks) -> anyhow::Result<()> {
        let listener = std::net::TcpListener::bind(address)
            .and_then(|listener| listener.set_nonblocking(true).and_then(|()| TcpListener::from_std(listener)))
            .with_context(|| format!("cannot listen on --etcd-listen {address}"))?;
        let ip = if address.ip().is_unspecified() { config.address.into() } else { address.ip() };
        let client_url = format!("https://{}", SocketAddr::new(ip, address.port()));
        let (member, tls) =
            (LocalMember { name: config.node_name.clone(), client_url }, self.pki.administrators_tls(&[b"h2"])?);
        tasks.spawn("etcd", corten_etcd::serve(self.store.clone(), listener, tls, member, tasks.cancelled()));
        Ok(())
    }

    /// A failed component stops the process, so a component is healthy until it is cancelled.
    fn report_health(&self, name: &'static str, stopping: CancellationToken) {
        self.server
            .add_component(name, move || if stopping.is_cancelled() { Err("it has stopped".into()) } else { Ok(()) });
    }
}

fn client(server: &Arc<Server>, user: Identity) -> kube::Client {
    kube::Client::new(server.service(user), "default")
}

fn serve_cluster_info(server: &Server, store: Store, pki: Arc<Pki>) {
    server.add_document(CLUSTER_INFO, move |path| {
        let epoch = store.epoch().filter(|_| path.is_empty())?;
        Some(serde_json::json!(ClusterInfo::new(pki.ca_pem(), epoch)))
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
        service_range: (config.service_cidr.network(), config.service_cidr.prefix_len()),
        second_service_range: None,
        dns_address: Some(config.dns_address),
        node_address: IpAddr::V4(config.address),
        port: config.port,
        pki: Arc::clone(pki),
        dialer: Arc::new(Dialer::new(pki.kubelet_client_tls()?)),
    })
}

async fn open_pki(config: &ControlPlaneConfig) -> anyhow::Result<Arc<Pki>> {
    let options = PkiOptions {
        node_name: config.node_name.clone(),
        addresses: vec![IpAddr::V4(config.address)],
        service_address: IpAddr::V4(config.api_service_address),
        names: config.tls_sans.clone(),
    };
    let (dir, now) = (config.pki_dir.clone(), config.clock.now());
    let opened = blocking(move || Pki::open(&dir, &options, now)).await.context("the task panicked")?;
    Ok(Arc::new(opened.context("cannot open the cluster's PKI")?))
}

/// Adapts the cluster CA to the controllers' signer interface.
fn signer(pki: Arc<Pki>) -> Signer {
    Signer::new(move |CertificateOrder { request, usages, lifetime, serial, now }| {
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
