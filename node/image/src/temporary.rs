//! Temporary files in a store's `tmp/` directory.
//!
//! Each store handle gets a subdirectory and holds a lock on it. The kernel releases the lock when the process exits
//! for any reason, so an unlocked directory is stale, regardless of PID reuse.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use corten_base::if_found;
use corten_distribution::{Error, Result};

/// The temporary directory of one store handle, removed on drop.
#[derive(Debug)]
pub(crate) struct ScratchDir {
    dir: PathBuf,
    next_number: AtomicU64,
    _lock: File,
}

impl ScratchDir {
    /// Removes stale directories and creates a new one.
    pub(crate) fn open(root: &Path) -> Result<Self> {
        let all = root.join("tmp");
        fs::create_dir_all(&all).map_err(Error::io("create", &all))?;
        // Serialize this, because a new directory looks stale until it is locked.
        let _parent_lock = lock_dir(&all)?;
        sweep(&all);
        let mut number = 0_u64;
        while all.join(number.to_string()).exists() {
            number += 1;
        }
        let dir = all.join(number.to_string());
        // A partially unpacked layer may also contain set-user-ID programs, which host users must not reach.
        DirBuilder::new().mode(0o700).create(&dir).map_err(Error::io("create", &dir))?;
        Ok(Self { _lock: lock_dir(&dir)?, dir, next_number: AtomicU64::new(0) })
    }

    /// Allocates a path for a temporary file or directory.
    pub(crate) fn temp_path(&self) -> TempPath<'_> {
        TempPath { path: self.allocate(), _scratch: self }
    }

    /// Allocates a path that the caller removes.
    pub(crate) fn allocate(&self) -> PathBuf {
        self.dir.join(self.next_number.fetch_add(1, Ordering::Relaxed).to_string())
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        remove(&self.dir);
    }
}

/// A temporary file or directory. It is removed on drop unless it was renamed, including when its writer is cancelled.
pub(crate) struct TempPath<'a> {
    path: PathBuf,
    /// Keeps the directory locked, so that no other handle reuses the path.
    _scratch: &'a ScratchDir,
}

impl TempPath<'_> {
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Creates the file. This is synchronous, because an asynchronous create could complete after the drop.
    pub(crate) fn create(&self) -> Result<File> {
        File::create(&self.path).map_err(Error::io("create", &self.path))
    }
}

impl Drop for TempPath<'_> {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

/// Takes an exclusive lock on a directory, blocking until it is free.
pub(crate) fn lock_dir(dir: &Path) -> Result<File> {
    File::open(dir).and_then(|file| file.lock().map(|()| file)).map_err(Error::io("lock", dir))
}

fn sweep(all: &Path) {
    for entry in fs::read_dir(all).into_iter().flatten().flatten() {
        let path = entry.path();
        if File::open(&path).is_ok_and(|left| left.try_lock().is_ok()) {
            remove(&path);
        }
    }
}

/// Removes a file or directory, unless it has been renamed away.
fn remove(path: &Path) {
    let removed =
        fs::remove_file(path).or_else(|error| if path.is_dir() { corten_base::remove_tree(path) } else { Err(error) });
    if let Err(error) = if_found(removed) {
        tracing::warn!(path = %path.display(), %error, "cannot remove a temporary file");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlocked_directories_are_removed() {
        let root = tempfile::tempdir().expect("a directory");
        let left = || fs::read_dir(root.path().join("tmp")).expect("a directory").count();
        let alive = ScratchDir::open(root.path()).expect("opened");
        let writing = alive.temp_path();
        fs::write(writing.path(), "x").expect("written");
        // Simulate a crashed process: no lock, and no cleanup.
        let killed = root.path().join("tmp/1/0/etc");
        fs::create_dir_all(&killed).expect("created");
        fs::write(killed.join("passwd"), "x").expect("written");
        let next = ScratchDir::open(root.path()).expect("opened");
        assert!(!killed.exists() && writing.path().exists());
        assert_eq!(left(), 2);
        drop(next);
        drop(writing);
        assert_eq!(fs::read_dir(&alive.dir).expect("a directory").count(), 0);
        drop(alive);
        assert_eq!(left(), 0);
    }
}
