//! Waits for edits of files.

use std::collections::BTreeSet;
use std::ffi::{CStr, OsStr, OsString};
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::net::unix::pipe::Receiver;
use tokio::time::Instant;

/// An editor removes and writes a file in several steps.
const SETTLE_TIME: Duration = Duration::from_millis(200);

/// Watches the directories of files, because an edit often replaces a file.
pub struct FileWatch {
    inotify: Option<Receiver>,
    /// `None` for all files.
    names: Option<BTreeSet<OsString>>,
    /// When the last edit will have settled.
    due: Option<Instant>,
}

impl FileWatch {
    /// A file whose directory does not exist is not watched.
    pub fn open<'a>(files: impl Iterator<Item = &'a Path>) -> Self {
        // A symbolic link and its target can both change.
        let files: Vec<PathBuf> =
            files.flat_map(|path| path.canonicalize().into_iter().chain([path.to_owned()])).collect();
        let directories = files.iter().filter_map(|path| path.parent()).filter(|directory| directory.is_dir());
        let inotify = watch(directories).inspect_err(|error| {
            tracing::warn!(%error, "cannot watch the files of options; the cluster takes their edits at the next start");
        });
        Self {
            inotify: inotify.ok(),
            names: Some(files.iter().filter_map(|path| Some(path.file_name()?.to_owned())).collect()),
            due: None,
        }
    }

    /// Watches all files of a directory.
    pub fn directory(path: &Path) -> std::io::Result<Self> {
        Ok(Self { inotify: Some(watch([path])?), names: None, due: None })
    }

    /// Waits until a file may have changed. Cancelling loses no edit.
    pub async fn changed(&mut self) {
        let Some(inotify) = &self.inotify else { return std::future::pending().await };
        loop {
            tokio::select! {
                Ok(()) = inotify.readable() => {}
                () = tokio::time::sleep_until(self.due.unwrap_or_else(Instant::now)), if self.due.is_some() => break,
                else => return std::future::pending().await,
            }
            let mut buffer = [MaybeUninit::uninit(); 1024];
            let mut events = inotify::Reader::new(inotify, &mut buffer);
            let is_known = |name: &CStr| {
                self.names.as_ref().is_none_or(|names| names.contains(OsStr::from_bytes(name.to_bytes())))
            };
            // An event without a name tells that others were lost.
            while let Ok(is_edit) = inotify.try_io(|| Ok(events.next()?.file_name().is_none_or(is_known))) {
                if is_edit {
                    self.due = Some(Instant::now() + SETTLE_TIME);
                }
            }
        }
        self.due = None;
    }
}

fn watch<'a>(directories: impl IntoIterator<Item = &'a Path>) -> std::io::Result<Receiver> {
    let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    for directory in directories {
        inotify::add_watch(&inotify, directory, WatchFlags::CLOSE_WRITE | WatchFlags::MOVE | WatchFlags::DELETE)?;
    }
    // Only its readiness is used, which works for any descriptor.
    Receiver::from_owned_fd_unchecked(inotify)
}
