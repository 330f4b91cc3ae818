//! Content-addressed blobs.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use corten_distribution::{Error, MAX_DOCUMENT_BYTES, Result, digest_hex, digest_of};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use sha2::{Digest, Sha256};

use crate::compression;
use crate::manifest::{self, Config, Manifest};
use crate::temporary::{ScratchDir, TempPath};

const CACHE_PREFIX: &str = "user.corten.";
const MAX_CACHED_BYTES: usize = 128;
const LARGE_DOCUMENT_BYTES: u64 = 32 << 10;

/// A stored blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blob {
    /// `sha256:<hex>`.
    pub digest: String,
    /// Size in bytes.
    pub size: u64,
}

/// A directory of blobs named by their SHA-256.
#[derive(Clone, Debug)]
pub(crate) struct Blobs {
    dir: PathBuf,
    scratch: Arc<ScratchDir>,
}

impl Blobs {
    pub(crate) fn open(root: &Path, scratch: Arc<ScratchDir>) -> Result<Self> {
        let dir = root.join("blobs/sha256");
        fs::create_dir_all(&dir).map_err(Error::io("create", &dir))?;
        Ok(Self { dir, scratch })
    }

    /// Returns the path of a blob, whether or not it exists.
    pub(crate) fn path(&self, digest: &str) -> Result<PathBuf> {
        Ok(self.dir.join(digest_hex(digest)?.to_ascii_lowercase()))
    }

    pub(crate) fn contains(&self, digest: &str) -> bool {
        self.path(digest).is_ok_and(|path| path.exists())
    }

    /// Reads a JSON document.
    pub(crate) fn read(&self, digest: &str) -> Result<Vec<u8>> {
        let path = self.path(digest)?;
        if path.metadata().is_ok_and(|metadata| metadata.len() > MAX_DOCUMENT_BYTES) {
            let why = format!("a manifest or config may have at most {} MiB", MAX_DOCUMENT_BYTES >> 20);
            return Err(Error::invalid(format!("blob {digest}"), why));
        }
        fs::read(&path).map_err(Error::io("read", path))
    }

    /// Parses a JSON document. Large ones take turns, because every starting container parses those of its image.
    pub(crate) fn parse<T>(&self, digest: &str, parse: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
        static LARGE: Mutex<()> = Mutex::new(());
        let is_large = self.path(digest)?.metadata().is_ok_and(|metadata| metadata.len() > LARGE_DOCUMENT_BYTES);
        let _guard = is_large.then(|| LARGE.lock());
        parse(&self.read(digest)?)
    }

    /// Reads and verifies a JSON document. A corrupt one is deleted, so that a pull replaces it.
    pub(crate) fn read_or_evict(&self, digest: &str) -> Option<Vec<u8>> {
        let content = self.read(digest).ok()?;
        if digest_of(&content).eq_ignore_ascii_case(digest) {
            return Some(content);
        }
        fs::remove_file(self.path(digest).ok()?).ok().and(None)
    }

    pub(crate) fn manifest(&self, digest: &str) -> Result<Manifest> {
        self.parse(digest, |content| manifest::parse(&format!("manifest {digest}"), content))
    }

    pub(crate) fn config(&self, digest: &str) -> Result<Config> {
        self.parse(digest, |content| Config::parse(&format!("image config {digest}"), content))
    }

    pub(crate) fn media_type(&self, digest: &str) -> Result<&'static str> {
        compression::media_type(self.open_blob(digest)?).map_err(|error| Error::invalid("layer", error))
    }

    pub(crate) fn open_blob(&self, digest: &str) -> Result<File> {
        let path = self.path(digest)?;
        File::open(&path).map_err(Error::io("open", path))
    }

    /// Reads a value that was derived from a blob's content.
    pub(crate) fn cached(&self, digest: &str, key: &str) -> Option<String> {
        let mut value = [0; MAX_CACHED_BYTES];
        let length = getxattr(self.path(digest).ok()?, format!("{CACHE_PREFIX}{key}"), &mut value[..]).ok()?;
        String::from_utf8(value[..length].to_vec()).ok()
    }

    /// Caches a value in an extended attribute, so that it is removed with the blob. Not all file systems can.
    pub(crate) fn cache(&self, digest: &str, key: &str, value: &str) {
        if let Ok(path) = self.path(digest) {
            let _ = setxattr(path, format!("{CACHE_PREFIX}{key}"), value.as_bytes(), XattrFlags::empty());
        }
    }

    /// Stores all of `content` under its digest.
    pub(crate) fn write(&self, content: &mut dyn Read) -> Result<Blob> {
        self.write_with(content, |_| Ok(()))
    }

    /// Like [`Self::write`]. `hold` is called with the blob's path before the file is moved there.
    pub(crate) fn write_with(&self, content: &mut dyn Read, hold: impl FnOnce(PathBuf) -> Result<()>) -> Result<Blob> {
        let temporary = self.scratch.temp_path();
        let mut sink = Hashing { sink: temporary.create()?, hash: Sha256::new() };
        let written = io::copy(content, &mut sink).and_then(|size| sink.sink.sync_data().map(|()| size));
        let size = written.map_err(Error::io("write", temporary.path()))?;
        let digest = format!("sha256:{}", hex::encode(sink.hash.finalize()));
        hold(self.path(&digest)?)?;
        self.commit(&temporary, &digest).map(|()| Blob { digest, size })
    }

    /// Renames a complete file into the store. The content must be synced, because a named blob is assumed to be
    /// complete even after a power loss.
    pub(crate) fn commit(&self, complete: &TempPath<'_>, digest: &str) -> Result<()> {
        let target = self.path(digest)?;
        fs::rename(complete.path(), &target).map_err(Error::io("rename to", target))
    }
}

/// A reader or writer that hashes the data passing through it.
pub(crate) struct Hashing<T> {
    pub(crate) sink: T,
    pub(crate) hash: Sha256,
}

impl<T: Write> Write for Hashing<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.sink.write(bytes)?;
        self.hash.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

impl<T: Read> Read for Hashing<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.sink.read(buffer)?;
        self.hash.update(&buffer[..count]);
        Ok(count)
    }
}
