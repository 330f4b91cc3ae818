//! Networks, and the network configuration of containers.
//!
//! - `definition`, `ipam`: networks and their addresses. `api`: their endpoints of the Engine API.
//! - `settings`, `ports`: the requested configuration of a container. `attachments`: its part of the container's record.
//! - `registry`: the networks and the running containers on them. `names`: the DNS records that follow from it.
//! - `sandbox`: connects a container's network namespace. `files`: its hosts and resolv.conf.
//! - `links`: `--link` on the default network.
//!
//! Links and rules are those of [`corten_network::Bridges`].

mod api;
mod attachments;
mod definition;
mod files;
mod ipam;
mod links;
mod names;
mod ports;
mod registry;
mod sandbox;
mod settings;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::{blocking, try_blocking};
use corten_network::{Bridges, EmbeddedDns};
use parking_lot::Mutex;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

pub(crate) use self::api::handle;
pub(crate) use self::attachments::{Attachments, PodNetwork, add_implicit_aliases};
pub(crate) use self::files::HOST_GATEWAY;
pub(crate) use self::links::Link;
use self::registry::Registry;
use self::sandbox::Sandbox;
pub(crate) use self::settings::{HOST_HAS_NO_LINKS, check_shared_namespace, is_default_network};
use crate::config::Config;
use crate::error::Result;
use crate::events::Events;

/// All networks.
pub(crate) struct Networks(Arc<Shared>);

struct Shared {
    config: Arc<Config>,
    events: Arc<Events>,
    bridges: Bridges,
    /// Never held during I/O: DNS queries need it.
    registry: Arc<Mutex<Registry>>,
    /// Held while a definition is created or removed.
    definitions: Mutex<()>,
    /// Held while the hosts file of a running container is updated, which its link targets do too.
    hosts_files: Mutex<()>,
    /// By container ID.
    dns_servers: Mutex<HashMap<String, EmbeddedDns>>,
}

/// The network namespace that a container uses.
pub(crate) enum Mode<'a> {
    /// A new one, also for the network `none`.
    Private,
    Host,
    /// That of the container with this name or ID. The container code also mounts its hosts and resolv.conf.
    Container(&'a str),
}

/// The network-related parts of a create request.
pub(crate) struct Requested<'a> {
    /// `HostConfig`, with canonical field names and all fields present.
    pub(crate) host_config: &'a Value,
    /// `NetworkingConfig` as the client sent it.
    pub(crate) networking_config: Value,
    /// The keys of `Config.ExposedPorts`, including the image's.
    pub(crate) exposed_ports: Vec<String>,
    pub(crate) mac_address: &'a str,
    pub(crate) network_disabled: bool,
}

/// A container, as the networks see it.
#[derive(Clone, Copy)]
pub(crate) struct Member<'a> {
    pub(crate) id: &'a str,
    /// Without the leading slash.
    pub(crate) name: &'a str,
    pub(crate) hostname: &'a str,
    pub(crate) domain_name: &'a str,
    /// The directory for its files `hosts` and `resolv.conf`. They are bind-mounted, so they are rewritten in place.
    pub(crate) dir: &'a Path,
    /// Its private network namespace, while it runs.
    pub(crate) netns: Option<&'a Path>,
}

/// A request to connect or disconnect a container.
pub(crate) enum Change {
    Connect { network: String, endpoint: Value },
    Disconnect { network: String },
}

/// The container code holds a container's lock during the calls for it, and saves `Attachments` afterwards.
impl Networks {
    pub(crate) async fn open(config: Arc<Config>, events: Arc<Events>, cancel: CancellationToken) -> Result<Arc<Self>> {
        let (registry, definitions, hosts_files, dns_servers) = Default::default();
        let bridges = config.network.bridges();
        let shared = Arc::new(Shared { config, events, bridges, registry, definitions, hosts_files, dns_servers });
        let loading = Arc::clone(&shared);
        try_blocking(move || loading.load()).await?;
        let stopping = Arc::downgrade(&shared);
        tokio::spawn(async move {
            cancel.cancelled().await;
            stopping.upgrade().inspect(|shared| shared.dns_servers.lock().clear());
        });
        Ok(Arc::new(Self(shared)))
    }

    /// Validates the settings of a new container. Reserves nothing.
    pub(crate) fn prepare(&self, requested: Requested<'_>) -> Result<Attachments> {
        settings::prepare(requested, &self.0.registry.lock())
    }

    /// Connects a container that is about to start, publishes its ports and writes its files. Not called for
    /// [`Mode::Container`]. A failure leaves nothing behind.
    pub(crate) async fn start(&self, member: Member<'_>, attachments: &mut Attachments) -> Result<()> {
        self.with_sandbox(member, attachments, Sandbox::start).await
    }

    /// Releases the addresses, names and ports of a container that has exited, possibly while no process was running
    /// or before a reboot. Its namespace may be gone or may linger. It may start again at once. Idempotent.
    pub(crate) async fn stop(&self, id: &str, attachments: &mut Attachments) {
        if attachments.published.is_empty() {
            self.0.release(id, true);
        } else {
            let (shared, id) = (Arc::clone(&self.0), id.to_owned());
            let _ = blocking(move || shared.unpublish_and_release(&id, true)).await; // only fails at shutdown
        }
        attachments.clear_runtime_state();
    }

    /// Takes over the running containers of an earlier process, and removes the links and rules of all others. Called
    /// once, before any other call.
    pub(crate) async fn adopt(&self, running: &[(Member<'_>, &Attachments)]) {
        let sandboxes = running.iter().map(|(member, attachments)| Sandbox::new(&self.0, *member, attachments));
        let (shared, sandboxes) = (Arc::clone(&self.0), sandboxes.collect::<Vec<_>>());
        if let Err(error) = try_blocking(move || shared.adopt(&sandboxes)).await {
            tracing::warn!(%error, "cannot adopt the networks of containers");
        }
    }

    /// Connects or disconnects a running or stopped container.
    pub(crate) async fn change(&self, member: Member<'_>, attachments: &mut Attachments, change: Change) -> Result<()> {
        self.with_sandbox(member, attachments, |sandbox| match change {
            Change::Connect { network, endpoint } => sandbox.connect(&network, endpoint),
            Change::Disconnect { network } => sandbox.disconnect(&network),
        })
        .await
    }

    /// Applies a container's new name.
    pub(crate) fn rename(&self, member: Member<'_>, attachments: &mut Attachments) {
        let mut sandbox = Sandbox::new(&self.0, member, attachments);
        sandbox.rename();
        *attachments = sandbox.attachments;
    }

    /// Returns the host's address on the default network.
    pub(crate) fn host_gateway(&self) -> Option<std::net::Ipv4Addr> {
        Some(self.0.registry.lock().find(definition::BRIDGE).ok()?.pool.as_ref()?.gateway)
    }

    /// Connects a build step to the default network, and returns the content of its resolv.conf.
    pub(crate) async fn connect_temporary(&self, id: &str, netns: &Path) -> Result<String> {
        let (shared, id, netns) = (Arc::clone(&self.0), id.to_owned(), PathBuf::from(netns));
        try_blocking(move || shared.connect_temporary(&id, &netns)).await
    }

    /// Idempotent.
    pub(crate) async fn disconnect_temporary(&self, id: &str) {
        self.0.release(id, false);
    }

    /// Runs blocking work on a copy of a container's state, and writes that back.
    async fn with_sandbox(
        &self,
        member: Member<'_>,
        attachments: &mut Attachments,
        work: impl FnOnce(&mut Sandbox) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        let mut sandbox = Sandbox::new(&self.0, member, attachments);
        let result;
        (result, *attachments) = blocking(move || (work(&mut sandbox), sandbox.attachments)).await?;
        result
    }
}
