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
    Result, attach, change_root, clone_file_mount, clone_tree, copy, devices, errno_context, io_context, kernel,
    layers, make_root_read_only, mount_point, move_to, open_root,
};
use crate::sys;
use crate::user_namespace::UserNamespace;

/// Bind-mounts the root onto itself and attaches all mounts under it. Runs in the container's new mount namespace, as
/// host root. `scratch` is a temporary mount point.
pub(crate) fn mount(root: &Root, scratch: &Path, users: Option<&UserNamespace>) -> Result<()> {
    // Clone host mounts before making this namespace private, so that the clones can keep their propagation.
    let rootfs =
        clone_tree(&root.path).map_err(errno_context(format!("cannot mount the root {}", root.path.display())))?;
    sys::set_mount_attrs(rootfs.as_fd(), &root.ties[0])
        .map_err(io_context("cannot set the root's mount propagation"))?;
    let found = root.mounts.iter().map(|spec| clone_bind_source(spec, users)).collect::<Result<Vec<_>>>()?;
    let hierarchies = kernel::cgroup_hierarchies();
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)
        .map_err(errno_context("cannot make mounts private"))?;
    move_to(&rootfs, &layers::open_dir(&root.path)?).map_err(errno_context("cannot mount the root"))?;
    let owner = users.map_or(0, |users| users.host_id(0));
    for (found, spec) in found.into_iter().zip(&root.mounts) {
        let detached = detached_mount(found, spec, &root.path, scratch, &hierarchies, users)?;
        reject_symlinks(&root.path, spec)?;
        attach(&detached, &root.path, &spec.target, owner)?;
    }
    Ok(())
}

/// Returns a detached mount with its options set: `bound`, from [`clone_bind_source`], or else a new file system.
pub(super) fn detached_mount(
    bound: Option<OwnedFd>,
    spec: &FileSystem,
    root: &Path,
    scratch: &Path,
    hierarchies: &[Hierarchy],
    users: Option<&UserNamespace>,
) -> Result<OwnedFd> {
    let detached = bound.map_or_else(|| create_mount(spec, root, scratch, hierarchies, users), Ok)?;
    for change in &spec.changes {
        sys::set_mount_attrs(detached.as_fd(), change)
            .map_err(io_context(format!("cannot set the options of {}", spec.target.display())))?;
    }
    Ok(detached)
}

/// Returns a detached clone of a bind mount's source, or `None` for other mount types.
pub(super) fn clone_bind_source(spec: &FileSystem, users: Option<&UserNamespace>) -> Result<Option<OwnedFd>> {
    if spec.kind.is_some() {
        return Ok(None);
    }
    let path = &spec.source;
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    if spec.whole {
        flags |= OpenTreeFlags::AT_RECURSIVE;
    }
    let detached = open_tree(CWD, path, flags).map_err(errno_context(format!("cannot mount {}", path.display())))?;
    if spec.maps_owners {
        let users = users.ok_or("an idmapped mount requires a user namespace")?;
        users.idmap_mount(detached.as_fd(), path)?;
    }
    Ok(Some(detached))
}

/// Creates a new file system as a detached mount.
fn create_mount(
    spec: &FileSystem,
    root: &Path,
    scratch: &Path,
    hierarchies: &[Hierarchy],
    users: Option<&UserNamespace>,
) -> Result<OwnedFd> {
    let failed = || format!("cannot mount {}", spec.target.display());
    let kind = spec.kind.as_deref().unwrap_or_default();
    let covered = if kind == "tmpfs" { mount_point::find(root, &spec.target).ok() } else { None };
    if kind == "cgroup" {
        // The specification's `cgroup` type means whichever cgroup version the host uses.
        kernel::mount_cgroups(scratch, hierarchies, MountFlags::NOSUID | MountFlags::NOEXEC | MountFlags::NODEV);
    } else {
        let mode = covered.as_ref().and_then(|covered| Some(fstat(covered).ok()?.st_mode & 0o7777));
        let data = sys::c_string(mount_options(spec, mode, users));
        mount_kind(&spec.source, scratch, kind, MountFlags::empty(), &*data).map_err(errno_context(failed()))?;
    }
    if let Some(covered) = covered.filter(|_| spec.copies) {
        copy::directory(&covered, scratch).map_err(io_context(format!("cannot copy {}", spec.target.display())))?;
    }
    let detached = clone_tree(scratch).map_err(errno_context(failed()))?;
    unmount(scratch, UnmountFlags::DETACH).map_err(errno_context(failed()))?;
    Ok(detached)
}

/// Returns the mount options with owners translated to host IDs, because host root does the mount. By default a tmpfs
/// is owned by container root and has the mode of its mount point.
fn mount_options(spec: &FileSystem, covered: Option<u32>, users: Option<&UserNamespace>) -> String {
    let mut options: Vec<String> = covered.map(|mode| format!("mode={mode:o}")).into_iter().collect();
    if let Some(users) = users.filter(|_| spec.kind.as_deref() == Some("tmpfs")) {
        let root = users.host_id(0);
        options.extend([format!("uid={root}"), format!("gid={root}")]);
    }
    options.extend(spec.data.split(',').filter(|option| !option.is_empty()).map(|option| {
        match (option.split_once('=').map(|(name, id)| (name, id.parse())), users) {
            (Some((name @ ("uid" | "gid"), Ok(id))), Some(users)) => format!("{name}={}", users.host_id(id)),
            _ => option.to_owned(),
        }
    }));
    options.join(",")
}

/// A symlink in the image would redirect procfs or sysfs and leave their masked paths exposed (CVE-2019-19921).
fn reject_symlinks(root: &Path, spec: &FileSystem) -> Result<()> {
    let is_kernel_fs = matches!(spec.kind.as_deref(), Some("proc" | "sysfs"));
    let target = root.join(spec.target.strip_prefix("/").unwrap_or(&spec.target));
    if is_kernel_fs && std::fs::symlink_metadata(target).is_ok_and(|meta| !meta.is_dir()) {
        return Err(format!("{} of the root must be an ordinary directory", spec.target.display()));
    }
    Ok(())
}

/// Enters the root, creates its devices and applies the masked and read-only paths.
pub(crate) fn enter(root: &Root, container: &Container, users: Option<&UserNamespace>) -> Result<()> {
    if root.covers {
        std::env::set_current_dir(&root.path).map_err(io_context("cannot enter the root"))?;
        mount_move(".", "/").map_err(errno_context("cannot move the new root over the old one"))?;
        rustix::process::chroot(".").map_err(errno_context("cannot change the root"))?;
        std::env::set_current_dir("/").map_err(io_context("cannot enter the new root"))?;
    } else {
        change_root(&root.path)?;
    }
    if root.own_devices {
        let owner = users.map_or(0, |users| users.host_id(0));
        devices::create_all(&devices::defaults())?;
        // Skip existing paths, which may now be in a bind-mounted host directory.
        let mut missing = container.devices.iter().filter(|device| device.target.symlink_metadata().is_err());
        missing.try_for_each(|device| devices::create_allocated(device, owner))?;
        kernel::create_dev_symlinks()?;
    }
    sys::set_mount_attrs(open_root()?.as_fd(), &root.ties[1])
        .map_err(io_context("cannot set the root's mount propagation"))?;
    if container.read_only_root {
        make_root_read_only()?;
    }
    protect_paths(root)
}

fn protect_paths(root: &Root) -> Result<()> {
    kernel::make_read_only(&root.protected)?;
    kernel::mask_paths(root.hidden.iter().cloned())
}

/// Bind-mounts the init process's terminal on /dev/console.
pub(crate) fn mount_console(terminal: &OwnedFd) -> Result<()> {
    const CONSOLE: &str = "/dev/console";
    let failed = || format!("cannot mount the terminal on {CONSOLE}");
    let copy = clone_file_mount(terminal).map_err(errno_context(failed()))?;
    let destination = mount_point::in_container(Path::new(CONSOLE), false, 0).map_err(errno_context(failed()))?;
    move_to(&copy, &destination).map_err(errno_context(failed()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tmpfs_defaults_to_the_mode_of_its_mount_point() {
        let check = |data: &str, covered| {
            let spec = FileSystem { kind: Some("tmpfs".to_owned()), data: data.to_owned(), ..FileSystem::default() };
            super::mount_options(&spec, covered, None)
        };
        assert_eq!(check("size=64k", Some(0o1777)), "mode=1777,size=64k");
        assert_eq!(check("mode=755,gid=5", Some(0o700)), "mode=700,mode=755,gid=5", "the last one counts");
        assert_eq!(check("", None), "");
    }
}
