//! A mounted image, and its snapshots.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use corten_base::Random;

use crate::btrfs;
use crate::error::{Context, Error, check_name};

/// The name of the subvolume that pods mount, in the root of the file system.
pub const DATA: &str = "data";
const SNAPSHOTS: &str = "snapshots";
const TEMPORARY: &str = "temporary";

/// A mounted image. It stays mounted when this is dropped.
#[derive(Clone, Debug)]
pub struct Volume {
    pub(crate) root: PathBuf,
}

/// A read-only snapshot that is deleted when it is dropped, or else by [`Volume::remove_abandoned`].
pub struct TemporarySnapshot {
    /// Its directory.
    pub path: PathBuf,
    _lock: File,
}

impl Volume {
    /// Returns the mount point.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the directory that pods mount.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.root.join(DATA)
    }

    /// Returns the directory of a snapshot, which need not exist.
    pub fn snapshot_path(&self, name: &str) -> Result<PathBuf, Error> {
        Ok(self.root.join(SNAPSHOTS).join(check_name(name)?))
    }

    /// Returns the snapshots by name, with their time in nanoseconds since 1970.
    pub fn snapshots(&self) -> Result<BTreeMap<String, i64>, Error> {
        let directory = self.root.join(SNAPSHOTS);
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            Ok((entry.file_name().to_string_lossy().into_owned(), btrfs::creation_time(&entry.path())?))
        };
        fs::read_dir(&directory).and_then(|entries| entries.map(describe).collect()).context("read", &directory)
    }

    /// Takes a snapshot of the data, while its writers continue.
    pub fn create_snapshot(&self, name: &str) -> Result<(), Error> {
        self.snapshot_to(&self.snapshot_path(name)?)
    }

    /// Deletes a snapshot, if it exists.
    pub fn delete_snapshot(&self, name: &str) -> Result<(), Error> {
        let path = self.snapshot_path(name)?;
        btrfs::delete_subvolume(&path).and_then(|()| btrfs::sync(&self.root)).context("delete", &path)
    }

    /// Takes a snapshot for a backup or a clone.
    pub fn temporary_snapshot(&self) -> Result<TemporarySnapshot, Error> {
        // A new snapshot looks abandoned until it is locked.
        let _directory_lock = self.remove_abandoned_and_lock()?;
        let path = self.root.join(TEMPORARY).join(random_name());
        self.snapshot_to(&path)?;
        Ok(TemporarySnapshot { _lock: lock(&path)?, path })
    }

    /// Deletes the temporary snapshots of killed processes.
    pub fn remove_abandoned(&self) -> Result<(), Error> {
        self.remove_abandoned_and_lock().map(drop)
    }

    /// Returns the space that the data, the snapshots and the metadata take.
    pub fn used_bytes(&self) -> Result<u64, Error> {
        let space = rustix::fs::statvfs(&self.root).context("measure", &self.root)?;
        Ok(space.f_blocks.saturating_sub(space.f_bfree).saturating_mul(space.f_frsize))
    }

    /// Whether the kernel has stopped writing to it, which it does after an error.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        rustix::fs::statvfs(&self.root).is_ok_and(|space| space.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY))
    }

    /// Creates the directories and the empty data of a new file system.
    pub(crate) fn initialize(&self) -> io::Result<()> {
        fs::create_dir(self.root.join(SNAPSHOTS))?;
        fs::create_dir(self.root.join(TEMPORARY))?;
        btrfs::create_subvolume(&self.data())?;
        fs::set_permissions(self.data(), Permissions::from_mode(0o777))
    }

    /// Replaces the empty data of a new file system with a copy of another one's snapshot.
    pub(crate) fn fill(&self, snapshot: &Path) -> Result<(), Error> {
        let directory = self.root.join(TEMPORARY);
        crate::programs::copy_snapshot(snapshot, &directory)?;
        let received = directory.join(snapshot.file_name().unwrap_or_default());
        btrfs::delete_subvolume(&self.data())
            .and_then(|()| btrfs::create_snapshot(&received, &self.data(), false))
            .and_then(|()| btrfs::delete_subvolume(&received))
            .context("create", &self.data())
    }

    fn snapshot_to(&self, path: &Path) -> Result<(), Error> {
        if btrfs::has_children(&self.data()).context("read", &self.data())? {
            return Err(Error::NestedSubvolumes);
        }
        match btrfs::create_snapshot(&self.data(), path, true) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Err(Error::Full),
            result => result.context("take a snapshot of", &self.data()),
        }
    }

    fn remove_abandoned_and_lock(&self) -> Result<File, Error> {
        let directory = self.root.join(TEMPORARY);
        let directory_lock = lock(&directory)?;
        for entry in fs::read_dir(&directory).context("read", &directory)?.flatten() {
            if File::open(entry.path()).is_ok_and(|snapshot| snapshot.try_lock().is_ok()) {
                // An orphaned `btrfs send` may still read it.
                let _ = btrfs::delete_subvolume(&entry.path());
            }
        }
        Ok(directory_lock)
    }
}

impl Drop for TemporarySnapshot {
    fn drop(&mut self) {
        let _ = btrfs::delete_subvolume(&self.path);
    }
}

/// Waits for the exclusive lock of a file or directory.
pub(crate) fn lock(path: &Path) -> Result<File, Error> {
    File::open(path).and_then(|file| file.lock().map(|()| file)).context("lock", path)
}

pub(crate) fn random_name() -> String {
    format!("{:032x}", u128::from_le_bytes(Random::system().bytes16()))
}
