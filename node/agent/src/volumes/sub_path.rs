//! Safe `subPath` resolution that cannot escape the volume.
//!
//! A container can create symlinks in its volume at any time. The path is therefore opened with `RESOLVE_BENEATH`, and
//! the descriptor is bind-mounted to an agent-owned location that the container cannot change.

use std::fs;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, mkdirat, openat, openat2};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, mount_bind_recursive, unmount};

use super::tree;

/// Returns the directory of a pod's subPath bind mounts.
pub(super) fn folder(pod_dir: &Path) -> PathBuf {
    pod_dir.join("volume-subpaths")
}

/// Opens `path` in `volume`. Missing directories are created with the mode of the volume root.
pub(crate) fn open(volume: &Path, path: &str) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let root = openat(CWD, volume, flags | OFlags::DIRECTORY, Mode::empty())?;
    match beneath(&root, path) {
        Err(Errno::NOENT) => {}
        result => return Ok(result?),
    }
    let mode = Mode::from_raw_mode(fstat(&root)?.st_mode & 0o7777);
    let mut folder = beneath(&root, ".")?;
    let mut done = String::from(".");
    for part in path.split('/').filter(|part| !part.is_empty() && *part != ".") {
        match mkdirat(&folder, part, mode) {
            Ok(()) => rustix::fs::chmodat(&folder, part, mode, rustix::fs::AtFlags::empty())?,
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        done = format!("{done}/{part}");
        folder = beneath(&root, &done)?;
    }
    Ok(folder)
}

/// Opens a path below `root` as an `O_PATH` descriptor. Symlinks cannot escape `root`.
pub(crate) fn beneath(root: &OwnedFd, path: impl AsRef<Path>) -> Result<OwnedFd, Errno> {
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

/// Reads a small text file from a volume; `None` if it does not exist. Rejects anything but a regular file, so that a
/// FIFO cannot block the read.
pub(crate) fn read(volume: &Path, path: &str) -> io::Result<Option<String>> {
    const MOST: u64 = 64 << 10;
    let root = openat(CWD, volume, OFlags::PATH | OFlags::CLOEXEC | OFlags::DIRECTORY, Mode::empty())?;
    let file = match beneath(&root, path) {
        Err(Errno::NOENT) => return Ok(None),
        found => found?,
    };
    if !FileType::from_raw_mode(fstat(&file)?.st_mode).is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut text = String::new();
    let count = fs::File::open(descriptor(&file))?.take(MOST + 1).read_to_string(&mut text)?;
    if count as u64 > MOST { Err(io::Error::other("file is larger than 64 KiB")) } else { Ok(Some(text)) }
}

/// Returns the current path of an open file.
pub(crate) fn place_of(file: &OwnedFd) -> io::Result<PathBuf> {
    fs::read_link(descriptor(file))
}

fn descriptor(file: &OwnedFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Bind-mounts an open file or directory on `mount_point`, replacing the mount of a previous container.
pub(crate) fn bind(file: &OwnedFd, place: &Path) -> io::Result<()> {
    if let Some(parent) = place.parent() {
        fs::create_dir_all(parent)?;
    }
    for mount in tree::mounts_below(place)? {
        unmount(&mount, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }
    let wanted_folder = FileType::from_raw_mode(fstat(file)?.st_mode).is_dir();
    match fs::symlink_metadata(place) {
        Ok(metadata) if metadata.is_dir() == wanted_folder => {}
        Ok(metadata) if metadata.is_dir() => fs::remove_dir(place)?,
        Ok(_) => fs::remove_file(place)?,
        Err(_) => {}
    }
    if wanted_folder {
        fs::create_dir_all(place)?;
    } else {
        fs::OpenOptions::new().create(true).append(true).open(place)?;
    }
    Ok(mount_bind_recursive(descriptor(file), place)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::mkfifoat;
    use std::os::unix::fs::symlink;

    #[test]
    fn no_link_leads_out_of_the_volume() {
        let dir = tempfile::tempdir().expect("a folder");
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        fs::create_dir_all(volume.join("in")).expect("made");
        fs::create_dir_all(&outside).expect("made");
        fs::write(volume.join("in/file"), "x").expect("written");
        symlink("in", volume.join("good")).expect("made");
        symlink("../outside", volume.join("up")).expect("made");
        symlink(&outside, volume.join("absolute")).expect("made");
        symlink("in/../../outside", volume.join("roundabout")).expect("made");
        for path in ["in", "in/file", "good/file", "new/deep", "good/new", ""] {
            let place = open(&volume, if path.is_empty() { "." } else { path }).and_then(|file| place_of(&file));
            assert!(place.expect(path).starts_with(&volume), "{path}");
        }
        assert!(volume.join("in/new").is_dir());
        for path in ["..", "in/../..", "up", "up/new", "absolute", "absolute/new", "roundabout/new"] {
            assert!(open(&volume, path).is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(&outside).expect("a folder").count(), 0);
    }

    #[test]
    fn only_ordinary_files_of_the_volume_are_read() {
        let dir = tempfile::tempdir().expect("a folder");
        let volume = dir.path().join("volume");
        fs::create_dir_all(volume.join("in")).expect("made");
        fs::write(volume.join("in/file"), "x").expect("written");
        fs::write(volume.join("large"), vec![b'x'; 70_000]).expect("written");
        fs::write(dir.path().join("secret"), "y").expect("written");
        symlink("../secret", volume.join("link")).expect("made");
        mkfifoat(CWD, volume.join("pipe"), Mode::from_raw_mode(0o600)).expect("made");
        assert_eq!(read(&volume, "in/file").expect("read").as_deref(), Some("x"));
        assert_eq!(read(&volume, "in/none").expect("read"), None);
        assert!(!volume.join("in/none").exists(), "reading must not create the path");
        for path in ["in", "large", "link", "pipe"] {
            assert!(read(&volume, path).is_err(), "{path}");
        }
    }

    #[test]
    fn what_was_opened_stays_bound() {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: needs root");
            return;
        }
        let dir = tempfile::tempdir().expect("a folder");
        let (volume, places) = (dir.path().join("volume"), dir.path().join("places"));
        fs::create_dir_all(volume.join("a")).expect("made");
        fs::write(volume.join("a/file"), "x").expect("written");
        let bound = |path: &str| open(&volume, path).and_then(|file| bind(&file, &places.join("0")));
        bound("a/file").expect("bound");
        assert_eq!(fs::read_to_string(places.join("0")).expect("a file"), "x");
        // A later container with the same name mounts a directory instead.
        bound("a").expect("bound");
        assert!(places.join("0/file").exists());
        assert_eq!(tree::mounts_below(&places).expect("mounts").len(), 1);
        tree::remove(&places).expect("removed");
        assert!(volume.join("a/file").exists());
    }
}
