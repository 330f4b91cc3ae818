//! Leases protect content that no image name refers to: build cache, uploads, and the images of stopped containers.
//!
//! A lease is a directory with one empty file for each part that it holds. Entries are added under `names.lock`, which
//! a removal also takes, so a part that exists after its entry was added stays. A temporary lease is locked by its
//! process; the next process to open the store releases it after a crash.

mod contents;
mod images;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::if_found;
use corten_distribution::{Error, Result, digest_hex};
use sha2::{Digest, Sha256};

use crate::blobs::{Blob, Blobs, Hashing};
use crate::catalog::Catalog;
use crate::collector::Collector;
use crate::layers::LayerStore;
use crate::lease_files::{IMAGE_PREFIX, PERSISTENT, TEMPORARY, entries, parts_of};
use crate::locks::Locks;
use crate::references::References;
use crate::temporary::{ScratchDir, lock_dir};

/// Maximum length of a lease name in bytes.
const MAX_NAME_BYTES: usize = 255;

/// Creates, finds and releases leases. All methods block.
#[derive(Clone, Debug)]
pub struct Leases {
    pub(crate) root: Arc<Path>,
    pub(crate) locks: Arc<Locks>,
    pub(crate) references: Arc<References>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) blobs: Arc<Blobs>,
    pub(crate) layers: Arc<LayerStore>,
    pub(crate) collector: Arc<Collector>,
    pub(crate) scratch: Arc<ScratchDir>,
}

impl Leases {
    /// Start of the names of the leases that may pin an image; the container's ID follows.
    pub const PINNING_PREFIX: &'static str = "container-";

    /// Creates a lease that ends when it is dropped or its process dies.
    pub fn temporary(&self) -> Result<Lease> {
        let parent = self.root.join(TEMPORARY);
        fs::create_dir_all(&parent).map_err(Error::io("create", &parent))?;
        // A new directory looks stale until it is locked.
        let _lock = self.locks.names()?;
        let dir = (0_u64..).map(|number| parent.join(number.to_string())).find(|dir| !dir.exists()).unwrap_or_default();
        fs::create_dir(&dir).map_err(Error::io("create", &dir))?;
        Ok(Lease { leases: self.clone(), lock: Some(lock_dir(&dir)?), dir })
    }

    /// Opens or creates a lease that lasts until [`Self::release`]. The name is a file name; start it with its
    /// owner, as in `container-…`.
    pub fn persistent(&self, name: &str) -> Result<Lease> {
        let dir = self.lease_dir(name)?;
        fs::create_dir_all(&dir).map_err(Error::io("create", &dir))?;
        Ok(Lease { leases: self.clone(), dir, lock: None })
    }

    /// Opens a persistent lease without creating it.
    pub fn find(&self, name: &str) -> Result<Option<Lease>> {
        let dir = self.lease_dir(name)?;
        let exists = dir.try_exists().map_err(Error::io("read", &dir))?;
        Ok(exists.then(|| Lease { leases: self.clone(), dir, lock: None }))
    }

    /// Ends a persistent lease, and deletes the content that nothing else refers to. Idempotent.
    pub fn release(&self, name: &str) -> Result<()> {
        self.release_dir(&self.lease_dir(name)?)
    }

    /// Returns the sorted names of the persistent leases that start with `prefix`.
    pub fn names(&self, prefix: &str) -> Result<Vec<String>> {
        let mut names = entries(&self.root.join(PERSISTENT))?;
        names.retain(|name| name.starts_with(prefix));
        names.sort();
        Ok(names)
    }

    /// Returns the IDs of the images marked by [`Lease::pin_image`], each with the name of one such lease.
    pub fn pinned_images(&self) -> Result<BTreeMap<String, String>> {
        let mut pinned = BTreeMap::new();
        for name in self.names(Self::PINNING_PREFIX)? {
            for entry in entries(&self.lease_dir(&name)?)? {
                pinned.extend(entry.strip_prefix(IMAGE_PREFIX).map(|hex| (format!("sha256:{hex}"), name.clone())));
            }
        }
        Ok(pinned)
    }

    /// Starts a blob whose lease is chosen when it is complete.
    pub fn blob_writer(&self) -> Result<BlobWriter> {
        let path = self.scratch.allocate();
        let file = File::create(&path).map_err(Error::io("create", &path))?;
        Ok(BlobWriter {
            sink: Hashing { sink: file, hash: Sha256::new() },
            size: 0,
            path,
            _scratch: Arc::clone(&self.scratch),
        })
    }

    /// Releases the temporary leases of processes that have died.
    pub(crate) fn release_stale(&self) -> Result<()> {
        let parent = self.root.join(TEMPORARY);
        for dir in entries(&parent)?.into_iter().map(|name| parent.join(name)) {
            let lock = self.locks.names()?;
            let stale = File::open(&dir).ok().filter(|file| file.try_lock().is_ok());
            drop(lock);
            if stale.is_some() {
                self.release_dir(&dir)?;
            }
        }
        Ok(())
    }

    fn release_dir(&self, dir: &Path) -> Result<()> {
        let lock = self.locks.names()?;
        let parts = parts_of(&self.root, dir)?;
        if_found(fs::remove_dir_all(dir)).map_err(Error::io("remove", dir))?;
        drop(lock);
        self.collector.discard(parts)
    }

    fn lease_dir(&self, name: &str) -> Result<PathBuf> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES || name.starts_with('.') || name.contains(['/', '\0']) {
            return Err(Error::invalid(format!("lease name {name:?}"), "it must be a file name"));
        }
        Ok(self.root.join(PERSISTENT).join(name))
    }
}

/// Protects blobs and layers from removal and sweeps. All methods block.
///
/// Dropping a temporary lease deletes the content that nothing else refers to, which may take a while.
#[derive(Debug)]
pub struct Lease {
    pub(crate) leases: Leases,
    dir: PathBuf,
    /// The lock of a temporary lease.
    pub(crate) lock: Option<File>,
}

impl Lease {
    /// Holds a blob. Returns its size, or `None` if it is not in the store.
    pub fn add_blob(&self, digest: &str) -> Result<Option<u64>> {
        let path = self.leases.blobs.path(digest)?;
        let _lock = self.leases.locks.names()?;
        let Ok(metadata) = path.metadata() else { return Ok(None) };
        self.add_entry(&path).map(|()| Some(metadata.len()))
    }

    /// Whether the lease holds a blob.
    #[must_use]
    pub fn has_blob(&self, digest: &str) -> bool {
        self.leases.blobs.path(digest).is_ok_and(|path| self.entry(&path).exists())
    }

    /// Stores and holds all of `content`.
    pub fn write_blob(&self, content: &mut dyn Read) -> Result<Blob> {
        let mut writer = self.blob_writer()?;
        let mut buffered = io::BufWriter::with_capacity(256 << 10, &mut writer);
        let copied = io::copy(content, &mut buffered).and_then(|_| buffered.flush());
        drop(buffered);
        copied.map_err(Error::io("write", &writer.path))?;
        writer.commit(self)
    }

    /// Starts a blob that is written in pieces.
    pub fn blob_writer(&self) -> Result<BlobWriter> {
        self.leases.blob_writer()
    }

    /// Marks an image as in use by a container, so that garbage collection and `corten image rm` leave it alone. The
    /// lease's name must start with [`Leases::PINNING_PREFIX`].
    pub fn pin_image(&self, id: &str) -> Result<()> {
        self.add_entry(Path::new(&format!("{IMAGE_PREFIX}{}", digest_hex(id)?)))
    }

    /// Holds blobs and layer directories, whether or not they exist yet.
    pub(crate) fn add_parts<'a>(&self, parts: impl IntoIterator<Item = &'a PathBuf>) -> Result<()> {
        let _lock = self.leases.locks.names()?;
        parts.into_iter().try_for_each(|part| self.add_entry(part))
    }

    fn add_entry(&self, part: &Path) -> Result<()> {
        let entry = self.entry(part);
        File::create(&entry).map(drop).map_err(Error::io("create", entry))
    }

    fn entry(&self, part: &Path) -> PathBuf {
        self.dir.join(part.file_name().unwrap_or_default())
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.lock.is_some()
            && let Err(error) = self.leases.release_dir(&self.dir)
        {
            tracing::warn!(error = corten_base::chain(&error), "cannot release a temporary lease");
        }
    }
}

/// An incomplete blob. It is deleted on drop, or after a crash by the next process to open the store.
pub struct BlobWriter {
    sink: Hashing<File>,
    size: u64,
    path: PathBuf,
    /// Keeps the temporary directory.
    _scratch: Arc<ScratchDir>,
}

impl BlobWriter {
    /// Returns the digest and size of the bytes written so far.
    #[must_use]
    pub fn written(&self) -> Blob {
        Blob { digest: format!("sha256:{}", hex::encode(self.sink.hash.clone().finalize())), size: self.size }
    }

    /// Adds the blob to the store and to `lease`.
    pub fn commit(self, lease: &Lease) -> Result<Blob> {
        let blob = self.written();
        let target = lease.leases.blobs.path(&blob.digest)?;
        lease.add_parts([&target])?;
        if !target.exists() {
            // A named blob is assumed to be complete even after a power loss.
            self.sink.sink.sync_data().map_err(Error::io("write", &self.path))?;
            fs::rename(&self.path, &target).map_err(Error::io("rename to", target))?;
        }
        Ok(blob)
    }
}

impl Write for BlobWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.sink.write(bytes)?;
        self.size += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

impl Drop for BlobWriter {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
