//! Tracks unpacked layers that may not be synced to disk yet.
//!
//! A layer has many small files, and syncing each would make a pull several times slower. But a named layer is assumed
//! to be complete, and after a power loss the names may survive without the contents. So a marker file exists from
//! before a layer is renamed into place until it is synced. Layers with a marker from an earlier boot are unpacked
//! again.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use corten_base::if_found;
use corten_distribution::{Error, Result};

use crate::temporary::lock_dir;

/// Changes on every boot.
const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// Delay before syncing. The kernel writes back dirty pages after 30 s, so little is left to do by then.
const SYNC_DELAY: Duration = Duration::from_secs(60);

/// The markers of the current boot.
#[derive(Clone, Debug)]
pub(crate) struct UnsyncedLayers {
    dir: PathBuf,
    is_sync_scheduled: Arc<AtomicBool>,
}

impl UnsyncedLayers {
    /// Removes the layers that were unsynced at the last shutdown. They cannot be in use yet, because every user opens
    /// the store first.
    pub(crate) fn open(root: &Path) -> Result<Self> {
        let boot = fs::read_to_string(BOOT_ID_FILE).map_err(Error::io("read", BOOT_ID_FILE))?;
        let all = root.join("fresh");
        let dir = all.join(boot.trim());
        fs::create_dir_all(&dir).map_err(Error::io("create", &dir))?;
        let _lock = lock_dir(&all)?;
        for before in fs::read_dir(&all).map_err(Error::io("read", &all))?.flatten().map(|entry| entry.path()) {
            if before != dir {
                // First use since a reboot: nothing is mounted.
                remove_legacy(&root.join("layers"))?;
                remove_unsynced(&before, &root.join("layers")).map_err(Error::io("remove the layers in", before))?;
            }
        }
        Ok(Self { dir, is_sync_scheduled: Arc::default() })
    }

    /// Marks a fully unpacked layer as unsynced, before it is renamed into place.
    pub(crate) fn mark(&self, layer: &Path) -> Result<()> {
        let marker = self.dir.join(layer.file_name().unwrap_or_default());
        File::create(&marker).map(drop).map_err(Error::io("create", marker))
    }

    /// Schedules a background sync after a delay, if any layer is unsynced.
    pub(crate) fn sync_later(&self) {
        let has_markers = fs::read_dir(&self.dir).is_ok_and(|mut markers| markers.next().is_some());
        if has_markers && !self.is_sync_scheduled.swap(true, Ordering::Relaxed) {
            let unsynced = self.clone();
            let sync_after_delay = move || {
                thread::sleep(SYNC_DELAY);
                unsynced.is_sync_scheduled.store(false, Ordering::Relaxed);
                // On failure the markers remain, which only costs an extra unpack after the next boot.
                unsynced.sync().unwrap_or_else(|error| tracing::debug!(%error, "cannot sync layers to disk"));
            };
            let _ = thread::Builder::new().name("layers".to_owned()).spawn(sync_after_delay);
        }
    }

    /// Syncs the file system and removes the markers.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let markers = fs::read_dir(&self.dir)?.collect::<io::Result<Vec<_>>>()?;
        rustix::fs::syncfs(File::open(&self.dir)?)?;
        markers.iter().try_for_each(|marker| fs::remove_file(marker.path()))
    }
}

/// Removes the layers that have a marker in `markers`, and then that directory.
fn remove_unsynced(markers: &Path, layers: &Path) -> io::Result<()> {
    for marker in fs::read_dir(markers)? {
        if_found(fs::remove_dir_all(layers.join(marker?.file_name())))?;
    }
    fs::remove_dir_all(markers)
}

/// Deletes the directories that are named by diff ID. None may be mounted.
fn remove_legacy(layers: &Path) -> Result<()> {
    for entry in fs::read_dir(layers).map_err(Error::io("read", layers))?.flatten() {
        if entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_hexdigit) {
            fs::remove_dir_all(entry.path()).map_err(Error::io("remove", entry.path()))?;
        }
    }
    Ok(())
}
