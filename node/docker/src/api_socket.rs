//! The socket that containers get when they mount a socket of this API. Unlike those, it survives a restart of corten.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_api::compose::DOCKER_SOCKETS;
use corten_supervisor::{KeeperConfig, SocketKeeper};
use parking_lot::Mutex;
use tokio::net::UnixListener;
use tokio::sync::SetOnce;

use crate::config::Config;
use crate::error::{Error, Result};

/// The path at which Docker's clients look for the daemon.
pub const DEFAULT_SOCKET: &str = DOCKER_SOCKETS[0];
const GROUP_ACCESS: u32 = 0o060;

pub(crate) struct ApiSocket {
    path: PathBuf,
    keeper: SocketKeeper,
    listener: SetOnce<UnixListener>,
    /// The API's sockets on the host.
    host_sockets: Mutex<Vec<PathBuf>>,
}

impl ApiSocket {
    /// The files and the keeper's cgroup are those of the containers' engine, so they are removed with the containers.
    pub(crate) fn new(config: &Config) -> Self {
        let cgroup_root = config.engine.cgroup_root.clone();
        let keeper = SocketKeeper::new(KeeperConfig {
            program: corten_base::THIS_BINARY.into(),
            copy_dir: config.data_dir.clone(),
            control_socket: config.engine.run_dir.join("keeper.sock"),
            move_to_cgroup: Arc::new(move |pid| corten_runtime::move_to_auxiliary_cgroup(&cgroup_root, pid)),
        });
        let path = config.engine.run_dir.join("api.sock");
        Self { path, keeper, listener: SetOnce::new(), host_sockets: Mutex::default() }
    }

    pub(crate) fn add_host_socket(&self, listener: &UnixListener) {
        let path = listener.local_addr().ok().and_then(|address| address.as_pathname().map(Path::to_owned));
        self.host_sockets.lock().extend(path);
    }

    /// Whether the source of a bind mount means this API.
    pub(crate) fn replaces(&self, source: &Path) -> bool {
        is_socket_of(source, &self.host_sockets())
    }

    /// Like [`Self::replaces`], for a pod. It may start before another engine has created its socket, so only
    /// `claims_default` decides about that path.
    pub(crate) fn replaces_in_pod(&self, source: &Path, claims_default: bool) -> bool {
        (claims_default && is_default(source)) || is_one_of(source, &self.host_sockets())
    }

    /// Whether this or an earlier process has opened the socket.
    pub(crate) fn exists(&self) -> bool {
        self.path.exists()
    }

    /// Opens the socket if necessary, gives it the group of the host's sockets, and returns its path.
    pub(crate) async fn open(&self) -> Result<&Path> {
        let open = async {
            if !self.listener.initialized() {
                // A concurrent call gets the same socket.
                let _ = self.listener.set(self.keeper.listen(&self.path).await?);
            }
            let group = self.host_files().iter().find(|file| file.mode() & GROUP_ACCESS != 0).map(MetadataExt::gid);
            std::os::unix::fs::chown(&self.path, None, Some(group.unwrap_or(0)))?;
            fs::set_permissions(&self.path, Permissions::from_mode(0o600 | group.map_or(0, |_| GROUP_ACCESS)))
        };
        open.await.map_err(Error::io(format_args!("open the Docker socket {} for containers", self.path.display())))?;
        Ok(&self.path)
    }

    /// Takes over the socket of an earlier process, if that had one.
    pub(crate) async fn recover(&self) {
        if self.exists()
            && let Err(error) = self.open().await
        {
            tracing::error!(%error, "containers that mount the Docker socket must be restarted");
        }
    }

    /// Waits until the socket is opened.
    pub(crate) async fn listener(&self) -> &UnixListener {
        self.listener.wait().await
    }

    fn host_sockets(&self) -> Vec<PathBuf> {
        self.host_sockets.lock().clone()
    }

    fn host_files(&self) -> Vec<Metadata> {
        self.host_sockets().iter().filter_map(|path| path.metadata().ok()).collect()
    }
}

/// Whether the source of a bind mount means the API that has these sockets on the host.
#[must_use]
pub fn is_socket_of(source: &Path, host_sockets: &[PathBuf]) -> bool {
    is_unclaimed_default(source) || is_one_of(source, host_sockets)
}

fn is_one_of(source: &Path, paths: &[PathBuf]) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    identity(source).is_some_and(|file| paths.iter().any(|path| identity(path) == Some(file)))
}

fn is_default(path: &Path) -> bool {
    DOCKER_SOCKETS.iter().any(|default| path == Path::new(default))
}

/// Whether a path is [`DEFAULT_SOCKET`] while no engine has a socket or a link there. A directory there is the result of
/// a bind mount of the missing socket.
pub(crate) fn is_unclaimed_default(path: &Path) -> bool {
    is_default(path)
        && path.symlink_metadata().map_or_else(|error| error.kind() == io::ErrorKind::NotFound, |file| file.is_dir())
}
