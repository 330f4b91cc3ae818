//! Adapters from the node agent's port traits to the crates that implement them. Type conversion only.

mod images;
mod machine;
mod network;
mod runtime;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use corten_agent::{Versions, log_root, ports};
use corten_base::Clock;
use corten_image::ImageStore;
use corten_runtime::Engine;

use crate::settings::{ExternalRuntime, Settings};
use images::Images;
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
    pub(crate) versions: Versions,
    /// A directory on the image file system.
    pub(crate) image_dir: PathBuf,
}

/// Opens the built-in runtime, or the external one in the settings.
pub(crate) async fn containers(settings: Arc<Settings>) -> anyhow::Result<Containers> {
    if let Some(external) = settings.foreign_runtime.clone() {
        return open_external(&settings, external).await;
    }
    let images = ImageStore::open(settings.images_dir())?;
    let engine = Engine::open(settings.engine()).await?;
    engine.limit_all(limits(&settings)).await?;
    engine.self_test().await;
    engine.adopt().await?;
    let cri_runtime = match &settings.cri_socket {
        Some(_) => Some(open_cri_runtime(&settings, &images).await?),
        None => None,
    };
    Ok(Containers {
        runtime: Arc::new(Runtime::new(Arc::clone(&engine), images.clone())),
        engine: Some(engine),
        cri_runtime: cri_runtime.clone(),
        images: Arc::new(Images { store: images, cri_runtime, settings: Arc::clone(&settings) }),
        versions: Versions::default(),
        image_dir: settings.images_dir(),
    })
}

/// Opens the runtime for pods created through the CRI socket.
async fn open_cri_runtime(settings: &Settings, images: &ImageStore) -> anyhow::Result<Arc<dyn ports::Runtime>> {
    let engine = Engine::open(settings.cri_engine()).await?;
    engine.adopt().await?;
    Ok(Arc::new(Runtime::new(engine, images.clone())))
}

/// Returns the combined resource limits of all pods.
fn limits(settings: &Settings) -> corten_runtime::Resources {
    runtime::resources(settings.node.limits(&corten_agent::Machine::detect(&settings.agent_dir())))
}

async fn open_external(settings: &Settings, external: ExternalRuntime) -> anyhow::Result<Containers> {
    let config = corten_cri::Config {
        runtime: external.socket.clone(),
        images: external.image_socket,
        owner: settings.owner(),
        log_root: log_root(&settings.agent_dir()),
        cni_socket: settings.cni_socket(),
        program: std::env::current_exe().context("cannot find this program")?,
        log_limits: (settings.logs.size, settings.logs.files),
        clock: Clock::system(),
    };
    let groups = corten_runtime::PodCgroups::open(&settings.cgroup_root)?;
    groups.limit_all(limits(settings)).await?;
    let machine = Machine(groups);
    let corten_cri::Connection { runtime, images, version, image_dir } =
        corten_cri::open(config, Arc::new(machine)).await?;
    tracing::info!(version, socket = %external.socket.display(), "using an external container runtime");
    let versions = Versions { runtime: version, ..Versions::default() };
    Ok(Containers { runtime, engine: None, cri_runtime: None, images, versions, image_dir })
}
