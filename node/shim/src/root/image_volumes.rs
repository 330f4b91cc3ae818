//! The `VOLUME`s of an image. As with containerd, each is a directory on the host's file system that starts as a copy
//! of the image's files, is writable under a read-only root, and is removed with the container.

use std::collections::BTreeSet;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::{fs, io};

use corten_shim::bundle::MountAttrs;
use corten_shim::{Container, Mount, normalize};
use rustix::io::Errno;

use super::{Result, clone_tree, copy, io_context, layers, mount_point};
use crate::sys;

/// Creates the volumes and returns their detached mounts with their targets. The image is mounted on the container's
/// directory; `storage` is that directory underneath. `owner` is the host's id of the container's root.
pub(super) fn create(container: &Container, storage: &OwnedFd, owner: u32) -> Result<Vec<(OwnedFd, PathBuf)>> {
    let targets: BTreeSet<PathBuf> = container.image_volumes.iter().map(normalize).collect();
    let is_needed =
        |target: &PathBuf| target.parent().is_some() && !container.mounts.iter().any(|mount| replaces(mount, target));
    let mut volumes = Vec::new();
    for (index, target) in targets.into_iter().filter(is_needed).enumerate() {
        let directory = Path::new(&layers::fd_path(storage)).join(format!("volume-{index}"));
        let failed = io_context(format!("cannot create the image's volume {}", target.display()));
        volumes.push((populate(container, &target, &directory, owner).map_err(failed)?, target));
    }
    Ok(volumes)
}

fn populate(container: &Container, target: &Path, directory: &Path, owner: u32) -> io::Result<OwnedFd> {
    fs::create_dir(directory)?;
    match mount_point::find(&container.dir, target) {
        Ok(source) => copy::directory(&source, directory).and_then(|()| copy::attributes(&source, directory))?,
        Err(Errno::NOENT) => std::os::unix::fs::chown(directory, Some(owner), Some(owner))?,
        Err(error) => return Err(error.into()),
    }
    let mount = clone_tree(directory)?;
    // The image's files behave as in the root file system, whatever options the data directory is mounted with.
    let set = if container.no_devices { libc::MOUNT_ATTR_NODEV } else { 0 };
    sys::set_mount_attrs(mount.as_fd(), &MountAttrs { set, ..MountAttrs::default() })?;
    // Refused where the options are locked, as in an unprivileged system container.
    let _ = sys::set_mount_attrs(
        mount.as_fd(),
        &MountAttrs { clear: libc::MOUNT_ATTR_NOEXEC | libc::MOUNT_ATTR_NOSUID, ..MountAttrs::default() },
    );
    Ok(mount)
}

/// Returns whether a pod mount replaces the volume: it has the same target, or holds files that the volume would hide.
fn replaces(mount: &Mount, target: &Path) -> bool {
    let Ok(rest) = target.strip_prefix(normalize(&mount.target)) else { return false };
    let has_files =
        |directory| fs::read_dir(layers::fd_path(&directory)).is_ok_and(|mut entries| entries.next().is_some());
    rest.as_os_str().is_empty() || mount_point::find(&mount.source, rest).is_ok_and(has_files)
}
