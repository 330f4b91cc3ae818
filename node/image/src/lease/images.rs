//! Holds whole images and chains of layers in a lease.

use std::io::Read;
use std::path::{Path, PathBuf};

use corten_distribution::{Error, Result};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::Lease;
use crate::blobs::Blob;
use crate::catalog::ImageDetails;
use crate::compression;
use crate::layers::Layer;

impl Lease {
    /// Holds an image's documents, layer blobs and layer directories. `None` if it is not in the store.
    pub fn add_image(&self, id: &str) -> Result<Option<ImageDetails>> {
        let Some(target) = self.leases.references.all()?.into_iter().find(|target| target.config == id) else {
            return Ok(None);
        };
        let manifest = target.manifest.clone();
        self.add_parts(&self.leases.collector.parts(&[target])?)?;
        // The image may have been removed before its parts were held.
        if !self.leases.references.all()?.iter().any(|target| target.manifest == manifest) {
            return Ok(None);
        }
        self.leases.catalog.details_of(&manifest).map(Some)
    }

    /// Holds a manifest and its blobs. Fails if one is missing.
    pub(crate) fn add_manifest(&self, digest: &str) -> Result<ImageDetails> {
        let manifest = self.leases.blobs.manifest(digest)?;
        let digests = manifest.blobs().map(|blob| blob.digest.as_str()).chain([digest]);
        self.add_parts(&digests.map(|digest| self.leases.blobs.path(digest)).collect::<Result<Vec<_>>>()?)?;
        self.leases.catalog.details_of(digest)
    }

    /// Holds layers, listed lowest first, and unpacks those that have no directory. Returns the overlayfs lower
    /// directories, topmost first; for no layers, one empty directory. Fails if a blob is missing.
    pub fn add_layers(&self, layers: &[Layer]) -> Result<Vec<PathBuf>> {
        let diff_ids: Vec<String> = layers.iter().map(|layer| layer.diff_id.clone()).collect();
        let digests: Vec<String> = layers.iter().map(|layer| layer.digest.clone()).collect();
        let blobs = digests.iter().map(|digest| self.leases.blobs.path(digest)).collect::<Result<Vec<_>>>()?;
        self.add_parts(blobs.iter().chain(&self.leases.layers.chain_directories(&diff_ids)?))?;
        blobs.iter().try_for_each(|path| path.metadata().map(drop).map_err(Error::io("open", path)))?;
        self.leases.layers.lower_directories(self.leases.layers.unpack_chain(&digests, &diff_ids)?)
    }

    /// Stores a tar, which may be compressed, as a layer, unpacks it on top of `parents`, and holds all of them.
    pub fn write_layer(&self, parents: &[Layer], tar: &mut dyn Read) -> Result<Layer> {
        let mut content = compression::to_layer(tar).map_err(Error::io("read", "the archive"))?;
        let layer = self.describe_layer(&self.write_blob(&mut content)?)?;
        self.add_layers(&[parents, std::slice::from_ref(&layer)].concat())?;
        Ok(layer)
    }

    /// Describes a held blob as a layer, for callers that wrote it with [`Lease::blob_writer`].
    pub fn describe_layer(&self, blob: &Blob) -> Result<Layer> {
        let media_type = self.leases.blobs.media_type(&blob.digest)?;
        let diff_id = if media_type.ends_with(".tar") {
            blob.digest.clone()
        } else {
            self.leases.layers.diff_id_of(&blob.digest)?
        };
        Ok(Layer { digest: blob.digest.clone(), size: blob.size, media_type: media_type.to_owned(), diff_id })
    }

    /// Moves an upper directory into the store as the last of `layers`, which [`crate::write_diff`] made from it without
    /// options. That saves unpacking the layer. The directory stays where it is if the store has the layer already or
    /// is on another file system.
    pub fn adopt_upper(&self, layers: &[Layer], upper: &Path) -> Result<()> {
        let diff_ids: Vec<String> = layers.iter().map(|layer| layer.diff_id.clone()).collect();
        let Some(directory) = self.leases.layers.chain_directories(&diff_ids)?.pop() else { return Ok(()) };
        self.add_parts([&directory])?;
        if directory.exists() {
            return Ok(());
        }
        self.leases.layers.unsynced.mark(&directory)?;
        match renameat_with(CWD, upper, CWD, &directory, RenameFlags::NOREPLACE) {
            Ok(()) | Err(Errno::EXIST | Errno::XDEV) => Ok(()),
            Err(error) => Err(Error::io("rename to", directory)(error.into())),
        }
    }
}
