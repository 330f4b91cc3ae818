//! The write-ahead log: preallocated segments of encrypted frames, each of which holds a list of records.
//!
//! A frame is one group commit: one `write` followed by one `fdatasync`, after which the next frame may be written.
//! After a crash only the last frame can therefore be torn, and none of it was acknowledged. A damaged frame followed
//! by an intact one is corruption.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use rustix::fs::FallocateFlags;
use serde::{Deserialize, Serialize};

use super::manifest::Position;
use crate::command::{LogEntry, Vote};

/// Name of the spare segment.
pub(crate) const RESERVE: &str = "reserve";

/// Encoded with postcard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Record {
    Entry(LogEntry),
    /// Discards the entries after this index, which conflict with the leader's.
    Truncate(u64),
    /// The entries up to this index are committed.
    Commit(u64),
    Vote(Vote),
}

/// The last segment, open for appending.
#[derive(Debug)]
pub(crate) struct Segment {
    file: File,
    /// Position of the next frame.
    pub(crate) end: Position,
    pub(crate) allocated: u64,
    /// Set if the content on disk is unknown, so that this process must write nothing more.
    pub(crate) has_failed: bool,
}

impl Segment {
    pub(crate) fn open(path: &Path, end: Position) -> io::Result<Self> {
        let file = File::options().write(true).open(path)?;
        Ok(Self { allocated: file.metadata()?.len(), file, end, has_failed: false })
    }

    /// Whether a frame belongs in the next segment.
    pub(crate) fn is_too_small_for(&self, frame: &[u8]) -> bool {
        self.end.offset > 0 && self.end.offset + frame.len() as u64 > self.allocated
    }

    /// Appends a frame and syncs it.
    pub(crate) fn append(&mut self, frame: &[u8]) -> io::Result<()> {
        if let Err(error) = self.file.write_all_at(frame, self.end.offset) {
            self.has_failed = self.erase(frame.len()).is_err();
            return Err(error);
        }
        self.file.sync_data().inspect_err(|_| self.has_failed = true)?;
        self.end.offset += frame.len() as u64;
        Ok(())
    }

    /// Zeroes a partial write at the end.
    pub(crate) fn erase(&self, bytes: usize) -> io::Result<()> {
        let existing = self.file.metadata()?.len().saturating_sub(self.end.offset).min(bytes as u64);
        if self.file.write_all_at(&vec![0; existing.try_into().unwrap_or(bytes)], self.end.offset).is_err() {
            // A copy-on-write file system needs free space for the zeros.
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            rustix::fs::fallocate(&self.file, flags, self.end.offset, existing)?;
        }
        self.file.sync_data()
    }
}

/// Returns the size of a segment for a nearly full disk.
pub(crate) fn small(segment_bytes: u64) -> u64 {
    segment_bytes / 16
}

/// Creates an empty segment. It is preallocated, so that commits change no metadata and need no free space.
pub(crate) fn create(path: &Path, bytes: u64) -> io::Result<File> {
    let allocate = || {
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
            Err(rustix::io::Errno::OPNOTSUPP) => file.set_len(bytes)?,
            result => result?,
        }
        file.sync_all()?;
        path.parent().map_or(Ok(()), corten_base::sync_dir)?;
        Ok(file)
    };
    allocate().inspect_err(|_| drop(fs::remove_file(path)))
}

pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
