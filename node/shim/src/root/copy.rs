//! Copies a directory of the root into the file system that will be mounted over it.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, XattrFlags, getxattr, listxattr, listxattr_query,
    lsetxattr, mknodat, openat, readlinkat, utimensat,
};
use rustix::io::Errno;

use super::layers;

/// Copies a directory's contents with owners, modes, times, extended attributes and hard links. No symbolic link is
/// followed.
pub(super) fn directory(from: &OwnedFd, to: &Path) -> io::Result<()> {
    contents(from, to, &mut BTreeMap::new())
}

/// `copies` has the first copy of each file with several links, by device and inode.
fn contents(from: &OwnedFd, to: &Path, copies: &mut BTreeMap<(u64, u64), PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(layers::fd_path(from))? {
        let name = entry?.file_name();
        let target = to.join(&name);
        let source = openat(from, &name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        let metadata = metadata(&source)?;
        if metadata.is_file() && metadata.nlink() > 1 {
            let first = copies.entry((metadata.dev(), metadata.ino())).or_insert_with(|| target.clone());
            if *first != target {
                fs::hard_link(first, &target)?;
                continue;
            }
        }
        match FileType::from_raw_mode(metadata.mode()) {
            FileType::Directory => {
                fs::create_dir(&target)?;
                contents(&source, &target, copies)?;
            }
            FileType::RegularFile => {
                io::copy(&mut File::open(layers::fd_path(&source))?, &mut File::create(&target)?)?;
            }
            FileType::Symlink => symlink(OsStr::from_bytes(readlinkat(&source, "", Vec::new())?.as_bytes()), &target)?,
            kind => mknodat(CWD, &target, kind, Mode::empty(), metadata.rdev())?,
        }
        attributes(&source, &target)?;
    }
    Ok(())
}

/// Copies the owner, mode, extended attributes and times of one file.
pub(super) fn attributes(from: &OwnedFd, to: &Path) -> io::Result<()> {
    let metadata = metadata(from)?;
    // First, because it clears set-id bits and file capabilities.
    lchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    if !metadata.is_symlink() {
        fs::set_permissions(to, metadata.permissions())?;
        extended_attributes(&layers::fd_path(from), to)?;
    }
    let times = Timestamps {
        last_access: Timespec { tv_sec: metadata.atime(), tv_nsec: metadata.atime_nsec() },
        last_modification: Timespec { tv_sec: metadata.mtime(), tv_nsec: metadata.mtime_nsec() },
    };
    Ok(utimensat(CWD, to, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

fn extended_attributes(from: &str, to: &Path) -> io::Result<()> {
    /// The kernel's limit for a list of names and for a value.
    const MAX_SIZE: usize = 64 << 10;
    if matches!(listxattr_query(from), Ok(0) | Err(Errno::NOTSUP)) {
        return Ok(());
    }
    let (mut names, mut value) = (vec![0_u8; MAX_SIZE], vec![0_u8; MAX_SIZE]);
    let length = listxattr(from, &mut names[..])?;
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty() && *name != b"security.selinux")
    {
        let length = getxattr(from, name, &mut value[..])?;
        match lsetxattr(to, name, &value[..length], XattrFlags::empty()) {
            Ok(()) | Err(Errno::NOTSUP) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn metadata(file: &OwnedFd) -> io::Result<Metadata> {
    File::from(file.try_clone()?).metadata()
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn symlinks_are_copied_without_being_followed() {
        let outer = std::env::temp_dir().join(format!("corten-shim-copy-{}", std::process::id()));
        let (from, to) = (outer.join("from"), outer.join("to"));
        fs::create_dir_all(from.join("deep")).expect("created");
        fs::create_dir_all(&to).expect("created");
        fs::write(from.join("deep/file"), "text").expect("written");
        fs::set_permissions(from.join("deep/file"), Permissions::from_mode(0o640)).expect("changed");
        symlink("/etc/hostname", from.join("away")).expect("linked");
        let copied = directory(&layers::open_dir(&from).expect("opened"), &to);
        let file = fs::read_to_string(to.join("deep/file"));
        let mode = fs::metadata(to.join("deep/file")).map(|meta| meta.permissions().mode() & 0o7777);
        let link = fs::read_link(to.join("away"));
        fs::remove_dir_all(&outer).expect("removed");
        copied.expect("copied");
        assert_eq!((file.expect("a file").as_str(), mode.expect("a mode")), ("text", 0o640));
        assert_eq!(link.expect("a link"), Path::new("/etc/hostname"));
    }
}
