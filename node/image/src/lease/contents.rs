//! Operations for an owner that uses a persistent lease as its durable list of blobs.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

use corten_base::if_found;
use corten_distribution::{Error, Result, digest_hex};

use super::{BlobWriter, Lease};
use crate::lease_files::entries;

impl Lease {
    /// Returns the digests of the blobs that the lease holds.
    pub fn blobs(&self) -> Result<Vec<String>> {
        let digests = entries(&self.dir)?.into_iter().map(|entry| format!("sha256:{entry}"));
        Ok(digests.filter(|digest| digest_hex(digest).is_ok()).collect())
    }

    /// Stops holding blobs, and deletes those that nothing else refers to. Idempotent.
    pub fn remove_blobs<'a>(&self, digests: impl IntoIterator<Item = &'a str>) -> Result<()> {
        let paths =
            digests.into_iter().map(|digest| self.leases.blobs.path(digest)).collect::<Result<BTreeSet<_>>>()?;
        for entry in paths.iter().map(|path| self.entry(path)) {
            if_found(fs::remove_file(&entry)).map_err(Error::io("remove", entry))?;
        }
        self.leases.collector.discard(paths)
    }

    /// Makes the lease and the names of its blobs survive a power loss.
    pub fn sync(&self) -> Result<()> {
        let blobs = self.leases.root.join("blobs/sha256");
        let mut dirs = self.dir.ancestors().take(2).chain([blobs.as_path()]);
        dirs.try_for_each(|dir| File::open(dir).and_then(|dir| dir.sync_all()).map_err(Error::io("sync", dir)))
    }
}

impl BlobWriter {
    /// Returns the temporary file. A hard link to it outlives the writer.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes the data to disk, which makes [`Self::commit`] fast.
    pub fn sync(&self) -> Result<()> {
        self.sink.sink.sync_data().map_err(Error::io("write", &self.path))
    }
}
