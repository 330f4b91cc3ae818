//! Snapshots of the control plane: the schedule, and downloads through the API.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use corten_admin_api::routes;
use corten_api::status::Status;
use corten_apiserver::{Body, RouteRequest, Server};
use corten_backup::{Owner, ScheduleStatus};
use corten_base::{Clock, Tasks};
use corten_config::options::BackupConfig;
use corten_pki::cluster_fingerprint;
use corten_store::{Backup, Store};
use futures::FutureExt;
use http::header::{CONTENT_TYPE, WARNING};
use http_body_util::{BodyExt, StreamBody};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};

use crate::control_plane::with_cluster_options;
use crate::{ControlPlaneConfig, FilesFor, LiveConfig};

const MAX_DOWNLOADS: usize = 2;
const CHUNK_BYTES: usize = 256 << 10;
/// A download is abandoned if its client reads nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const STALE: &str = "no quorum confirmed that this server is current, so the snapshot may lack recent writes";

/// The source of snapshots.
struct Source {
    store: Store,
    files: anyhow::Result<BTreeMap<String, Bytes>>,
    live: LiveConfig,
}

/// Saves snapshots where the schedule does.
#[derive(Clone)]
pub(crate) struct Snapshots {
    source: Arc<Source>,
    owner: Owner,
    clock: Clock,
}

impl Snapshots {
    /// Saves one now, and returns its server and location.
    pub(crate) async fn save(&self) -> anyhow::Result<String> {
        let config = self.source.live.current();
        let backup = config.options.backup();
        let owner = self.owner.in_epoch(self.source.store.snapshot().epoch());
        let location = backup.schedule.save(&owner, self.clock.now(), self.source.writer(&backup).await?).await?;
        Ok(format!("{location} of {}", config.node().name))
    }
}

/// Starts the schedule and adds the routes. Also returns the results of the schedule.
pub(crate) fn start(
    server: &Arc<Server>,
    store: &Store,
    config: &ControlPlaneConfig,
    tasks: &Tasks,
) -> (Snapshots, watch::Receiver<ScheduleStatus>) {
    let files = (config.read_files)(FilesFor::Snapshot);
    let source = Arc::new(Source { store: store.clone(), files, live: config.live.clone() });
    let (shared, downloads) = (Arc::clone(&source), Arc::new(Semaphore::new(MAX_DOWNLOADS)));
    let weak = Arc::downgrade(server);
    server.add_route(routes::SNAPSHOT, move |request| {
        let caller = weak.upgrade().map(|server| server.caller(request.user.clone()));
        let is_administrator = caller.is_some_and(|caller| caller.authorize("*", "*", "*", "", "").is_ok());
        Box::pin(download(request, is_administrator, Arc::clone(&shared), Arc::clone(&downloads)))
    });

    let (status, current) = watch::channel(ScheduleStatus::default());
    let (live, listings) = (config.live.clone(), Arc::new(Semaphore::new(1)));
    server.add_route(routes::SNAPSHOT_SCHEDULE, move |request| {
        Box::pin(describe(request, current.borrow().clone(), live.current().options.backup(), Arc::clone(&listings)))
    });
    let owner = Owner::new(&config.node().name, &cluster_fingerprint(&config.paths().pki_dir()).unwrap_or_default());
    let results = status.subscribe();
    let snapshots = Snapshots { source, owner, clock: config.clock.clone() };
    let schedule = run_schedule(snapshots.clone(), status);
    tasks.spawn("snapshots", tasks.cancelled().run_until_cancelled_owned(schedule).map(drop));
    (snapshots, results)
}

/// Saves snapshots, and starts over when the options change.
async fn run_schedule(Snapshots { source, owner, clock }: Snapshots, status: watch::Sender<ScheduleStatus>) {
    // A new member learns the epoch with the cluster's data.
    while source.store.epoch().is_none() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let owner = owner.in_epoch(source.store.snapshot().epoch());
    let mut updates = source.live.subscribe();
    loop {
        let backup = updates.borrow_and_update().options.backup();
        // The first attempt is minutes away, and each server has its own environment.
        let error = backup.check_environment().err().map(|error| format!("{error:#}"));
        status.send_replace(ScheduleStatus { error, last_success: None });
        let take = || source.writer(&backup);
        let changed = async { drop(updates.wait_for(|config| config.options.backup() != backup).await) };
        tokio::select! {
            () = backup.schedule.run(&owner, &clock, &status, take) => {}
            () = changed => {}
        }
    }
}

/// Serves the schedule's status, and the list of its files.
async fn describe(
    request: RouteRequest,
    status: ScheduleStatus,
    backup: BackupConfig,
    listings: Arc<Semaphore>,
) -> Result<http::Response<Body>, Status> {
    if request.method != http::Method::GET && request.method != http::Method::HEAD {
        return Err(Status::method_not_allowed());
    }
    let document = match &request.path[..] {
        [] => serde_json::json!(status),
        [name] if name == "files" => {
            let permit = listings.acquire_owned().await.map_err(Status::internal)?;
            let list = move || {
                let _permit = permit;
                backup.list()
            };
            let files = corten_base::blocking(list).await.map_err(Status::internal)?;
            serde_json::json!(files.map_err(|error| Status::failure(
                503,
                "ServiceUnavailable",
                format!("{error:#}")
            ))?)
        }
        _ => return Err(Status::no_such_path()),
    };
    Ok(request.respond(&document))
}

impl Source {
    /// Captures the state, and returns the function that writes it with the configured passphrase.
    async fn writer(
        &self,
        backup: &BackupConfig,
    ) -> anyhow::Result<impl Fn(&mut dyn Write) -> anyhow::Result<()> + Send + use<>> {
        let ((snapshot, _), backup) = (self.take().await?, backup.clone());
        Ok(move |output: &mut dyn Write| Ok(snapshot.write(output, backup.passphrase()?.as_deref())?))
    }

    /// Returns a snapshot, and whether it is known to be current.
    async fn take(&self) -> anyhow::Result<(Backup, bool)> {
        let files = self.files.as_ref().map_err(|error| anyhow!("cannot read the cluster's keys: {error:#}"))?;
        let (mut backup, is_current) = self.store.backup().await.context("cannot read the store")?;
        if !is_current {
            tracing::warn!("{STALE}");
        }
        backup.files = with_cluster_options(files.clone(), &self.live);
        Ok((backup, is_current))
    }
}

async fn download(
    request: RouteRequest,
    is_administrator: bool,
    source: Arc<Source>,
    downloads: Arc<Semaphore>,
) -> Result<http::Response<Body>, Status> {
    if !is_administrator {
        let why = "a snapshot contains the cluster's keys: only system:masters and cluster-admin may download one";
        return Err(Status::failure(403, "Forbidden", why));
    }
    if !request.path.is_empty() {
        return Err(Status::no_such_path());
    }
    if request.method != http::Method::GET {
        return Err(Status::method_not_allowed());
    }
    let busy = |_| Status::failure(429, "TooManyRequests", "other snapshots are being downloaded: try again later");
    let permit = downloads.try_acquire_owned().map_err(busy)?;
    let unavailable = |error: anyhow::Error| Status::failure(503, "ServiceUnavailable", format!("{error:#}"));
    let (backup, is_current) = source.take().await.map_err(unavailable)?;
    let (sender, mut receiver) = mpsc::channel(2);
    let mut output =
        BufWriter::with_capacity(CHUNK_BYTES, BodyWriter { sender: Some(sender), runtime: Handle::current() });
    let write = move || {
        let _permit = permit;
        // The client notices the missing end.
        if let Err(error) = backup.write(&mut output, None) {
            tracing::warn!(%error, "a snapshot download was interrupted");
        }
    };
    std::thread::Builder::new().name("snapshot".to_owned()).spawn(write).map_err(Status::internal)?;
    let chunks = futures::stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|chunk| chunk.map(|chunk| Ok::<_, Infallible>(http_body::Frame::data(chunk))))
    });
    let mut response = http::Response::builder().header(CONTENT_TYPE, "application/octet-stream");
    if !is_current {
        response = response.header(WARNING, format!("299 - \"{STALE}\""));
    }
    response.body(StreamBody::new(chunks).boxed_unsync()).map_err(Status::internal)
}

/// Feeds a response body from a blocking thread.
struct BodyWriter {
    /// `None` after a failure.
    sender: Option<mpsc::Sender<Bytes>>,
    runtime: Handle,
}

impl Write for BodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sender = self.sender.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let sent = self.runtime.block_on(sender.send_timeout(Bytes::copy_from_slice(bytes), STALL_TIMEOUT));
        sent.map_err(|_| io::Error::other("the client stopped reading"))?;
        self.sender = Some(sender);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
