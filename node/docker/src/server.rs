//! Serves the API on a Unix socket, and opens the daemon's state on first use.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::UnixListener;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use crate::api_socket::ApiSocket;
use crate::build::in_pod::{self, BuildPod};
use crate::config::Config;
use crate::containers::Peer;
use crate::daemon::Daemon;
use crate::error::Result;
use crate::http::{Request, Response, connection, response};
use crate::{containers, router, system};

/// The Docker API of a node.
pub struct Server {
    config: Arc<Config>,
    api_socket: Arc<ApiSocket>,
    daemon: OnceCell<Daemon>,
    cancel: CancellationToken,
}

impl Server {
    /// Creates the server. Its background tasks end when `cancel` fires; containers keep running.
    #[must_use]
    pub fn new(config: Config, cancel: CancellationToken) -> Arc<Self> {
        let api_socket = Arc::new(ApiSocket::new(&config));
        let server = Arc::new(Self { config: Arc::new(config), api_socket, daemon: OnceCell::new(), cancel });
        let for_containers = Arc::clone(&server);
        tokio::spawn(server.cancel.clone().run_until_cancelled_owned(async move {
            for_containers.accept(for_containers.api_socket.listener().await, true).await;
        }));
        server
    }

    /// Adopts or restarts the existing containers, and serves requests until cancelled.
    pub fn serve(self: Arc<Self>, listener: UnixListener) -> BoxFuture<'static, ()> {
        self.api_socket.add_host_socket(&listener);
        Box::pin(async move {
            let has_state = containers::any_exist(&self.config) || crate::build::was_interrupted(&self.config);
            if (has_state || self.api_socket.exists())
                && let Err(error) = self.daemon().await
            {
                tracing::error!(%error, "cannot load the Docker containers");
            }
            self.accept(&listener, false).await;
        })
    }

    /// If a pod's `hostPath` means this API, returns the socket to mount in its place. With `claims_default`, Docker's
    /// default path always does.
    pub fn socket_for_pod(
        self: Arc<Self>,
        source: PathBuf,
        claims_default: bool,
    ) -> BoxFuture<'static, Result<Option<PathBuf>, String>> {
        // In a task of its own, so that the opening is not interrupted.
        let task = tokio::spawn(async move {
            let socket = Arc::clone(&self.api_socket);
            if !corten_base::blocking(move || socket.replaces_in_pod(&source, claims_default)).await? {
                return Ok(None);
            }
            self.daemon().await?;
            Ok(Some(self.api_socket.open().await?.to_owned()))
        });
        Box::pin(async move { joined(task).await.map_err(|error| error.to_string()) })
    }

    async fn accept(self: &Arc<Self>, listener: &UnixListener, is_for_containers: bool) {
        corten_base::accept(listener, "the Docker socket", &self.cancel, |stream| {
            let (server, cancel) = (Arc::clone(self), self.cancel.clone());
            let peer = is_for_containers.then(|| Some(Peer::new(stream.peer_cred().ok()?.pid()?))).flatten();
            let service = service_fn(move |mut request: http::Request<_>| {
                let server = Arc::clone(&server);
                if let Some(peer) = &peer {
                    request.extensions_mut().insert(peer.clone());
                }
                async move { Ok::<_, Infallible>(server.respond(request).await) }
            });
            let connection = async move {
                let stream = TokioIo::new(connection::open(stream).await.ok()?);
                let mut http = hyper::server::conn::http1::Builder::new();
                http.title_case_headers(true).serve_connection(stream, service).with_upgrades().await.ok()
            };
            tokio::spawn(cancel.run_until_cancelled_owned(connection));
        })
        .await;
    }

    /// Stops all containers gracefully. Their restart policies apply at the next start.
    pub async fn stop_containers(&self) {
        if let Some(daemon) = self.daemon.get() {
            containers::stop_all(&daemon.containers).await;
        }
    }

    /// Returns the entries of `GET /containers/json?all=1`. An unused daemon is not opened for it.
    pub fn list_containers(self: Arc<Self>) -> BoxFuture<'static, Result<Vec<Value>, String>> {
        Box::pin(async move {
            if !self.daemon.initialized() && !containers::any_exist(&self.config) {
                return Ok(Vec::new());
            }
            // In a task of its own, so that a client that disconnects cannot interrupt the opening.
            let listed = tokio::spawn(async move { containers::list_all(&self.daemon().await?.containers).await });
            joined(listed).await.map_err(|error| error.to_string())
        })
    }

    /// Runs a remote build for the server at the other end of `connection`. Dropping the future cancels it.
    pub fn build_in_pod(
        self: Arc<Self>,
        pod: BuildPod,
        connection: hyper::upgrade::Upgraded,
    ) -> BoxFuture<'static, ()> {
        // In a task of its own, so that the opening is not interrupted.
        let opened = tokio::spawn(async move { Ok(Arc::clone(&self.daemon().await?.builds)) });
        Box::pin(async move { in_pod::serve(joined(opened).await, pod, connection).await })
    }

    async fn daemon(&self) -> Result<&Daemon> {
        let open = || Daemon::open(Arc::clone(&self.config), Arc::clone(&self.api_socket), self.cancel.clone());
        self.daemon.get_or_try_init(|| Box::pin(open())).await
    }

    async fn respond(self: Arc<Self>, request: http::Request<hyper::body::Incoming>) -> Response {
        // A request runs to its end even if the client disconnects, so that it leaves nothing half-made. Long operations
        // stream their response, and notice the disconnection there.
        let handled = tokio::spawn(async move {
            let request = Request::new(request)?;
            if request.method == http::Method::OPTIONS {
                return Ok(response::empty(http::StatusCode::OK));
            }
            if request.path == "_ping" {
                return Ok(system::ping(&request));
            }
            router::route(self.daemon().await?, request).await
        });
        let mut response = joined(handled).await.unwrap_or_else(|error| response::error(&error));
        system::add_version_headers(&mut response);
        response
    }
}

/// Waits for a task, and turns its panic into an error.
async fn joined<T>(task: tokio::task::JoinHandle<Result<T>>) -> Result<T> {
    task.await?
}
