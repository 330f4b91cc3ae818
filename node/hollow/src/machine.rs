//! A simulated machine that runs the real node agent.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use corten_agent::{Agent, Config, Manifests, Processor, ShutdownGracePeriod, Versions};
use corten_api::api::core::v1::Service;
use corten_base::{Clock, Random};
use corten_client::{Client, Informer, Informers};
use corten_node_settings::{CpuPolicy, NodeSettings};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{FakeImages, FakeNetwork, FakeRuntime};

/// Default maximum number of pods per node, as upstream.
const MAX_PODS: u32 = 110;

/// Graceful node shutdown periods: minimum pod priority and seconds.
const SHUTDOWN: [(i32, u64); 2] = [(0, 20), (2_000_000_000, 10)];

/// Configuration of a machine.
#[derive(Clone)]
pub struct Options {
    /// Node name.
    pub name: String,
    /// API server client.
    pub client: Client,
    /// Clock.
    pub clock: Clock,
    /// Random number source.
    pub random: Random,
    /// Directory for the machine's files.
    pub dir: PathBuf,
    /// InternalIP of the node.
    pub address: Ipv4Addr,
    /// Its IPv6 address.
    pub second_address: Option<Ipv6Addr>,
    /// Number of CPUs.
    pub cpus: i64,
    /// Memory in bytes.
    pub memory: i64,
    /// Maximum number of pods.
    pub pods: u32,
    /// Node labels in addition to the well-known ones.
    pub labels: BTreeMap<String, String>,
    /// Service informer shared with other machines in this process, if any.
    pub services: Option<Informer<Service>>,
    /// Static pod manifests.
    pub manifests: Option<Manifests>,
}

impl Options {
    /// Returns options for a machine with 4 CPUs and 8 GiB of memory.
    #[must_use]
    pub fn new(name: &str, client: Client, clock: Clock, random: Random, dir: PathBuf) -> Self {
        Self {
            name: name.to_owned(),
            client,
            clock,
            random,
            dir,
            address: Ipv4Addr::new(172, 30, 0, 1),
            second_address: None,
            cpus: 4,
            memory: 8 << 30,
            pods: MAX_PODS,
            labels: BTreeMap::new(),
            services: None,
            manifests: None,
        }
    }
}

/// A simulated machine. Containers, images and links survive an agent restart; files survive a power loss.
pub struct Machine {
    options: Options,
    /// Container runtime.
    pub runtime: FakeRuntime,
    /// Image store.
    pub images: Arc<FakeImages>,
    /// Pod network.
    pub network: Arc<FakeNetwork>,
    static_cpu_policy: AtomicBool,
    agent: Mutex<Option<(DropGuard, JoinHandle<()>)>>,
}

impl Machine {
    /// Creates a powered-on machine without an agent.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self {
            runtime: FakeRuntime::new(options.clock.clone()),
            images: Arc::new(FakeImages::new(options.clock.clone())),
            network: Arc::default(),
            static_cpu_policy: AtomicBool::new(false),
            options,
            agent: Mutex::default(),
        }
    }

    /// Returns the node name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.options.name
    }

    /// Enables or disables the static CPU policy, with CPU 0 reserved. Takes effect at the next agent start.
    pub fn set_static_cpu_policy(&self, enabled: bool) {
        self.static_cpu_policy.store(enabled, Ordering::Relaxed);
    }

    fn settings(&self) -> NodeSettings {
        let mut settings = NodeSettings { max_pods: self.options.pods, log_archive_size: 0, ..NodeSettings::default() };
        settings.metrics_history_bytes = 0;
        if self.static_cpu_policy.load(Ordering::Relaxed) {
            settings.cpu_policy = CpuPolicy::Static;
            settings.reserved_cpus = "0".parse().unwrap_or_default();
        }
        settings
    }

    fn config(&self, cancel: &CancellationToken) -> Config {
        let options = self.options.clone();
        let processors = 0..u32::try_from(options.cpus).unwrap_or(0);
        let services = options.services.unwrap_or_else(|| Informers::new(options.client.clone(), cancel.clone()).get());
        Config {
            disk_users: Vec::new(),
            node_name: options.name.clone(),
            data_dir: options.dir.join("data"),
            pod_logs_dir: None,
            run_dir: None,
            client: options.client,
            services,
            machine: corten_agent::Machine {
                cpus: options.cpus,
                processors: processors.map(|id| Processor { id, core: id, socket: 0 }).collect(),
                memory: options.memory,
                storage: 100 << 30,
                machine_id: options.name.clone(),
                system_uuid: options.name.clone(),
                boot_id: options.name,
                kernel: "hollow".to_owned(),
                os_image: "hollow".to_owned(),
                ..corten_agent::Machine::default()
            },
            clock: options.clock,
            random: options.random,
            runtime: Arc::new(self.runtime.clone()),
            images: Arc::clone(&self.images) as _,
            network: Arc::clone(&self.network) as _,
            docker_socket: None,
            builder: None,
            node_ip: IpAddr::V4(options.address),
            second_ip: options.second_address.map(IpAddr::V6),
            external_ip: None,
            registration: corten_api::node_registration::Registration::default(),
            cluster_dns: Vec::new(),
            cluster_domain: "cluster.local".to_owned(),
            resolv_conf: options.dir.join("resolv.conf"),
            versions: Versions::default(),
            node: self.settings(),
            port: 10250,
            unsafe_sysctls: Vec::new(),
            labels: options.labels,
            manifests: options.manifests,
            plugins: false,
            recreate_node: true,
            secrets_in_memory: false,
            volume_images: None,
            replicas: None,
            shutdown: SHUTDOWN
                .map(|(priority, seconds)| ShutdownGracePeriod { priority, time: Duration::from_secs(seconds) })
                .into(),
        }
    }

    /// Starts an agent, as after an upgrade or a crash, and waits until the node is Ready.
    pub async fn start_agent(&self) {
        let agent = self.spawn_agent();
        agent.ready().await;
    }

    /// Starts an agent without waiting for the API server.
    pub fn spawn_agent(&self) -> Arc<Agent> {
        let cancel = CancellationToken::new();
        let agent = Agent::new(self.config(&cancel));
        let (running, token) = (Arc::clone(&agent), cancel.clone());
        let task = tokio::spawn(async move { Box::pin(running.run(token)).await });
        *self.agent.lock() = Some((cancel.drop_guard(), task));
        agent
    }

    /// Stops the agent; containers keep running.
    pub async fn stop_agent(&self) {
        let agent = self.agent.lock().take();
        if let Some((cancel, task)) = agent {
            drop(cancel);
            let _ = task.await;
        }
    }

    /// Returns whether an agent is running.
    #[must_use]
    pub fn has_agent(&self) -> bool {
        self.agent.lock().is_some()
    }

    /// Simulates a power loss: stops the agent and removes all containers and links.
    pub async fn lose_power(&self) {
        self.stop_agent().await;
        self.runtime.lose_power();
        self.network.lose_power();
    }

    /// Simulates a power loss, then starts an agent.
    pub async fn reboot(&self) {
        self.lose_power().await;
        self.start_agent().await;
    }

    /// Writes the termination message of a container attempt.
    pub fn write_termination_message(&self, uid: &str, container: &str, attempt: u32, message: &str) -> Result<()> {
        let dir = self.options.dir.join("data").join("pods").join(uid).join("containers").join(container);
        std::fs::write(dir.join(format!("{attempt}.termination-log")), message)
            .context("cannot write the termination message")
    }

    /// Returns whether the pod's directory still exists on this machine.
    #[must_use]
    pub fn has_pod_dir(&self, uid: &str) -> bool {
        self.options.dir.join("data").join("pods").join(uid).exists()
    }
}
