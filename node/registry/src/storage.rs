//! The image store and the directory of repositories. Neither is opened until the first request.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use corten_base::{KeyedMutex, try_blocking};
use corten_image::ImageStore;
use http::StatusCode;
use tokio::sync::OnceCell;

use crate::error::{Code, Result};
use crate::names::Name;
use crate::repository::{self, Repository};

/// The directory of repositories, inside that of the image store.
const DIRECTORY: &str = "registry";

pub(crate) struct Storage {
    images_dir: PathBuf,
    store: OnceCell<ImageStore>,
    /// One lock per repository.
    writers: KeyedMutex,
}

impl Storage {
    pub(crate) fn new(images_dir: PathBuf) -> Arc<Self> {
        Arc::new(Self { images_dir, store: OnceCell::new(), writers: KeyedMutex::default() })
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
        self.read(name, move |repository| {
            let _guard = guard;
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

    /// Fails if writing `bytes` would leave less than `min_free` on the disk. Blocks.
    pub(crate) fn check_space(&self, bytes: u64, min_free: u64) -> Result<()> {
        let stats = rustix::fs::statvfs(&self.images_dir).map_err(std::io::Error::from)?;
        if stats.f_bavail.saturating_mul(stats.f_frsize) >= min_free.saturating_add(bytes) {
            return Ok(());
        }
        let why = format!("a push must leave {} MiB free on the server's disk; delete images", min_free >> 20);
        Err(Code::Unknown.error(why).with_status(StatusCode::INSUFFICIENT_STORAGE))
    }

    fn dir(&self) -> PathBuf {
        self.images_dir.join(DIRECTORY)
    }
}
