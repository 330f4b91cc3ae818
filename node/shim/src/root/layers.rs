//! Image layers as overlayfs lower directories.

use std::fs;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags};
use rustix::mount::{OpenTreeFlags, open_tree};

use super::{Result, errno_context, io_context, move_to};
use crate::user_namespace::UserNamespace;

/// Opens the layers, idmapped if the pod has a user namespace. `dir` is the container's directory.
pub(super) fn open(layers: &[PathBuf], dir: &Path, users: Option<&UserNamespace>) -> Result<Vec<OwnedFd>> {
    layers.iter().map(|layer| users.map_or_else(|| open_dir(layer), |users| idmapped(layer, dir, users))).collect()
}

/// Opens a directory with `O_PATH`.
pub(super) fn open_dir(path: &Path) -> Result<OwnedFd> {
    rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
        .map_err(errno_context(format!("cannot open {}", path.display())))
}

/// Returns an idmapped mount of a layer. Overlayfs needs attached mounts; they can share one mount point, because each
/// is referred to by descriptor.
fn idmapped(layer: &Path, dir: &Path, users: &UserNamespace) -> Result<OwnedFd> {
    let staging = dir.join("mapped");
    fs::create_dir_all(&staging).map_err(io_context(format!("cannot create {}", staging.display())))?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let copy = open_tree(CWD, layer, flags).map_err(errno_context(format!("cannot mount {}", layer.display())))?;
    users.idmap_mount(copy.as_fd(), layer)?;
    move_to(&copy, &open_dir(&staging)?).map_err(errno_context(format!("cannot mount on {}", staging.display())))?;
    Ok(copy)
}

/// Returns the descriptor's short `/proc/self/fd` path.
pub(super) fn fd_path(file: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}
