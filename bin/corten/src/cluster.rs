//! A single-machine cluster: both roles in one process, configured from the settings.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corten_agent::{Manifests, ShutdownGracePeriod, log_root};
use corten_apiserver::Identity;
use corten_base::{Clock, Random, Tasks};
use corten_roles::{
    BuiltinRuntime, ControlPlane, ControlPlaneConfig, HOST_RESOLV_CONF, Node, NodeConfig, NodeConnection,
    RuntimeConfig, dns_process, sockets,
};
use tokio::net::TcpListener;

use crate::host::{Monitor, Problem};
use crate::listeners::Listeners;
use crate::ranges::split_cidr;
use crate::settings::{DOMAIN, Settings};
use crate::{control, kubeconfig, registries};

const TASK_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A running cluster.
pub(crate) struct Cluster {
    control_plane: ControlPlane,
    pub(crate) node: Node,
    monitor: Arc<Monitor>,
    /// Cancelled when a component fails or the process is stopping.
    pub(crate) tasks: Tasks,
}

impl Cluster {
    /// Starts both roles concurrently. The API server is serving on return; the node may become Ready later.
    pub(crate) async fn start(settings: Arc<Settings>, listeners: Listeners) -> anyhow::Result<Self> {
        let (clock, random, tasks) = (Clock::system(), Random::system(), Tasks::new());
        let node = Node::open(node_config(&settings, &clock, &random)?);

        let listener = TcpListener::from_std(listeners.api).context("cannot use the API server's socket")?;
        let control_plane =
            ControlPlane::start(control_plane_config(&settings, clock, random), listener, &tasks).await?;
        let (server, informers) = (control_plane.server(), control_plane.informers());
        let socket = sockets::bind(&control::socket(&settings.run_dir))?;
        tasks.spawn("control", control::serve(socket, server.service(Identity::admin()), tasks.cancelled()));

        let (client, decoder) = (control_plane.client(Identity::node(&settings.node_name)), Arc::clone(server));
        let read = Arc::new(move |text: &[u8]| decoder.static_pod(text));
        let connection = NodeConnection {
            client: client.clone(),
            informers: informers.clone(),
            pki: control_plane.pki().node(),
            manifests: Some(Manifests { dir: settings.pod_manifest_path.clone(), read }),
        };
        let listener = TcpListener::from_std(listeners.node).context("cannot use the node's socket")?;
        let node = node.start(connection, listener, &tasks).await?;

        let monitor = Monitor::new(settings, Arc::clone(node.network()), node.engine().cloned(), server);
        let checks = Arc::clone(&monitor).run(client, informers.get(), corten_network::AddressWatch::open()?);
        let cancel = tasks.cancelled();
        tasks.spawn("host-monitor", async move { cancel.run_until_cancelled(checks).await.unwrap_or_default() });
        Ok(Self { control_plane, node, monitor, tasks })
    }

    /// Waits until the node is Ready, and returns the host's problems.
    pub(crate) async fn ready(&self) -> Vec<Problem> {
        self.node.ready().await;
        self.monitor.published().await
    }

    /// Stops all components. Containers keep running.
    pub(crate) async fn stop(self) {
        self.tasks.stop(TASK_STOP_TIMEOUT).await;
        self.control_plane.close().await;
    }
}

fn control_plane_config(settings: &Settings, clock: Clock, random: Random) -> ControlPlaneConfig {
    let (path, url) = (settings.kubeconfig.clone(), settings.url());
    ControlPlaneConfig {
        node_name: settings.node_name.clone(),
        address: settings.node_ip,
        port: settings.api_port,
        tls_sans: settings.tls_sans.clone(),
        store_dir: settings.store_dir(),
        pki_dir: settings.pki_dir(),
        cluster_cidr: settings.ranges.cluster_cidr,
        node_cidr_mask_size: settings.node_cidr_mask_size,
        service_cidr: settings.ranges.service_cidr,
        api_service_address: settings.ranges.api_address(),
        dns_address: settings.ranges.dns_address(),
        disabled_controllers: settings.disabled_controllers.clone(),
        scheduler_profiles: settings.scheduler_profiles.clone(),
        save_credentials: Arc::new(move |pki| kubeconfig::write(&path, &pki.admin_kubeconfig(&url))),
        clock,
        random,
    }
}

fn node_config(settings: &Settings, clock: &Clock, random: &Random) -> anyhow::Result<NodeConfig> {
    let shutdown = settings
        .shutdown_graces
        .iter()
        .map(|grace| ShutdownGracePeriod { priority: grace.priority, time: Duration::from_secs(grace.seconds.into()) });
    Ok(NodeConfig {
        network: network_config(settings),
        runtime: runtime_config(settings, clock)?,
        cri_socket: settings.cri_socket.clone(),
        port: settings.node_port,
        agent_dir: settings.agent_dir(),
        agent_run_dir: settings.agent_run_dir(),
        pod_logs_dir: settings.pod_logs_dir.clone(),
        settings: settings.node.clone(),
        unsafe_sysctls: settings.unsafe_sysctls.clone(),
        shutdown: shutdown.collect(),
        clock: clock.clone(),
        random: random.clone(),
    })
}

fn network_config(settings: &Settings) -> corten_network::Config {
    corten_network::Config {
        node_name: settings.node_name.clone(),
        node_ip: IpAddr::V4(settings.node_ip),
        cluster_range: split_cidr(settings.ranges.cluster_cidr),
        service_range: split_cidr(settings.ranges.service_cidr),
        dns_address: settings.ranges.dns_address(),
        cluster_domain: DOMAIN.to_owned(),
        // Upstream queries are sent from the host network namespace, so a stub resolver is reachable.
        resolv_conf: PathBuf::from(HOST_RESOLV_CONF),
        dns: dns_process(&settings.run_dir, &settings.cgroup_root),
        overlay: corten_network::Overlay::Vxlan,
        overlay_port: corten_network::VXLAN_PORT,
        manage_firewall: !settings.disable_firewall_rules,
    }
}

fn runtime_config(settings: &Settings, clock: &Clock) -> anyhow::Result<RuntimeConfig> {
    let Some(external) = settings.foreign_runtime.clone() else {
        let file = settings.private_registry.clone();
        return Ok(RuntimeConfig::Builtin(BuiltinRuntime {
            engine: settings.engine(),
            cri_engine: settings.cri_engine(),
            images_dir: settings.images_dir(),
            load_registries: Arc::new(move || registries::load(file.as_deref())),
        }));
    };
    let cri = corten_cri::Config {
        runtime: external.socket,
        images: external.image_socket,
        owner: settings.owner(),
        log_root: log_root(&settings.agent_dir()),
        cni_socket: settings.cni_socket(),
        program: std::env::current_exe().context("cannot find this program")?,
        log_limits: (settings.logs.size, settings.logs.files),
        clock: clock.clone(),
    };
    Ok(RuntimeConfig::External { cri, cgroup_root: settings.cgroup_root.clone() })
}
