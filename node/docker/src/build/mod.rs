//! Builds. Three protocols lead to the same builder: `POST /build`, BuildKit's gRPC methods, and `POST /corten/build`.
//!
//! Each translates its options into those of BuildKit's Dockerfile frontend, which [`options`] parses, and runs a
//! [`job::Job`]. Remote builds use the same builder and options, in [`in_pod`].

mod buildkit;
mod cache;
mod classic;
pub(crate) mod in_pod;
mod job;
mod logins;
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
use corten_image::Login;
use futures::FutureExt;
use http::{Method, StatusCode};
use table::Table;
use tokio::sync::{OnceCell, mpsc};
use tokio_util::sync::CancellationToken;
use workspaces::Workspaces;

pub(crate) use self::session::stat::go_mode;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::events::Events;
use crate::http::{Request, Response, response};
use crate::images::Images;
use crate::networks::Networks;

/// By default, the build cache may use a tenth of its file system, up to this size.
const MAX_CACHE_BYTES: u64 = 20 << 30;
const SECRETS_DIR: &str = "secrets";
const CACHE_DIR: &str = "build";

/// The builder, which is opened on first use, and the sessions of clients.
pub(crate) struct Builds {
    config: Arc<Config>,
    /// Fires when the process stops.
    cancel: CancellationToken,
    events: Arc<Events>,
    images: Arc<Images>,
    networks: Arc<Networks>,
    backend: OnceCell<Backend>,
    sessions: Table<session::Session>,
    solves: Table<Arc<buildkit::Solve>>,
    history: buildkit::History,
    /// The builds of `POST /build` that have a `buildid`.
    cancellable: Table<CancellationToken>,
    /// The pulls that wait for credentials from `corten build`.
    logins: Table<mpsc::Sender<Login>>,
    slots: in_pod::Slots,
}

struct Backend {
    builder: Builder,
    workspaces: Arc<Workspaces>,
}

impl Builds {
    pub(crate) fn new(
        config: Arc<Config>,
        cancel: CancellationToken,
        events: Arc<Events>,
        images: Arc<Images>,
        networks: Arc<Networks>,
    ) -> Self {
        Self {
            history: buildkit::History::new(config.clock.clone()),
            config,
            cancel,
            events,
            images,
            networks,
            backend: OnceCell::new(),
            sessions: Table::default(),
            solves: Table::default(),
            cancellable: Table::default(),
            logins: Table::default(),
            slots: in_pod::Slots::new(),
        }
    }
}

pub(crate) async fn handle(builds: &Arc<Builds>, request: Request) -> Result<Response> {
    match (&request.method, request.path.as_str()) {
        (&Method::POST, "build") => classic::build(builds, request).boxed().await,
        (&Method::POST, "build/prune") => cache::handle_prune(builds, request).boxed().await,
        (&Method::POST, "build/cancel") => {
            let id = request.param("id").ok_or_else(|| Error::bad_request("build ID not provided"))?;
            builds.cancellable.get(id).inspect(CancellationToken::cancel);
            Ok(response::empty(StatusCode::OK))
        }
        (&Method::POST, "corten/build") => native::build(builds, request).boxed().await,
        (&Method::POST, "corten/build/login") => logins::receive(builds, request).boxed().await,
        (&Method::POST, "grpc") => buildkit::serve(builds, request),
        (&Method::POST, "session") => session::accept(builds, request),
        _ => Err(Error::no_route()),
    }
}

/// Whether an earlier process ended during a step, whose command or files may remain.
pub(crate) fn was_interrupted(config: &Config) -> bool {
    let run_dir = &config.build_engine.run_dir;
    let used = [run_dir.join("pods"), run_dir.join(SECRETS_DIR), config.data_dir.join(CACHE_DIR).join("tmp")];
    used.iter().any(|dir| std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()))
}

/// Removes the steps of interrupted builds, which opening the builder does.
pub(crate) async fn recover(builds: &Builds) {
    if was_interrupted(&builds.config)
        && let Err(error) = backend(builds).await
    {
        tracing::error!(%error, "cannot remove the steps of an interrupted build");
    }
}

async fn backend(builds: &Builds) -> Result<&Backend> {
    builds.backend.get_or_try_init(|| open(builds).boxed()).await
}

async fn open(builds: &Builds) -> Result<Backend> {
    let config = &builds.config;
    let (contexts, clock) = (config.data_dir.join("contexts"), config.clock.clone());
    let workspaces = try_blocking(move || Workspaces::open(contexts, clock)).await?;
    let (size, _) = file_system_bytes(&config.data_dir)?;
    let run_dir = config.build_engine.run_dir.join(SECRETS_DIR);
    let network = network::StepNetwork { networks: Arc::clone(&builds.networks), run_dir: run_dir.clone() };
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
