//! Lists the mounts under a directory, and removes directory trees without deleting through mounts.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use corten_base::unescape_mount;
use rustix::fs::{
    AtFlags, CWD, Dir, Mode, OFlags, RenameFlags, ResolveFlags, fstat, openat, openat2, renameat_with, unlinkat,
};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use rustix::path::Arg;

/// Returns the mount points at or below a directory, newest first.
pub(crate) fn mounts_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let dir = match mountinfo_path(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        dir => dir?,
    };
    let text = fs::read("/proc/self/mountinfo")?;
    let mut mounts = parse(&String::from_utf8_lossy(&text), &dir);
    mounts.reverse();
    Ok(mounts)
}

/// Returns a path as it appears in mountinfo. Only the parent is canonicalized: accessing a mount whose server is gone
/// could fail or hang.
fn mountinfo_path(path: &Path) -> io::Result<PathBuf> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return fs::canonicalize(path) };
    Ok(fs::canonicalize(parent)?.join(name))
}

fn parse(mountinfo: &str, dir: &Path) -> Vec<PathBuf> {
    mountinfo
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .map(unescape_mount)
        .filter(|mount_point| mount_point.starts_with(dir))
        .collect()
}

/// Returns whether a path is a mount point.
pub(crate) fn is_mount(path: &Path) -> bool {
    mounts_below(path).is_ok_and(|mounts| mountinfo_path(path).is_ok_and(|path| mounts.contains(&path)))
}

/// Unmounts everything under a directory, then removes it. Fails if a mount remains: nothing is ever deleted through a
/// mount.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    for mount_point in mounts_below(dir)? {
        // Lazy unmount: open files stay usable, but the path no longer resolves to the mount.
        unmount(&mount_point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }
    if let Some(mount_point) = mounts_below(dir)?.first() {
        return Err(io::Error::other(format!("{} is still mounted", mount_point.display())));
    }
    let (Some(parent), Some(name)) = (dir.parent(), dir.file_name()) else {
        return Err(io::Error::other(format!("{} is not a removable directory", dir.display())));
    };
    let parent = match openat(CWD, parent, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        parent => parent?,
    };
    // An in-flight write from an aborted task may still add a file.
    let mut tries = 3;
    loop {
        let removed = open_dir(&parent, name).and_then(|dir| {
            let is_done = clear(&dir, &dir, 0)?;
            if is_done { unlinkat(&parent, name, AtFlags::REMOVEDIR) } else { Err(Errno::AGAIN) }
        });
        match removed {
            Ok(()) | Err(Errno::NOENT) => return Ok(()),
            Err(Errno::AGAIN) => {}
            Err(Errno::NOTEMPTY) if tries > 0 => tries -= 1,
            Err(Errno::XDEV | Errno::BUSY) => {
                return Err(io::Error::other(format!("a mount appeared in {} during removal", dir.display())));
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Maximum recursion depth. Containers can nest directories without limit and each level needs a descriptor, so deeper
/// ones are moved to the top first.
const MAX_DEPTH: usize = 64;

/// Removes a directory's contents without crossing mounts, even concurrent ones, or following symlinks. Returns false
/// if deep directories were moved to `top`, which must then be cleared again.
fn clear(top: &OwnedFd, dir: &OwnedFd, depth: usize) -> Result<bool, Errno> {
    let mut is_done = true;
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        match unlinkat(dir, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => continue,
            Err(Errno::ISDIR) => {}
            Err(error) => return Err(error),
        }
        let inner = open_dir(dir, name)?;
        if depth == MAX_DEPTH {
            // The container may have created that name already, so try the next until one is free.
            let mut number = fstat(&inner)?.st_ino;
            while let Err(error) = renameat_with(dir, name, top, format!(".{number}"), RenameFlags::NOREPLACE) {
                if error != Errno::EXIST {
                    return Err(error);
                }
                number = number.wrapping_add(1);
            }
            is_done = false;
            continue;
        }
        is_done &= clear(top, &inner, depth + 1)?;
        unlinkat(dir, name, AtFlags::REMOVEDIR)?;
    }
    Ok(is_done)
}

fn open_dir(parent: &OwnedFd, name: impl Arg) -> Result<OwnedFd, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    openat2(parent, name, flags, Mode::empty(), ResolveFlags::NO_XDEV | ResolveFlags::NO_SYMLINKS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::mount::{MountFlags, mount, mount_bind};

    #[test]
    fn mounts_are_found_by_their_escaped_names() {
        let text = "1 0 0:1 / / rw - ext4 /dev/a rw\n2 1 0:2 / /data/pods/u\\0401/v rw - tmpfs t rw\n\
            3 1 0:2 / /data/pods/u\\0401 rw - tmpfs t rw\n4 1 0:2 / /data/pods/u rw - tmpfs t rw\n";
        let found = parse(text, Path::new("/data/pods/u 1"));
        assert_eq!(found, [PathBuf::from("/data/pods/u 1/v"), PathBuf::from("/data/pods/u 1")]);
    }

    #[test]
    fn nothing_is_deleted_through_a_mount_or_a_link() {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: needs root");
            return;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let (outside, inside) = (dir.path().join("outside"), dir.path().join("inside"));
        for path in [&outside, &inside.join("bind"), &inside.join("memory")] {
            fs::create_dir_all(path).expect("created");
        }
        fs::write(outside.join("precious"), "x").expect("written");
        mount_bind(&outside, inside.join("bind")).expect("mounted");
        mount("tmpfs", inside.join("memory"), "tmpfs", MountFlags::empty(), c"size=1m").expect("mounted");
        std::os::unix::fs::symlink(&outside, inside.join("link")).expect("created");
        assert!(is_mount(&inside.join("memory")) && !is_mount(&inside));
        remove(&inside).expect("removed");
        assert!(!inside.exists());
        assert!(outside.join("precious").exists());
        remove(&inside).expect("nothing to do");
        // A mount that appears after the others were unmounted.
        fs::create_dir_all(inside.join("late")).expect("created");
        mount_bind(&outside, inside.join("late")).expect("mounted");
        let dir = open_dir(&openat(CWD, dir.path(), OFlags::PATH, Mode::empty()).expect("there"), "inside");
        let dir = dir.expect("opened");
        assert_eq!(clear(&dir, &dir, 0), Err(Errno::XDEV));
        assert!(outside.join("precious").exists());
        remove(&inside).expect("removed");
    }

    #[test]
    fn deeply_nested_directories_are_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("file"), "x").expect("written");
        let mut directory = openat(CWD, dir.path(), OFlags::PATH, Mode::empty()).expect("there");
        for _ in 0..3000 {
            rustix::fs::mkdirat(&directory, "deep", Mode::RWXU).expect("created");
            directory = openat(&directory, "deep", OFlags::PATH, Mode::empty()).expect("there");
        }
        remove(dir.path()).expect("removed");
        assert!(!dir.path().exists());
    }
}
