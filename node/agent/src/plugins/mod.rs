//! Plugin manager: discovers and registers CSI drivers and device plugins.
//!
//! A plugin, or its registrar sidecar, listens on a socket in `plugins_registry` or a subdirectory. The agent calls
//! GetInfo, passes the plugin to the [`Handler`] for its type and reports the result with NotifyRegistrationStatus.
//! Removing the socket deregisters the plugin.
//!
//! Behaviour: pkg/kubelet/pluginmanager of Kubernetes v1.36.
//! Invariant: the agent connects only to sockets under the plugin directories, whatever a plugin or a symlink points
//! to.

mod kubelet_dir;
mod sockets;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use corten_base::Backoff;
use corten_grpc::registration::registration_client::RegistrationClient;
use corten_grpc::registration::{InfoRequest, PluginInfo, RegistrationStatus};
use corten_grpc::tonic;
use corten_grpc::tonic::transport::Channel;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::dir_watch::Watch;
pub(crate) use kubelet_dir::{DEVICE_PLUGINS, KUBELET_ROOT, POD_RESOURCES, to_host_path, to_plugin_path};
use sockets::{REGISTRY, Socket};

/// Timeout of registration calls.
const RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a registration response.
const MAX_MESSAGE_BYTES: usize = 16 << 10;
/// Maximum backoff between registration attempts, as upstream.
const MAX_BACKOFF: Duration = Duration::from_secs(122);
/// Polling interval when inotify is unavailable.
const POLL_INTERVAL: Duration = Duration::from_secs(20);

/// A plugin, as described by its GetInfo response.
#[derive(Clone, Debug)]
pub(crate) struct Plugin {
    /// Self-reported: handlers must validate it before using it in paths.
    pub(crate) name: String,
    /// Supported API versions.
    pub(crate) versions: Vec<String>,
    data_dir: PathBuf,
    /// Socket of its service, relative to the data directory.
    endpoint: PathBuf,
    /// Its registration socket.
    socket: Socket,
}

impl Plugin {
    /// Returns a channel to the plugin's service, which reconnects automatically.
    pub(crate) fn connect(&self) -> Channel {
        connect(&self.data_dir, &self.endpoint)
    }

    /// Whether both are the same registration. Two plugins can share a name while one replaces the other.
    pub(crate) fn is_same_registration(&self, other: &Self) -> bool {
        self.socket == other.socket
    }
}

/// Connects to a socket under a directory. Symlinks cannot escape that directory.
pub(crate) fn connect(dir: &Path, socket: &Path) -> Channel {
    let (dir, socket) = (dir.to_owned(), socket.to_owned());
    corten_grpc::connect_to(move || sockets::open(&dir, &socket))
}

/// Handles the plugins of one type.
#[async_trait]
pub(crate) trait Handler: Send + Sync {
    /// The plugin type: `CSIPlugin`, `DevicePlugin`, `DRAPlugin`.
    fn kind(&self) -> &'static str;
    /// Registers a plugin; on error, registration is retried later. May be called again for a registered plugin.
    async fn register(&self, plugin: &Plugin) -> Result<(), String>;
    /// Deregisters a removed plugin, whether or not its registration succeeded.
    async fn deregister(&self, plugin: &Plugin);
}

/// Watches the directory of registration sockets.
#[derive(Clone)]
pub(crate) struct Registry {
    data_dir: PathBuf,
    handlers: Arc<[Arc<dyn Handler>]>,
}

/// The task for one socket; it ends once the plugin is deregistered.
struct Registration {
    socket: Socket,
    task: JoinHandle<()>,
    _removed: DropGuard,
}

impl Registry {
    /// Creates a registry for a node's data directory, with one handler per plugin type.
    pub(crate) fn new(data_dir: &Path, handlers: Vec<Arc<dyn Handler>>) -> Self {
        Self { data_dir: data_dir.to_owned(), handlers: handlers.into() }
    }

    /// Runs until dropped. Dropping it does not deregister plugins.
    pub(crate) async fn run(&self) {
        let dir = self.data_dir.join(REGISTRY);
        let mut registrations: HashMap<String, Registration> = HashMap::new();
        // Dropped before `registrations`, so that stopping the node deregisters no plugin.
        let end = CancellationToken::new();
        let _end = end.clone().drop_guard();
        let mut deregistering: HashMap<String, JoinHandle<()>> = HashMap::new();
        loop {
            let watch = kubelet_dir::create_dirs(&self.data_dir).and_then(|()| Watch::new(&dir));
            let enter = |subdir: &Path| {
                if let Ok(watch) = &watch
                    && let Err(error) = watch.add(subdir)
                {
                    tracing::warn!(%error, dir = %subdir.display(), "cannot watch for plugins");
                }
            };
            let found = sockets::list(&dir, enter).unwrap_or_default();
            let stale = registrations.extract_if(|_, registration| !found.contains(&registration.socket));
            deregistering.retain(|_, task| !task.is_finished());
            deregistering.extend(stale.map(|(name, registration)| (name, registration.task)));
            for socket in found {
                if registrations.contains_key(&socket.name) {
                    continue;
                }
                // A replacement waits until its predecessor is deregistered.
                let before = deregistering.remove(&socket.name);
                let removed = CancellationToken::new();
                let (work, end) = (self.clone().run_registration(socket.clone(), removed.clone(), before), end.clone());
                let task = tokio::spawn(async move {
                    tokio::select! {
                        // Checked first, because `removed` is cancelled on stop as well.
                        biased;
                        () = end.cancelled() => {}
                        () = work => {}
                    }
                });
                registrations
                    .insert(socket.name.clone(), Registration { socket, task, _removed: removed.drop_guard() });
            }
            match watch {
                Ok(watch) => watch.changed().await,
                Err(error) => {
                    tracing::warn!(%error, dir = %dir.display(), "cannot watch for plugins");
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Registers a plugin, and deregisters it when `removed` fires.
    async fn run_registration(self, socket: Socket, removed: CancellationToken, before: Option<JoinHandle<()>>) {
        if let Some(before) = before {
            let _ = before.await;
        }
        let mut backoff = Backoff::new(Duration::from_millis(50), 2, MAX_BACKOFF);
        while !removed.is_cancelled() {
            match self.register(&socket).await {
                Ok((handler, plugin)) => {
                    tracing::info!(plugin = plugin.name, kind = handler.kind(), "plugin registered");
                    removed.cancelled().await;
                    tracing::info!(plugin = plugin.name, kind = handler.kind(), "plugin deregistered");
                    return handler.deregister(&plugin).await;
                }
                Err((partial, why)) => {
                    let delay = backoff.next_delay();
                    tracing::warn!(socket = socket.name, why, ?delay, "cannot register plugin");
                    removed.run_until_cancelled(tokio::time::sleep(delay)).await;
                    if let Some((handler, plugin)) = partial.filter(|_| removed.is_cancelled()) {
                        handler.deregister(&plugin).await;
                    }
                }
            }
        }
    }

    /// Calls GetInfo and passes the plugin to its handler. An error includes the plugin, if it was identified.
    #[expect(clippy::result_large_err, reason = "the success is almost as large")]
    async fn register(&self, socket: &Socket) -> Result<ResolvedPlugin, (Option<ResolvedPlugin>, String)> {
        let mut client = RegistrationClient::new(connect(&self.data_dir, &socket.path()))
            .max_decoding_message_size(MAX_MESSAGE_BYTES);
        let info = with_timeout(client.get_info(InfoRequest {})).await.map_err(|why| (None, why))?;
        let (resolved, result) = match self.resolve_plugin(info, socket) {
            Ok((handler, plugin)) => {
                let result = handler.register(&plugin).await;
                (Some((handler, plugin)), result)
            }
            Err(why) => (None, Err(why)),
        };
        let error = result.as_ref().err().cloned().unwrap_or_default();
        let status = RegistrationStatus { plugin_registered: result.is_ok(), error };
        if let Err(why) = with_timeout(client.notify_registration_status(status)).await {
            tracing::debug!(socket = socket.name, why, "NotifyRegistrationStatus failed");
        }
        match (result, resolved) {
            (Ok(()), Some(resolved)) => Ok(resolved),
            (result, resolved) => Err((resolved, result.err().unwrap_or_default())),
        }
    }

    fn resolve_plugin(&self, info: PluginInfo, socket: &Socket) -> Result<ResolvedPlugin, String> {
        let PluginInfo { r#type: kind, name, endpoint, supported_versions: versions } = info;
        let handler = self.handlers.iter().find(|handler| handler.kind() == kind);
        let handler = handler
            .ok_or_else(|| format!("no handler registered for plugin type: {kind} at socket {}", socket.name))?;
        let endpoint = if endpoint.is_empty() { socket.path() } else { sockets::endpoint(&endpoint, &self.data_dir)? };
        let plugin = Plugin { name, versions, data_dir: self.data_dir.clone(), endpoint, socket: socket.clone() };
        Ok((Arc::clone(handler), plugin))
    }
}

/// A plugin and its handler.
type ResolvedPlugin = (Arc<dyn Handler>, Plugin);

async fn with_timeout<T>(call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>) -> Result<T, String> {
    match tokio::time::timeout(RPC_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err(format!("no response within {RPC_TIMEOUT:?}")),
    }
}

/// Creates a `PermissionDenied` error with this message.
fn permission_denied(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}
