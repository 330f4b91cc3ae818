//! Garbage collection: deletes the blobs and layers that no image and no lease refers to.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::if_found;
use corten_distribution::{Error, Result};

use crate::blobs::Blobs;
use crate::layers::LayerStore;
use crate::lease_files::leased_parts;
use crate::locks::Locks;
use crate::references::{References, Target};
use crate::temporary::{ScratchDir, TempPath};

/// Deletes unreferenced parts, which are blobs and layer directories.
#[derive(Clone, Debug)]
pub(crate) struct Collector {
    pub(crate) root: Arc<Path>,
    pub(crate) locks: Arc<Locks>,
    pub(crate) references: Arc<References>,
    pub(crate) blobs: Arc<Blobs>,
    pub(crate) layers: Arc<LayerStore>,
    pub(crate) scratch: Arc<ScratchDir>,
}

impl Collector {
    /// Removes the given blobs and layers unless an image or a lease refers to them.
    pub(crate) fn discard(&self, parts: BTreeSet<PathBuf>) -> Result<()> {
        self.move_to_trash(parts).map(drop)
    }

    /// The fast half of `discard`. The files are deleted when the result is dropped.
    pub(crate) fn move_to_trash(&self, parts: BTreeSet<PathBuf>) -> Result<Vec<TempPath<'_>>> {
        let lock = self.locks.names()?;
        let mut used = self.parts(&self.references.all()?)?;
        if !parts.is_subset(&used) {
            used.append(&mut leased_parts(&self.root)?);
        }
        let mut trash = Vec::new();
        for path in parts.difference(&used) {
            // A locked part is being unpacked, or is the parent of a layer that is.
            let part = File::open(path);
            if part.as_ref().is_ok_and(|part| part.try_lock().is_err()) {
                continue;
            }
            // Rename first, because a named part is assumed to be complete. It is deleted after the lock is released.
            let temp_path = self.scratch.temp_path();
            if_found(fs::rename(path, temp_path.path())).map_err(Error::io("remove", path))?;
            trash.push(temp_path);
        }
        drop(lock);
        Ok(trash)
    }

    /// Returns the paths of the images' blobs and layers, skipping damaged documents.
    pub(crate) fn parts(&self, targets: &[Target]) -> Result<BTreeSet<PathBuf>> {
        let mut parts = BTreeSet::new();
        for target in targets {
            let documents = [target.manifest.as_str(), &target.config].into_iter().chain(target.index());
            parts.extend(documents.filter_map(|digest| self.blobs.path(digest).ok()));
            if let Some(manifest) = none_if_damaged(self.blobs.manifest(&target.manifest))? {
                parts.extend(manifest.layers.iter().filter_map(|layer| self.blobs.path(&layer.digest).ok()));
            }
            if let Some(config) = none_if_damaged(self.blobs.config(&target.config))? {
                parts.extend(self.layers.layer_directories(&config.rootfs.diff_ids));
            }
        }
        Ok(parts)
    }

    /// Discards the leftovers of a failed or partial import or pull. Errors are only logged.
    pub(crate) fn discard_leftovers(&self, parts: BTreeSet<PathBuf>) {
        if let Err(error) = self.discard(parts) {
            tracing::warn!(error = %error, "cannot remove unreferenced blobs and layers");
        }
    }
}

/// Maps a damaged or missing document to `None`. Transient errors stay errors: running out of descriptors must not make
/// an image appear to have no layers.
pub(crate) fn none_if_damaged<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(Error::Invalid { .. }) => Ok(None),
        Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
