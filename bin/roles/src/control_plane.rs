//! The control plane role: store, PKI, API server, image registry, controllers and scheduler.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corten_apiserver::{Identity, Server};
use corten_base::{Clock, Random, Tasks, blocking};
use corten_client::{Candidate, Informers};
use corten_controllers::{CertificateOrder, Signer};
use corten_pki::{Pki, PkiOptions, SigningParams};
use corten_store::Store;
use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::dialer::Dialer;
use crate::registry;

/// How long old revisions stay readable. Matches upstream's etcd compaction interval: clients expect a continue token
/// to expire after this time.
const HISTORY_RETENTION: Duration = Duration::from_secs(5 * 60);
/// Size limit of the history across all resource types. At hundreds of writes per second it should cover the time
/// between a client's list and its watch; otherwise the watch fails with 410 and the client relists. An idle cluster
/// does not use this much, because revisions also expire by age.
const HISTORY_BYTES: usize = 64 << 20;
/// Short, because a corrected clock can invalidate certificates at any moment.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Saves the administrator's credentials.
type SaveCredentials = dyn Fn(&Pki) -> anyhow::Result<()> + Send + Sync;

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
    /// Directory of the store.
    pub store_dir: PathBuf,
    /// Directory of keys and certificates.
    pub pki_dir: PathBuf,
    /// Directory of the image store, which holds the registry's content.
    pub images_dir: PathBuf,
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

/// A running control plane.
pub struct ControlPlane {
    store: Store,
    pki: Arc<Pki>,
    server: Arc<Server>,
    informers: Informers,
}

impl ControlPlane {
    /// Starts the components as `tasks`. The API server is serving on `listener` when this returns.
    pub fn start(
        config: ControlPlaneConfig,
        listener: TcpListener,
        tasks: &Tasks,
    ) -> BoxFuture<'_, anyhow::Result<Self>> {
        Box::pin(async move {
            let (store, pki) = tokio::try_join!(open_store(&config), open_pki(&config))?;
            let server =
                Server::new(server_config(&config, &store, &pki)?).await.context("cannot start the API server")?;
            (config.save_credentials)(&pki)?;
            registry::start(&server, &config, pki.apiserver_hosts(), tasks);
            tasks.spawn("api", Arc::clone(&server).serve(listener, pki.apiserver_tls()?, tasks.cancelled()));
            let save = Arc::clone(&config.save_credentials);
            tasks.spawn("renewal", renew(Arc::clone(&pki), save, config.clock.clone(), tasks.cancelled()));
            let informers = Informers::new(client(&server, Identity::controller_manager()), tasks.cancelled());
            let control_plane = Self { store, pki, server, informers };
            control_plane.start_controllers(&config, tasks);
            control_plane.start_scheduler(&config, tasks);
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

    /// Closes the store. The tasks must have stopped.
    pub async fn close(self) {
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
            disabled: config.disabled_controllers.clone(),
        };
        let (client, informers) = (self.client(Identity::controller_manager()), self.informers.clone());
        let run = move |stop| corten_controllers::run(client.clone(), informers.clone(), controllers.clone(), stop);
        tasks.spawn("controllers", self.candidate(config, "kube-controller-manager").lead(tasks.cancelled(), run));
        self.report_health("controller-manager", tasks.cancelled());
    }

    fn start_scheduler(&self, config: &ControlPlaneConfig, tasks: &Tasks) {
        let scheduler = corten_scheduler::Config {
            profiles: config.scheduler_profiles.clone(),
            ..corten_scheduler::Config::new(config.clock.clone(), config.random.clone())
        };
        let decisions = scheduler.decisions.clone();
        self.server.add_document("scheduling", move |path| decisions.get_json(path));
        let (client, informers) = (self.client(Identity::scheduler()), self.informers.clone());
        let run = move |stop| corten_scheduler::run(client.clone(), informers.clone(), scheduler.clone(), stop);
        tasks.spawn("scheduler", self.candidate(config, "kube-scheduler").lead(tasks.cancelled(), run));
        self.report_health("scheduler", tasks.cancelled());
    }

    fn candidate(&self, config: &ControlPlaneConfig, lease: &'static str) -> Candidate {
        Candidate::new(self.client(Identity::controller_manager()), lease, &config.node_name, config.clock.clone())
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

async fn open_store(config: &ControlPlaneConfig) -> anyhow::Result<Store> {
    let options = corten_store::Options {
        dir: Some(config.store_dir.clone()),
        history: HISTORY_RETENTION,
        history_bytes: HISTORY_BYTES,
        clock: config.clock.clone(),
    };
    Store::open(options).await.context("cannot open the store")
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
