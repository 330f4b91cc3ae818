//! Leases protect content that no image name refers to: build cache, uploads, and the images of stopped containers.
//!
//! A lease is a directory with one empty file for each part that it holds. Entries are added under `names.lock`, which
//! a removal also takes, so a part that exists after its entry was added stays. A temporary lease is locked by its
//! process; the next process to open the store releases it after a crash.

mod contents;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use sha2::Digest;

use crate::blobs::{Hashing, digest_hex};
use crate::layers::CHAIN_PREFIX;
use crate::temporary::lock_dir;
use crate::{Error, ImageStore, Result};

const PERSISTENT: &str = "leases/persistent";
const TEMPORARY: &str = "leases/temporary";
/// Prefix of the entries that mark an image as in use.
const IMAGE_PREFIX: &str = "image-";
/// Maximum length of a lease name in bytes.
const MAX_NAME_BYTES: usize = 255;

/// Protects blobs and layers from removal and sweeps. All methods block.
///
/// Dropping a temporary lease deletes the content that nothing else refers to, which may take a while.
#[derive(Debug)]
pub struct Lease {
    pub(crate) store: ImageStore,
    dir: PathBuf,
    /// The lock of a temporary lease.
    lock: Option<File>,
}

/// A stored blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blob {
    /// `sha256:<hex>`.
    pub digest: String,
    /// Size in bytes.
    pub size: u64,
}

impl ImageStore {
    /// Creates a lease that ends when it is dropped or its process dies.
    pub fn temporary_lease(&self) -> Result<Lease> {
        let parent = self.root().join(TEMPORARY);
        fs::create_dir_all(&parent).map_err(Error::io("create", &parent))?;
        // A new directory looks stale until it is locked.
        let _lock = self.lock()?;
        let dir = (0_u64..).map(|number| parent.join(number.to_string())).find(|dir| !dir.exists()).unwrap_or_default();
        fs::create_dir(&dir).map_err(Error::io("create", &dir))?;
        Ok(Lease { store: self.clone(), lock: Some(lock_dir(&dir)?), dir })
    }

    /// Opens or creates a lease that lasts until [`Self::release_lease`]. The name is a file name; start it with its
    /// owner, as in `container-…`.
    pub fn persistent_lease(&self, name: &str) -> Result<Lease> {
        let dir = self.lease_dir(name)?;
        fs::create_dir_all(&dir).map_err(Error::io("create", &dir))?;
        Ok(Lease { store: self.clone(), dir, lock: None })
    }

    /// Ends a persistent lease, and deletes the content that nothing else refers to. Idempotent.
    pub fn release_lease(&self, name: &str) -> Result<()> {
        self.release(&self.lease_dir(name)?)
    }

    /// Returns the sorted names of the persistent leases that start with `prefix`.
    pub fn leases(&self, prefix: &str) -> Result<Vec<String>> {
        let mut names = entries(&self.root().join(PERSISTENT))?;
        names.retain(|name| name.starts_with(prefix));
        names.sort();
        Ok(names)
    }

    /// Returns the IDs of the images marked by [`Lease::pin_image`], each with the name of one such lease.
    pub fn pinned_images(&self) -> Result<BTreeMap<String, String>> {
        let mut pinned = BTreeMap::new();
        for name in self.leases(Self::PINNING_LEASE_PREFIX)? {
            for entry in entries(&self.lease_dir(&name)?)? {
                pinned.extend(entry.strip_prefix(IMAGE_PREFIX).map(|hex| (format!("sha256:{hex}"), name.clone())));
            }
        }
        Ok(pinned)
    }

    /// Start of the names of the leases that may pin an image; the container's ID follows.
    pub const PINNING_LEASE_PREFIX: &'static str = "container-";

    /// Opens a blob. The file stays readable if the blob is removed.
    pub fn open_blob(&self, digest: &str) -> Result<File> {
        self.blobs.open_blob(digest)
    }

    /// Releases the temporary leases of processes that have died.
    pub(crate) fn release_stale_leases(&self) -> Result<()> {
        let parent = self.root().join(TEMPORARY);
        for dir in entries(&parent)?.into_iter().map(|name| parent.join(name)) {
            let lock = self.lock()?;
            let stale = File::open(&dir).ok().filter(|file| file.try_lock().is_ok());
            drop(lock);
            if stale.is_some() {
                self.release(&dir)?;
            }
        }
        Ok(())
    }

    /// Returns the paths of all leased blobs and layers. The caller holds `names.lock`.
    pub(crate) fn leased_parts(&self) -> Result<BTreeSet<PathBuf>> {
        let mut parts = BTreeSet::new();
        for parent in [PERSISTENT, TEMPORARY].map(|name| self.root().join(name)) {
            for name in entries(&parent)? {
                parts.extend(self.parts_of(&parent.join(name))?);
            }
        }
        Ok(parts)
    }

    fn parts_of(&self, lease: &Path) -> Result<BTreeSet<PathBuf>> {
        let part = |entry: String| {
            let parent = if entry.starts_with(CHAIN_PREFIX) { "layers" } else { "blobs/sha256" };
            (!entry.starts_with(IMAGE_PREFIX)).then(|| self.root().join(parent).join(entry))
        };
        Ok(entries(lease)?.into_iter().filter_map(part).collect())
    }

    fn release(&self, dir: &Path) -> Result<()> {
        let lock = self.lock()?;
        let parts = self.parts_of(dir)?;
        match fs::remove_dir_all(dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(Error::io("remove", dir)(error)),
            _ => drop(lock),
        }
        self.discard(parts)
    }

    fn lease_dir(&self, name: &str) -> Result<PathBuf> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES || name.starts_with('.') || name.contains(['/', '\0']) {
            return Err(Error::invalid(format!("lease name {name:?}"), "it must be a file name"));
        }
        Ok(self.root().join(PERSISTENT).join(name))
    }
}

impl Lease {
    /// Holds a blob. Returns its size, or `None` if it is not in the store.
    pub fn add_blob(&self, digest: &str) -> Result<Option<u64>> {
        let path = self.store.blobs.path(digest)?;
        let _lock = self.store.lock()?;
        let Ok(metadata) = path.metadata() else { return Ok(None) };
        self.add_entry(&path).map(|()| Some(metadata.len()))
    }

    /// Whether the lease holds a blob.
    #[must_use]
    pub fn has_blob(&self, digest: &str) -> bool {
        self.store.blobs.path(digest).is_ok_and(|path| self.entry(&path).exists())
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
        self.store.blob_writer()
    }

    /// Marks an image as in use by a container, so that garbage collection and `corten image rm` leave it alone. The
    /// lease's name must start with [`ImageStore::PINNING_LEASE_PREFIX`].
    pub fn pin_image(&self, id: &str) -> Result<()> {
        self.add_entry(Path::new(&format!("{IMAGE_PREFIX}{}", digest_hex(id)?)))
    }

    /// Holds blobs and layer directories, whether or not they exist yet.
    pub(crate) fn add_parts<'a>(&self, parts: impl IntoIterator<Item = &'a PathBuf>) -> Result<()> {
        let _lock = self.store.lock()?;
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
            && let Err(error) = self.store.release(&self.dir)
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
    _store: ImageStore,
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
        let target = lease.store.blobs.path(&blob.digest)?;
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

/// Returns the names in a directory; none if it does not exist.
fn entries(dir: &Path) -> Result<Vec<String>> {
    let read = fs::read_dir(dir).and_then(|entries| {
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect::<io::Result<Vec<_>>>()
    });
    match read {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        result => result.map_err(Error::io("read", dir)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(lease: &Lease, text: &str) -> String {
        lease.write_blob(&mut text.as_bytes()).expect("written").digest
    }

    #[test]
    fn content_stays_until_its_last_lease_ends() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = ImageStore::open(dir.path()).expect("opened");
        let (temporary, persistent) = (store.temporary_lease().unwrap(), store.persistent_lease("cache-1").unwrap());
        let (shared, private) = (write(&temporary, "shared"), write(&temporary, "private"));
        assert_eq!(persistent.add_blob(&shared).unwrap(), Some(6));
        let exist = || [&shared, &private].map(|digest| store.blobs.contains(digest));
        store.sweep().unwrap();
        assert_eq!(exist(), [true, true]);
        drop((temporary, persistent));
        assert_eq!(exist(), [true, false]);
        assert_eq!(store.leases("cache-").unwrap(), ["cache-1"]);
        assert_eq!(store.persistent_lease("cache-1").unwrap().add_blob(&private).unwrap(), None);
        store.release_lease("cache-1").unwrap();
        assert_eq!(exist(), [false, false]);
    }

    #[test]
    fn the_lease_of_a_dead_process_is_released() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = ImageStore::open(dir.path()).expect("opened");
        let (live, mut dead) = (store.temporary_lease().unwrap(), store.temporary_lease().unwrap());
        let digests = [write(&live, "live"), write(&dead, "dead")];
        // Like a crash: the lock is released without any cleanup.
        dead.lock = None;
        drop(dead);
        ImageStore::open(dir.path()).expect("opened");
        assert_eq!(digests.map(|digest| store.blobs.contains(&digest)), [true, false]);
    }

    #[test]
    fn lease_names_are_file_names() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = ImageStore::open(dir.path()).expect("opened");
        for name in ["", "..", "../refs", "a/b", &"x".repeat(256)] {
            assert!(store.persistent_lease(name).is_err() && store.release_lease(name).is_err(), "{name}");
        }
    }
}
