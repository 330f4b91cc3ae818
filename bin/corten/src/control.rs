//! Admin access to the API over a root-only Unix socket. It lets `status` query the cluster from any network namespace
//! and without certificates.

use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use corten_apiserver::Service;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;

/// Returns the path of the control socket in the run directory.
pub(crate) fn socket(run_dir: &Path) -> PathBuf {
    run_dir.join("api.sock")
}

/// Binds a socket that only its owner can use, replacing a stale one.
pub(crate) fn bind(path: &Path) -> anyhow::Result<UnixListener> {
    use std::os::unix::fs::PermissionsExt;
    remove_stale_socket(path)?;
    let listener = UnixListener::bind(path).with_context(|| format!("cannot listen on {}", path.display()))?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
        .with_context(|| format!("cannot set the permissions of {}", path.display()))?;
    Ok(listener)
}

/// Removes a stale socket. Fails if the path is a live socket or another type of file.
pub(crate) fn remove_stale_socket(path: &Path) -> anyhow::Result<()> {
    match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error).with_context(|| format!("cannot stat {}", path.display())),
        Ok(found) if !found.file_type().is_socket() => bail!("{} already exists and is not a socket", path.display()),
        Ok(_) => {}
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => bail!("another program listens on {}", path.display()),
    }
}

/// Serves until `cancel` fires.
pub(crate) async fn serve(listener: UnixListener, service: Service, cancel: CancellationToken) {
    corten_base::accept(&listener, "the control socket", &cancel, |stream| {
        let (service, cancel) = (TowerToHyperService::new(service.clone()), cancel.clone());
        tokio::spawn(async move {
            let server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            let _ = cancel.run_until_cancelled(server.serve_connection(TokioIo::new(stream), service)).await;
        });
    })
    .await;
}

/// Makes requests from a command, with a timeout for all of them together.
pub(crate) fn query<T>(
    run_dir: &Path,
    requests: impl AsyncFnOnce(&kube::Client) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        tokio::time::timeout(TIMEOUT, requests(&client(run_dir))).await.context("the request timed out")?
    })
}

/// Creates a client that connects to the control socket in `run_dir`.
fn client(run_dir: &Path) -> kube::Client {
    let path = socket(run_dir);
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let path = path.clone();
        async move {
            let stream = UnixStream::connect(&path).await?;
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
            tokio::spawn(connection);
            sender.send_request(request).await.map_err(io::Error::other)
        }
    });
    kube::Client::new(service, "default")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stale_sockets_are_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        let live = std::os::unix::net::UnixListener::bind(path("live")).expect("a socket");
        drop(std::os::unix::net::UnixListener::bind(path("left")).expect("a socket"));
        std::fs::write(path("file"), "text").expect("written");
        std::fs::create_dir(path("directory")).expect("created");
        std::os::unix::fs::symlink(path("left"), path("link")).expect("linked");
        for name in ["live", "file", "directory", "link"] {
            assert!(remove_stale_socket(&path(name)).is_err() && path(name).exists(), "{name}");
        }
        for name in ["left", "nothing"] {
            remove_stale_socket(&path(name)).expect(name);
            assert!(!path(name).exists(), "{name}");
        }
        drop(live);
    }
}
