//! Mount propagation and cleanup below corten's directories.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use corten_base::mountinfo::{self, Mount};
use rustix::fs::CWD;
use rustix::mount::{
    MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount_change, move_mount, open_tree, unmount,
};

/// Makes `dir` a shared mount, so that mounts below it propagate between the host and containers that request it. With
/// systemd all mounts are already shared; otherwise the directory is bind-mounted onto itself.
pub(crate) fn make_shared(dir: &Path) -> anyhow::Result<()> {
    let table = mountinfo::read().context("cannot read the mounts")?;
    let dir = dir.canonicalize().with_context(|| format!("cannot find {}", dir.display()))?;
    if mountinfo::containing(&table, &dir).is_some_and(|mount| mount.is_shared) {
        return Ok(());
    }
    let failed = || format!("cannot share the mounts below {}", dir.display());
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    let copy = open_tree(CWD, &dir, flags).with_context(failed)?;
    // The clone contains the mounts of running pods. The originals would be hidden below it and could never be
    // unmounted.
    unmount_below(std::slice::from_ref(&dir), None)?;
    move_mount(&copy, "", CWD, &dir, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)
        .and_then(|()| mount_change(&dir, MountPropagationFlags::SHARED))
        .with_context(failed)
}

/// Undoes [`make_shared`]. A separate file system mounted there is left alone.
pub(crate) fn undo_make_shared(dir: &Path) -> anyhow::Result<()> {
    let device = |path: &Path| std::fs::metadata(path).map(|metadata| metadata.dev()).ok();
    let table = mountinfo::read().context("cannot read the mounts")?;
    let Ok(dir) = dir.canonicalize() else { return Ok(()) };
    let is_mount = table.iter().any(|mount| mount.target == dir);
    if is_mount && device(&dir) == dir.parent().and_then(device) {
        unmount(&dir, UnmountFlags::DETACH).with_context(|| format!("cannot unmount {}", dir.display()))?;
    }
    Ok(())
}

/// Unmounts everything strictly below these directories, newest first. Mounts at and below `keep` stay; returns
/// whether there are any.
pub(crate) fn unmount_below(dirs: &[PathBuf], keep: Option<&Path>) -> anyhow::Result<bool> {
    let table = mountinfo::read().context("cannot read the mounts")?;
    let dirs: Vec<PathBuf> = dirs.iter().filter_map(|dir| dir.canonicalize().ok()).collect();
    let keep = keep.and_then(|dir| dir.canonicalize().ok());
    let is_kept = |path: &PathBuf| keep.as_ref().is_some_and(|dir| path.starts_with(dir));
    let (kept, others): (Vec<_>, Vec<_>) = mounts_below(table, &dirs).into_iter().partition(is_kept);
    for mount_point in others {
        unmount(&mount_point, UnmountFlags::DETACH)
            .with_context(|| format!("cannot unmount {}", mount_point.display()))?;
    }
    Ok(!kept.is_empty())
}

/// Returns the mount points strictly below a directory.
pub(crate) fn list_below(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    Ok(mounts_below(mountinfo::read()?, &[dir.canonicalize()?]))
}

fn mounts_below(table: Vec<Mount>, dirs: &[PathBuf]) -> Vec<PathBuf> {
    let mount_points = table.into_iter().rev().map(|mount| mount.target);
    let is_below = |mount_point: &Path| dirs.iter().any(|dir| mount_point != dir && mount_point.starts_with(dir));
    mount_points.filter(|mount_point| is_below(mount_point)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_mounts_can_be_unmounted_after_sharing() {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: needs root");
            return;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let mount_point = dir.path().join("memory");
        std::fs::create_dir(&mount_point).expect("created");
        rustix::mount::mount("tmpfs", &mount_point, "tmpfs", rustix::mount::MountFlags::empty(), c"size=1m")
            .expect("mounted");
        std::fs::write(mount_point.join("kept"), "x").expect("written");
        let shared = make_shared(dir.path()).and_then(|()| make_shared(dir.path()));
        let survived = mount_point.join("kept").exists();
        let unmounted = unmount_below(&[dir.path().to_owned()], None).and_then(|_| undo_make_shared(dir.path()));
        shared.expect("shared");
        unmounted.expect("unmounted");
        assert!(survived && !mount_point.join("kept").exists());
        let table = std::fs::read_to_string("/proc/self/mountinfo").expect("mounts");
        assert!(!table.contains(&*dir.path().to_string_lossy()), "{table}");
    }

    #[test]
    fn finds_only_mounts_strictly_below() {
        let table = "\
21 1 0:20 / / rw - ext4 /dev/x rw
22 21 0:21 / /data rw - ext4 /dev/y rw
23 22 0:22 / /data/pods/a\\040b rw - tmpfs tmpfs rw
24 23 0:23 / /data/pods/a\\040b/c rw - tmpfs tmpfs rw
25 21 0:24 / /data2 rw - tmpfs tmpfs rw
";
        let found = mounts_below(mountinfo::parse(table.as_bytes()), &[PathBuf::from("/data")]);
        assert_eq!(found, [PathBuf::from("/data/pods/a b/c"), PathBuf::from("/data/pods/a b")]);
    }
}
