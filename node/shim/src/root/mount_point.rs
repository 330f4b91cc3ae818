//! Resolves and creates mount points inside a container's root.

use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{Mode, OFlags, ResolveFlags, mkdirat, open, openat, openat2, readlinkat};
use rustix::io::{Errno, Result};

use crate::security;

/// The kernel's limit on symlinks followed in one path.
const MAX_SYMLINKS: u32 = 40;

/// Opens `target` under `root`, following symlinks and creating missing components owned by `owner`. Resolution never
/// leaves the root, not even through /proc magic links.
pub(super) fn open_or_create(root: &Path, target: &Path, is_dir: bool, owner: u32) -> Result<OwnedFd> {
    create(&open_root(root)?, target, is_dir, owner, MAX_SYMLINKS)
}

/// Like `open_or_create`, but only for an existing path.
pub(super) fn find(root: &Path, target: &Path) -> Result<OwnedFd> {
    resolve(&open_root(root)?, target)
}

fn open_root(root: &Path) -> Result<OwnedFd> {
    open(root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

/// Like `open_or_create`, under this process's root.
pub(super) fn in_container(target: &Path, is_dir: bool, owner: u32) -> Result<OwnedFd> {
    open_or_create(Path::new("/"), target, is_dir, owner)
}

fn create(root: &OwnedFd, target: &Path, is_dir: bool, owner: u32, links: u32) -> Result<OwnedFd> {
    match resolve(root, target) {
        Err(Errno::NOENT) => {}
        other => return other,
    }
    let (Some(parent), Some(name)) = (target.parent(), target.file_name()) else { return Err(Errno::NOENT) };
    let parent_fd = create(root, parent, true, owner, links)?;
    let create_entry = || {
        if is_dir {
            return mkdirat(&parent_fd, name, Mode::from_raw_mode(0o755));
        }
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        openat(&parent_fd, name, flags, Mode::from_raw_mode(0o644)).map(drop)
    };
    // Host root is unmapped on an idmapped mount and cannot own files there.
    let created = if owner == 0 { create_entry() } else { security::with_fs_ids(owner, create_entry)? };
    match created {
        Ok(()) => resolve(root, target),
        // A dangling symlink: create its target.
        Err(Errno::EXIST) if links > 0 => {
            let link = readlinkat(&parent_fd, name, Vec::new())?;
            let next = parent.join(<std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(link.as_bytes()));
            create(root, &next, is_dir, owner, links - 1)
        }
        Err(Errno::EXIST) => Err(Errno::LOOP),
        Err(error) => Err(error),
    }
}

fn resolve(root: &OwnedFd, path: &Path) -> Result<OwnedFd> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    loop {
        match openat2(root, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve) {
            // A concurrent rename anywhere on the host kept the kernel from verifying the path; retry.
            Err(Errno::AGAIN) => {}
            other => return other,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn symlinks_cannot_move_mount_points_outside_the_root() {
        let outer = std::env::temp_dir().join(format!("corten-shim-place-{}", std::process::id()));
        let root = outer.join("root");
        fs::create_dir_all(root.join("etc")).expect("created");
        fs::create_dir_all(root.join("srv/data")).expect("created");
        symlink("../run/resolv.conf", root.join("etc/resolv.conf")).expect("linked");
        symlink("../../../../escaped", root.join("etc/up")).expect("linked");
        symlink("/escaped", root.join("away")).expect("linked");
        symlink("/srv/data", root.join("data")).expect("linked");
        symlink("round", root.join("round")).expect("linked");
        symlink("/proc/self/root", root.join("magic")).expect("linked");
        let create_at = |path: &str, is_dir| {
            let _ = open_or_create(&root, Path::new(path), is_dir, 0).map_err(|error| panic!("{path}: {error}"));
        };
        create_at("/etc/resolv.conf", false);
        create_at("/etc/up/deep", true);
        create_at("/away", true);
        create_at("/away/more", false);
        create_at("/data/more", true);
        create_at("/../../../above", true);
        assert!(root.join("run/resolv.conf").is_file());
        assert!(root.join("escaped/deep").is_dir());
        assert!(root.join("escaped/more").is_file());
        assert!(root.join("srv/data/more").is_dir());
        assert!(root.join("above").is_dir());
        assert!(open_or_create(&root, Path::new("/round"), true, 0).is_err());
        // /proc is not a procfs here, so the link dangles and its target is created inside the root.
        create_at("/magic/tmp", true);
        assert!(root.join("proc/self/root/tmp").is_dir());
        let mut left: Vec<_> = fs::read_dir(&outer).expect("read").flatten().map(|entry| entry.file_name()).collect();
        left.retain(|name| name != "root");
        fs::remove_dir_all(&outer).expect("removed");
        assert!(left.is_empty(), "created outside the root: {left:?}");
    }
}
