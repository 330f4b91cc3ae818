//! Containers.

use std::sync::Arc;

use serde_json::Value;

use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::http::{Request, Response};

pub(crate) const LOG_DRIVERS: [&str; 3] = ["json-file", "local", "none"];

pub(crate) struct Containers {
    pub(crate) engine: Arc<corten_runtime::Engine>,
}

/// A snapshot of a container, for the image endpoints.
pub(crate) struct ContainerView {
    pub(crate) id: String,
    pub(crate) image_id: String,
    pub(crate) is_running: bool,
    /// The `Config` object of inspect.
    pub(crate) config: Value,
    /// The overlayfs upper directory.
    pub(crate) upper_dir: std::path::PathBuf,
    /// Absolute paths in `upper_dir` that exist only as mount points, and belong in no diff.
    pub(crate) mount_points: Vec<std::path::PathBuf>,
}

impl Containers {
    pub(crate) async fn open(config: &crate::Config) -> Result<Self> {
        Ok(Self { engine: corten_runtime::Engine::open(config.engine.clone()).await? })
    }

    /// Returns the numbers of running, paused and stopped containers.
    pub(crate) fn count_by_state(&self) -> [usize; 3] {
        [0; 3]
    }

    /// Returns all containers.
    pub(crate) fn views(&self) -> Vec<ContainerView> {
        Vec::new()
    }
}

/// Runs blocking work on a container's files, and emits the container event `action`. With `pause`, a running container
/// is frozen meanwhile.
pub(crate) async fn with_files<T: Send + 'static>(
    _daemon: &Arc<Daemon>,
    name: &str,
    _action: &str,
    _pause: bool,
    _work: impl FnOnce(ContainerView) -> Result<T> + Send + 'static,
) -> Result<T> {
    Err(Error::not_found(format!("No such container: {name}")))
}

/// Connects a container to a network, or disconnects it: `POST /networks/ID/connect` and `/disconnect`.
pub(crate) async fn change_network(_daemon: &Arc<Daemon>, name: &str, _change: crate::networks::Change) -> Result<()> {
    Err(Error::not_found(format!("No such container: {name}")))
}

pub(crate) fn any_exist(_config: &crate::Config) -> bool {
    false
}

pub(crate) async fn recover(_daemon: &Arc<Daemon>) -> Result<()> {
    Ok(())
}

pub(crate) async fn stop_all(_daemon: &Arc<Daemon>) {}

pub(crate) async fn handle(_daemon: &Arc<Daemon>, _request: Request) -> Result<Response> {
    Err(Error::no_route())
}

/// Returns the entries for `GET /system/df`.
pub(crate) async fn disk_usage(_daemon: &Arc<Daemon>) -> Result<Vec<Value>> {
    Ok(Vec::new())
}
