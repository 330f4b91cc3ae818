//! The inputs of the node role.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corten_agent::{Manifests, ShutdownGracePeriod, log_root};
use corten_base::{Clock, Random};
use corten_client::Informers;
use corten_config::identity::Identity;
use corten_config::network::{DOMAIN, split_cidr};
use corten_config::options::ShutdownGrace;
use corten_config::paths::Paths;
use corten_config::{Configuration, LiveConfig, Options};
use corten_image_service::LoadRegistries;
use corten_jobs::Jobs;
use corten_network::Server;
use corten_node_settings::NodeSettings;
use corten_pki::NodePki;
use corten_runtime::EngineConfig;
use corten_store::Endpoint;

use super::resolver::{HOST_RESOLV_CONF, network_processes};
use crate::options::{log_limits, registries};

/// Configuration of a node.
pub struct NodeConfig {
    live: LiveConfig,
    /// The pod network. Also has the node's name and address, and the cluster's DNS settings.
    pub(super) network: corten_network::Config,
    /// Resource and eviction settings.
    pub(super) settings: NodeSettings,
    pub(super) clock: Clock,
    pub(super) random: Random,
    pub(super) jobs: Jobs,
}

impl NodeConfig {
    /// Derives it from the options with which the process started.
    pub fn new(live: LiveConfig, clock: Clock, random: Random, jobs: Jobs) -> anyhow::Result<Self> {
        let (network, settings) = (network(live.started()), live.started().options.node_settings()?);
        Ok(Self { live, network, settings, clock, random, jobs })
    }

    pub(super) fn options(&self) -> &Options {
        &self.live.started().options
    }

    pub(super) fn subscribe(&self) -> tokio::sync::watch::Receiver<Arc<Configuration>> {
        self.live.subscribe()
    }

    pub(super) fn node(&self) -> &Identity {
        self.live.started().node()
    }

    pub(super) fn paths(&self) -> &Paths {
        self.live.started().paths()
    }

    pub(super) fn transfer_layout(&self) -> anyhow::Result<corten_transfer::Layout> {
        crate::transfer::transfer_layout(&self.live.started().settings, self.options())
    }

    pub(super) fn manifests(&self) -> Manifests {
        let clock = self.clock.clone();
        let read = Arc::new(move |text: &[u8]| corten_apiserver::decode_static_pod(text, clock.now()));
        Manifests { dir: self.paths().pod_manifest_path.clone(), read }
    }

    pub(super) fn shutdown(&self) -> Vec<ShutdownGracePeriod> {
        let period = |grace: &ShutdownGrace| ShutdownGracePeriod {
            priority: grace.priority,
            time: Duration::from_secs(grace.seconds.into()),
        };
        self.options().shutdown_grace_period_by_pod_priority.iter().map(period).collect()
    }

    /// Returns an engine of the built-in runtime, with the limits of its logs.
    pub(super) fn engine(&self, engine: fn(&Paths) -> EngineConfig) -> EngineConfig {
        EngineConfig { logs: log_limits(self.options()), ..engine(self.paths()) }
    }

    /// Returns the function that is called before every pull, so that changes apply without a restart.
    pub(super) fn load_registries(&self) -> Arc<LoadRegistries> {
        let live = self.live.clone();
        Arc::new(move || registries::load(&live.current()))
    }

    /// Returns the connection to an external runtime, if one is used.
    pub(super) fn external_runtime(&self) -> anyhow::Result<Option<corten_cri::Config>> {
        let (paths, logs) = (self.paths(), log_limits(self.options()));
        let Some(external) = paths.external_runtime.clone() else { return Ok(None) };
        Ok(Some(corten_cri::Config {
            runtime: external.socket,
            images: external.image_socket,
            owner: paths.owner(),
            log_root: log_root(&paths.agent_dir()),
            cni_socket: paths.cni_socket(),
            program: corten_upgrade::Installation::current().installed().to_owned(),
            log_limits: (logs.size, logs.files),
            clock: self.clock.clone(),
        }))
    }
}

/// Everything that a node uses of the control plane.
pub struct NodeConnection {
    /// `https://HOST:PORT` of the API server, for pulls from its registry.
    pub url: String,
    /// A client with the node's identity.
    pub client: kube::Client,
    /// Informers for the network and the Service environment variables. Pods and Nodes may have only their network
    /// fields.
    pub informers: Informers,
    /// The node's certificates.
    pub pki: NodePki,
    /// Whether a deleted Node is recreated at once. Otherwise only the next start registers it again.
    pub recreate_node: bool,
    /// The cluster and the epoch of the server.
    pub lineage: corten_network::CurrentLineage,
    /// This machine's revocation list.
    pub revocations: std::sync::Arc<corten_revocation::Revocations>,
}

fn network(config: &Configuration) -> corten_network::Config {
    let (node, options, ranges) = (config.node(), &config.options, config.network().ranges);
    corten_network::Config {
        node_name: node.name.clone(),
        node_ip: node.ip,
        second_ip: node.second_ip,
        external_ip: node.external_ip,
        bind_address: options.bind_address,
        data_dir: config.paths().data_dir.clone(),
        cluster_ranges: ranges.cluster_cidrs().into_iter().map(split_cidr).collect(),
        service_ranges: ranges.service_cidrs().into_iter().map(split_cidr).collect(),
        dns_address: ranges.dns_address(),
        cluster_domain: DOMAIN.to_owned(),
        // Upstream queries are sent from the host network namespace, so a stub resolver is reachable.
        resolv_conf: PathBuf::from(HOST_RESOLV_CONF),
        processes: network_processes(&config.paths().run_dir, &config.paths().cgroup_root),
        overlay: options.overlay,
        overlay_port: options.overlay_port,
        reserved_ports: if node.is_worker() {
            vec![node.port]
        } else {
            vec![node.port, node.api_port, options.peer_port]
        },
        servers: servers(config),
        health_port: Some(options.proxy_health_port).filter(|port| *port != 0),
        ingress_user: corten_ingress::USER_ID,
        manage_firewall: !options.disable_firewall_rules,
        announces_addresses: !options.passive,
    }
}

/// Returns the servers of a node that need not be nodes themselves: a load balancer, etcd, or a member that is joining.
fn servers(config: &Configuration) -> Vec<Server> {
    if let Some(url) = &config.node().server {
        return vec![Server { address: url.address(), port: url.port() }];
    }
    let etcd = config.options.datastore_endpoint.iter().map(Endpoint::port);
    etcd.chain([config.options.peer_port]).map(|port| Server { address: None, port }).collect()
}
