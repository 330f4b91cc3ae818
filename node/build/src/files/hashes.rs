//! Digests of files, remembered for as long as a file's status shows no change.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};

use corten_base::Clock;
use parking_lot::Mutex;
use rustix::fs::{Stat, fstat};
use sha2::{Digest, Sha256};
use tokio_util::sync::CancellationToken;

/// Entries in each of two generations: about 12 MiB each.
const MAX_ENTRIES: usize = 114_000;
const BUFFER_BYTES: usize = 128 << 10;

/// The identity and version of a file. Every write changes its ctime, which users cannot set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Stamp {
    device: u64,
    inode: u64,
    size: i64,
    /// Nanoseconds.
    ctime: i64,
}

impl Stamp {
    pub(crate) fn of(stat: &Stat) -> Self {
        let ctime = stat.st_ctime.saturating_mul(1_000_000_000).saturating_add(stat.st_ctime_nsec as i64);
        Self { device: stat.st_dev, inode: stat.st_ino, size: stat.st_size, ctime }
    }

    /// Fails if an open file is not this version.
    pub(crate) fn verify(self, file: &File) -> io::Result<()> {
        if Self::of(&fstat(file)?) == self { Ok(()) } else { Err(io::Error::other("it changed during the build")) }
    }

    /// Whether a later write would get another ctime, given the resolution of the file system's clock.
    fn is_settled(self) -> bool {
        let resolution: i64 = if self.ctime % 1_000_000_000 == 0 { 2_000_000_000 } else { 20_000_000 };
        Clock::system().now().as_nanosecond() > i128::from(self.ctime) + i128::from(resolution)
    }
}

/// The current generation of digests, and the previous one.
#[derive(Default)]
pub(crate) struct Hashes(Mutex<[HashMap<Stamp, [u8; 32]>; 2]>);

impl Hashes {
    /// Returns the SHA-256 of a file, which is opened only if that is not known.
    pub(crate) fn digest(
        &self,
        stamp: Stamp,
        cancel: &CancellationToken,
        open: impl FnOnce() -> io::Result<File>,
    ) -> io::Result<[u8; 32]> {
        let known = self.0.lock().iter().find_map(|generation| generation.get(&stamp).copied());
        let is_settled = known.is_some() || stamp.is_settled();
        let digest = known.map_or_else(|| hash(&open()?, stamp, cancel), Ok)?;
        if is_settled {
            let [current, previous] = &mut *self.0.lock();
            if current.len() >= MAX_ENTRIES {
                *previous = std::mem::take(current);
            }
            current.insert(stamp, digest);
        }
        Ok(digest)
    }
}

fn hash(mut file: &File, stamp: Stamp, cancel: &CancellationToken) -> io::Result<[u8; 32]> {
    let size = usize::try_from(stamp.size).unwrap_or(BUFFER_BYTES);
    let (mut hash, mut buffer) = (Sha256::new(), vec![0; size.clamp(1, BUFFER_BYTES)]);
    loop {
        super::check(cancel)?;
        match file.read(&mut buffer)? {
            0 => return stamp.verify(file).map(|()| hash.finalize().into()),
            length => hash.update(&buffer[..length]),
        }
    }
}

/// Reads a file, and checks at its end that it is still the version that the cache key describes.
pub(super) struct Verified {
    file: File,
    stamp: Stamp,
    remaining: u64,
}

impl Verified {
    pub(super) fn new(file: File, stamp: Stamp) -> Self {
        Self { file, stamp, remaining: stamp.size.unsigned_abs() }
    }
}

impl Read for Verified {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.file.read(buffer)?;
        self.remaining = self.remaining.saturating_sub(length as u64);
        if self.remaining == 0 {
            self.stamp.verify(&self.file)?;
        }
        Ok(length)
    }
}
