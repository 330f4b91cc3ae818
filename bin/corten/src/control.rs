//! Admin access to the API over a root-only Unix socket. It lets `status` query the cluster from any network namespace
//! and without certificates. On a worker, requests have the permissions of its node.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use corten_base::LingeringBody;
use http::StatusCode;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use kube::client::Body;
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::host::PROBLEMS;

/// Returns the path of the control socket in the run directory.
pub(crate) fn socket(run_dir: &Path) -> PathBuf {
    run_dir.join("api.sock")
}

/// Serves until `cancel` fires.
pub(crate) async fn serve<S, B>(listener: UnixListener, service: S, cancel: CancellationToken)
where
    S: tower::Service<
            http::Request<LingeringBody<Incoming>>,
            Response = http::Response<B>,
            Error = Infallible,
            Future: Send,
        > + Clone
        + Send
        + Sync
        + 'static,
    B: hyper::body::Body<Data = Bytes, Error: Into<tower::BoxError>> + Send + 'static,
{
    let service = service.map_request(|request| {
        let mut request = LingeringBody::wrap(request);
        request.body_mut().mark_authenticated();
        request
    });
    corten_base::accept(&listener, "the control socket", &cancel, |stream| {
        let (service, cancel) = (TowerToHyperService::new(service.clone()), cancel.clone());
        tokio::spawn(async move {
            let server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            let _ =
                cancel.run_until_cancelled(server.serve_connection_with_upgrades(TokioIo::new(stream), service)).await;
        });
    })
    .await;
}

/// Serves the host's problems itself, and forwards other reads to the API server.
pub(crate) async fn serve_worker(
    listener: UnixListener,
    client: kube::Client,
    problems: impl Fn() -> serde_json::Value + Send + Sync + 'static,
    cancel: CancellationToken,
) {
    let respond = |code: StatusCode, document: serde_json::Value| {
        let mut response = http::Response::new(Body::from(document.to_string().into_bytes()));
        *response.status_mut() = code;
        response
    };
    let failure = move |code: StatusCode, message: String| {
        respond(
            code,
            serde_json::json!({"kind": "Status", "status": "Failure", "code": code.as_u16(), "message": message}),
        )
    };
    let problems = Arc::new(problems);
    let service = tower::service_fn(move |request: http::Request<LingeringBody<Incoming>>| {
        let (client, problems) = (client.clone(), Arc::clone(&problems));
        async move {
            Ok(if request.method() != http::Method::GET {
                failure(StatusCode::METHOD_NOT_ALLOWED, "the control socket of a worker is read-only".to_owned())
            } else if request.uri().path().strip_prefix("/corten/v1/") == Some(PROBLEMS) {
                respond(StatusCode::OK, problems())
            } else {
                let mut forwarded = http::Request::new(Body::empty());
                *forwarded.uri_mut() = request.uri().clone();
                client.send(forwarded).await.unwrap_or_else(|error| failure(StatusCode::BAD_GATEWAY, error.to_string()))
            })
        }
    });
    serve(listener, service, cancel).await;
}

/// Makes requests from a command, with a timeout for all of them together.
pub(crate) fn query<T>(
    run_dir: &Path,
    requests: impl AsyncFnOnce(&kube::Client) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    query_within(Duration::from_secs(5), run_dir, requests)
}

/// Like [`query`], with another timeout.
pub(crate) fn query_within<T>(
    timeout: Duration,
    run_dir: &Path,
    requests: impl AsyncFnOnce(&kube::Client) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        tokio::time::timeout(timeout, requests(&client(run_dir))).await.context("the request timed out")?
    })
}

/// Creates a client that connects to the control socket in `run_dir`.
pub(crate) fn client(run_dir: &Path) -> kube::Client {
    let path = socket(run_dir);
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let path = path.clone();
        async move {
            let stream = UnixStream::connect(&path).await?;
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
            tokio::spawn(connection.with_upgrades());
            sender.send_request(request).await.map_err(io::Error::other)
        }
    });
    kube::Client::new(service, "default")
}
