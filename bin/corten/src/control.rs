//! Admin access to the API over a root-only Unix socket. It lets `status` query the cluster from any network namespace
//! and without certificates.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use corten_apiserver::Service;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;

/// Returns the path of the control socket in the run directory.
pub(crate) fn socket(run_dir: &Path) -> PathBuf {
    run_dir.join("api.sock")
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
