//! The inputs of the node role.

use std::path::PathBuf;
use std::sync::Arc;

use corten_agent::settings::NodeSettings;
use corten_agent::{Manifests, ShutdownGracePeriod};
use corten_base::{Clock, Random};
use corten_client::Informers;
use corten_image::Registries;
use corten_pki::NodePki;
use corten_runtime::EngineConfig;

/// Loads the registry configuration.
pub(super) type LoadRegistries = dyn Fn() -> corten_image::Result<Registries> + Send + Sync;

/// Configuration of a node.
pub struct NodeConfig {
    /// The pod network. Also has the node's name and address, and the cluster's DNS settings.
    pub network: corten_network::Config,
    /// The container runtime.
    pub runtime: RuntimeConfig,
    /// Whether imported images are exchanged with other nodes.
    pub share_images: bool,
    /// Socket of the built-in CRI server, if enabled.
    pub cri_socket: Option<PathBuf>,
    /// Port of the kubelet API.
    pub port: u16,
    /// The agent's directory for persistent state.
    pub agent_dir: PathBuf,
    /// The agent's directory for runtime state.
    pub agent_run_dir: PathBuf,
    /// The ingress proxy's directory for persistent state.
    pub ingress_dir: PathBuf,
    /// Directory of the ingress proxy's control socket.
    pub run_dir: PathBuf,
    /// Directory of container logs, if they are not kept in `agent_dir`.
    pub pod_logs_dir: Option<PathBuf>,
    /// Directory of static pod manifests.
    pub manifests_dir: PathBuf,
    /// Resource and eviction settings.
    pub settings: NodeSettings,
    /// Unsafe sysctls that pods may set.
    pub unsafe_sysctls: Vec<String>,
    /// Grace periods for graceful node shutdown.
    pub shutdown: Vec<ShutdownGracePeriod>,
    /// Source of time.
    pub clock: Clock,
    /// Source of randomness.
    pub random: Random,
}

impl NodeConfig {
    pub(super) fn manifests(&self) -> Manifests {
        let clock = self.clock.clone();
        let read = Arc::new(move |text: &[u8]| corten_apiserver::decode_static_pod(text, clock.now()));
        Manifests { dir: self.manifests_dir.clone(), read }
    }
}

/// The container runtime of a node.
pub enum RuntimeConfig {
    /// Corten's own runtime and image store.
    Builtin(Box<BuiltinRuntime>),
    /// An external CRI runtime, such as containerd.
    External {
        /// The connection to the runtime.
        cri: Box<corten_cri::Config>,
        /// Parent of the pods' cgroups.
        cgroup_root: PathBuf,
    },
}

/// Configuration of the built-in runtime.
pub struct BuiltinRuntime {
    /// The engine for the agent's pods.
    pub engine: EngineConfig,
    /// The engine for pods created through the CRI socket.
    pub cri_engine: EngineConfig,
    /// The Docker API.
    pub docker: DockerConfig,
    /// Directory of the image store.
    pub images_dir: PathBuf,
    /// Called before every pull, so that edits apply without a restart.
    pub load_registries: Arc<LoadRegistries>,
}

/// Configuration of the Docker API.
pub struct DockerConfig {
    /// Path of its socket.
    pub socket: PathBuf,
    /// Path of a second socket.
    pub public_socket: Option<PathBuf>,
    /// Name or ID of the group that may use `public_socket`.
    pub group: Option<String>,
    /// Directory for its persistent state.
    pub data_dir: PathBuf,
    /// Directory for the mounts of volumes that are file systems of their own.
    pub mount_dir: PathBuf,
    /// The engine for its containers.
    pub engine: EngineConfig,
    /// The engine for build steps.
    pub build_engine: EngineConfig,
    /// Size limit of the build cache, unless it is the default.
    pub build_cache_size: Option<u64>,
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
}
