//! The result of a build, and the export of its files.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::try_blocking;
use corten_image::{Layer, Lease, Tree};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::files::{ListMemory, Selection};
use crate::{Error, Result};

/// The result of a build. Its layers stay in the store while a clone exists.
#[derive(Clone, Debug)]
pub struct Built {
    /// Image ID: the digest of `config`.
    pub id: String,
    /// Digest of the image's manifest; `None` with [`crate::Output::None`].
    pub manifest_digest: Option<String>,
    /// The image config, as JSON.
    pub config: Arc<[u8]>,
    pub(crate) layers: Vec<Layer>,
    pub(crate) lease: Arc<BuildLease>,
}

impl Built {
    /// Returns the image's manifest.
    #[must_use]
    pub fn manifest(&self) -> String {
        corten_image::manifest_of(&self.id, self.config.len() as u64, &self.layers)
    }

    /// Whether the image has a layer with this digest.
    #[must_use]
    pub fn has_layer(&self, digest: &str) -> bool {
        self.layers.iter().any(|layer| layer.digest == digest)
    }

    /// Copies the file system into a directory, which is created if necessary. Owners are kept.
    pub fn export_directory(&self, directory: PathBuf) -> BoxFuture<'static, Result<()>> {
        self.export(move |files, cancel| {
            let failed = || Error::context(format!("cannot write to {}", directory.display()));
            let before = fs::create_dir_all(&directory).and_then(|()| fs::metadata(&directory)).map_err(failed())?;
            let copied = files.copy_to(&directory, Path::new(""), cancel);
            // Extraction resets the mode.
            fs::set_permissions(&directory, before.permissions()).map_err(failed()).and(copied)
        })
    }

    /// Writes the file system as a tar, from a blocking thread.
    pub fn export_tar(&self, mut output: Box<dyn Write + Send>) -> BoxFuture<'static, Result<()>> {
        self.export(move |files, cancel| files.write_tar(Path::new(""), &mut output, cancel))
    }

    fn export(
        &self,
        write: impl FnOnce(&Selection, &CancellationToken) -> Result<()> + Send + 'static,
    ) -> BoxFuture<'static, Result<()>> {
        let built = self.clone();
        Box::pin(async move {
            let cancel = CancellationToken::new();
            let _guard = cancel.clone().drop_guard();
            try_blocking(move || {
                write(&Selection::all(built.lease.tree(&built.layers)?, &cancel, &ListMemory::new(None))?, &cancel)
            })
            .await
        })
    }
}

/// The temporary lease of a build. It is released on a blocking thread, because that may delete layers.
#[derive(Debug)]
pub(crate) struct BuildLease(Option<Lease>);

impl BuildLease {
    pub(crate) fn new(lease: Lease) -> Self {
        Self(Some(lease))
    }

    /// Holds, unpacks and opens layers, which are listed lowest first.
    pub(crate) fn tree(&self, layers: &[Layer]) -> Result<Tree> {
        Tree::open(&self.add_layers(layers)?).map_err(Error::context("cannot open the layers"))
    }
}

impl std::ops::Deref for BuildLease {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        self.0.as_ref().expect("the lease is taken only on drop")
    }
}

impl Drop for BuildLease {
    fn drop(&mut self) {
        let lease = self.0.take();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || drop(lease));
        }
    }
}
