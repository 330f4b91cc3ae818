//! Directory disk usage. Results are cached because walking a tree is expensive.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use corten_base::Timestamp;

/// Age at which cache entries are evicted.
const FORGOTTEN: jiff::SignedDuration = jiff::SignedDuration::from_mins(2);

/// Disk space and inodes in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Space {
    /// Allocated bytes, not apparent size.
    pub(crate) bytes: u64,
    /// Number of inodes.
    pub(crate) inodes: u64,
}

impl std::ops::Add for Space {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, inodes: self.inodes + other.inodes }
    }
}

/// Cached disk usage by directory, with the time of measurement.
#[derive(Default)]
pub(super) struct Disks(Mutex<HashMap<PathBuf, (Timestamp, Space)>>);

impl Disks {
    /// Returns a directory's disk usage, using a cached value up to `max_age` old.
    pub(super) async fn space(&self, folder: PathBuf, now: Timestamp, at_most: Duration) -> Space {
        let fresh = |at: Timestamp| Duration::try_from(now.duration_since(at)).unwrap_or_default() <= at_most;
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&folder).copied();
        if let Some((_, space)) = known.filter(|(at, _)| fresh(*at)) {
            return space;
        }
        let place = folder.clone();
        let space = tokio::task::spawn_blocking(move || space_of(&place)).await.unwrap_or_default();
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Entries that are no longer requested belong to removed pods.
        known.retain(|_, (at, _)| now.duration_since(*at) < FORGOTTEN);
        known.insert(folder, (now, space));
        space
    }
}

/// Measures a directory tree without crossing file systems. Entries removed during the walk are skipped.
fn space_of(folder: &Path) -> Space {
    let Ok(top) = fs::symlink_metadata(folder) else { return Space::default() };
    let mut space = Space { bytes: top.blocks() * 512, inodes: 1 };
    // Count hard-linked files once.
    let (mut seen, mut folders) = (HashSet::new(), vec![folder.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.dev() != top.dev()
                || (metadata.nlink() > 1 && !metadata.is_dir() && !seen.insert(metadata.ino()))
            {
                continue;
            }
            space = space + Space { bytes: metadata.blocks() * 512, inodes: 1 };
            if metadata.is_dir() {
                folders.push(entry.path());
            }
        }
    }
    space
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_count_once_however_many_names_they_have() {
        let dir = tempfile::tempdir().expect("a folder");
        let (inner, at) = (dir.path().join("a/b"), |name: &str| dir.path().join(name));
        fs::create_dir_all(&inner).expect("made");
        let before = space_of(dir.path());
        fs::write(at("a/one"), vec![1; 64 << 10]).expect("written");
        fs::hard_link(at("a/one"), inner.join("two")).expect("linked");
        std::os::unix::fs::symlink("/usr", at("link")).expect("linked");
        let space = space_of(dir.path());
        assert_eq!((before.inodes, space.inodes), (3, 5));
        assert!((64 << 10..80 << 10).contains(&(space.bytes - before.bytes)), "{space:?} after {before:?}");
        assert_eq!(space_of(&at("gone")), Space::default());
    }
}
