//! Networks, and the network configuration of containers.

use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::Config;
use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::events::Events;
use crate::http::{Request, Response};

pub(crate) async fn handle(_daemon: &Arc<Daemon>, _request: Request) -> Result<Response> {
    Err(Error::no_route())
}

/// All networks.
pub(crate) struct Networks {}

/// The network settings and endpoints of one container. Part of the container's record.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Attachments {
    mode: String,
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
    /// `NetworkingConfig` as the client sent it; decode it with `go_json`.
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
    Disconnect { network: String, force: bool },
}

impl Attachments {
    pub(crate) fn mode(&self) -> Mode<'_> {
        match self.mode.strip_prefix("container:") {
            Some(name) => Mode::Container(name),
            None if self.mode == "host" => Mode::Host,
            None => Mode::Private,
        }
    }

    /// Returns `NetworkSettings` for inspect. The list uses its field `Networks`.
    pub(crate) fn inspect(&self) -> Value {
        json!({"Ports": {}, "Networks": {}})
    }

    /// Returns `Ports` for the container list.
    pub(crate) fn ports(&self) -> Vec<Value> {
        Vec::new()
    }
}

/// The container code holds a container's lock during the calls for it, and saves `Attachments` afterwards.
impl Networks {
    pub(crate) async fn open(
        _config: Arc<Config>,
        _events: Arc<Events>,
        _cancel: CancellationToken,
    ) -> Result<Arc<Self>> {
        Ok(Arc::new(Self {}))
    }

    /// Validates the settings of a new container. Reserves nothing.
    pub(crate) fn prepare(&self, requested: Requested<'_>) -> Result<Attachments> {
        Ok(Attachments { mode: requested.host_config["NetworkMode"].as_str().unwrap_or_default().to_owned() })
    }

    /// Connects a container that is about to start, publishes its ports and writes its files. Not called for
    /// [`Mode::Container`]. A failure leaves nothing behind.
    pub(crate) async fn start(&self, member: Member<'_>, _attachments: &mut Attachments) -> Result<()> {
        ["hosts", "resolv.conf"]
            .iter()
            .try_for_each(|name| std::fs::write(member.dir.join(name), ""))
            .map_err(Error::io("write"))
    }

    /// Releases the addresses, names and ports of a container that has exited, possibly while no process was running
    /// or before a reboot. Its namespace may be gone or may linger. It may start again at once. Idempotent.
    pub(crate) async fn stop(&self, _id: &str, _attachments: &mut Attachments) {}

    /// Takes over the running containers of an earlier process, and removes the links and rules of all others. Called
    /// once, before any other call.
    pub(crate) async fn adopt(&self, _running: &[(Member<'_>, &Attachments)]) {}

    /// Connects or disconnects a running or stopped container.
    pub(crate) async fn change(
        &self,
        _member: Member<'_>,
        _attachments: &mut Attachments,
        _change: Change,
    ) -> Result<()> {
        Err(Error::no_route())
    }

    /// Applies a container's new name.
    pub(crate) fn rename(&self, _member: Member<'_>, _attachments: &mut Attachments) {}

    /// Connects a build step to the default network, and returns the content of its resolv.conf.
    pub(crate) async fn connect_temporary(&self, _id: &str, _netns: &Path) -> Result<String> {
        Ok(String::new())
    }

    /// Idempotent.
    pub(crate) async fn disconnect_temporary(&self, _id: &str) {}
}
