//! An in-process control plane whose components can be started and restarted individually.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use corten_api::api::core::v1::Node;
use corten_apiserver::{Config, Identity, NodeDialer, NodeStream, Server, Service};
use corten_base::{Clock, Random};
use corten_client::{Client, Informers};
use corten_controllers::{CertificateOrder, ClusterCidr, Signer, SilentNodes};
use corten_pki::{Pki, PkiOptions, SigningParams};
use corten_store::{Location, Options, Store};
use ipnet::IpNet;
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const IPV6_SERVICES: (Ipv6Addr, u8) = (Ipv6Addr::new(0xfd00, 0x43, 0, 0, 0, 0, 0, 0), 112);

struct NoKubelets;

#[async_trait]
impl NodeDialer for NoKubelets {
    async fn dial(&self, _node: &Node) -> io::Result<Box<dyn NodeStream>> {
        Err(io::Error::other("hollow nodes have no kubelet API"))
    }
}

/// A store and an API server. Controllers and scheduler are started on demand.
pub struct ControlPlane {
    store: Store,
    pki: Arc<Pki>,
    clock: Clock,
    random: Random,
    server: RwLock<Arc<Server>>,
    silent_nodes: watch::Sender<SilentNodes>,
    is_dual_stack: bool,
}

impl ControlPlane {
    /// Starts an API server with a store in memory.
    pub async fn start(clock: Clock, random: Random) -> Result<Self> {
        corten_base::run_blocking_inline();
        let location = Location::Memory;
        let options =
            Options { location, history: Duration::from_secs(3600), history_bytes: 16 << 20, clock: clock.clone() };
        let names = PkiOptions {
            node_name: "control".to_owned(),
            addresses: vec![IpAddr::V4(Ipv4Addr::LOCALHOST)],
            service_address: IpAddr::V4(Ipv4Addr::new(10, 43, 0, 1)),
            names: Vec::new(),
        };
        let pki = Arc::new(Pki::ephemeral(&names, clock.now())?);
        let store = Store::open(options).await?;
        let server = RwLock::new(Server::new(config(&store, &pki, &clock, &random)).await?);
        Ok(Self { store, pki, clock, random, server, silent_nodes: watch::Sender::default(), is_dual_stack: false })
    }

    /// Returns the API server's store.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the control plane's clock.
    #[must_use]
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Returns the current API server instance.
    #[must_use]
    pub fn server(&self) -> Arc<Server> {
        Arc::clone(&self.server.read())
    }

    /// Stops the API server and starts a new one on the same store.
    pub async fn restart_server(&self) -> Result<()> {
        self.server().stop();
        let second_service_range = self.is_dual_stack.then_some(IPV6_SERVICES);
        let config = Config { second_service_range, ..config(&self.store, &self.pki, &self.clock, &self.random) };
        let server = Server::new(config).await?;
        *self.server.write() = server;
        Ok(())
    }

    /// Restarts the API server with IPv6 ranges, which the controllers that start later have too.
    pub async fn add_ipv6(&mut self) -> Result<()> {
        self.is_dual_stack = true;
        self.restart_server().await
    }

    pub(crate) fn is_dual_stack(&self) -> bool {
        self.is_dual_stack
    }

    /// Returns the API service, authenticated as `user`.
    #[must_use]
    pub fn service(&self, user: Identity) -> Service {
        self.server().service(user)
    }

    /// Returns a client of the current API server instance.
    #[must_use]
    pub fn client(&self, user: Identity) -> Client {
        Client::new(self.service(user), "default")
    }

    /// Tells the controllers which nodes do not respond to probes, from now on.
    pub fn set_silent_nodes(&self, names: &[&str]) {
        self.silent_nodes
            .send_replace(names.iter().map(|name| ((*name).to_owned(), tokio::time::Instant::now())).collect());
    }

    /// Runs all controllers until `cancel` fires.
    pub fn start_controllers(&self, client: Client, informers: Informers, cancel: CancellationToken) -> JoinHandle<()> {
        self.start_controllers_except(&[], client, informers, cancel)
    }

    pub(crate) fn start_controllers_except(
        &self,
        disabled: &[&str],
        client: Client,
        informers: Informers,
        cancel: CancellationToken,
    ) -> JoinHandle<()> {
        let pki = Arc::clone(&self.pki);
        let mut config = corten_controllers::Config {
            clock: self.clock.clone(),
            random: self.random.clone(),
            root_ca_pem: pki.ca_pem().to_owned(),
            apiserver_addresses: pki.apiserver_addresses().to_vec(),
            signer: Signer::new(move |CertificateOrder { request, usages, lifetime, serial, now }| {
                pki.sign(&SigningParams { request: &request, usages: &usages, lifetime, serial, now })
            }),
            cluster_cidrs: vec![ClusterCidr { cidr: IpNet::new_assert([10, 42, 0, 0].into(), 16), node_mask_size: 24 }],
            load_balancer_pool: Vec::new(),
            api_address: None,
            service_cidrs: vec![IpNet::new_assert([10, 43, 0, 0].into(), 16)],
            overlay_port: 4789,
            peer_port: 6444,
            silent_nodes: self.silent_nodes.subscribe(),
            replace_pods_after: None,
            disabled: disabled.iter().map(|name| (*name).to_owned()).collect(),
        };
        if self.is_dual_stack {
            let cidr = IpNet::new_assert([0xfd00, 0x42, 0, 0, 0, 0, 0, 0].into(), 56);
            config.cluster_cidrs.push(ClusterCidr { cidr, node_mask_size: 64 });
            config.service_cidrs.push(IpNet::new_assert(IPV6_SERVICES.0.into(), IPV6_SERVICES.1));
        }
        tokio::spawn(corten_controllers::run(client, informers, config, cancel))
    }

    /// Runs the scheduler until `cancel` fires.
    pub fn start_scheduler(&self, client: Client, informers: Informers, cancel: CancellationToken) -> JoinHandle<()> {
        let config = corten_scheduler::Config::new(self.clock.clone(), self.random.clone());
        let decisions = config.decisions.clone();
        self.server().add_document(corten_admin_api::routes::SCHEDULING, move |path| decisions.get_json(path));
        tokio::spawn(corten_scheduler::run(client, informers, config, cancel))
    }
}

fn config(store: &Store, pki: &Arc<Pki>, clock: &Clock, random: &Random) -> Config {
    Config {
        store: store.clone(),
        clock: clock.clone(),
        random: random.clone(),
        service_range: (Ipv4Addr::new(10, 43, 0, 0), 16),
        second_service_range: None,
        dns_address: Some(Ipv4Addr::new(10, 43, 0, 10)),
        node_address: IpAddr::V4(Ipv4Addr::LOCALHOST),
        port: 6443,
        pki: Arc::clone(pki),
        dialer: Arc::new(NoKubelets),
    }
}
