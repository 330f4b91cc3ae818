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
    clear(path)?;
    let listener = UnixListener::bind(path).with_context(|| format!("cannot listen on {}", path.display()))?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
        .with_context(|| format!("cannot set the permissions of {}", path.display()))?;
    Ok(listener)
}

/// Removes a stale socket. Fails if the path is a live socket or another type of file.
pub(crate) fn clear(path: &Path) -> anyhow::Result<()> {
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
    fn only_sockets_without_a_program_make_room() {
        let folder = tempfile::tempdir().expect("a folder");
        let place = |name: &str| folder.path().join(name);
        let live = std::os::unix::net::UnixListener::bind(place("live")).expect("a socket");
        drop(std::os::unix::net::UnixListener::bind(place("left")).expect("a socket"));
        std::fs::write(place("file"), "text").expect("written");
        std::fs::create_dir(place("folder")).expect("made");
        std::os::unix::fs::symlink(place("left"), place("link")).expect("linked");
        for name in ["live", "file", "folder", "link"] {
            assert!(clear(&place(name)).is_err() && place(name).exists(), "{name}");
        }
        for name in ["left", "nothing"] {
            clear(&place(name)).expect(name);
            assert!(!place(name).exists(), "{name}");
        }
        drop(live);
    }
}
