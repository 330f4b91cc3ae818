//! Removes directory trees that containers have written. `std::fs::remove_dir_all` overflows the stack on a deep one.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{
    AtFlags, CWD, Dir, Mode, OFlags, RenameFlags, ResolveFlags, fstat, openat, openat2, renameat_with, unlinkat,
};
use rustix::io::Errno;
use rustix::path::Arg;

/// Removes a directory of any depth, if it exists. Fails at a mount, so nothing is deleted through one.
pub fn remove_tree(dir: &Path) -> io::Result<()> {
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
                return Err(io::Error::other(format!("{} has a mount", dir.display())));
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
