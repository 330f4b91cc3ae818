//! Fills an empty volume with the image's files at its mount path, as Docker does.
//!
//! The files are copied to a directory in the volume, and moved up once they are all on disk. An interrupted fill is
//! thus repeated or completed by the next start.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use corten_shim::bundle::MountAttrs;
use corten_shim::{Container, Mount};
use rustix::fs::{FileType, OFlags, RenameFlags, renameat_with};

use super::{Result, clone_tree, copy, io_context, layers, mount_point};
use crate::sys;

const INCOMPLETE: &str = ".corten-copying";
const COMPLETE: &str = ".corten-copied";

/// Fills the volumes that the container's options name. The image is mounted on the container's directory.
pub(super) fn volumes(container: &Container) -> Result<()> {
    let is_named = |mount: &&Mount| container.options.fill.contains(&mount.target) && mount.source.is_dir();
    for mount in container.mounts.iter().filter(is_named) {
        let Ok(files) = mount_point::find(&container.dir, &mount.target) else { continue };
        if rustix::fs::fstat(&files).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_dir()) {
            let failed = io_context(format!("cannot copy {} from the image to its volume", mount.target.display()));
            fill(&files, &mount.source).map_err(failed)?;
        }
    }
    Ok(())
}

fn fill(files: &OwnedFd, volume: &Path) -> io::Result<()> {
    if !needs_fill(volume)? {
        return Ok(());
    }
    // Another container may change the volume meanwhile, and must not lead this process out of it.
    let mount = clone_tree(volume)?;
    let set = libc::MOUNT_ATTR_NOSYMFOLLOW | libc::MOUNT_ATTR_NODEV;
    sys::set_mount_attrs(mount.as_fd(), &MountAttrs { set, recursive: true, ..MountAttrs::default() })?;
    let root = PathBuf::from(layers::fd_path(&mount)).join(".");
    let lock = File::from(rustix::fs::open(&root, OFlags::DIRECTORY | OFlags::CLOEXEC, 0.into())?);
    lock.lock()?;
    if !needs_fill(&root)? {
        return Ok(());
    }
    let incomplete = root.join(INCOMPLETE);
    let complete = root.join(COMPLETE);
    if !complete.exists() {
        let _ = fs::remove_dir_all(&incomplete); // `create_dir` reports one that stays
        fs::create_dir(&incomplete)?;
        copy::directory(files, &incomplete)?;
        if fs::read_dir(&incomplete)?.next().is_some() {
            rustix::fs::syncfs(&lock)?;
        }
        fs::rename(&incomplete, &complete)?;
    }
    for entry in fs::read_dir(&complete)? {
        let entry = entry?;
        match renameat_with(&lock, entry.path(), &lock, entry.file_name(), RenameFlags::NOREPLACE) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    fs::remove_dir_all(&complete)?;
    copy::attributes(files, &root)
}

/// Whether a volume is empty, or its fill was interrupted.
fn needs_fill(volume: &Path) -> io::Result<bool> {
    if volume.join(COMPLETE).symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
        return Ok(true);
    }
    for entry in fs::read_dir(volume)? {
        if ![INCOMPLETE, "lost+found"].contains(&&*entry?.file_name().to_string_lossy()) {
            return Ok(false);
        }
    }
    Ok(true)
}
