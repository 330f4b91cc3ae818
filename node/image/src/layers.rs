//! Directories of unpacked layers.
//!
//! A layer inherits the attributes of omitted parent directories from the layers below it, so its directory is named
//! by chain ID: the same tar on different parents is unpacked once for each.
//!
//! Release 0.1.0 named directories by diff ID. Those may be mounted, so they stay unchanged until their image is
//! removed or the machine reboots. New containers never get them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_distribution::{Error, Result, digest_hex, digest_of};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::blobs::{Blobs, Hashing};
use crate::compression::decompress_layer;
use crate::limits::{UNPACKERS, max_window_log};
use crate::references::Target;
use crate::reserve::SpaceLimit;
use crate::temporary::ScratchDir;
use crate::unpack;
use crate::unsynced::UnsyncedLayers;

pub(crate) const CHAIN_PREFIX: &str = "chain-";
/// The limit of overlayfs.
const MAX_LAYERS: usize = 500;
/// Cache key for the size of a blob's files.
const SIZE_KEY: &str = "size";

/// One layer of an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    /// Digest of the blob.
    pub digest: String,
    /// Size of the blob in bytes.
    pub size: u64,
    /// OCI media type of the blob.
    pub media_type: String,
    /// Digest of the uncompressed tar.
    pub diff_id: String,
}

/// The unpacked layers.
#[derive(Clone, Debug)]
pub struct LayerStore {
    pub(crate) root: Arc<Path>,
    pub(crate) blobs: Arc<Blobs>,
    pub(crate) scratch: Arc<ScratchDir>,
    pub(crate) unsynced: Arc<UnsyncedLayers>,
    pub(crate) space: SpaceLimit,
}

impl LayerStore {
    /// Unpacks the missing layers of an image. Returns all its layer directories, lowest first.
    pub(crate) fn unpack(&self, target: &Target) -> Result<Vec<PathBuf>> {
        let (layers, diff_ids) =
            (self.blobs.manifest(&target.manifest)?.layers, self.blobs.config(&target.config)?.rootfs.diff_ids);
        if diff_ids.len() != layers.len() {
            let why = format!("{} layers but {} diff ids", layers.len(), diff_ids.len());
            return Err(Error::invalid(format!("image {}", target.config), why));
        }
        self.unpack_chain(&layers.into_iter().map(|layer| layer.digest).collect::<Vec<_>>(), &diff_ids)
    }

    /// Like [`Self::unpack`], for the blobs `digests` with the content `diff_ids`.
    pub(crate) fn unpack_chain(&self, digests: &[String], diff_ids: &[String]) -> Result<Vec<PathBuf>> {
        self.complete_chain(diff_ids, |index, directory, parents| {
            let blob = self.blobs.open_blob(&digests[index])?;
            let unpack = |temporary: &Path| {
                let _slot = UNPACKERS.acquire();
                unpack::uncompressed(self.space.while_space_lasts(content_of(&blob)?), temporary, parents)
            };
            self.unpack_layer(&blob, &digests[index], &diff_ids[index], directory, unpack)
        })
    }

    /// Calls `create` with the index, the directory and the parents of each layer that has no directory.
    pub(crate) fn complete_chain(
        &self,
        diff_ids: &[String],
        mut create: impl FnMut(usize, &Path, &[File]) -> Result<()>,
    ) -> Result<Vec<PathBuf>> {
        check_layer_count(diff_ids.len())?;
        let directories = self.chain_directories(diff_ids)?;
        let mut parents = Vec::new();
        for (index, directory) in directories.iter().enumerate() {
            let held = loop {
                match hold(directory) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        create(index, directory, &parents)?;
                    }
                    result => break result.map_err(Error::io("open", directory))?,
                }
            };
            parents.push(held);
        }
        Ok(directories)
    }

    /// Creates a layer's directory with `unpack`, which returns the diff ID. `blob` stays locked until it is closed.
    pub(crate) fn unpack_layer(
        &self,
        blob: &File,
        digest: &str,
        diff_id: &str,
        directory: &Path,
        unpack: impl FnOnce(&Path) -> Result<String>,
    ) -> Result<()> {
        // Containers that start together wait for one unpacker.
        blob.lock().map_err(Error::io("lock", self.blobs.path(digest)?))?;
        if directory.exists() {
            return Ok(());
        }
        let temporary = self.scratch.temp_path();
        fs::create_dir(temporary.path()).map_err(Error::io("create", temporary.path()))?;
        check_diff_id(digest, &unpack(temporary.path())?, diff_id)?;
        self.unsynced.mark(directory)?;
        match fs::rename(temporary.path(), directory) {
            // The same layer may have been unpacked from a blob with other compression.
            Err(error) if !directory.exists() => Err(Error::io("rename to", directory)(error)),
            _ => Ok(()),
        }
    }

    /// Hashes the uncompressed content of a layer blob.
    pub(crate) fn diff_id_of(&self, digest: &str) -> Result<String> {
        let _slot = UNPACKERS.acquire();
        let blob = self.blobs.open_blob(digest)?;
        let mut sink = Hashing { sink: io::sink(), hash: Sha256::new() };
        io::copy(&mut self.space.within_capacity(content_of(&blob)?), &mut sink)
            .map_err(|error| Error::invalid("layer", error))?;
        Ok(format!("sha256:{}", hex::encode(sink.hash.finalize())))
    }

    /// Returns the size of the files in each layer of a chain, lowest first. A layer that is not unpacked counts with
    /// the size of its blob.
    pub fn unpacked_sizes(&self, layers: &[Layer]) -> Result<Vec<u64>> {
        let diff_ids: Vec<String> = layers.iter().map(|layer| layer.diff_id.clone()).collect();
        let size = |(layer, directory): (&Layer, PathBuf)| {
            let cached = self.blobs.cached(&layer.digest, SIZE_KEY).and_then(|text| text.parse().ok());
            let measure = || {
                let size = tree_size(directory).ok()?;
                self.blobs.cache(&layer.digest, SIZE_KEY, &size.to_string());
                Some(size)
            };
            cached.or_else(measure).unwrap_or(layer.size)
        };
        Ok(layers.iter().zip(self.chain_directories(&diff_ids)?).map(size).collect())
    }

    /// All directories that containers of an image may have mounted.
    pub(crate) fn layer_directories(&self, diff_ids: &[String]) -> Vec<PathBuf> {
        let legacy = diff_ids.iter().filter_map(|id| Some(self.root.join("layers").join(digest_hex(id).ok()?)));
        legacy.chain(self.chain_directories(diff_ids).unwrap_or_default()).collect()
    }

    pub(crate) fn chain_directories(&self, diff_ids: &[String]) -> Result<Vec<PathBuf>> {
        // Unlike OCI's chain ID, the first link is hashed too: no diff ID can then name another image's directory.
        let (mut chain, mut directories) = (String::new(), Vec::new());
        for diff_id in diff_ids {
            digest_hex(diff_id)?;
            chain = digest_of(format!("{chain} {diff_id}").as_bytes());
            directories.push(self.root.join("layers").join(format!("{CHAIN_PREFIX}{}", digest_hex(&chain)?)));
        }
        Ok(directories)
    }

    /// Converts unpacked layers, lowest first, to overlayfs lower directories.
    pub(crate) fn lower_directories(&self, mut dirs: Vec<PathBuf>) -> Result<Vec<PathBuf>> {
        dirs.reverse();
        if dirs.is_empty() {
            // An image may have no layers, but an overlay needs a lower directory.
            let empty = self.root.join("empty");
            fs::create_dir_all(&empty).map_err(Error::io("create", &empty))?;
            dirs.push(empty);
        }
        self.unsynced.sync_later();
        Ok(dirs)
    }
}

pub(crate) fn check_layer_count(count: usize) -> Result<()> {
    if count <= MAX_LAYERS {
        return Ok(());
    }
    Err(Error::invalid("the image", format!("it has {count} layers, and overlayfs mounts at most {MAX_LAYERS}")))
}

pub(crate) fn check_diff_id(digest: &str, found: &str, stated: &str) -> Result<()> {
    if found == stated {
        return Ok(());
    }
    Err(Error::invalid(format!("layer {digest}"), format!("its content is {found}, the config says {stated}")))
}

fn content_of(blob: &File) -> Result<impl Read> {
    decompress_layer(blob, max_window_log()).map_err(|error| Error::invalid("layer", error))
}

/// Adds up the regular files below a directory, counting hard links once.
fn tree_size(root: PathBuf) -> io::Result<u64> {
    let (mut pending, mut linked, mut size) = (vec![root], BTreeSet::new(), 0_u64);
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                pending.push(entry.path());
            } else if metadata.is_file() && (metadata.nlink() == 1 || linked.insert(metadata.ino())) {
                size = size.saturating_add(metadata.len());
            }
        }
    }
    Ok(size)
}

/// Opens a layer directory with a shared lock, which protects it from removal.
fn hold(directory: &Path) -> io::Result<File> {
    let file = File::open(directory)?;
    file.lock_shared()?;
    let is_same = file.metadata()?.ino() == directory.metadata()?.ino();
    if is_same { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
}
