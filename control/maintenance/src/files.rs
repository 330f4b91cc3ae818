//! A server's copies of a release's files. One server receives them, and the others copy them from it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use corten_admin_api::routes::UPGRADE;
use corten_admin_api::upgrades::FILES;
use corten_api::status::Status;
use corten_apiserver::Response;
use corten_base::blocking;
use corten_jobs::{Job, Next, async_trait};
use corten_release::{Artifact, Content};
use corten_server::{Peers, ServerContext, conflict};
use corten_store::Changes;
use futures::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, Empty, StreamBody};
use parking_lot::Mutex;
use tokio_util::io::ReaderStream;

use crate::plan::Record;

/// The directory of the files in a server's data directory. It is not named `upgrade`: an operator may have one there.
pub const DIRECTORY: &str = "corten-upgrade";
const CHUNK_BYTES: usize = 256 << 10;

/// A file is named by its digest once it has been verified.
pub(crate) struct Files {
    cx: Arc<ServerContext>,
    directory: PathBuf,
    /// Why the last copy from another server failed.
    failure: Mutex<Option<String>>,
}

/// Keeps the files that the record names, and no others.
pub(crate) struct Keeper(pub(crate) Arc<Files>, pub(crate) Changes);

#[async_trait]
impl Job for Keeper {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        let (files, store) = (&self.0, &self.0.cx.store);
        let record = Record::read(&store.snapshot(), store.epoch())?;
        files.remove_others(&record);
        let copied = files.copy_missing(&record).await;
        *files.failure.lock() = copied.as_ref().err().map(|error| format!("{error:#}"));
        copied.map(|()| Next::OnChange)
    }

    async fn changed(&mut self) {
        self.1.next().await;
    }
}

impl Files {
    pub(crate) fn new(cx: &Arc<ServerContext>) -> Self {
        Self { cx: Arc::clone(cx), directory: cx.started().paths().data_dir.join(DIRECTORY), failure: Mutex::default() }
    }

    pub(crate) fn missing<'a>(&'a self, files: &'a [Artifact]) -> impl Iterator<Item = &'a Artifact> {
        files.iter().filter(|file| !self.path(file).exists())
    }

    /// Saves a part of a file of the proposed release.
    pub(crate) async fn receive(&self, record: &Record, digest: &str, offset: u64, part: Bytes) -> Result<(), Status> {
        let artifact = proposed(record).into_iter().find(|file| file.content.sha256 == digest);
        let artifact = artifact.ok_or_else(|| conflict("the file is not one of the proposed release"))?;
        let end = offset.checked_add(part.len() as u64).filter(|end| *end <= artifact.content.size);
        let end =
            end.ok_or_else(|| Status::bad_request(format!("{} is longer than its release says", artifact.name)))?;
        let path = self.path(&artifact);
        let partial = path.with_extension("upload");
        let created = self.create_directory();
        let save = move || {
            created?;
            File::options()
                .write(true)
                .create(true)
                .truncate(offset == 0)
                .open(&partial)?
                .write_all_at(&part, offset)?;
            if end == artifact.content.size { complete(&partial, &path, &artifact) } else { Ok(()) }
        };
        let failed = |error| Status::failure(507, "InsufficientStorage", format!("cannot save the file: {error:#}"));
        blocking(save).await.map_err(Status::internal)?.map_err(failed)
    }

    /// Serves a file once this server has them all. So when its own node is staged, it can stand in for the others.
    pub(crate) fn serve_node(&self, record: &Record, digest: &str) -> Result<Response, Status> {
        if self.missing(required(record)).next().is_some() {
            let failure = self.failure.lock().clone().unwrap_or_else(|| "its server is copying the release".to_owned());
            return Err(Status::failure(503, "ServiceUnavailable", failure));
        }
        self.serve(record, digest)
    }

    pub(crate) fn serve(&self, record: &Record, digest: &str) -> Result<Response, Status> {
        let artifact = required(record).iter().find(|file| file.content.sha256 == digest);
        let file = artifact.and_then(|artifact| File::open(self.path(artifact)).ok());
        let file = file.ok_or_else(|| Status::failure(404, "NotFound", "the server does not have the file"))?;
        // The receiver notices a short file.
        let chunks = ReaderStream::with_capacity(tokio::fs::File::from_std(file), CHUNK_BYTES);
        let frames = chunks.take_while(|chunk| std::future::ready(chunk.is_ok())).map(Result::unwrap_or_default);
        Ok(http::Response::new(StreamBody::new(frames.map(http_body::Frame::data).map(Ok)).boxed_unsync()))
    }

    fn path(&self, artifact: &Artifact) -> PathBuf {
        self.directory.join(&artifact.content.sha256)
    }

    fn create_directory(&self) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)
    }

    fn remove_others(&self, record: &Record) {
        let wanted = Vec::from_iter(proposed(record).iter().chain(required(record)).map(|file| self.path(file)));
        for path in fs::read_dir(&self.directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if !wanted.contains(&path.with_extension("")) {
                let _ = fs::remove_file(path);
            }
        }
        if wanted.is_empty() {
            let _ = fs::remove_dir(&self.directory);
        }
    }

    async fn copy_missing(&self, record: &Record) -> anyhow::Result<()> {
        for artifact in self.missing(required(record)) {
            let servers = Peers::members(&self.cx.store.snapshot());
            let mut result = Err(anyhow!("no server has it; repeat `corten upgrade RELEASE`"));
            for (server, _) in servers.iter().filter(|(name, is_alive)| **is_alive && *name != self.cx.name()) {
                match self.copy(server, artifact).await {
                    Ok(true) => {
                        result = Ok(());
                        break;
                    }
                    Ok(false) => {}
                    Err(error) => result = Err(error.context(format!("from {server}"))),
                }
            }
            result.with_context(|| format!("{} cannot copy {}", self.cx.name(), artifact.name))?;
        }
        Ok(())
    }

    /// Returns whether the server had the file.
    async fn copy(&self, server: &str, artifact: &Artifact) -> anyhow::Result<bool> {
        let body = Empty::new().map_err(|never| match never {}).boxed_unsync();
        let request = http::Request::get(format!("{UPGRADE}/{FILES}/{}", artifact.content.sha256)).body(body)?;
        let response = self.cx.peers.send(server, request).await?;
        if response.status() == http::StatusCode::NOT_FOUND {
            return Ok(false);
        }
        ensure!(response.status().is_success(), "it responded with {}", response.status());
        self.create_directory()?;
        let (path, artifact) = (self.path(artifact), artifact.clone());
        let partial = path.with_extension("copy");
        let chunks = response.into_body().into_data_stream().map_err(anyhow::Error::from_boxed);
        corten_upgrade::save_download(chunks, &partial, &artifact).await?;
        blocking(move || complete(&partial, &path, &artifact)).await?.map(|()| true)
    }
}

fn complete(partial: &Path, path: &Path, artifact: &Artifact) -> anyhow::Result<()> {
    let verify = || {
        let file = File::open(partial)?;
        artifact.content.check(&artifact.name, &Content::of(&file)?)?;
        anyhow::Ok(file.sync_all().and_then(|()| fs::rename(partial, path))?)
    };
    verify().inspect_err(|_| drop(fs::remove_file(partial)))
}

fn proposed(record: &Record) -> Vec<Artifact> {
    let manifest = record.proposal.as_ref().and_then(|proposal| proposal.release.unverified().ok());
    manifest.iter().flat_map(|manifest| manifest.artifacts().cloned()).collect()
}

fn required(record: &Record) -> &[Artifact] {
    record.open_upgrade().map_or(&[], |upgrade| &upgrade.files)
}
