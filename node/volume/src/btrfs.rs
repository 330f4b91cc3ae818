//! Subvolumes, snapshots and the size of a mounted Btrfs file system. Structures: `linux/btrfs.h`.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use corten_base::if_found;
use rustix::io::Errno;

use crate::ioctl::{Buffer, Request};

const READ_ONLY: u64 = 1 << 1;

/// The only device of a file system.
pub(crate) struct Device {
    pub(crate) path: PathBuf,
    /// The part of it that the file system uses.
    pub(crate) bytes: u64,
}

pub(crate) fn device(root: &Path) -> io::Result<Device> {
    let info = Buffer::new().with(0, &1_u64.to_ne_bytes()).call(&File::open(root)?, Request::BtrfsDeviceInfo)?;
    Ok(Device { path: OsStr::from_bytes(info.text(3072)).into(), bytes: info.u64(32) })
}

/// Grows the file system to the size of its device.
pub(crate) fn grow(root: &Path) -> io::Result<()> {
    Buffer::new().with(8, b"max").call(&File::open(root)?, Request::BtrfsResize).map(drop)
}

/// Commits all changes, and starts to free the space of deleted subvolumes.
pub(crate) fn sync(root: &Path) -> io::Result<()> {
    Buffer::new().call(&File::open(root)?, Request::BtrfsSync).map(drop)
}

pub(crate) fn create_subvolume(path: &Path) -> io::Result<()> {
    let (parent, name) = split(path)?;
    Buffer::new().with(8, name).call(&parent, Request::BtrfsCreateSubvolume).map(drop)
}

/// Deletes a subvolume with its files, if it exists.
pub(crate) fn delete_subvolume(path: &Path) -> io::Result<()> {
    let (parent, name) = split(path)?;
    if_found(Buffer::new().with(8, name).call(&parent, Request::BtrfsDeleteSubvolume)).map(drop)
}

/// The snapshot is durable when this returns.
pub(crate) fn create_snapshot(subvolume: &Path, path: &Path, is_read_only: bool) -> io::Result<()> {
    let source = File::open(subvolume)?;
    let (parent, name) = split(path)?;
    let flags = if is_read_only { READ_ONLY } else { 0 };
    let arguments = Buffer::new().with(0, &i64::from(source.as_raw_fd()).to_ne_bytes()).with(16, &flags.to_ne_bytes());
    arguments.with(56, name).call(&parent, Request::BtrfsCreateSnapshot).map(drop)
}

/// Returns when a subvolume was created, in nanoseconds since 1970.
pub(crate) fn creation_time(subvolume: &Path) -> io::Result<i64> {
    let info = Buffer::new().call(&File::open(subvolume)?, Request::BtrfsSubvolumeInfo)?;
    Ok(info.u64(392).cast_signed().saturating_mul(1_000_000_000).saturating_add(info.u32(400).into()))
}

/// Whether there are subvolumes inside a subvolume.
pub(crate) fn has_children(subvolume: &Path) -> io::Result<bool> {
    match Buffer::new().call(&File::open(subvolume)?, Request::BtrfsChildSubvolumes) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::OVERFLOW) => Ok(true),
        // The ID of the first one.
        result => Ok(result?.u64(8) != 0),
    }
}

fn split(path: &Path) -> io::Result<(File, &[u8])> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    Ok((File::open(parent)?, name.as_bytes()))
}
