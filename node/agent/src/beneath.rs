//! Path resolution that cannot escape a directory.

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;

/// Opens a path below `root` as an `O_PATH` descriptor. Symlinks cannot escape `root`.
pub(crate) fn open_beneath(root: &OwnedFd, path: impl AsRef<Path>) -> Result<OwnedFd, Errno> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    // The kernel returns EAGAIN if a concurrent rename races with the lookup.
    for _ in 0..8 {
        match openat2(root.as_fd(), path.as_ref(), OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve) {
            Err(Errno::AGAIN) => {}
            result => return result,
        }
    }
    Err(Errno::AGAIN)
}
