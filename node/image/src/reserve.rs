//! The disk space that pulls and pushes must leave free.

use std::fmt;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

/// Bytes of a tar that are unpacked between two checks.
const CHECK_INTERVAL_BYTES: usize = 64 << 10;

/// An amount of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes.
    pub bytes: u64,
    /// Inodes.
    pub inodes: u64,
}

/// The part of a file system that must stay free. The default is none.
#[derive(Clone, Default)]
pub struct DiskReserve(Option<Arc<dyn Fn(DiskSpace) -> DiskSpace + Send + Sync>>);

impl DiskReserve {
    /// Creates a reserve that depends on the capacity of the file system, which may be resized at any time.
    pub fn new(of_capacity: impl Fn(DiskSpace) -> DiskSpace + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(of_capacity)))
    }

    /// Returns the free and the reserved space of the file system that has `path`.
    pub fn measure(&self, path: &Path) -> io::Result<(DiskSpace, DiskSpace)> {
        let stats = rustix::fs::statvfs(path)?;
        let capacity = DiskSpace { bytes: stats.f_blocks.saturating_mul(stats.f_frsize), inodes: stats.f_files };
        // Btrfs has no limit, and reports no inodes.
        let inodes = if capacity.inodes == 0 { u64::MAX } else { stats.f_favail };
        let free = DiskSpace { bytes: stats.f_bavail.saturating_mul(stats.f_frsize), inodes };
        Ok((free, self.0.as_ref().map(|of_capacity| of_capacity(capacity)).unwrap_or_default()))
    }

    /// Fails with [`io::ErrorKind::StorageFull`] if writing `bytes` would use reserved space.
    pub fn check(&self, path: &Path, bytes: u64) -> io::Result<()> {
        if self.0.is_none() {
            return Ok(());
        }
        let (free, reserved) = self.measure(path)?;
        let (free, reserved, unit) = if free.bytes < reserved.bytes.saturating_add(bytes) {
            (free.bytes >> 20, reserved.bytes >> 20, "MiB")
        } else if free.inodes < reserved.inodes {
            (free.inodes, reserved.inodes, "inodes")
        } else {
            return Ok(());
        };
        let why =
            format!("not enough disk space: {free} {unit} are free, and {reserved} must stay free to avoid evictions");
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }
}

impl fmt::Debug for DiskReserve {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskReserve").finish_non_exhaustive()
    }
}

/// Applies a reserve to the file system of a store.
#[derive(Clone, Debug)]
pub(crate) struct SpaceLimit {
    pub(crate) root: Arc<Path>,
    pub(crate) reserve: DiskReserve,
}

impl SpaceLimit {
    pub(crate) fn check(&self, bytes: u64) -> io::Result<()> {
        self.reserve.check(&self.root, bytes)
    }

    /// Wraps a tar that is being unpacked, whose size no manifest states.
    pub(crate) fn while_space_lasts(&self, content: impl Read) -> impl Read {
        Checked { limit: self, content: self.within_capacity(content), unchecked: 0 }
    }

    /// Wraps a tar that must fit the file system. Content that writes nothing could otherwise hold an unpacker for hours.
    pub(crate) fn within_capacity(&self, content: impl Read) -> impl Read {
        let capacity =
            rustix::fs::statvfs(&*self.root).map_or(0, |stats| stats.f_blocks.saturating_mul(stats.f_frsize));
        // A tmpfs without a limit reports no size.
        Capped { content, remaining: if capacity == 0 { u64::MAX } else { capacity } }
    }
}

struct Capped<R> {
    content: R,
    remaining: u64,
}

impl<R: Read> Read for Capped<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.content.read(buffer)?;
        let too_large = || io::Error::other("its uncompressed content is larger than the node's file system");
        self.remaining = self.remaining.checked_sub(count as u64).ok_or_else(too_large)?;
        Ok(count)
    }
}

struct Checked<'a, R> {
    limit: &'a SpaceLimit,
    content: R,
    unchecked: usize,
}

impl<R: Read> Read for Checked<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unchecked >= CHECK_INTERVAL_BYTES {
            self.limit.check(buffer.len() as u64)?;
            self.unchecked = 0;
        }
        self.content.read(buffer).inspect(|count| self.unchecked += count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_ends_with_an_error_beyond_the_capacity() {
        let read =
            |bytes| io::copy(&mut Capped { content: io::repeat(0).take(bytes), remaining: 100 }, &mut io::sink());
        assert_eq!(read(100).unwrap(), 100);
        assert!(read(u64::MAX).unwrap_err().to_string().contains("larger than the node's file system"));
    }
}
