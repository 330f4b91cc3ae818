//! Temporary directories, and copies of files that are kept up to date cheaply.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use corten_base::Random;
use rustix::fs::SeekFrom;
use rustix::io::Errno;

const PREFIX: &str = ".corten-staging-";
/// The range that one thread compares at a time.
const SEGMENT_BYTES: u64 = 8 << 20;
const READ_BYTES: usize = 256 << 10;
/// The unit in which differences are written.
const BLOCK_BYTES: usize = 4 << 10;
const MAX_THREADS: usize = 4;

/// A private directory that is removed when it is dropped, or else by the next process that needs one.
pub(crate) struct StagingDir {
    pub(crate) path: PathBuf,
    _lock: File,
}

impl StagingDir {
    pub(crate) fn create(parent: &Path) -> io::Result<Self> {
        remove_abandoned(parent);
        let parent_lock = File::open(parent)?;
        // A new directory looks abandoned until it is locked. Network file systems may have no locks.
        let _ = parent_lock.lock_shared();
        let path = parent.join(format!("{PREFIX}{:032x}", u128::from_le_bytes(Random::system().bytes16())));
        fs::DirBuilder::new().mode(0o700).create(&path)?;
        let lock = File::open(&path)?;
        let _ = lock.lock();
        Ok(Self { path, _lock: lock })
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        let _ = corten_base::remove_tree(&self.path);
    }
}

/// Removes the staging directories that killed processes have left in a directory.
pub fn remove_abandoned(parent: &Path) {
    let Some(parent_lock) = File::open(parent).ok().filter(|dir| dir.try_lock().is_ok()) else { return };
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let staged = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
    let abandoned: Vec<PathBuf> = staged
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .filter(|path| File::open(path).is_ok_and(|dir| dir.try_lock().is_ok()))
        .collect();
    drop(parent_lock);
    abandoned.iter().for_each(|path| drop(corten_base::remove_tree(path)));
}

/// Makes `copy` share the blocks of `source`. Returns false if the file system cannot.
pub(crate) fn reflink(source: &File, copy: &File, size: u64) -> io::Result<bool> {
    // A clone does not shorten its target.
    if copy.metadata()?.len() > size {
        copy.set_len(0)?;
    }
    Ok(rustix::fs::ioctl_ficlone(copy, source).is_ok())
}

/// Gives `copy` the first `size` bytes of `source`, and writes only the blocks that differ. So holes stay holes.
pub(crate) fn synchronize(source: &File, copy: &File, size: u64, deadline: Option<Instant>) -> io::Result<()> {
    copy.set_len(size)?;
    let next = AtomicU64::new(0);
    let work = || {
        let length = READ_BYTES.min(usize::try_from(size).unwrap_or(READ_BYTES));
        let mut buffers = [vec![0; length], vec![0; length]];
        loop {
            let start = next.fetch_add(SEGMENT_BYTES, Ordering::Relaxed);
            if start >= size {
                return Ok(());
            }
            if deadline.is_some_and(|deadline| Instant::now() > deadline) {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let end = size.min(start + SEGMENT_BYTES);
            if has_data(source, start, end) || has_data(copy, start, end) {
                (start..end).step_by(READ_BYTES).try_for_each(|at| update(source, copy, at, end, &mut buffers))?;
            }
        }
    };
    let threads = if size > SEGMENT_BYTES { std::thread::available_parallelism().map_or(1, usize::from) } else { 1 };
    std::thread::scope(|scope| {
        let others: Vec<_> = (1..threads.min(MAX_THREADS)).map(|_| scope.spawn(work)).collect();
        let results =
            others.into_iter().map(|thread| thread.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into())));
        work().and(results.collect())
    })
}

fn has_data(file: &File, start: u64, end: u64) -> bool {
    next_data(file, start) < end
}

/// Returns the end of the hole at an offset. That is the offset itself if it has data, or if that is unknown.
pub(crate) fn next_data(file: &File, offset: u64) -> u64 {
    rustix::fs::seek(file, SeekFrom::Data(offset))
        .unwrap_or_else(|error| if error == Errno::NXIO { u64::MAX } else { offset })
}

fn update(source: &File, copy: &File, at: u64, end: u64, [new, old]: &mut [Vec<u8>; 2]) -> io::Result<()> {
    let length = new.len().min(usize::try_from(end - at).unwrap_or(usize::MAX));
    source.read_exact_at(&mut new[..length], at)?;
    copy.read_exact_at(&mut old[..length], at)?;
    write_blocks(copy, at, &new[..length], |range| new[range.clone()] != old[range])
}

/// Writes the blocks of `bytes` for which `is_needed` holds, with one call for each run of them.
pub(crate) fn write_blocks(
    file: &File,
    at: u64,
    bytes: &[u8],
    is_needed: impl Fn(std::ops::Range<usize>) -> bool,
) -> io::Result<()> {
    let mut run = 0;
    for start in (0..bytes.len()).step_by(BLOCK_BYTES) {
        let end = bytes.len().min(start + BLOCK_BYTES);
        if !is_needed(start..end) {
            file.write_all_at(&bytes[run..start], at + run as u64)?;
            run = end;
        }
    }
    file.write_all_at(&bytes[run..], at + run as u64)
}

/// Whether a block that [`write_blocks`] asks about has anything but zeros.
pub(crate) fn is_data(block: &[u8]) -> bool {
    block != &[0; BLOCK_BYTES][..block.len()]
}

pub(crate) fn is_zeros(bytes: &[u8]) -> bool {
    !bytes.chunks(BLOCK_BYTES).any(is_data)
}
