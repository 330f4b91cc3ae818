//! Builds. Three protocols lead to the same builder: `POST /build`, BuildKit's gRPC methods, and `POST /corten/build`.
//!
//! Each translates its options into those of BuildKit's Dockerfile frontend, which [`options`] parses, and runs a
//! [`job::Job`].

mod buildkit;
mod cache;
mod classic;
mod job;
mod native;
mod network;
mod options;
mod progress;
mod remote;
mod session;
mod table;
mod workspaces;

use std::path::Path;
use std::sync::Arc;

pub(crate) use cache::disk_usage;
use corten_base::try_blocking;
use corten_build::{Builder, ErrorKind};
use futures::FutureExt;
use http::{Method, StatusCode};
use table::Table;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;
use workspaces::Workspaces;

use crate::daemon::Daemon;
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};

/// By default, the build cache may use a tenth of its file system, up to this size.
const MAX_CACHE_BYTES: u64 = 20 << 30;
const CACHE_DIR: &str = "build";

/// The builder, which is opened on first use, and the sessions of clients.
#[derive(Default)]
pub(crate) struct Builds {
    backend: OnceCell<Backend>,
    sessions: Table<session::Session>,
    solves: Table<Arc<buildkit::Solve>>,
    /// The builds of `POST /build` that have a `buildid`.
    cancellable: Table<CancellationToken>,
}

struct Backend {
    builder: Builder,
    workspaces: Arc<Workspaces>,
}

pub(crate) async fn handle(daemon: &Arc<Daemon>, request: Request) -> Result<Response> {
    match (&request.method, request.path.as_str()) {
        (&Method::POST, "build") => classic::build(daemon, request).boxed().await,
        (&Method::POST, "build/prune") => cache::handle_prune(daemon, request).boxed().await,
        (&Method::POST, "build/cancel") => {
            let id = request.param("id").ok_or_else(|| Error::bad_request("build ID not provided"))?;
            daemon.builds.cancellable.get(id).inspect(CancellationToken::cancel);
            Ok(response::empty(StatusCode::OK))
        }
        (&Method::POST, "corten/build") => native::build(daemon, request).boxed().await,
        (&Method::POST, "grpc") => buildkit::serve(daemon, request),
        (&Method::POST, "session") => session::accept(daemon, request),
        _ => Err(Error::no_route()),
    }
}

/// Whether an earlier process ended during a `RUN` step, whose command may still be running.
pub(crate) fn was_interrupted(config: &crate::Config) -> bool {
    std::fs::read_dir(config.build_engine.run_dir.join("pods")).is_ok_and(|mut steps| steps.next().is_some())
}

/// Removes the steps of interrupted builds, which opening the builder does.
pub(crate) async fn recover(daemon: &Daemon) {
    if was_interrupted(&daemon.config)
        && let Err(error) = backend(daemon).await
    {
        tracing::error!(%error, "cannot remove the steps of an interrupted build");
    }
}

async fn backend(daemon: &Daemon) -> Result<&Backend> {
    daemon.builds.backend.get_or_try_init(|| open(daemon).boxed()).await
}

async fn open(daemon: &Daemon) -> Result<Backend> {
    let config = &daemon.config;
    let (contexts, clock) = (config.data_dir.join("contexts"), config.clock.clone());
    let workspaces = try_blocking(move || Workspaces::open(contexts, clock)).await?;
    let (size, _) = file_system_bytes(&config.data_dir)?;
    let run_dir = config.build_engine.run_dir.join("secrets");
    let network = network::StepNetwork { networks: Arc::clone(&daemon.networks), run_dir: run_dir.clone() };
    let builder = Builder::open(corten_build::Config {
        dir: config.data_dir.join(CACHE_DIR),
        run_dir,
        store: config.store.clone(),
        engine: corten_runtime::Engine::open(config.build_engine.clone()).await?,
        network: Arc::new(network),
        cache_limit_bytes: config.build_cache_size.unwrap_or(MAX_CACHE_BYTES.min(size / 10)),
    });
    Ok(Backend { builder: builder.await?, workspaces })
}

/// Returns the size and the available space of a file system.
fn file_system_bytes(path: &Path) -> Result<(u64, u64)> {
    let status = rustix::fs::statvfs(path).map_err(std::io::Error::from).map_err(Error::io("read the disk's size"))?;
    Ok((status.f_blocks.saturating_mul(status.f_frsize), status.f_bavail.saturating_mul(status.f_frsize)))
}

/// Accepts `Upgrade: h2c`, with which clients open `/grpc` and `/session`.
fn upgrade(request: &mut Request) -> Result<(Response, hyper::upgrade::OnUpgrade)> {
    match request.header("upgrade") {
        Some("h2c") => Ok((response::upgrade("h2c"), hyper::upgrade::on(&mut request.inner))),
        Some(protocol) => Err(Error::bad_request(format!("protocol {protocol} not supported"))),
        None => Err(Error::bad_request("no upgrade proto in request")),
    }
}

impl From<corten_build::Error> for Error {
    fn from(error: corten_build::Error) -> Self {
        match error.kind {
            ErrorKind::Syntax | ErrorKind::Invalid | ErrorKind::NotInContext(_) => Self::bad_request(error.to_string()),
            ErrorKind::Exit { .. } | ErrorKind::Failed => Self::internal(error.to_string()),
        }
    }
}

impl From<Error> for corten_build::Error {
    fn from(error: Error) -> Self {
        let kind = if error.status.is_client_error() { ErrorKind::Invalid } else { ErrorKind::Failed };
        Self { kind, message: error.message, location: None }
    }
}
