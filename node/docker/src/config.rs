//! The configuration of the Docker API.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use corten_api::api::core::v1::Pod;
use corten_base::{Clock, Random};
use corten_client::Informers;
use corten_image::{ClusterRegistry, ImageKeys, ImageStore, ImageUsers, Registries};
use corten_runtime::{Engine, EngineConfig};
use futures::future::BoxFuture;

type FindImageUsers = dyn Fn(Vec<ImageKeys>) -> BoxFuture<'static, std::io::Result<ImageUsers>> + Send + Sync;

/// The pods of this node.
#[async_trait]
pub trait LocalPods: Send + Sync {
    /// Waits until the node knows the pod with this UID.
    async fn find(&self, uid: &str) -> Arc<Pod>;
    /// Waits until the node no longer has it.
    async fn removed(&self, uid: &str);
}

/// Configuration of the Docker API.
pub struct Config {
    /// Directory for persistent state.
    pub data_dir: PathBuf,
    /// Directory for the mounts of volumes that are file systems of their own.
    pub mount_dir: PathBuf,
    /// Where a backup records its pauses.
    pub pause_file: PathBuf,
    /// The engine for containers.
    pub engine: EngineConfig,
    /// The engine for build steps.
    pub build_engine: EngineConfig,
    /// Size limit of the build cache, unless it is the default.
    pub build_cache_size: Option<u64>,
    /// The engines that run pods, whose images must not be removed.
    pub pod_engines: Vec<EngineConfig>,
    /// The node's image store.
    pub store: ImageStore,
    /// Called before every request to a registry, so that edits apply without a restart.
    pub load_registries: Arc<dyn Fn() -> corten_image::Result<Registries> + Send + Sync>,
    /// Returns the cluster's registry if the given `HOST` or `HOST:PORT` is one of its names.
    pub find_cluster_registry: Box<dyn Fn(String) -> BoxFuture<'static, Option<ClusterRegistry>> + Send + Sync>,
    /// Returns the cluster's objects that name these images.
    pub find_image_users: Box<FindImageUsers>,
    /// The cgroup root of the engine that runs `pods`.
    pub pod_cgroup_root: PathBuf,
    /// That engine, unless pods use an external runtime.
    pub pod_engine: Option<Arc<Engine>>,
    /// The name of this node.
    pub node_name: String,
    /// The pods that may mount the socket.
    pub pods: Arc<dyn LocalPods>,
    /// The node's API client and caches.
    pub informers: Informers,
    /// The node's network.
    pub network: Arc<corten_network::Network>,
    /// Source of time.
    pub clock: Clock,
    /// Source of randomness.
    pub random: Random,
}
