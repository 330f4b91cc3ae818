//! The node role: container runtime, image store, pod network, agent and CRI server.

mod config;
mod docker;
mod ingress;
mod ports;
mod resolver;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use corten_agent::Agent;
use corten_api::pod_options;
use corten_base::{Tasks, chain};
use corten_client::{Informers, keep_node_annotations};
use corten_cri::{CriSandboxDeps, CriSandboxes, StreamTokens};
use corten_image_service::{ClusterImages, Peers, holder};
use corten_network::{Network, UnreachableNode};
use corten_runtime::Engine;
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::options::Engines;
use crate::sockets;
pub use config::{NodeConfig, NodeConnection};
use ports::Containers;

/// A node whose container runtime and network are being opened in the background. That needs no control plane.
pub struct OpeningNode {
    config: Arc<NodeConfig>,
    containers: JoinHandle<anyhow::Result<Containers>>,
    network: JoinHandle<anyhow::Result<Arc<Network>>>,
}

/// A running node.
pub struct Node {
    agent: Arc<Agent>,
    network: Arc<Network>,
    ingress: corten_ingress::Supervisor,
    engine: Option<Arc<Engine>>,
    /// Sandboxes created through the CRI socket, if that is supported.
    cri_sandboxes: Option<Arc<CriSandboxes>>,
    /// The Docker API, if the runtime is the built-in one.
    docker: Option<Arc<corten_docker::Server>>,
}

impl OpeningNode {
    /// Starts the components as `tasks`, and serves the kubelet API on `listener`. The node becomes Ready later.
    pub fn start(
        self,
        connection: NodeConnection,
        listener: TcpListener,
        tasks: &Tasks,
    ) -> BoxFuture<'_, anyhow::Result<Node>> {
        Box::pin(async move {
            let NodeConnection { url, client, informers, pki, recreate_node, lineage, revocations } = connection;
            let config = &*self.config;
            let mut containers = join(self.containers).await.context("cannot start the container runtime")?;
            let (local, builtin) = (Arc::clone(&containers.images), containers.builtin_images.as_deref());
            let cluster = ClusterImages::new(local, builtin, &url, client.clone(), &informers, config.node().ip, &pki)?;
            let cluster = Arc::new(cluster);
            containers.images = Arc::clone(&cluster) as _;
            let network = join(self.network).await.context("cannot set up the node's network")?;
            network.expect_run();
            network.use_lineage(lineage);
            resolver::follow_rules(config.subscribe(), Arc::clone(&network), tasks);
            let agent_network = Arc::new(ports::Network::for_agent(Arc::clone(&network)));
            if config.paths().external_runtime.is_some() {
                let socket = sockets::bind(&config.paths().cni_socket())?;
                tasks.spawn("cni", corten_cri::cni::serve(socket, agent_network.clone(), tasks.cancelled()));
            }
            if let Some(images) = containers.builtin_images.as_ref().filter(|_| !config.options().disable_image_sharing)
            {
                images.share_with(Peers::new(
                    config.node().name.clone(),
                    config.node().ips(),
                    informers.get(),
                    pki.peer_tls()?,
                ));
            }
            if let Some(images) = &containers.builtin_images {
                holder::start(Arc::clone(images), Arc::clone(&cluster), client.clone(), &config.jobs, tasks);
            }
            let pods =
                Arc::new(docker::Pods { lookup: tokio::sync::SetOnce::new(), engine: containers.engine.clone() });
            let docker = containers.builtin_images.as_ref().and_then(|images| {
                let (store, network) = (images.store.clone(), Arc::clone(&network));
                docker::serve(config, store, cluster, network, informers.clone(), Arc::clone(&pods), tasks)
            });
            let reserve = crate::disk_reserve::for_pushes(config.options().node_settings()?.eviction);
            let (_, reserved) = reserve.measure(&config.paths().data_dir)?;
            let images = corten_volume::Images::new(&config.paths().volumes_dir(), reserved.bytes);
            let builder = docker.clone().zip(containers.engine.clone());
            let agent = Agent::new(corten_agent::Config {
                node_name: config.network.node_name.clone(),
                data_dir: config.paths().agent_dir(),
                disk_users: disk_users(config),
                run_dir: Some(config.paths().agent_run_dir()),
                pod_logs_dir: Some(config.options().pod_logs_dir.clone()),
                client: client.clone(),
                services: informers.get(),
                machine: corten_agent::Machine::detect(&config.paths().agent_dir()),
                clock: config.clock.clone(),
                random: config.random.clone(),
                runtime: Arc::clone(&containers.runtime),
                images: Arc::clone(&containers.images),
                network: agent_network,
                docker_socket: docker.clone().map(|server| Arc::new(docker::Socket(server)) as _),
                builder: builder.map(|(server, engine)| Arc::new(docker::Builder { server, engine, reserve }) as _),
                node_ip: config.network.node_ip,
                second_ip: config.network.second_ip,
                external_ip: config.network.external_ip.map(IpAddr::V4),
                registration: config.options().registration(),
                cluster_dns: vec![IpAddr::V4(config.network.dns_address)],
                cluster_domain: config.network.cluster_domain.clone(),
                resolv_conf: config.network.resolv_conf.clone(),
                versions: containers.versions.clone(),
                node: config.settings.clone(),
                port: config.options().node_port,
                unsafe_sysctls: config.options().allowed_unsafe_sysctls.clone(),
                labels: BTreeMap::from([(pod_options::NODE_LABEL.to_owned(), containers.engine.is_some().to_string())]),
                manifests: Some(config.manifests()),
                plugins: true,
                secrets_in_memory: true,
                volume_images: Some(images.clone()),
                replicas: Some(corten_drbd::Host {
                    images,
                    run_dir: config.paths().replicas_run_dir(),
                    program: config.network.processes.program.clone(),
                    move_to_cgroup: Arc::clone(&config.network.processes.move_to_cgroup),
                }),
                recreate_node,
                shutdown: config.shutdown(),
            });
            agent.set_revocations(Arc::clone(&revocations));
            crate::revocation::follow(revocations, client.clone(), tasks);
            // Nothing else sets it.
            let _ = pods.lookup.set(agent.lookup());
            crate::transfer::serve(&agent, config.transfer_layout()?);
            publish_network_state(config, &network, client.clone(), &informers, tasks);
            let ingress = ingress::start(config, &agent, &network, client, &informers, tasks);
            let mut node =
                Node { agent, network, ingress, engine: containers.engine.clone(), cri_sandboxes: None, docker };

            let (network, cancel) = (Arc::clone(&node.network), tasks.cancelled());
            tasks.spawn("network", async move {
                if let Err(error) = network.run(&informers, cancel).await {
                    tracing::error!(error = chain(&error), "the node's network failed");
                }
            });
            let (agent, tls, cancel) = (Arc::clone(&node.agent), pki.kubelet_tls()?, tasks.cancelled());
            let list_containers = node.docker.clone().map(docker::list_containers);
            tasks.spawn("node-server", async move { agent.serve(listener, tls, list_containers, cancel).await });
            if let Some(socket) = &config.paths().cri_socket {
                node.serve_cri(socket, config, containers, tasks).await?;
            }
            let (agent, cancel) = (Arc::clone(&node.agent), tasks.cancelled());
            tasks.spawn("agent", async move { agent.run(cancel).await });
            Ok(node)
        })
    }
}

impl Node {
    /// Begins to open the container runtime and the network, and adopts the pods that are running.
    #[must_use]
    pub fn open(config: NodeConfig) -> OpeningNode {
        let (network, config) = (config.network.clone(), Arc::new(config));
        let containers = tokio::spawn(ports::containers(Arc::clone(&config)));
        let network = tokio::spawn(async move { Ok(Network::open(network).await?) });
        OpeningNode { config, containers, network }
    }

    /// Returns the pod network.
    #[must_use]
    pub fn network(&self) -> &Arc<Network> {
        &self.network
    }

    /// Returns the built-in runtime's engine; `None` with an external runtime.
    #[must_use]
    pub fn engine(&self) -> Option<&Arc<Engine>> {
        self.engine.as_ref()
    }

    /// Waits until the API server has accepted the node as Ready.
    pub async fn ready(&self) {
        self.agent.ready().await;
    }

    /// Returns why this binary does not serve the node's routes yet.
    #[must_use]
    pub fn ingress_failure(&self) -> Option<String> {
        self.ingress.failure()
    }

    /// Graceful node shutdown: terminates all pods in priority order.
    pub async fn shut_down(&self) {
        tracing::info!("the node is shutting down; terminating all pods");
        tokio::join!(self.agent.shut_down(), self.stop_cri_pods(), self.stop_docker_containers());
    }

    /// Stops all containers gracefully. They restart with the node.
    pub async fn stop_pods(&self) {
        tracing::info!("stopping all containers");
        tokio::join!(self.agent.suspend(), self.stop_cri_pods(), self.stop_docker_containers());
    }

    /// Ensures that no process which outlives this one keeps the binary busy.
    pub async fn release_binary(&self) {
        if let Err(error) = resolver::release_binary(&self.network).await {
            tracing::warn!(error = format!("{error:#}"), "the DNS server still runs from the corten binary");
        }
    }

    /// Stops the pods created through the CRI socket. They have no priority, and the agent does not manage them.
    async fn stop_cri_pods(&self) {
        if let Some(cri_sandboxes) = &self.cri_sandboxes {
            cri_sandboxes.shut_down().await;
        }
    }

    async fn stop_docker_containers(&self) {
        if let Some(docker) = &self.docker {
            docker.stop_containers().await;
        }
    }

    async fn serve_cri(
        &mut self,
        socket: &Path,
        config: &NodeConfig,
        containers: Containers,
        tasks: &Tasks,
    ) -> anyhow::Result<()> {
        let Containers { cri_runtime, images, versions, image_dir, .. } = containers;
        let streams = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("cannot serve streams")?;
        let stream_tokens = StreamTokens::new(streams.local_addr()?, config.random.clone());
        if let Some(runtime) = cri_runtime {
            let sandboxes = CriSandboxes::open(CriSandboxDeps {
                dir: config.paths().cri_engine().data_dir.join("sandboxes"),
                runtime,
                network: Arc::new(ports::Network::for_cri(Arc::clone(&self.network))),
                images: Arc::clone(&images),
                resolv_conf: resolver::pod_resolv_conf(),
                clock: config.clock.clone(),
                random: config.random.clone(),
            });
            self.cri_sandboxes = Some(sandboxes.await.context("cannot load the pods created through --cri-socket")?);
        }
        let server = corten_cri::Server {
            lookup: self.agent.lookup(),
            sandboxes: self.cri_sandboxes.clone(),
            images,
            version: versions.runtime,
            stream_tokens: stream_tokens.clone(),
            clock: config.clock.clone(),
            image_dir,
        };
        let (listener, cancel) = (sockets::bind(socket)?, tasks.cancelled());
        tasks.spawn("cri", async move {
            if let Err(error) = server.serve(listener, cancel).await {
                tracing::error!(error = chain(&error), "the CRI server failed");
            }
        });
        let (agent, cancel) = (Arc::clone(&self.agent), tasks.cancelled());
        let redeem = Arc::new(move |path: &str| stream_tokens.redeem(path));
        tasks.spawn("cri-streams", async move { agent.serve_redeemed(streams, redeem, cancel).await });
        Ok(())
    }
}

fn publish_network_state(
    config: &NodeConfig,
    network: &Network,
    client: kube::Client,
    informers: &Informers,
    tasks: &Tasks,
) {
    let (name, nodes, annotations) = (config.network.node_name.clone(), informers.get(), network.annotations());
    let publish = async move { keep_node_annotations(&client, nodes, &name, annotations).await };
    tasks.spawn_until_stopped("network-state", publish);
}

/// Passes each verdict of the network's failure detection on to a component, in that component's terms.
pub(crate) fn forward_unreachable<T: Send + Sync + 'static>(
    network: &Network,
    to: watch::Sender<T>,
    name: &'static str,
    tasks: &Tasks,
    convert: fn(&[UnreachableNode]) -> T,
) {
    let mut nodes = network.unreachable_nodes();
    nodes.mark_changed();
    tasks.spawn_until_stopped(name, async move {
        while nodes.changed().await.is_ok() {
            to.send_replace(convert(&nodes.borrow_and_update()));
        }
    });
}

async fn join<T>(task: JoinHandle<anyhow::Result<T>>) -> anyhow::Result<T> {
    task.await.context("the task panicked")?
}

fn disk_users(config: &NodeConfig) -> Vec<(&'static str, std::path::PathBuf)> {
    let paths = config.paths();
    vec![
        ("images", paths.images_dir()),
        ("store", paths.store_dir()),
        ("Docker containers and volumes", paths.docker_dir()),
        ("logs", corten_agent::log_archive(&paths.agent_dir())),
        ("logs", ingress::data_dir(config).join("logs")),
    ]
}
