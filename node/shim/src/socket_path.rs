//! Unix socket paths of any length.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// A short name for a socket, valid while this value lives. A socket address holds only 107 bytes of a path.
pub struct SocketPath {
    _directory: File,
    path: PathBuf,
}

impl SocketPath {
    /// Names the socket `name` in `directory`, through a descriptor of the directory.
    pub fn new(directory: &Path, name: &str) -> io::Result<Self> {
        let directory = File::open(directory)?;
        Ok(Self { path: format!("/proc/self/fd/{}/{name}", directory.as_raw_fd()).into(), _directory: directory })
    }
}

impl AsRef<Path> for SocketPath {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}
