//! The client of the control socket, through which root reaches the API without credentials.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_client::Connection;
use corten_platform::connect_socket;
use hyper_util::rt::TokioIo;
use kube::client::Body;

use crate::runtime::block_on_within;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the path of the control socket in the run directory.
#[must_use]
pub fn socket(run_dir: &Path) -> PathBuf {
    run_dir.join("api.sock")
}

/// Makes requests from a command, with a timeout for all of them together.
pub fn query<T>(run_dir: &Path, requests: impl AsyncFnOnce(&Connection) -> anyhow::Result<T>) -> anyhow::Result<T> {
    block_on_within(TIMEOUT, async { requests(&connect(run_dir)).await })
}

/// Creates a client of the control socket in `run_dir`. Each request opens its own connection.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "this is a local socket")]
pub fn connect(run_dir: &Path) -> Connection {
    let path = socket(run_dir);
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let path = path.clone();
        async move {
            let stream = connect_socket(&path).await?;
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
            tokio::spawn(connection.with_upgrades());
            sender.send_request(request).await.map_err(io::Error::other)
        }
    });
    Connection::new(kube::Client::new(service, "default"), None)
}
