//! Containers.
//!
//! A created container is only a directory. Each start creates a pod with one container in a nested engine, on the
//! container's writable layer, and that pod is removed after the exit.

mod archive;
mod attach;
mod config;
mod container;
mod create;
mod exec;
mod health;
mod inspect;
mod lifecycle;
mod links;
mod log_options;
mod logs;
mod mounts;
mod names;
mod record;
mod recovery;
mod remove;
mod resources;
mod rootfs;
mod routes;
mod seccomp;
mod spec;
mod start;
mod stats;
mod streams;
mod tar;
mod update;
mod validate;
mod websocket;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use corten_base::try_blocking;
use corten_image::ImageStore;
use corten_runtime::Engine;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::http::Request;
use crate::{Config, ids};
use container::Container;
pub(crate) use inspect::{disk_usage, list_all};
pub(crate) use log_options::DRIVERS as LOG_DRIVERS;
pub(crate) use recovery::{any_exist, recover, stop_all};
pub(crate) use resources::has_swap_accounting;
pub(crate) use routes::handle;
pub(crate) use update::change_network;

/// All containers.
pub(crate) struct Containers {
    pub(crate) engine: Arc<Engine>,
    dir: PathBuf,
    index: Mutex<Index>,
    execs: exec::Execs,
    /// Set when the node stops its containers, which must then not restart.
    is_stopping: AtomicBool,
}

#[derive(Default)]
struct Index {
    by_id: BTreeMap<String, Arc<Container>>,
    /// IDs by name, including those of containers that are being created.
    names: BTreeMap<String, String>,
}

/// A snapshot of a container, for the image endpoints.
pub(crate) struct ContainerView {
    pub(crate) id: String,
    pub(crate) image_id: String,
    pub(crate) is_running: bool,
    /// The `Config` object of inspect.
    pub(crate) config: Value,
    /// The overlayfs upper directory.
    pub(crate) upper_dir: PathBuf,
}

impl Containers {
    pub(crate) async fn open(config: &Config) -> Result<Self> {
        let (engine, dir) = (Engine::open(config.engine.clone()).await?, directory(config));
        std::fs::create_dir_all(&dir).map_err(Error::io(format_args!("create {}", dir.display())))?;
        Ok(Self {
            engine,
            dir,
            index: Mutex::default(),
            execs: exec::Execs::default(),
            is_stopping: AtomicBool::new(false),
        })
    }

    /// Returns the numbers of running, paused and stopped containers.
    pub(crate) fn count_by_state(&self) -> [usize; 3] {
        let mut counts = [0; 3];
        for status in self.all().iter().map(|container| container.status()) {
            counts[if status.is_paused() {
                1
            } else if status.is_active() {
                0
            } else {
                2
            }] += 1;
        }
        counts
    }

    /// Returns all containers.
    pub(crate) fn views(&self) -> Vec<ContainerView> {
        self.all().iter().map(|container| view(container)).collect()
    }

    fn all(&self) -> Vec<Arc<Container>> {
        self.index.lock().by_id.values().cloned().collect()
    }

    /// Finds a container by ID, name or ID prefix, in this order.
    fn find(&self, text: &str) -> Result<Arc<Container>> {
        let index = self.index.lock();
        let named = || index.by_id.get(index.names.get(text.trim_start_matches('/'))?);
        if let Some(container) = index.by_id.get(text).or_else(named) {
            return Ok(Arc::clone(container));
        }
        let mut matches =
            index.by_id.range(text.to_owned()..).take_while(|(id, _)| !text.is_empty() && id.starts_with(text));
        match (matches.next(), matches.next()) {
            (Some((_, container)), None) => Ok(Arc::clone(container)),
            (Some(_), Some(_)) => Err(Error::bad_request(format!("multiple IDs found with provided prefix: {text}"))),
            (None, _) => Err(Error::not_found(format!("No such container: {text}"))),
        }
    }

    /// Reserves a name for a container, and returns it without a leading slash.
    fn reserve_name(&self, name: &str, id: &str) -> Result<String> {
        let bare = name.strip_prefix('/').unwrap_or(name);
        if !ids::is_valid_name(bare) {
            let allowed = ids::NAME_CHARACTERS;
            return Err(Error::bad_request(format!("Invalid container name ({name}), only {allowed} are allowed")));
        }
        match self.index.lock().names.entry(bare.to_owned()).or_insert_with(|| id.to_owned()) {
            holder if holder == id => Ok(bare.to_owned()),
            holder => Err(Error::conflict(format!(
                "Conflict. The container name \"/{bare}\" is already in use by container \"{holder}\". You have to remove (or \
                 rename) that container to be able to reuse that name."
            ))),
        }
    }

    fn release_name(&self, name: &str) {
        self.index.lock().names.remove(name);
    }
}

/// Runs blocking work on a container's files, and emits the container event `action`. With `pause`, a running container
/// is frozen meanwhile.
pub(crate) async fn with_files<T: Send + 'static>(
    daemon: &Arc<Daemon>,
    name: &str,
    action: &str,
    pause: bool,
    work: impl FnOnce(ContainerView) -> Result<T> + Send + 'static,
) -> Result<T> {
    let container = daemon.containers.find(name)?;
    let is_paused = pause && lifecycle::set_paused(daemon, &container, true).await.is_ok();
    let files = container.files.read().await;
    let view = view(&container);
    let result = try_blocking(move || work(view)).await;
    drop(files);
    if is_paused && let Err(error) = lifecycle::set_paused(daemon, &container, false).await {
        tracing::debug!(%error, "cannot unpause a container after reading its files");
    }
    result.inspect(|_| container.emit(daemon, action, &[]))
}

fn view(container: &Container) -> ContainerView {
    let record = container.record.lock();
    ContainerView {
        id: record.id.clone(),
        image_id: record.image_id.clone(),
        is_running: record.state.status.is_active(),
        config: json!(record.config),
        upper_dir: rootfs::upper_dir(&container.dir),
    }
}

fn directory(config: &Config) -> PathBuf {
    config.data_dir.join("containers")
}

/// Returns the name or ID by which a request refers to its container. Clients expect it in error messages.
fn requested_name(request: &Request) -> String {
    request.path.split('/').filter(|segment| !segment.is_empty()).nth(1).unwrap_or_default().to_owned()
}

/// Returns the name of the lease on a container's image.
fn lease_name(id: &str) -> String {
    format!("{}{id}", ImageStore::PINNING_LEASE_PREFIX)
}
