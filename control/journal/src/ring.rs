//! A ring: numbered segment files of bounded total size, of which the oldest are deleted.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use corten_store::Keyring;

use crate::block;

/// The ring for most records.
pub(crate) const MAIN: &str = "main";
/// The ring for the records of objects that have used up their allowance.
pub(crate) const FREQUENT: &str = "frequent";
/// A query holds one segment in memory.
const MAX_SEGMENT_BYTES: u64 = 2 << 20;
const MIN_SEGMENTS: u64 = 16;
/// Free space that is left to the store.
const MIN_FREE_BYTES: u64 = 32 << 20;

/// The writing end of a ring.
pub(crate) struct Ring {
    dir: PathBuf,
    name: &'static str,
    max_bytes: u64,
    /// The size of all segments.
    bytes: u64,
    /// The number and size of the newest segment.
    newest: (u64, u64),
    file: Option<File>,
}

/// Returns the numbers and paths of a ring's segments, oldest first. The first that a ring ever has is number 1.
pub(crate) fn segments(dir: &Path, name: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let number = |file: &str| file.strip_prefix(name)?.strip_prefix('-')?.parse().ok();
        segments.extend(entry.file_name().to_str().and_then(number).map(|number| (number, entry.path())));
    }
    segments.sort();
    Ok(segments)
}

impl Ring {
    /// Opens a ring and trims it to its size. Also returns whether it ended in an incomplete block, which is removed.
    pub(crate) fn open(dir: &Path, name: &'static str, max_bytes: u64) -> io::Result<(Self, bool)> {
        let mut ring = Self { dir: dir.to_owned(), name, max_bytes, bytes: 0, newest: (1, 0), file: None };
        let mut is_torn = false;
        if let Some((_, path)) = segments(dir, name)?.last() {
            let bytes = fs::read(path)?;
            let end = block::find_all(&bytes).last().map_or(0, |block| block.data.end);
            is_torn = end < bytes.len();
            File::options().write(true).open(path)?.set_len(end as u64)?;
        }
        ring.measure()?;
        ring.make_room(0)?;
        Ok((ring, is_torn))
    }

    /// Returns the size above which records go to another block.
    pub(crate) fn segment_bytes(&self) -> u64 {
        (self.max_bytes / MIN_SEGMENTS).min(MAX_SEGMENT_BYTES)
    }

    pub(crate) fn append(&mut self, block: &[u8]) -> io::Result<()> {
        let length = block.len() as u64;
        if length > self.max_bytes {
            return Err(io::Error::other("a change is larger than the journal"));
        }
        let disk = rustix::fs::statvfs(&self.dir)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < MIN_FREE_BYTES + length {
            return Err(io::Error::other("the disk is almost full"));
        }
        if self.newest.1 > 0 && self.newest.1 + length > self.segment_bytes() {
            self.start_segment()?;
        }
        self.make_room(length)?;
        let path = self.dir.join(format!("{}-{:010}", self.name, self.newest.0));
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(File::options().append(true).create(true).mode(0o600).open(path)?),
        };
        file.write_all(block).inspect_err(|_| drop(file.set_len(self.newest.1)))?;
        self.newest.1 += length;
        self.bytes += length;
        Ok(())
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), File::sync_data)
    }

    /// Encrypts all blocks with the newest key. Damaged parts stay as they are, so that queries still report them.
    pub(crate) fn reseal(&mut self, keys: &Keyring) -> io::Result<()> {
        self.file = None;
        for (_, path) in segments(&self.dir, self.name)? {
            let mut bytes = fs::read(&path)?;
            for block in block::find_all(&bytes) {
                for part in [block.index, block.data] {
                    if let Some(plaintext) = keys.open(&mut bytes[part.clone()].to_vec()) {
                        bytes[part].copy_from_slice(&keys.seal(plaintext)?);
                    }
                }
            }
            corten_base::write_atomic_via(&self.dir.join("segment.tmp"), &path, &bytes[..], 0o600)?;
        }
        Ok(())
    }

    fn start_segment(&mut self) -> io::Result<()> {
        self.sync()?;
        (self.file, self.newest) = (None, (self.newest.0 + 1, 0));
        Ok(())
    }

    fn measure(&mut self) -> io::Result<()> {
        for (number, path) in segments(&self.dir, self.name)? {
            self.newest = (number, fs::metadata(path)?.len());
            self.bytes += self.newest.1;
        }
        Ok(())
    }

    /// Deletes the oldest segments until `length` more bytes fit.
    fn make_room(&mut self, length: u64) -> io::Result<()> {
        if self.bytes + length <= self.max_bytes {
            return Ok(());
        }
        // Counted again, because someone may have deleted files.
        let mut kept = 0;
        for (number, path) in segments(&self.dir, self.name)?.into_iter().rev() {
            kept += fs::metadata(&path)?.len();
            if kept + length <= self.max_bytes {
                self.bytes = kept;
                continue;
            }
            fs::remove_file(path)?;
            if number == self.newest.0 {
                self.start_segment()?;
            }
        }
        if self.bytes + length > self.max_bytes {
            self.bytes = 0;
        }
        Ok(())
    }
}
