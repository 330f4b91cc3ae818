//! Containers.
//!
//! A created container is only a directory. Each start creates a pod with one container in a nested engine, on the
//! container's writable layer, and that pod is removed after the exit.

mod archive;
mod attach;
mod commit;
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
mod projects;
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

use corten_base::Timestamp;
use corten_image::Leases;
use corten_runtime::Engine;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::api_socket::ApiSocket;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::events::Events;
use crate::http::Request;
use crate::ids;
use crate::images::{ImageUse, Images};
use crate::networks::Networks;
use crate::volumes::Volumes;
use container::Container;
pub(crate) use inspect::{disk_usage, list_all};
pub(crate) use log_options::DRIVERS as LOG_DRIVERS;
pub(crate) use projects::{Peer, audience, volumes as project_volumes};
pub(crate) use recovery::{any_exist, recover, stop_all};
pub(crate) use resources::has_swap_accounting;
pub(crate) use routes::handle;
pub(crate) use update::change_network;

/// All containers, and the services that they use.
pub(crate) struct Containers {
    config: Arc<Config>,
    /// Fires when the process stops.
    cancel: CancellationToken,
    events: Arc<Events>,
    images: Arc<Images>,
    networks: Arc<Networks>,
    volumes: Arc<Volumes>,
    api_socket: Arc<ApiSocket>,
    pub(crate) engine: Arc<Engine>,
    dir: PathBuf,
    index: Mutex<Index>,
    execs: exec::Execs,
    views: projects::Views,
    /// Set when the node stops its containers, which must then not restart.
    is_stopping: AtomicBool,
}

/// What containers use.
pub(crate) struct Services {
    pub(crate) events: Arc<Events>,
    pub(crate) images: Arc<Images>,
    pub(crate) networks: Arc<Networks>,
    pub(crate) volumes: Arc<Volumes>,
    pub(crate) api_socket: Arc<ApiSocket>,
    pub(crate) engine: Arc<Engine>,
}

#[derive(Default)]
struct Index {
    by_id: BTreeMap<String, Arc<Container>>,
    /// IDs by name, including those of containers that are being created.
    names: BTreeMap<String, String>,
}

impl Containers {
    /// Creates an empty index, which [`recover`] fills.
    pub(crate) fn open(config: Arc<Config>, cancel: CancellationToken, services: Services) -> Result<Self> {
        let Services { events, images, networks, volumes, api_socket, engine } = services;
        let dir = directory(&config);
        std::fs::create_dir_all(&dir).map_err(Error::io(format_args!("create {}", dir.display())))?;
        Ok(Self {
            config,
            cancel,
            events,
            images,
            networks,
            volumes,
            api_socket,
            engine,
            dir,
            index: Mutex::default(),
            execs: exec::Execs::default(),
            views: projects::Views::default(),
            is_stopping: AtomicBool::new(false),
        })
    }

    /// Returns the numbers of running, paused and stopped containers.
    pub(crate) fn count_by_state(&self) -> [usize; 3] {
        let statuses: Vec<_> = self.all().iter().map(|container| container.status()).collect();
        let active = statuses.iter().filter(|status| status.is_active()).count();
        let paused = statuses.iter().filter(|status| status.is_paused()).count();
        [active - paused, paused, statuses.len() - active]
    }

    /// Returns the image of every container.
    pub(crate) fn image_uses(&self) -> Vec<ImageUse> {
        let image_use = |container: &Arc<Container>| {
            let record = container.record.lock();
            let is_running = record.state.status.is_active();
            ImageUse { container_id: record.id.clone(), image_id: record.image_id.clone(), is_running }
        };
        self.all().iter().map(image_use).collect()
    }

    fn now(&self) -> Timestamp {
        self.config.clock.now()
    }

    fn all(&self) -> Vec<Arc<Container>> {
        self.index.lock().by_id.values().cloned().collect()
    }

    fn records(&self) -> Vec<record::Record> {
        self.all().iter().map(|container| container.snapshot()).collect()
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

fn directory(config: &Config) -> PathBuf {
    config.data_dir.join("containers")
}

/// Returns the name or ID by which a request refers to its container. Clients expect it in error messages.
fn requested_name(request: &Request) -> String {
    request.path.split('/').filter(|segment| !segment.is_empty()).nth(1).unwrap_or_default().to_owned()
}

/// Returns the name of the lease on a container's image.
fn lease_name(id: &str) -> String {
    format!("{}{id}", Leases::PINNING_PREFIX)
}
