//! Resolves and creates mount points inside a container's root.

use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{Mode, OFlags, ResolveFlags, mkdirat, open, openat, openat2, readlinkat};
use rustix::io::{Errno, Result};

use crate::security;

/// The kernel's limit on symlinks followed in one path.
const MOST_LINKS: u32 = 40;

/// Opens `target` under `root`, following symlinks and creating missing components owned by `owner`. Resolution never
/// leaves the root, not even through /proc magic links.
pub(super) fn open_place(root: &Path, target: &Path, is_folder: bool, owner: u32) -> Result<OwnedFd> {
    make(&open_root(root)?, target, is_folder, owner, MOST_LINKS)
}

/// Like `open_or_create`, but only for an existing path.
pub(super) fn find(root: &Path, target: &Path) -> Result<OwnedFd> {
    resolve(&open_root(root)?, target)
}

fn open_root(root: &Path) -> Result<OwnedFd> {
    open(root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

/// Like `open_or_create`, under this process's root.
pub(super) fn in_container(target: &Path, is_folder: bool, owner: u32) -> Result<OwnedFd> {
    open_place(Path::new("/"), target, is_folder, owner)
}

fn make(root: &OwnedFd, target: &Path, is_folder: bool, owner: u32, links: u32) -> Result<OwnedFd> {
    match resolve(root, target) {
        Err(Errno::NOENT) => {}
        other => return other,
    }
    let (Some(parent), Some(name)) = (target.parent(), target.file_name()) else { return Err(Errno::NOENT) };
    let above = make(root, parent, true, owner, links)?;
    let make_it = || {
        if is_folder {
            return mkdirat(&above, name, Mode::from_raw_mode(0o755));
        }
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        openat(&above, name, flags, Mode::from_raw_mode(0o644)).map(drop)
    };
    // Host root is unmapped on an idmapped mount and cannot own files there.
    let made = if owner == 0 { make_it() } else { security::with_files_of(owner, make_it)? };
    match made {
        Ok(()) => resolve(root, target),
        // A dangling symlink: create its target.
        Err(Errno::EXIST) if links > 0 => {
            let link = readlinkat(&above, name, Vec::new())?;
            let next = parent.join(<std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(link.as_bytes()));
            make(root, &next, is_folder, owner, links - 1)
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
    fn places_are_made_inside_whatever_links_say() {
        let outer = std::env::temp_dir().join(format!("corten-shim-place-{}", std::process::id()));
        let root = outer.join("root");
        fs::create_dir_all(root.join("etc")).expect("made");
        fs::create_dir_all(root.join("srv/data")).expect("made");
        symlink("../run/resolv.conf", root.join("etc/resolv.conf")).expect("linked");
        symlink("../../../../escaped", root.join("etc/up")).expect("linked");
        symlink("/escaped", root.join("away")).expect("linked");
        symlink("/srv/data", root.join("data")).expect("linked");
        symlink("round", root.join("round")).expect("linked");
        symlink("/proc/self/root", root.join("magic")).expect("linked");
        let there = |path: &str, is_folder| {
            let _ = open_place(&root, Path::new(path), is_folder, 0).map_err(|error| panic!("{path}: {error}"));
        };
        there("/etc/resolv.conf", false);
        there("/etc/up/deep", true);
        there("/away", true);
        there("/away/more", false);
        there("/data/more", true);
        there("/../../../above", true);
        assert!(root.join("run/resolv.conf").is_file());
        assert!(root.join("escaped/deep").is_dir());
        assert!(root.join("escaped/more").is_file());
        assert!(root.join("srv/data/more").is_dir());
        assert!(root.join("above").is_dir());
        assert!(open_place(&root, Path::new("/round"), true, 0).is_err());
        // /proc is not a procfs here, so the link dangles and its target is created inside the root.
        there("/magic/tmp", true);
        assert!(root.join("proc/self/root/tmp").is_dir());
        let mut left: Vec<_> = fs::read_dir(&outer).expect("read").flatten().map(|entry| entry.file_name()).collect();
        left.retain(|name| name != "root");
        fs::remove_dir_all(&outer).expect("removed");
        assert!(left.is_empty(), "created outside the root: {left:?}");
    }
}
