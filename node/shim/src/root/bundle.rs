//! The file system of an OCI bundle: a prepared root directory, and mounts of any type in order.
//!
//! Hooks need to see and extend the mounts while the host's root is still accessible. So all mounts are attached first,
//! and the root is entered in a later step.

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use corten_shim::Container;
use corten_shim::bundle::{FileSystem, Root};
use rustix::fs::{CWD, fstat};
use rustix::mount::{
    MountFlags, MountPropagationFlags, OpenTreeFlags, UnmountFlags, mount as mount_kind, mount_change, mount_move,
    open_tree, unmount,
};

use super::kernel::Hierarchy;
use super::{
    Result, attach, change_root, clone_of, clone_of_file, copy, devices, kernel, layers, move_to, open_root, place,
    protect_root, said, said_io,
};
use crate::sys;
use crate::users::Users;

/// Bind-mounts the root onto itself and attaches all mounts under it. Runs in the container's new mount namespace, as
/// host root. `scratch` is a temporary mount point.
pub(crate) fn mount(root: &Root, scratch: &Path, users: Option<&Users>) -> Result<()> {
    // Clone host mounts before making this namespace private, so that the clones can keep their propagation.
    let whole = clone_of(&root.path).map_err(said(format!("cannot mount the root {}", root.path.display())))?;
    sys::change(whole.as_fd(), &root.ties[0]).map_err(said_io("cannot set the root's mount propagation"))?;
    let found = root.mounts.iter().map(|spec| of_machine(spec, users)).collect::<Result<Vec<_>>>()?;
    let hierarchies = kernel::cgroup_hierarchies();
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)
        .map_err(said("cannot make mounts private"))?;
    move_to(&whole, &layers::folder(&root.path)?).map_err(said("cannot mount the root"))?;
    let owner = users.map_or(0, |users| users.on_machine(0));
    for (found, spec) in found.into_iter().zip(&root.mounts) {
        let made = match found {
            Some(made) => made,
            None => new(spec, &root.path, scratch, &hierarchies, users)?,
        };
        for change in &spec.changes {
            sys::change(made.as_fd(), change)
                .map_err(said_io(format!("cannot set the options of {}", spec.target.display())))?;
        }
        refuse_links(&root.path, spec)?;
        attach(&made, &root.path, &spec.target, owner)?;
    }
    Ok(())
}

/// Returns a detached clone of a bind mount's source, or `None` for other mount types.
fn of_machine(spec: &FileSystem, users: Option<&Users>) -> Result<Option<OwnedFd>> {
    if spec.kind.is_some() {
        return Ok(None);
    }
    let path = &spec.source;
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    if spec.whole {
        flags |= OpenTreeFlags::AT_RECURSIVE;
    }
    let made = open_tree(CWD, path, flags).map_err(said(format!("cannot mount {}", path.display())))?;
    if spec.maps_owners {
        let users = users.ok_or("an idmapped mount requires a user namespace")?;
        users.map(made.as_fd(), path)?;
    }
    Ok(Some(made))
}

/// Creates a new file system as a detached mount.
fn new(
    spec: &FileSystem,
    root: &Path,
    scratch: &Path,
    hierarchies: &[Hierarchy],
    users: Option<&Users>,
) -> Result<OwnedFd> {
    let failed = || format!("cannot mount {}", spec.target.display());
    let kind = spec.kind.as_deref().unwrap_or_default();
    let covered = if kind == "tmpfs" { place::find(root, &spec.target).ok() } else { None };
    if kind == "cgroup" {
        // The specification's `cgroup` type means whichever cgroup version the host uses.
        kernel::cgroups(scratch, hierarchies, MountFlags::NOSUID | MountFlags::NOEXEC | MountFlags::NODEV);
    } else {
        let mode = covered.as_ref().and_then(|covered| Some(fstat(covered).ok()?.st_mode & 0o7777));
        let data = sys::c_string(data(spec, mode, users));
        mount_kind(&spec.source, scratch, kind, MountFlags::empty(), &*data).map_err(said(failed()))?;
    }
    if let Some(covered) = covered.filter(|_| spec.copies) {
        copy::folder(&covered, scratch).map_err(said_io(format!("cannot copy {}", spec.target.display())))?;
    }
    let made = clone_of(scratch).map_err(said(failed()))?;
    unmount(scratch, UnmountFlags::DETACH).map_err(said(failed()))?;
    Ok(made)
}

/// Returns the mount options with owners translated to host IDs, because host root does the mount. By default a tmpfs
/// is owned by container root and has the mode of its mount point.
fn data(spec: &FileSystem, covered: Option<u32>, users: Option<&Users>) -> String {
    let mut options: Vec<String> = covered.map(|mode| format!("mode={mode:o}")).into_iter().collect();
    if let Some(users) = users.filter(|_| spec.kind.as_deref() == Some("tmpfs")) {
        let root = users.on_machine(0);
        options.extend([format!("uid={root}"), format!("gid={root}")]);
    }
    options.extend(spec.data.split(',').filter(|option| !option.is_empty()).map(|option| {
        match (option.split_once('=').map(|(name, id)| (name, id.parse())), users) {
            (Some((name @ ("uid" | "gid"), Ok(id))), Some(users)) => format!("{name}={}", users.on_machine(id)),
            _ => option.to_owned(),
        }
    }));
    options.join(",")
}

/// A symlink in the image would redirect procfs or sysfs and leave their masked paths exposed (CVE-2019-19921).
fn refuse_links(root: &Path, spec: &FileSystem) -> Result<()> {
    let is_kernels = matches!(spec.kind.as_deref(), Some("proc" | "sysfs"));
    let target = root.join(spec.target.strip_prefix("/").unwrap_or(&spec.target));
    if is_kernels && std::fs::symlink_metadata(target).is_ok_and(|meta| !meta.is_dir()) {
        return Err(format!("{} of the root must be an ordinary folder", spec.target.display()));
    }
    Ok(())
}

/// Enters the root, creates its devices and applies the masked and read-only paths.
pub(crate) fn enter(root: &Root, container: &Container, users: Option<&Users>) -> Result<()> {
    if root.covers {
        std::env::set_current_dir(&root.path).map_err(said_io("cannot enter the root"))?;
        mount_move(".", "/").map_err(said("cannot move the new root over the old one"))?;
        rustix::process::chroot(".").map_err(said("cannot change the root"))?;
        std::env::set_current_dir("/").map_err(said_io("cannot enter the new root"))?;
    } else {
        change_root(&root.path)?;
    }
    if root.own_devices {
        let owner = users.map_or(0, |users| users.on_machine(0));
        devices::make(&devices::usual())?;
        // Skip existing paths, which may now be in a bind-mounted host directory.
        let mut missing = container.devices.iter().filter(|device| device.target.symlink_metadata().is_err());
        missing.try_for_each(|device| devices::give(device, owner))?;
        kernel::links()?;
    }
    sys::change(open_root()?.as_fd(), &root.ties[1]).map_err(said_io("cannot set the root's mount propagation"))?;
    if container.read_only_root {
        protect_root()?;
    }
    protect_paths(root)
}

fn protect_paths(root: &Root) -> Result<()> {
    kernel::protect(&root.protected)?;
    kernel::hide(root.hidden.iter().cloned())
}

/// Bind-mounts the init process's terminal on /dev/console.
pub(crate) fn show_terminal(terminal: &OwnedFd) -> Result<()> {
    const CONSOLE: &str = "/dev/console";
    let failed = || format!("cannot mount the terminal on {CONSOLE}");
    let copy = clone_of_file(terminal).map_err(said(failed()))?;
    let place = place::in_container(Path::new(CONSOLE), false, 0).map_err(said(failed()))?;
    move_to(&copy, &place).map_err(said(failed()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tmpfs_looks_like_what_it_covers_unless_it_says() {
        let check = |data: &str, covered| {
            let spec = FileSystem { kind: Some("tmpfs".to_owned()), data: data.to_owned(), ..FileSystem::default() };
            super::data(&spec, covered, None)
        };
        assert_eq!(check("size=64k", Some(0o1777)), "mode=1777,size=64k");
        assert_eq!(check("mode=755,gid=5", Some(0o700)), "mode=700,mode=755,gid=5", "the last one counts");
        assert_eq!(check("", None), "");
    }
}
