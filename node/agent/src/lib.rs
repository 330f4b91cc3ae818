//! The node agent, Corten's kubelet.
//!
//! It registers its node, renews the node lease, watches the pods bound to the node and runs one worker per pod. A
//! worker is a thin shell around a pure planner (`pods::plan`): spec and observed state in, actions out.
//!
//! Architecture invariant: the agent never uses the kernel's container, image or network facilities directly; it calls
//! the traits in [`ports`], which `bin/roles` and the tests implement. Nothing here imports the runtime, image or
//! network crates.
//!
//! The modules below are listed in dependency order.

// Types and helpers that depend on nothing else.
mod allocatable;
mod allocation_error;
mod api_pod;
mod beneath;
mod checkpoint;
mod dir_watch;
pub mod ports;
mod signals;
#[cfg(test)]
mod testing;
mod varint;

mod image;
mod machine;
mod metrics;
mod plugins;
mod pod_options;
mod resources;
mod sources;
mod sysctls;

mod memory_qos;

// Configuration.
pub mod reservations;

mod config;

mod node_info;
mod pod_logs;
mod warnings;

// The parts of a pod.
mod cgroup_settings;
mod env;
mod files;

mod probes;
mod security;
mod volumes;

// The view of the node's pods, and the managers that read it.
mod lookup;

mod cpus;
mod shutdown;
mod stats;
mod suspend;

mod devices;
mod eviction;
mod metrics_history;

mod disk_monitor;

mod container;
mod node;
mod serve;

mod static_pods;

// The pod workers, which use all of the above.
mod pods;

use std::sync::Arc;

use corten_api::api::core::v1::{Node, Pod};
use corten_client::{Informers, Recorder};
use corten_log_search::Catalog;
use futures::future::{BoxFuture, FutureExt, OptionFuture};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use api_pod::ContainerKind;
pub use config::{Config, Manifests, Reader, ShutdownGracePeriod, Versions, log_archive, log_root};
pub use lookup::{ContainerView, Lookup, PodView};
pub use machine::{Machine, Processor};
pub use pod_logs::remove_pod_logs;
pub use pods::pull_records::pulled_images;
pub use serve::spdy::client::remote_session;
pub use serve::{ExtraMetrics, ListDockerContainers, RedeemToken, SHARED_IMAGES_PATH, StartTransfer};
pub use stats::disk::disk_usage;
pub use warnings::Warning;

use cpus::CpuManager;
use devices::{DeviceManager, PodResourcesService};
use disk_monitor::DiskMonitor;
use eviction::{EvictionManager, Pressure};
use metrics::{InstrumentedRuntime, Metrics};
use node::{NodeStatusManager, StatusInputs};
use node_info::NodeInfo;
use plugins::Registry;
use pods::{ImagePuller, PodManager, PullRecords, ResizeAllocations, Shared};
use shutdown::NodeShutdown;
use sources::Sources;
use static_pods::{Mirrors, StaticPods};
use stats::Stats;
use suspend::Suspension;
use volumes::{LocalVolumeManager, ReplicaManager, Replicas, Volumes};
use warnings::Warnings;

/// One node's agent.
pub struct Agent {
    config: Arc<Config>,
    lookup: Lookup,
    stats: Arc<Stats>,
    warnings: Warnings,
    log_catalog: Arc<Catalog>,
    extra_metrics: Arc<std::sync::OnceLock<ExtraMetrics>>,
    transfers: Arc<std::sync::OnceLock<serve::Transfers>>,
    revocations: std::sync::OnceLock<Arc<corten_revocation::Revocations>>,
    ready: watch::Sender<bool>,
    shutdown: NodeShutdown,
    suspension: Suspension,
    replicas: Option<Replicas>,
}

impl Agent {
    /// Creates an idle agent; start it with [`Agent::run`].
    #[must_use]
    pub fn new(mut config: Config) -> Arc<Self> {
        let metrics = Arc::<Metrics>::default();
        config.runtime = Arc::new(InstrumentedRuntime { inner: config.runtime, metrics: Arc::clone(&metrics) });
        let lookup = Lookup::new(Arc::clone(&config.runtime), metrics);
        let config = Arc::new(config);
        let stats = Arc::new(Stats::new(Arc::clone(&config), lookup.clone()));
        let (live, archive) = (log_root(&config.data_dir), log_archive(&config.data_dir));
        let log_catalog = Arc::new(Catalog::open(live, archive, config.node.log_archive_size));
        Arc::new(Self {
            warnings: Warnings::new(Arc::clone(&config)),
            replicas: config.replicas.clone().map(Replicas::new),
            config,
            lookup,
            stats,
            log_catalog,
            extra_metrics: Arc::default(),
            transfers: Arc::default(),
            revocations: std::sync::OnceLock::new(),
            ready: watch::Sender::new(false),
            shutdown: NodeShutdown::default(),
            suspension: Suspension::default(),
        })
    }

    /// Runs the node until `cancel` fires. Containers keep running afterwards: a later agent on the same directories
    /// adopts them.
    pub fn run(&self, cancel: CancellationToken) -> BoxFuture<'_, ()> {
        async move {
            let config = &self.config;
            let name = &config.node_name;
            let informers = Informers::new(config.client.clone(), cancel.clone());
            let recorder = Recorder::new(config.client.clone(), "kubelet", Some(name.clone()));
            let machine = config.machine.clone();
            let node =
                Arc::new(NodeInfo::new(config, reservations::allocatable(&config.node, &machine), machine.memory));
            let devices = DeviceManager::new(config.plugins, &config.data_dir, config.clock.clone());
            let cpus = Arc::new(CpuManager::new(&config.node, &machine.processors, &config.data_dir));
            let (clock, random) = (config.clock.clone(), config.random.clone());
            let sources = Sources::new(&informers, config.services.clone(), name);
            let statics = StaticPods::new(Arc::clone(config), Arc::clone(&recorder));
            let pods = informers.filtered::<Pod>(&format!("spec.nodeName={name}"));
            let nodes = informers.filtered::<Node>(&format!("metadata.name={name}"));
            let mirrors = Mirrors {
                client: config.client.clone(),
                static_pods: Arc::clone(&statics),
                pods: pods.clone(),
                nodes: nodes.clone(),
                lookup: self.lookup(),
            };
            let (node_info, volume_recorder) = (Arc::clone(&node), Arc::clone(&recorder));
            let mut volumes =
                Volumes::new(&config.data_dir, node_info, Arc::clone(&sources), volume_recorder, clock, random);
            volumes.secrets_in_memory = config.secrets_in_memory;
            volumes.images.clone_from(&config.volume_images);
            volumes.docker_socket.clone_from(&config.docker_socket);
            volumes.has_plugins = config.plugins;
            // One handler per plugin type.
            let registry =
                Registry::new(&config.data_dir, vec![Arc::clone(volumes.csi()) as _, Arc::clone(&devices) as _]);
            let csi = Arc::clone(volumes.csi());
            let pod_resources = PodResourcesService {
                devices: Arc::downgrade(&devices),
                cpus: Arc::clone(&cpus),
                lookup: self.lookup(),
            };
            let with_plugins = async {
                if config.plugins {
                    tokio::join!(registry.run(), csi.run(), pod_resources.run(&config.data_dir));
                }
                std::future::pending::<()>().await;
            };
            let pressure = watch::Sender::new(Pressure::default());
            let pull_records = Arc::new(PullRecords::new(&config.data_dir));
            pull_records.recover(&*config.images).await;
            let shared = Arc::new(Shared {
                volumes,
                sources,
                puller: ImagePuller::new(Arc::clone(&config.images), Arc::clone(&pull_records)),
                node,
                config: Arc::clone(config),
                recorder: Arc::clone(&recorder),
                lookup: self.lookup(),
                pods,
                statics: Arc::clone(&statics),
                nodes: nodes.clone(),
                pressure: pressure.subscribe(),
                shutdown: self.shutdown.clone(),
                suspension: self.suspension.clone(),
                allocations: ResizeAllocations::default(),
                devices: Arc::clone(&devices),
                cpus: Arc::clone(&cpus),
                log_catalog: Arc::clone(&self.log_catalog),
                resources_freed: watch::Sender::new(()),
            });
            let (stats, eviction_recorder) = (Arc::clone(&self.stats), Arc::clone(&recorder));
            let logs = Arc::clone(&self.log_catalog);
            let eviction_manager =
                EvictionManager::new(Arc::clone(config), self.lookup(), stats, eviction_recorder, logs);
            let volumes_dir = volumes::local_path_dir(&config.data_dir);
            let (generations, own_node) = (Arc::clone(&shared.volumes.generations), nodes.clone());
            let local_volumes = LocalVolumeManager::new(
                config.client.clone(),
                name,
                volumes_dir,
                config.volume_images.clone(),
                Arc::clone(&generations),
            );
            let image_support = config.volume_images.as_ref().map(|images| {
                let (passes, bound) = (eviction_manager.node_fs(), local_volumes.bound_volumes());
                volumes::publish_image_support(images, &config.client, nodes.clone(), name, passes, bound)
            });
            let (sources, woken) = (Arc::clone(&shared.sources), Arc::clone(&local_volumes));
            let on_change = move |volume: &str| {
                woken.wake(volume);
                sources.notify_volumes(None);
            };
            let replicas = self.replicas.as_ref().map(|replicas| ReplicaManager {
                replicas,
                client: &config.client,
                node: name,
                nodes: nodes.clone(),
                warnings: &self.warnings,
                on_change: &on_change,
                problems: parking_lot::Mutex::default(),
            });
            let replicas = replicas.as_ref().map(|manager| manager.run(eviction_manager.node_fs()));
            let disk_monitor = DiskMonitor {
                config,
                lookup: &self.lookup,
                stats: &self.stats,
                warnings: &self.warnings,
                nodes: nodes.clone(),
                volumes: local_volumes.bound_volumes(),
            };
            let disk_filling = watch::Sender::default();
            let changes = StatusInputs {
                pressure: pressure.subscribe(),
                disk_filling: disk_filling.subscribe(),
                devices: devices.counts(),
            };
            let node_status =
                NodeStatusManager::new(Arc::clone(config), machine, recorder, nodes, changes, self.shutdown.clone());
            tokio::select! {
                () = cancel.cancelled() => {}
                () = node_status.run(&self.ready) => {}
                () = PodManager::run(shared) => {}
                () = local_volumes.run(&self.warnings, &on_change) => {}
                () = generations.publish(&config.client, own_node, name) => {}
                Some(()) = OptionFuture::from(image_support) => {}
                Some(()) = OptionFuture::from(replicas) => {}
                () = metrics_history::record(config, &self.stats) => {}
                () = disk_monitor.run(eviction_manager.node_fs(), &disk_filling) => {}
                () = self.warnings.run() => {}
                () = eviction_manager.run(&pressure) => {}
                () = pull_records.run(&*config.images) => {}
                () = statics.run() => {}
                () = mirrors.run() => {}
                () = devices.run() => {}
                () = cpus.run(&self.lookup) => {}
                () = with_plugins => {}
            }
        }
        .boxed()
    }

    /// Graceful node shutdown: terminates the node's pods in priority order and admits no new ones. Returns when all
    /// pods have terminated and their status is written, or their grace period has expired.
    pub async fn shut_down(&self) {
        self.shutdown.run(&self.config.shutdown, &self.lookup).await;
        OptionFuture::from(self.replicas.as_ref().map(Replicas::stop)).await;
    }

    /// Stops all containers gracefully without failing their pods. The caller then stops the agent and removes the
    /// containers, so that the next agent finds the node as after a reboot.
    pub async fn suspend(&self) {
        self.suspension.run(&self.lookup).await;
    }

    /// Returns once the API server has accepted the node as Ready.
    pub async fn ready(&self) {
        let mut ready = self.ready.subscribe();
        // The sender lives in self, so waiting cannot fail.
        let _ = ready.wait_for(|ready| *ready).await;
    }

    /// Serves the kubelet HTTPS API until `cancel` fires. `tls` requests client certificates and verifies those
    /// presented; clients without one use a bearer token.
    pub fn serve(
        &self,
        listener: TcpListener,
        tls: Arc<rustls::ServerConfig>,
        docker_containers: Option<ListDockerContainers>,
        cancel: CancellationToken,
    ) -> BoxFuture<'_, ()> {
        let mut node = self.node();
        node.docker_containers = docker_containers;
        node.extra_metrics = Arc::clone(&self.extra_metrics);
        node.transfers = Arc::clone(&self.transfers);
        serve::serve(listener, tls, node, cancel).boxed()
    }

    /// Serves exec, attach and port-forward without TLS until `cancel` fires. `redeem` authorizes a request by
    /// resolving its path to the pods and the equivalent [`Agent::serve`] path.
    pub fn serve_redeemed(
        &self,
        listener: TcpListener,
        redeem: RedeemToken,
        cancel: CancellationToken,
    ) -> BoxFuture<'_, ()> {
        async move { serve::serve_redeemed(listener, redeem, self.node(), cancel).await }.boxed()
    }

    fn node(&self) -> serve::Node {
        serve::Node::new(
            Arc::clone(&self.config),
            self.lookup(),
            Arc::clone(&self.stats),
            Arc::clone(&self.log_catalog),
            self.revocations.get().cloned().unwrap_or_default(),
        )
    }

    /// Sets the list that a later [`Agent::serve`] enforces. Only the first call has an effect.
    pub fn set_revocations(&self, revocations: Arc<corten_revocation::Revocations>) {
        let _ = self.revocations.set(revocations);
    }

    /// Adds to the response of `/metrics`. Only the first call has an effect.
    pub fn set_extra_metrics(&self, source: ExtraMetrics) {
        let _ = self.extra_metrics.set(source);
    }

    /// Adds the routes of a proxy to the metrics history. Only the first call has an effect.
    pub fn set_ingress_proxy(&self, proxy: Box<dyn ports::IngressProxy>) {
        let _ = self.stats.ingress_proxy.set(proxy);
    }

    /// Replaces the warnings of another component of the node. Each is an Event for as long as it lasts.
    pub fn set_warnings(&self, component: &str, warnings: Vec<Warning>) {
        self.warnings.set(component, warnings);
    }

    /// Lets administrators back up, restore and move this node's data. Only the first call has an effect.
    pub fn serve_transfers(&self, start: StartTransfer) {
        let _ = self.transfers.set(serve::Transfers::new(start));
    }

    /// Makes the logs of a process of the node searchable. `directory` has the layout of a pod's.
    pub fn add_system_logs(&self, name: &str, directory: &std::path::Path) {
        self.log_catalog.add_system(name, directory);
    }

    /// Returns a live view of this node's pods.
    #[must_use]
    pub fn lookup(&self) -> Lookup {
        self.lookup.clone()
    }
}
