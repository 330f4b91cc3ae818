//! Image layers as overlayfs lower directories.

use std::fs;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags};
use rustix::mount::{OpenTreeFlags, open_tree};

use super::{Result, move_to, said, said_io};
use crate::users::Users;

/// Opens the layers, idmapped if the pod has a user namespace. `dir` is the container's directory.
pub(super) fn open(layers: &[PathBuf], dir: &Path, users: Option<&Users>) -> Result<Vec<OwnedFd>> {
    layers.iter().map(|layer| users.map_or_else(|| folder(layer), |users| mapped(layer, dir, users))).collect()
}

/// Opens a directory with `O_PATH`.
pub(super) fn folder(path: &Path) -> Result<OwnedFd> {
    rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
        .map_err(said(format!("cannot open {}", path.display())))
}

/// Returns an idmapped mount of a layer. Overlayfs needs attached mounts; they can share one mount point, because each
/// is referred to by descriptor.
fn mapped(layer: &Path, dir: &Path, users: &Users) -> Result<OwnedFd> {
    let place = dir.join("mapped");
    fs::create_dir_all(&place).map_err(said_io(format!("cannot create {}", place.display())))?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let copy = open_tree(CWD, layer, flags).map_err(said(format!("cannot mount {}", layer.display())))?;
    users.map(copy.as_fd(), layer)?;
    move_to(&copy, &folder(&place)?).map_err(said(format!("cannot mount on {}", place.display())))?;
    Ok(copy)
}

/// Returns the `lowerdir` option. Naming layers by descriptor keeps it within one page and avoids special characters in
/// paths.
pub(super) fn option(layers: &[OwnedFd]) -> String {
    format!("lowerdir={}", layers.iter().map(name).collect::<Vec<_>>().join(":"))
}

/// Returns the descriptor's short `/proc/self/fd` path.
pub(super) fn name(file: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}
