//! Starts the Docker API on the built-in runtime.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use corten_agent::ports::{self, DockerSocket};
use corten_agent::{ListDockerContainers, Lookup};
use corten_api::api::core::v1::Pod;
use corten_base::Tasks;
use corten_client::Informers;
use corten_config::paths::Paths;
use corten_docker::{BuildPod, Config, Confinement, LocalPods, Server};
use corten_image::{DiskReserve, ImageStore};
use corten_image_service::ClusterImages;
use corten_network::Network;
use tokio::sync::SetOnce;

use super::NodeConfig;
use crate::options::Engines;
use crate::sockets;

/// Serves the Docker socket. Pods do not depend on it, so a failure is only logged.
pub(super) fn serve(
    node: &NodeConfig,
    store: ImageStore,
    cluster: Arc<ClusterImages>,
    network: Arc<Network>,
    informers: Informers,
    pods: Arc<Pods>,
    tasks: &Tasks,
) -> Option<Arc<Server>> {
    let (paths, options) = (node.paths(), node.options());
    let failed = |error: &anyhow::Error| tracing::warn!(error = format!("{error:#}"), "cannot serve a Docker socket");
    let listener = sockets::bind(&paths.docker_socket()).inspect_err(failed).ok()?;
    let workloads = Arc::clone(&cluster);
    let config = Config {
        data_dir: paths.docker_dir(),
        mount_dir: paths.run_dir.join("docker-volumes"),
        pause_file: paths.pause_file(),
        engine: node.engine(Paths::docker_engine),
        build_engine: node.engine(Paths::build_engine),
        build_cache_size: options.build_cache_size,
        pod_engines: vec![node.engine(Paths::engine), node.engine(Paths::cri_engine)],
        store,
        load_registries: node.load_registries(),
        find_cluster_registry: Box::new(move |name| {
            let cluster = Arc::clone(&cluster);
            Box::pin(async move { cluster.registry_named(&name).await })
        }),
        find_image_users: Box::new(move |images| {
            let workloads = Arc::clone(&workloads);
            Box::pin(async move { workloads.users(&images).await })
        }),
        pod_cgroup_root: node.engine(Paths::engine).cgroup_root,
        pod_engine: pods.engine.clone(),
        node_name: node.network.node_name.clone(),
        pods,
        informers,
        network,
        clock: node.clock.clone(),
        random: node.random.clone(),
    };
    let server = Server::new(config, tasks.cancelled());
    tasks.spawn("docker", Arc::clone(&server).serve(listener));
    let public = paths
        .public_docker_socket
        .as_ref()
        .map(|path| sockets::bind_for_group(path, options.docker_group.as_deref()).inspect_err(failed));
    if let Some(Ok(listener)) = public {
        tasks.spawn("docker-public", Arc::clone(&server).serve(listener));
    }
    Some(server)
}

/// Adapts the Docker API to the node's inventory.
pub(super) fn list_containers(server: Arc<Server>) -> ListDockerContainers {
    Arc::new(move || Arc::clone(&server).list_containers())
}

/// Adapts the Docker API to the agent.
pub(super) struct Socket(pub(super) Arc<Server>);

#[async_trait]
impl DockerSocket for Socket {
    async fn substitute(&self, source: &Path, has_view: bool) -> Result<Option<PathBuf>, String> {
        Arc::clone(&self.0).socket_for_pod(source.to_owned(), has_view).await
    }
}

/// Adapts the builder to the agent.
pub(super) struct Builder {
    pub(super) server: Arc<Server>,
    /// The engine of pods.
    pub(super) engine: Arc<corten_runtime::Engine>,
    pub(super) reserve: DiskReserve,
}

#[async_trait]
impl ports::Builder for Builder {
    async fn serve(&self, pod: ports::BuildPod, connection: hyper::upgrade::Upgraded) {
        let ports::BuildPod { container, netns, resolv_conf, max_disk_bytes, fetch_image } = pod;
        let engine = Arc::clone(&self.engine);
        let reserve = self.reserve.clone();
        let confinement =
            Confinement { scope: String::new(), engine, container, netns, resolv_conf, max_disk_bytes, reserve };
        Arc::clone(&self.server).build_in_pod(BuildPod { confinement, fetch_image }, connection).await;
    }
}

/// Adapts the agent, which is created later, to the Docker API.
pub(super) struct Pods {
    pub(super) lookup: SetOnce<Lookup>,
    /// The engine of pods.
    pub(super) engine: Option<Arc<corten_runtime::Engine>>,
}

impl Pods {
    /// Waits until `select` returns a value for the pod with this UID, or for its absence.
    async fn wait_for<T>(&self, uid: &str, select: fn(Option<Arc<Pod>>) -> Option<T>) -> T {
        let lookup = self.lookup.wait().await;
        let mut changes = lookup.changes();
        loop {
            if let Some(value) = select(lookup.pods().iter().find(|it| it.uid == uid).map(|it| Arc::clone(&it.pod))) {
                return value;
            }
            // `lookup` owns the sender, so waiting cannot fail.
            let _ = changes.changed().await;
        }
    }
}

#[async_trait]
impl LocalPods for Pods {
    async fn find(&self, uid: &str) -> Arc<Pod> {
        self.wait_for(uid, |pod| pod).await
    }

    async fn removed(&self, uid: &str) {
        self.wait_for(uid, |pod| pod.is_none().then_some(())).await;
    }
}
