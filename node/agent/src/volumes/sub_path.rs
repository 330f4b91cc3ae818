//! Safe `subPath` resolution that cannot escape the volume.
//!
//! A container can create symlinks in its volume at any time. The path is therefore opened with `RESOLVE_BENEATH`, and
//! the descriptor is bind-mounted to an agent-owned location that the container cannot change.

use std::fs;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, mkdirat, openat};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, mount_bind_recursive, unmount};

use super::tree;
use crate::beneath::open_beneath;

/// Returns the directory of a pod's subPath bind mounts.
pub(super) fn bind_dir(pod_dir: &Path) -> PathBuf {
    pod_dir.join("volume-subpaths")
}

/// Opens `path` in `volume`. Missing directories are created with the mode of the volume root.
pub(crate) fn open(volume: &Path, path: &str) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let root = openat(CWD, volume, flags | OFlags::DIRECTORY, Mode::empty())?;
    match open_resolved(&root, path) {
        Err(Errno::NOENT) => {}
        result => return Ok(result?),
    }
    let mode = Mode::from_raw_mode(fstat(&root)?.st_mode & 0o7777);
    let mut dir = open_beneath(&root, ".")?;
    let mut prefix = String::from(".");
    for part in path.split('/').filter(|part| !part.is_empty() && *part != ".") {
        match mkdirat(&dir, part, mode) {
            Ok(()) => rustix::fs::chmodat(&dir, part, mode, rustix::fs::AtFlags::empty())?,
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        prefix = format!("{prefix}/{part}");
        dir = open_resolved(&root, &prefix)?;
    }
    Ok(dir)
}

/// Opens a path below `root`. As upstream, a symlink may be absolute if it leads into the volume on the node, as
/// `var/run` does in a hostPath volume of `/`.
fn open_resolved(root: &OwnedFd, path: &str) -> Result<OwnedFd, Errno> {
    match open_beneath(root, path) {
        Err(Errno::XDEV) => {}
        result => return result,
    }
    let errno = |error: io::Error| Errno::from_io_error(&error).unwrap_or(Errno::XDEV);
    let volume = path_of(root).map_err(errno)?;
    let resolved = fs::canonicalize(volume.join(path)).map_err(errno)?;
    // The links may have changed since, so the result is opened with the same restriction.
    open_beneath(root, Path::new(".").join(resolved.strip_prefix(&volume).map_err(|_| Errno::XDEV)?))
}

/// Reads a small text file from a volume; `None` if it does not exist. Rejects anything but a regular file, so that a
/// FIFO cannot block the read.
pub(crate) fn read(volume: &Path, path: &str) -> io::Result<Option<String>> {
    const MAX_SIZE: u64 = 64 << 10;
    let root = openat(CWD, volume, OFlags::PATH | OFlags::CLOEXEC | OFlags::DIRECTORY, Mode::empty())?;
    let file = match open_beneath(&root, path) {
        Err(Errno::NOENT) => return Ok(None),
        found => found?,
    };
    if !FileType::from_raw_mode(fstat(&file)?.st_mode).is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut text = String::new();
    let count = fs::File::open(proc_fd_path(&file))?.take(MAX_SIZE + 1).read_to_string(&mut text)?;
    if count as u64 > MAX_SIZE { Err(io::Error::other("file is larger than 64 KiB")) } else { Ok(Some(text)) }
}

/// Returns the current path of an open file.
pub(crate) fn path_of(file: &OwnedFd) -> io::Result<PathBuf> {
    fs::read_link(proc_fd_path(file))
}

fn proc_fd_path(file: &OwnedFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Bind-mounts an open file or directory on `mount_point`, replacing the mount of a previous container.
pub(crate) fn bind(file: &OwnedFd, mount_point: &Path) -> io::Result<()> {
    if let Some(parent) = mount_point.parent() {
        fs::create_dir_all(parent)?;
    }
    for mount in tree::mounts_below(mount_point)? {
        unmount(&mount, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }
    let source_is_dir = FileType::from_raw_mode(fstat(file)?.st_mode).is_dir();
    match fs::symlink_metadata(mount_point) {
        Ok(metadata) if metadata.is_dir() == source_is_dir => {}
        Ok(metadata) if metadata.is_dir() => fs::remove_dir(mount_point)?,
        Ok(_) => fs::remove_file(mount_point)?,
        Err(_) => {}
    }
    if source_is_dir {
        fs::create_dir_all(mount_point)?;
    } else {
        fs::OpenOptions::new().create(true).append(true).open(mount_point)?;
    }
    Ok(mount_bind_recursive(proc_fd_path(file), mount_point)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::mkfifoat;
    use std::os::unix::fs::symlink;

    #[test]
    fn symlinks_cannot_escape_the_volume() {
        let dir = tempfile::tempdir().expect("a directory");
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        fs::create_dir_all(volume.join("in")).expect("created");
        fs::create_dir_all(&outside).expect("created");
        fs::write(volume.join("in/file"), "x").expect("written");
        symlink("in", volume.join("good")).expect("created");
        symlink(volume.join("in"), volume.join("within")).expect("created");
        symlink("../outside", volume.join("up")).expect("created");
        symlink(&outside, volume.join("absolute")).expect("created");
        symlink("in/../../outside", volume.join("roundabout")).expect("created");
        for path in ["in", "in/file", "good/file", "new/deep", "good/new", "within/file", "within/other/deep", ""] {
            let resolved = open(&volume, if path.is_empty() { "." } else { path }).and_then(|file| path_of(&file));
            assert!(resolved.expect(path).starts_with(&volume), "{path}");
        }
        assert!(volume.join("in/new").is_dir());
        for path in ["..", "in/../..", "up", "up/new", "absolute", "absolute/new", "roundabout/new"] {
            assert!(open(&volume, path).is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(&outside).expect("a directory").count(), 0);
    }

    #[test]
    fn only_regular_files_inside_the_volume_are_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let volume = dir.path().join("volume");
        fs::create_dir_all(volume.join("in")).expect("created");
        fs::write(volume.join("in/file"), "x").expect("written");
        fs::write(volume.join("large"), vec![b'x'; 70_000]).expect("written");
        fs::write(dir.path().join("secret"), "y").expect("written");
        symlink("../secret", volume.join("link")).expect("created");
        mkfifoat(CWD, volume.join("pipe"), Mode::from_raw_mode(0o600)).expect("created");
        assert_eq!(read(&volume, "in/file").expect("read").as_deref(), Some("x"));
        assert_eq!(read(&volume, "in/none").expect("read"), None);
        assert!(!volume.join("in/none").exists(), "reading must not create the path");
        for path in ["in", "large", "link", "pipe"] {
            assert!(read(&volume, path).is_err(), "{path}");
        }
    }

    #[test]
    fn bind_mount_replaces_the_previous_one() {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: needs root");
            return;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let (volume, mount_points) = (dir.path().join("volume"), dir.path().join("places"));
        fs::create_dir_all(volume.join("a")).expect("created");
        fs::write(volume.join("a/file"), "x").expect("written");
        let bound = |path: &str| open(&volume, path).and_then(|file| bind(&file, &mount_points.join("0")));
        bound("a/file").expect("bound");
        assert_eq!(fs::read_to_string(mount_points.join("0")).expect("a file"), "x");
        // A later container with the same name mounts a directory instead.
        bound("a").expect("bound");
        assert!(mount_points.join("0/file").exists());
        assert_eq!(tree::mounts_below(&mount_points).expect("mounts").len(), 1);
        tree::remove(&mount_points).expect("removed");
        assert!(volume.join("a/file").exists());
    }
}
