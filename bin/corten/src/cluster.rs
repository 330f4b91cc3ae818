//! Starts and connects the components of a cluster.
//!
//! Independent components start concurrently: the store, the PKI, the container runtime and the network. The API server
//! starts as soon as the store and the PKI are open.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corten_agent::{Agent, Manifests, ShutdownGracePeriod};
use corten_apiserver::{Identity, Server};
use corten_base::{Clock, Random, Tasks, chain};
use corten_client::{Candidate, Informers};
use corten_controllers::{CertificateOrder, Signer};
use corten_cri::{CriSandboxDeps, CriSandboxes, StreamTokens};
use corten_network::Network;
use corten_pki::{Pki, PkiOptions, SigningParams};
use corten_store::Store;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::dialer::Dialer;
use crate::host::{Monitor, Problem};
use crate::listeners::Listeners;
use crate::ranges::split_cidr;
use crate::settings::{DOMAIN, Settings};
use crate::{control, kubeconfig, ports, resolver};

/// How long old revisions stay readable. Matches upstream's etcd compaction interval: clients expect a continue token
/// to expire after this time.
const HISTORY_RETENTION: Duration = Duration::from_secs(5 * 60);
/// Size limit of the history across all resource types. At hundreds of writes per second it should cover the time
/// between a client's list and its watch; otherwise the watch fails with 410 and the client relists. An idle cluster
/// does not use this much, because revisions also expire by age.
const HISTORY_BYTES: usize = 64 << 20;
/// Short, because a corrected clock can invalidate certificates at any moment.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10 * 60);
const TASK_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A running cluster.
pub(crate) struct Cluster {
    store: Store,
    agent: Arc<Agent>,
    monitor: Arc<Monitor>,
    network: Arc<Network>,
    /// Sandboxes created through the CRI socket, if that is supported.
    cri_sandboxes: Option<Arc<CriSandboxes>>,
    /// Cancelled when a component fails or the process is stopping.
    pub(crate) tasks: Tasks,
}

impl Cluster {
    /// Starts all components. The API server is serving on return; the node may become Ready later.
    pub(crate) async fn start(settings: Arc<Settings>, listeners: Listeners) -> anyhow::Result<Self> {
        let (clock, random, tasks) = (Clock::system(), Random::system(), Tasks::new());
        let containers = start(ports::containers(Arc::clone(&settings)));
        let network = start(open_network(Arc::clone(&settings)));
        let (store, pki) = tokio::try_join!(open_store(&settings, &clock), open_pki(&settings, &clock))?;

        let dialer = Dialer::new(pki.kubelet_client_tls()?);
        let config = corten_apiserver::Config {
            store: store.clone(),
            clock: clock.clone(),
            random: random.clone(),
            service_range: split_cidr(settings.ranges.service_cidr),
            second_service_range: None,
            dns_address: Some(settings.ranges.dns_address()),
            node_address: IpAddr::V4(settings.node_ip),
            port: settings.api_port,
            pki: Arc::clone(&pki),
            dialer: Arc::new(dialer),
        };
        let server = Server::new(config).await.context("cannot start the API server")?;
        kubeconfig::write(&settings.kubeconfig, &pki.admin_kubeconfig(&settings.url()))?;
        let api = TcpListener::from_std(listeners.api).context("cannot use the API server's socket")?;
        tasks.spawn("api", Arc::clone(&server).serve(api, pki.apiserver_tls()?, tasks.cancelled()));
        let local = control::bind(&control::socket(&settings.run_dir))?;
        tasks.spawn("control", control::serve(local, server.service(Identity::admin()), tasks.cancelled()));
        tasks.spawn("renewal", renew(Arc::clone(&pki), Arc::clone(&settings), clock.clone(), tasks.clone()));

        let client = |user: Identity| kube::Client::new(server.service(user), "default");
        let config = corten_controllers::Config {
            clock: clock.clone(),
            random: random.clone(),
            root_ca_pem: pki.ca_pem().to_owned(),
            signer: signer(Arc::clone(&pki)),
            cluster_cidr: settings.ranges.cluster_cidr,
            node_cidr_mask_size: settings.node_cidr_mask_size,
            disabled: settings.disabled_controllers.clone(),
        };
        // Components that watch a whole resource type share one informer for it.
        let informers = Informers::new(client(Identity::controller_manager()), tasks.cancelled());
        let candidate =
            |lease| Candidate::new(client(Identity::controller_manager()), lease, &settings.node_name, clock.clone());
        let (controllers, caches) = (client(Identity::controller_manager()), informers.clone());
        let work = move |stop| corten_controllers::run(controllers.clone(), caches.clone(), config.clone(), stop);
        tasks.spawn("controllers", candidate("kube-controller-manager").lead(tasks.cancelled(), work));
        // A failed component stops the process, so components are healthy until they are cancelled.
        for name in ["controller-manager", "scheduler"] {
            let stopping = tasks.cancelled();
            server.add_component(
                name,
                move || if stopping.is_cancelled() { Err("it has stopped".into()) } else { Ok(()) },
            );
        }
        let (scheduler, caches) = (client(Identity::scheduler()), informers.clone());
        let config = corten_scheduler::Config {
            profiles: settings.scheduler_profiles.clone(),
            ..corten_scheduler::Config::new(clock.clone(), random.clone())
        };
        let decisions = config.decisions.clone();
        server.add_document("scheduling", move |path| decisions.get_json(path));
        let work = move |stop| corten_scheduler::run(scheduler.clone(), caches.clone(), config.clone(), stop);
        tasks.spawn("scheduler", candidate("kube-scheduler").lead(tasks.cancelled(), work));

        let containers = join_component(containers).await.context("cannot start the container runtime")?;
        let network = join_component(network).await.context("cannot set up the node's network")?;
        let agent_network = Arc::new(ports::Network::for_agent(Arc::clone(&network)));
        let cri_network = ports::Network::for_cri(Arc::clone(&network));
        let (images, version) = (Arc::clone(&containers.images), containers.versions.runtime.clone());
        if settings.foreign_runtime.is_some() {
            let socket = control::bind(&settings.cni_socket())?;
            tasks.spawn("cni", corten_cri::cni::serve(socket, agent_network.clone(), tasks.cancelled()));
        }
        let agent = Agent::new(corten_agent::Config {
            node_name: settings.node_name.clone(),
            data_dir: settings.agent_dir(),
            run_dir: settings.agent_run_dir(),
            pod_logs_dir: settings.pod_logs_dir.clone(),
            client: client(Identity::node(&settings.node_name)),
            services: informers.get(),
            machine: corten_agent::Machine::detect(&settings.agent_dir()),
            clock: clock.clone(),
            random: random.clone(),
            runtime: containers.runtime,
            images: containers.images,
            network: agent_network,
            node_ip: IpAddr::V4(settings.node_ip),
            cluster_dns: vec![IpAddr::V4(settings.ranges.dns_address())],
            cluster_domain: DOMAIN.to_owned(),
            resolv_conf: PathBuf::from(resolver::HOST_RESOLV_CONF),
            versions: containers.versions,
            node: settings.node.clone(),
            port: settings.node_port,
            unsafe_sysctls: settings.unsafe_sysctls.clone(),
            labels: BTreeMap::new(),
            manifests: Some(manifests(&settings, Arc::clone(&server))),
            plugins: true,
            shutdown: shutdown_grace_periods(&settings),
        });
        let monitor = Monitor::new(Arc::clone(&settings), Arc::clone(&network), containers.engine, &server);
        let node_client = client(Identity::node(&settings.node_name));
        let checks = Arc::clone(&monitor).run(node_client, informers.get(), corten_network::AddressWatch::open()?);
        let cancel = tasks.cancelled();
        tasks.spawn("host-monitor", async move { cancel.run_until_cancelled(checks).await.unwrap_or_default() });
        let (reconciler, cancel) = (Arc::clone(&network), tasks.cancelled());
        tasks.spawn("network", async move {
            if let Err(error) = reconciler.run(&informers, cancel).await {
                tracing::error!(error = chain(&error), "the node's network failed");
            }
        });
        let node = TcpListener::from_std(listeners.node).context("cannot use the node's socket")?;
        let (serving_agent, tls, cancel) = (Arc::clone(&agent), pki.node().kubelet_tls()?, tasks.cancelled());
        tasks.spawn("node-server", async move { serving_agent.serve(node, tls, cancel).await });
        let mut cri_sandboxes = None;
        if let Some(socket) = &settings.cri_socket {
            let streams = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("cannot serve streams")?;
            let tickets = StreamTokens::new(streams.local_addr()?, random.clone());
            let image_dir = containers.image_dir;
            if let Some(runtime) = containers.cri_runtime {
                let dir = settings.cri_engine().data_dir.join("sandboxes");
                let (network, images, clock) = (Arc::new(cri_network), Arc::clone(&images), clock.clone());
                let resolv_conf = resolver::pod_resolv_conf();
                let sandbox_config = CriSandboxDeps { dir, runtime, network, images, resolv_conf, clock, random };
                let opened = CriSandboxes::open(sandbox_config).await;
                cri_sandboxes = Some(opened.context("cannot load the pods created through --cri-socket")?);
            }
            let server = corten_cri::Server {
                lookup: agent.lookup(),
                sandboxes: cri_sandboxes.clone(),
                images,
                version,
                stream_tokens: tickets.clone(),
                clock,
                image_dir,
            };
            let (listener, cancel) = (control::bind(socket)?, tasks.cancelled());
            tasks.spawn("cri", async move {
                if let Err(error) = server.serve(listener, cancel).await {
                    tracing::error!(error = chain(&error), "the CRI server failed");
                }
            });
            let (streaming_agent, cancel) = (Arc::clone(&agent), tasks.cancelled());
            let redeem = Arc::new(move |path: &str| tickets.redeem(path));
            tasks.spawn("cri-streams", async move { streaming_agent.serve_redeemed(streams, redeem, cancel).await });
        }
        let (running_agent, cancel) = (Arc::clone(&agent), tasks.cancelled());
        tasks.spawn("agent", async move { Box::pin(running_agent.run(cancel)).await });
        Ok(Self { store, agent, monitor, network, cri_sandboxes, tasks })
    }

    /// Waits until the node is Ready, and returns the host's problems.
    pub(crate) async fn ready(&self) -> Vec<Problem> {
        self.agent.ready().await;
        self.monitor.published().await
    }

    /// Graceful node shutdown: terminates all pods in priority order.
    pub(crate) async fn shut_down(&self) {
        tracing::info!("the node is shutting down; terminating all pods");
        tokio::join!(self.agent.shut_down(), self.stop_cri_pods());
    }

    /// Stops all containers gracefully. They restart with the cluster.
    pub(crate) async fn stop_pods(&self) {
        tracing::info!("stopping all containers");
        tokio::join!(self.agent.suspend(), self.stop_cri_pods());
    }

    /// Stops the pods created through the CRI socket. They have no priority, and the agent does not manage them.
    async fn stop_cri_pods(&self) {
        if let Some(cri_sandboxes) = &self.cri_sandboxes {
            cri_sandboxes.shut_down().await;
        }
    }

    /// Ensures that no process which outlives this one keeps the binary busy.
    pub(crate) async fn release_binary(&self) {
        if let Err(error) = resolver::release_binary(&self.network).await {
            tracing::warn!(error = format!("{error:#}"), "the DNS server still runs from the corten binary");
        }
    }

    /// Stops all components. Containers keep running.
    pub(crate) async fn stop(self) {
        self.tasks.stop(TASK_STOP_TIMEOUT).await;
        self.store.close().await;
    }
}

/// Configures static pods, which are decoded and validated by the API server.
fn manifests(settings: &Settings, server: Arc<Server>) -> Manifests {
    let read = Arc::new(move |text: &[u8]| server.static_pod(text));
    Manifests { dir: settings.pod_manifest_path.clone(), read }
}

fn shutdown_grace_periods(settings: &Settings) -> Vec<ShutdownGracePeriod> {
    let graces = settings.shutdown_graces.iter();
    graces
        .map(|grace| ShutdownGracePeriod { priority: grace.priority, time: Duration::from_secs(grace.seconds.into()) })
        .collect()
}

/// Starts a component in the background.
fn start<T: Send + 'static>(
    component: impl Future<Output = anyhow::Result<T>> + Send + 'static,
) -> JoinHandle<anyhow::Result<T>> {
    tokio::spawn(component)
}

async fn join_component<T>(component: JoinHandle<anyhow::Result<T>>) -> anyhow::Result<T> {
    component.await.context("the task panicked")?
}

async fn open_store(settings: &Settings, clock: &Clock) -> anyhow::Result<Store> {
    let options = corten_store::Options {
        dir: Some(settings.store_dir()),
        history: HISTORY_RETENTION,
        history_bytes: HISTORY_BYTES,
        clock: clock.clone(),
    };
    Store::open(options).await.context("cannot open the store")
}

async fn open_pki(settings: &Settings, clock: &Clock) -> anyhow::Result<Arc<Pki>> {
    let options = PkiOptions {
        node_name: settings.node_name.clone(),
        addresses: vec![IpAddr::V4(settings.node_ip)],
        service_address: IpAddr::V4(settings.ranges.api_address()),
        names: settings.tls_sans.clone(),
    };
    let (dir, now) = (settings.pki_dir(), clock.now());
    let opened = tokio::task::spawn_blocking(move || Pki::open(&dir, &options, now)).await;
    Ok(Arc::new(opened.context("the task panicked")?.context("cannot open the cluster's PKI")?))
}

async fn open_network(settings: Arc<Settings>) -> anyhow::Result<Arc<Network>> {
    let config = corten_network::Config {
        node_name: settings.node_name.clone(),
        node_ip: IpAddr::V4(settings.node_ip),
        cluster_range: split_cidr(settings.ranges.cluster_cidr),
        service_range: split_cidr(settings.ranges.service_cidr),
        dns_address: settings.ranges.dns_address(),
        cluster_domain: DOMAIN.to_owned(),
        // Upstream queries are sent from the host network namespace, so a stub resolver is reachable.
        resolv_conf: PathBuf::from(resolver::HOST_RESOLV_CONF),
        dns: resolver::dns_process(&settings),
        manage_firewall: !settings.disable_firewall_rules,
    };
    Ok(Network::open(config).await?)
}

/// Adapts the cluster CA to the controllers' signer interface.
fn signer(pki: Arc<Pki>) -> Signer {
    Signer::new(move |CertificateOrder { request, usages, lifetime, serial, now }| {
        pki.sign(&SigningParams { request: &request, usages: &usages, lifetime, serial, now })
    })
}

/// Renews certificates well before they expire. Established connections are unaffected.
async fn renew(pki: Arc<Pki>, settings: Arc<Settings>, clock: Clock, tasks: Tasks) {
    let cancel = tasks.cancelled();
    while cancel.run_until_cancelled(tokio::time::sleep(RENEWAL_INTERVAL)).await.is_some() {
        let renewed = pki.renew(clock.now()).map_err(anyhow::Error::from).and_then(|renewed| {
            if renewed {
                tracing::info!("certificates were renewed");
                kubeconfig::write(&settings.kubeconfig, &pki.admin_kubeconfig(&settings.url()))?;
            }
            Ok(())
        });
        if let Err(error) = renewed {
            tracing::error!(error = format!("{error:#}"), "cannot renew the cluster's certificates; will retry");
        }
    }
}
