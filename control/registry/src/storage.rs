//! The image store and the directory of repositories. Neither is opened until the first request.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use corten_base::{KeyedMutex, try_blocking};
use corten_image::{BlobWriter, DiskReserve, DiskSpace, ImageStore, REGISTRY_DIR};
use tokio::sync::{OnceCell, Semaphore, watch};

use crate::error::{Code, Result};
use crate::names::{Name, Reference, Tag};
use crate::repository::{self, Repository};

/// Namespaces that may have manifests in memory at a time.
const MAX_PARSERS: usize = 4;

pub(crate) struct Storage {
    images_dir: PathBuf,
    store: OnceCell<ImageStore>,
    /// Whether a repository has been locked for writing since the start.
    pub(crate) is_written: watch::Sender<bool>,
    /// One lock per repository.
    writers: KeyedMutex,
    /// One lock per namespace, so that none takes all `parsers`.
    namespaces: KeyedMutex,
    parsers: Arc<Semaphore>,
    reserve: DiskReserve,
    /// Bytes that are being written, which the file system may not count yet.
    pending_bytes: AtomicU64,
}

/// Whether the registry in an image store has a tag. It need not be running.
#[must_use]
pub fn has_tag(images_dir: &Path, repository: &str, tag: &str) -> bool {
    Tag::parse(tag).is_some() && stored_digest(images_dir, repository, tag).is_some()
}

/// Returns the manifest that the registry in an image store has for a tag or digest. It need not be running.
#[must_use]
pub fn stored_digest(images_dir: &Path, repository: &str, version: &str) -> Option<String> {
    repository::stored_digest(
        &images_dir.join(REGISTRY_DIR),
        &Name::parse(repository).ok()?,
        &Reference::parse(version).ok()??,
    )
}

impl Storage {
    pub(crate) fn new(images_dir: PathBuf, reserve: DiskReserve) -> Arc<Self> {
        Arc::new(Self {
            images_dir,
            store: OnceCell::new(),
            is_written: watch::Sender::new(false),
            writers: KeyedMutex::default(),
            namespaces: KeyedMutex::default(),
            parsers: Arc::new(Semaphore::new(MAX_PARSERS)),
            reserve,
            pending_bytes: AtomicU64::new(0),
        })
    }

    /// Whether the registry has ever been used.
    pub(crate) fn exists(&self) -> bool {
        self.dir().exists()
    }

    /// Returns the image store. Opening it deletes the uploads of a process that crashed.
    pub(crate) async fn store(&self) -> Result<ImageStore> {
        let (images_dir, dir) = (self.images_dir.clone(), self.dir());
        let open = move || -> Result<_> {
            let store = ImageStore::open(images_dir)?;
            fs::create_dir_all(dir)?;
            Ok(store)
        };
        self.store.get_or_try_init(|| try_blocking(open)).await.cloned()
    }

    /// Runs blocking work that only reads a repository, which need not exist.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        name: &Name,
        work: impl FnOnce(&Repository) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let repository = Repository::new(self.store().await?, &self.dir(), name.clone());
        try_blocking(move || work(&repository)).await
    }

    /// Runs blocking work under the repository's lock. Once started, it completes even if the request is cancelled.
    pub(crate) async fn write<T: Send + 'static>(
        &self,
        name: &Name,
        work: impl FnOnce(&Repository) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let guard = self.writers.lock(name.as_str()).await;
        self.is_written.send_if_modified(|is_written| !std::mem::replace(is_written, true));
        self.read(name, move |repository| {
            let _guard = guard;
            work(repository)
        })
        .await
    }

    /// Like [`Self::write`], for work that parses manifests. It must have only one in memory at a time.
    pub(crate) async fn with_manifests<T: Send + 'static>(
        &self,
        name: &Name,
        work: impl FnOnce(&Repository) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let guard = self.namespaces.lock(name.namespace()).await;
        let permit = Arc::clone(&self.parsers).acquire_owned().await.map_err(|error| Code::Unknown.error(error))?;
        self.write(name, move |repository| {
            let _held = (guard, permit);
            work(repository)
        })
        .await
    }

    /// Returns the sorted names of the repositories that `keep` accepts.
    pub(crate) async fn repositories(
        &self,
        keep: impl Fn(&Repository) -> Result<bool> + Send + 'static,
    ) -> Result<Vec<Name>> {
        let (store, dir) = (self.store().await?, self.dir());
        try_blocking(move || {
            let mut names = Vec::new();
            for name in repository::names(&dir)? {
                if keep(&Repository::new(store.clone(), &dir, name.clone()))? {
                    names.push(name);
                }
            }
            Ok(names)
        })
        .await
    }

    /// Returns the free and the reserved space. Blocks.
    pub(crate) fn space(&self) -> Result<(DiskSpace, DiskSpace)> {
        Ok(self.reserve.measure(&self.images_dir)?)
    }

    /// Fails if the writes in progress use the reserve. Blocks.
    pub(crate) fn check_space(&self) -> Result<()> {
        let bytes = self.pending_bytes.load(Ordering::SeqCst);
        self.reserve.check(&self.images_dir, bytes).map_err(|error| {
            io::Error::new(error.kind(), format!("{error}; run `corten registry prune`, or delete images")).into()
        })
    }

    /// Writes data unless that would use the reserve. Blocks.
    pub(crate) fn append(&self, writer: &mut BlobWriter, data: &[u8]) -> Result<()> {
        self.pending_bytes.fetch_add(data.len() as u64, Ordering::SeqCst);
        let result = self.check_space().and_then(|()| Ok(writer.write_all(data)?));
        self.pending_bytes.fetch_sub(data.len() as u64, Ordering::SeqCst);
        result
    }

    /// Starts a temporary file, unless the disk is full.
    pub(crate) async fn blob_writer(self: &Arc<Self>) -> Result<BlobWriter> {
        let store = self.store().await?;
        let storage = Arc::clone(self);
        try_blocking(move || storage.check_space().and_then(|()| Ok(store.leases().blob_writer()?))).await
    }

    fn dir(&self) -> PathBuf {
        self.images_dir.join(REGISTRY_DIR)
    }
}
