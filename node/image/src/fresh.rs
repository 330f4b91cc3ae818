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

use crate::temporary::locked;
use crate::{Error, Result, layers};

/// Changes on every boot.
const BOOT: &str = "/proc/sys/kernel/random/boot_id";

/// Delay before syncing. The kernel writes back dirty pages after 30 s, so little is left to do by then.
const REST: Duration = Duration::from_secs(60);

/// The markers of the current boot.
#[derive(Clone, Debug)]
pub(crate) struct Fresh {
    folder: PathBuf,
    is_settling: Arc<AtomicBool>,
}

impl Fresh {
    /// Removes the layers that were unsynced at the last shutdown. They cannot be in use yet, because every user opens
    /// the store first.
    pub(crate) fn open(root: &Path) -> Result<Self> {
        let boot = fs::read_to_string(BOOT).map_err(Error::io("read", BOOT))?;
        let all = root.join("fresh");
        let folder = all.join(boot.trim());
        fs::create_dir_all(&folder).map_err(Error::io("create", &folder))?;
        let _turn = locked(&all)?;
        for before in fs::read_dir(&all).map_err(Error::io("read", &all))?.flatten().map(|entry| entry.path()) {
            if before != folder {
                // First use since a reboot: nothing is mounted.
                layers::remove_legacy(&root.join("layers"))?;
                distrust(&before, &root.join("layers")).map_err(Error::io("remove the layers in", before))?;
            }
        }
        Ok(Self { folder, is_settling: Arc::default() })
    }

    /// Marks a fully unpacked layer as unsynced, before it is renamed into place.
    pub(crate) fn mark(&self, layer: &Path) -> Result<()> {
        let mark = self.folder.join(layer.file_name().unwrap_or_default());
        File::create(&mark).map(drop).map_err(Error::io("create", mark))
    }

    /// Schedules a background sync after a delay, if any layer is unsynced.
    pub(crate) fn settle_later(&self) {
        let has_marks = fs::read_dir(&self.folder).is_ok_and(|mut marks| marks.next().is_some());
        if has_marks && !self.is_settling.swap(true, Ordering::Relaxed) {
            let own = self.clone();
            let settle = move || {
                thread::sleep(REST);
                own.is_settling.store(false, Ordering::Relaxed);
                // On failure the markers remain, which only costs an extra unpack after the next boot.
                own.settle().unwrap_or_else(|error| tracing::debug!(%error, "cannot sync layers to disk"));
            };
            let _ = thread::Builder::new().name("layers".to_owned()).spawn(settle);
        }
    }

    /// Syncs the file system and removes the markers.
    pub(crate) fn settle(&self) -> io::Result<()> {
        let marks = fs::read_dir(&self.folder)?.collect::<io::Result<Vec<_>>>()?;
        rustix::fs::syncfs(File::open(&self.folder)?)?;
        marks.iter().try_for_each(|mark| fs::remove_file(mark.path()))
    }
}

/// Removes the layers that have a marker in `markers`, and then that directory.
fn distrust(marks: &Path, layers: &Path) -> io::Result<()> {
    for mark in fs::read_dir(marks)? {
        match fs::remove_dir_all(layers.join(mark?.file_name())) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    fs::remove_dir_all(marks)
}
