//! Adapters from the node agent's port traits to the crates that implement them. Type conversion only.

mod kept_streams;
mod machine;
mod network;
mod runtime;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use corten_agent::{Versions, ports};
use corten_config::paths::Paths;
use corten_image::ImageStore;
use corten_image_service::Images;
use corten_runtime::{Engine, Resources};

use super::NodeConfig;
use crate::options::Engines;
use machine::Machine;
use runtime::Runtime;

pub(crate) use network::Network;

/// The node's container runtime and image service.
pub(crate) struct Containers {
    pub(crate) runtime: Arc<dyn ports::Runtime>,
    /// The built-in runtime engine; `None` with an external runtime.
    pub(crate) engine: Option<Arc<Engine>>,
    /// Runtime for pods created through the CRI socket, if that is supported.
    pub(crate) cri_runtime: Option<Arc<dyn ports::Runtime>>,
    pub(crate) images: Arc<dyn ports::Images>,
    /// The same as `images`; `None` with an external runtime.
    pub(crate) builtin_images: Option<Arc<Images>>,
    pub(crate) versions: Versions,
    /// A directory on the image file system.
    pub(crate) image_dir: PathBuf,
}

/// Opens the configured runtime.
pub(crate) async fn containers(config: Arc<NodeConfig>) -> anyhow::Result<Containers> {
    let limits = corten_agent::reservations::pod_limits(
        &config.settings,
        &corten_agent::Machine::detect(&config.paths().agent_dir()),
    );
    match config.external_runtime()? {
        None => open_builtin(&config, limits).await,
        Some(cri) => open_external(cri, &config.paths().cgroup_root, limits).await,
    }
}

async fn open_builtin(config: &NodeConfig, limits: Resources) -> anyhow::Result<Containers> {
    let store = ImageStore::open(config.paths().images_dir())?;
    let engine = Engine::open(config.engine(Paths::engine)).await?;
    engine.limit_all(limits).await?;
    engine.self_test().await;
    engine.adopt().await?;
    let cri_runtime = match &config.paths().cri_socket {
        Some(_) => Some(open_cri_runtime(config, &store).await?),
        None => None,
    };
    let (agent_dir, load_registries) = (config.paths().agent_dir(), config.load_registries());
    let runtime = Arc::new(Runtime::new(Arc::clone(&engine), store.clone()));
    let (node_name, peers) = (config.network.node_name.clone(), OnceLock::new());
    let reserve = crate::disk_reserve::for_pulls(config.settings.eviction.clone());
    let images = Arc::new(Images {
        store,
        reserve,
        cri_runtime: cri_runtime.clone(),
        node_name,
        agent_dir,
        load_registries,
        peers,
    });
    Ok(Containers {
        runtime,
        engine: Some(engine),
        cri_runtime,
        images: Arc::clone(&images) as _,
        builtin_images: Some(images),
        versions: Versions::default(),
        image_dir: config.paths().images_dir(),
    })
}

/// Opens the runtime for pods created through the CRI socket.
async fn open_cri_runtime(config: &NodeConfig, store: &ImageStore) -> anyhow::Result<Arc<dyn ports::Runtime>> {
    let engine = Engine::open(config.engine(Paths::cri_engine)).await?;
    engine.adopt().await?;
    Ok(Arc::new(Runtime::new(engine, store.clone())))
}

async fn open_external(
    config: corten_cri::Config,
    cgroup_root: &Path,
    limits: Resources,
) -> anyhow::Result<Containers> {
    let cgroups = corten_runtime::PodCgroups::open(cgroup_root)?;
    cgroups.limit_all(limits).await?;
    let socket = config.runtime.clone();
    let corten_cri::Connection { runtime, images, version, image_dir } =
        corten_cri::open(config, Arc::new(Machine(cgroups))).await?;
    tracing::info!(version, socket = %socket.display(), "using an external container runtime");
    let versions = Versions { runtime: version, ..Versions::default() };
    Ok(Containers { runtime, engine: None, cri_runtime: None, images, builtin_images: None, versions, image_dir })
}
