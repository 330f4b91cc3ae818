//! Snapshots of the control plane: the schedule, and downloads through the API.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use corten_api::status::Status;
use corten_apiserver::{Body, RouteRequest, Server};
use corten_backup::{Owner, Schedule, ScheduleStatus};
use corten_base::Tasks;
use corten_pki::ClusterCa;
use corten_store::{Backup, Store};
use http::header::{CONTENT_TYPE, WARNING};
use http_body_util::{BodyExt, StreamBody};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};

use crate::ControlPlaneConfig;

const MAX_DOWNLOADS: usize = 2;
const CHUNK_BYTES: usize = 256 << 10;
/// A download is abandoned if its client reads nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_PASSPHRASE_BYTES: u64 = 4 << 10;
const STALE: &str = "no quorum confirmed that this server is current, so the snapshot may lack recent writes";

/// Configuration of scheduled snapshots. The default has none.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BackupConfig {
    /// When and where they are saved.
    pub schedule: Schedule,
    /// File with the passphrase that encrypts them.
    pub passphrase_file: Option<PathBuf>,
}

impl BackupConfig {
    /// Name of the route below /corten/v1 that streams a snapshot, without a passphrase.
    pub const DOWNLOAD: &str = "snapshot";
    /// Name of the document below /corten/v1 with the [`ScheduleStatus`].
    pub const STATUS: &str = "snapshot-schedule";

    /// Reads the passphrase, without its final line break. Blocks.
    pub fn passphrase(&self) -> anyhow::Result<Option<Vec<u8>>> {
        let read = |path: &Path| {
            let mut bytes = Vec::new();
            File::open(path)?.take(MAX_PASSPHRASE_BYTES + 1).read_to_end(&mut bytes)?;
            ensure!(bytes.len() as u64 <= MAX_PASSPHRASE_BYTES, "it is larger than {} KiB", MAX_PASSPHRASE_BYTES >> 10);
            while bytes.pop_if(|byte| matches!(byte, b'\n' | b'\r')).is_some() {}
            ensure!(!bytes.is_empty(), "it is empty");
            Ok(bytes)
        };
        let Some(path) = &self.passphrase_file else { return Ok(None) };
        read(path).map(Some).with_context(|| format!("cannot use --snapshot-passphrase-file {}", path.display()))
    }
}

/// The source of snapshots.
struct Source {
    store: Store,
    files: anyhow::Result<BTreeMap<String, Bytes>>,
}

/// Starts the schedule and adds the routes.
pub(crate) fn start(server: &Server, store: &Store, config: &ControlPlaneConfig, tasks: &Tasks) {
    let source = Arc::new(Source { store: store.clone(), files: config.cluster_files() });
    let (shared, downloads) = (Arc::clone(&source), Arc::new(Semaphore::new(MAX_DOWNLOADS)));
    server.add_route(BackupConfig::DOWNLOAD, move |request| {
        Box::pin(download(request, Arc::clone(&shared), Arc::clone(&downloads)))
    });

    let (status, current) = watch::channel(ScheduleStatus::default());
    server
        .add_document(BackupConfig::STATUS, move |path| path.is_empty().then(|| serde_json::json!(*current.borrow())));
    let owner = Owner::new(&config.node_name, &source.fingerprint().unwrap_or_default());
    let (backup, clock, cancel) = (config.backup.clone(), config.clock.clone(), tasks.cancelled());
    tasks.spawn("snapshots", async move {
        let take = || async {
            let ((snapshot, _), backup) = (source.take().await?, backup.clone());
            Ok(move |output: &mut dyn Write| Ok(snapshot.write(output, backup.passphrase()?.as_deref())?))
        };
        cancel.run_until_cancelled(backup.schedule.run(&owner, &clock, &status, take)).await;
    });
}

impl Source {
    /// Returns a snapshot, and whether it is known to be current.
    async fn take(&self) -> anyhow::Result<(Backup, bool)> {
        let files = self.files.as_ref().map_err(|error| anyhow!("cannot read the cluster's keys: {error:#}"))?;
        let (mut backup, is_current) = self.store.backup().await.context("cannot read the store")?;
        if !is_current {
            tracing::warn!("{STALE}");
        }
        backup.files = files.clone();
        Ok((backup, is_current))
    }

    /// Returns the fingerprint of the cluster's CA.
    fn fingerprint(&self) -> Option<String> {
        let (_, pem) = self.files.as_ref().ok()?.iter().find(|(name, _)| Path::new(name).ends_with("ca.crt"))?;
        Some(ClusterCa::parse(String::from_utf8(pem.to_vec()).ok()?).ok()?.fingerprint())
    }
}

async fn download(
    request: RouteRequest,
    source: Arc<Source>,
    downloads: Arc<Semaphore>,
) -> Result<http::Response<Body>, Status> {
    if !request.user.is_in("system:masters") {
        let why = "a snapshot contains the cluster's keys: only the group system:masters may download one";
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
