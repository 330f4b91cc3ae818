//! Lists the mounts under a directory, and removes directory trees without deleting through mounts.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use corten_base::if_found;
use corten_base::mountinfo::{self, Mount};
use rustix::mount::{UnmountFlags, unmount};

/// Returns the mount points at or below a directory, newest first.
pub(crate) fn mounts_below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let Some(dir) = if_found(mountinfo_path(dir))? else { return Ok(Vec::new()) };
    Ok(targets_below(mountinfo::read()?, &dir))
}

/// Returns a path as it appears in mountinfo. Only the parent is canonicalized: accessing a mount whose server is gone
/// could fail or hang.
fn mountinfo_path(path: &Path) -> io::Result<PathBuf> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return fs::canonicalize(path) };
    Ok(fs::canonicalize(parent)?.join(name))
}

fn targets_below(mounts: Vec<Mount>, dir: &Path) -> Vec<PathBuf> {
    mounts.into_iter().rev().map(|mount| mount.target).filter(|target| target.starts_with(dir)).collect()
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
    corten_base::remove_tree(dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{CWD, Mode, OFlags, openat};
    use rustix::mount::{MountFlags, mount, mount_bind};

    #[test]
    fn mounts_are_found_by_their_escaped_names() {
        let text = "1 0 0:1 / / rw - ext4 /dev/a rw\n2 1 0:2 / /data/pods/u\\0401/v rw - tmpfs t rw\n\
            3 1 0:2 / /data/pods/u\\0401 rw - tmpfs t rw\n4 1 0:2 / /data/pods/u rw - tmpfs t rw\n";
        let found = targets_below(mountinfo::parse(text.as_bytes()), Path::new("/data/pods/u 1"));
        assert_eq!(found, [PathBuf::from("/data/pods/u 1"), PathBuf::from("/data/pods/u 1/v")]);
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
        assert!(corten_base::remove_tree(&inside).unwrap_err().to_string().ends_with("has a mount"));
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
