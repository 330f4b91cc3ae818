//! CSI volume teardown: unpublish and unstage.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_base::{if_found, try_blocking};
use rustix::mount::{UnmountFlags, unmount};

use super::Csi;
use super::paths::{VolumePaths, driver_path};
use super::record::{self, Progress, Record};
use crate::volumes::{VolumeError, tree};

/// How long to wait for an earlier call on the volume before reporting an error.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

impl Csi {
    /// Tears down all CSI volumes of a pod whose setup operations have been stopped. Idempotent. A volume that fails is
    /// left for the next attempt.
    pub(in crate::volumes) async fn unmount(&self, uid: &str) -> Result<(), String> {
        self.tokens.lock().remove(uid);
        let mut failed = None;
        let records = record::list_for_pod(&self.data_dir, uid);
        for (dir, volume) in records.map_err(|error| format!("cannot read the pod's volumes: {error}"))? {
            let result = match volume {
                Ok(volume) => self.tear_down(uid, &dir, &volume).await,
                Err(error) => discard_unreadable(&dir, &error),
            };
            if let Err(why) = result {
                let name = dir.file_name().unwrap_or_default();
                failed.get_or_insert(format!("UnmountVolume.TearDown failed for volume {name:?} : {why}"));
            }
        }
        failed.map_or(Ok(()), Err)
    }

    async fn tear_down(&self, uid: &str, dir: &Path, volume: &Record) -> Result<(), String> {
        // Hold the lock until the record is removed: if two pods stop together, the second must not count the first as
        // a user.
        let guard = tokio::time::timeout(LOCK_TIMEOUT, self.locks.lock(&volume.id())).await.map(Arc::new);
        let guard = guard.map_err(|_| format!("driver {} still has an operation in progress on it", volume.driver))?;
        if volume.progress > Progress::NotStarted {
            let driver = self.drivers.get(&volume.driver).await?;
            let paths = VolumePaths::new(&self.data_dir, uid, volume);
            driver.unpublish(&guard, volume.handle.clone(), driver_path(&paths.target, &self.data_dir)).await?;
            remove(paths.target).await?;
            if !volume.ephemeral && !self.is_used_by_others(dir, volume) && driver.capabilities().await?.stage {
                driver.unstage(&guard, volume.handle.clone(), driver_path(&paths.staging, &self.data_dir)).await?;
                remove(paths.staging).await?;
            }
        }
        Record::remove(dir).map_err(|error| format!("cannot remove {}: {error}", dir.display()))?;
        self.attachments.release(volume, dir);
        drop(guard);
        Ok(())
    }

    /// Returns whether another pod uses the volume. An unreadable record counts as a user: a leftover mount is safer
    /// than data loss. A pod that has not called the driver yet does not count; it waits for the lock and stages the
    /// volume again.
    fn is_used_by_others(&self, record_dir: &Path, volume: &Record) -> bool {
        let is_user = |other: &io::Result<Record>| {
            other.as_ref().map_or(true, |other| other.progress > Progress::NotStarted && other.id() == volume.id())
        };
        record::list_all(&self.data_dir)
            .map_or(true, |all| all.iter().any(|(dir, other)| dir != record_dir && is_user(other)))
    }
}

/// Removes an unreadable record, provided that nothing is mounted in its directory.
fn discard_unreadable(dir: &Path, error: &io::Error) -> Result<(), String> {
    let mounted = tree::mounts_below(dir).map_err(|error| error.to_string())?;
    if let Some(mount_point) = mounted.first() {
        return Err(format!("its record cannot be read ({error}), and {} is still mounted", mount_point.display()));
    }
    tracing::warn!(dir = %dir.display(), %error, "discarding unreadable CSI volume record");
    tree::remove(dir).map_err(|error| error.to_string())
}

/// Removes a mount point left by a driver, unmounting anything still on it. Files that are not behind a mount may be
/// user data: they are kept and cause an error.
async fn remove(path: PathBuf) -> Result<(), String> {
    let removed = try_blocking(move || remove_empty(&path).map_err(VolumeError::io("remove", path))).await;
    removed.map_err(|error| corten_base::chain(&error))
}

fn remove_empty(path: &Path) -> io::Result<()> {
    for mount_point in tree::mounts_below(path)? {
        unmount(&mount_point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }
    let removed = match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    if_found(removed)?;
    // Also remove the parent directory if it is empty.
    let _ = path.parent().map(fs::remove_dir);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leftover_mount_points_are_removed_unless_they_hold_data() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        fs::create_dir_all(path("empty")).expect("created");
        fs::create_dir_all(path("full/data")).expect("created");
        fs::write(path("file"), "").expect("written");
        for (name, removed) in [("empty", true), ("file", true), ("none", true), ("full", false)] {
            assert_eq!(remove_empty(&path(name)).is_ok(), removed, "{name}");
            assert_eq!(path(name).exists(), !removed, "{name}");
            assert!(dir.path().exists(), "it holds others");
        }
    }
}
