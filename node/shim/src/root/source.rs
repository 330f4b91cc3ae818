//! Mount sources of a pod's container: a host path, an image volume or a new tmpfs. Each becomes a detached mount.

use std::fs::{self, File};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use corten_shim::{Mount, Propagation, ResolvedImage, Tmpfs, mount_overlay, mountinfo};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, OpenTreeFlags, UnmountFlags, fsconfig_create,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, open_tree, unmount,
};

use super::{Result, clone_file_mount, clone_tree, errno_context, io_context, layers};
use crate::sys;
use crate::user_namespace::UserNamespace;

/// Returns a detached clone of a host path, or `None` for other sources. Must be called before this mount namespace is
/// made private, so that the clone can keep its propagation.
pub(super) fn clone_host_path(spec: &Mount, users: Option<&UserNamespace>, recursive: bool) -> Result<Option<OwnedFd>> {
    let path = &spec.source;
    if path.as_os_str().is_empty() || spec.image.is_some() {
        return Ok(None);
    }
    let propagation = match spec.propagation {
        Propagation::None => libc::MS_PRIVATE,
        Propagation::HostToContainer => {
            require_mount(path, "a shared or slave mount", |mount| mount.is_shared || mount.is_slave)?;
            libc::MS_SLAVE
        }
        Propagation::Bidirectional => {
            require_mount(path, "a shared mount", |mount| mount.is_shared)?;
            libc::MS_SHARED
        }
    };
    let alone = || open_tree(CWD, path, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC);
    let detached = if recursive { clone_tree(path) } else { alone() };
    let detached = detached.map_err(errno_context(format!("cannot mount {}", path.display())))?;
    sys::set_propagation(detached.as_fd(), propagation)
        .map_err(io_context(format!("cannot set the mount propagation of {}", path.display())))?;
    if let Some(users) = users {
        users.idmap_mount(detached.as_fd(), path)?;
    }
    apply_read_only(&detached, spec)?;
    Ok(Some(detached))
}

/// Returns a detached clone of another container's `/dev/shm`. A mount can be cloned only from inside its namespace.
pub(super) fn shared_memory_of(pid: i32) -> Result<OwnedFd> {
    let clone = || {
        let (own, other) = (File::open("/proc/self/ns/mnt")?, File::open(format!("/proc/{pid}/ns/mnt"))?);
        sys::setns(other.as_fd(), libc::CLONE_NEWNS)?;
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = openat2(CWD, "/dev/shm", flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)?;
        let detached = clone_file_mount(&directory)?;
        sys::setns(own.as_fd(), libc::CLONE_NEWNS)?;
        Ok(detached)
    };
    clone().map_err(io_context("cannot share /dev/shm of the other container"))
}

/// Fails unless the mount that contains `path` is of the required kind, which `what` names.
fn require_mount(path: &Path, what: &str, is_required: fn(&mountinfo::Mount) -> bool) -> Result<()> {
    let failed = |what: &str| io_context(format!("cannot read {what}"));
    let file = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
        .map_err(errno_context(format!("cannot mount {}", path.display())))?;
    let fdinfo = format!("/proc/self/fdinfo/{}", file.as_raw_fd());
    let fdinfo = fs::read_to_string(&fdinfo).map_err(failed(&fdinfo))?;
    let id = fdinfo.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    let mounts = mountinfo::read().map_err(failed("the mounts"))?;
    let mounted_on = match mounts.iter().find(|mount| Some(mount.id) == id) {
        Some(mount) if is_required(mount) => return Ok(()),
        Some(mount) => &mount.target,
        None => Path::new("a mount that is not visible in this namespace"),
    };
    Err(format!("path {path:?} is mounted on {mounted_on:?} but it is not {what}"))
}

/// Creates an image volume or tmpfs mount. `dir` is a temporary mount point for the image.
pub(super) fn create(spec: &Mount, dir: &Path, users: Option<&UserNamespace>) -> Result<OwnedFd> {
    if let Some(files) = &spec.image {
        return image(files, dir, users).map_err(|why| format!("ImageVolumeMountFailed: {why}"));
    }
    let detached = tmpfs().map_err(errno_context("cannot mount a tmpfs"))?;
    apply_read_only(&detached, spec)?;
    Ok(detached)
}

fn apply_read_only(mount: &OwnedFd, spec: &Mount) -> Result<()> {
    if spec.read_only {
        sys::read_only(mount.as_fd(), spec.recursive)
            .map_err(io_context(format!("cannot make {} read-only", spec.target.display())))?;
    }
    Ok(())
}

/// Returns a read-only mount of an image or of a subpath in it.
fn image(files: &ResolvedImage, dir: &Path, users: Option<&UserNamespace>) -> Result<OwnedFd> {
    let all = layers::open(&files.layers, dir, users)?;
    match &all[..] {
        [] => {
            let empty = tmpfs().map_err(errno_context("cannot mount a tmpfs"))?;
            find(&empty, &files.path)?;
            return restricted(empty);
        }
        [layer] => return part(layer, &files.path),
        _ => {}
    }
    // An overlay without an upper directory needs at least two layers.
    mount_overlay(dir, &all, "", MountFlags::RDONLY)
        .map_err(io_context(format!("cannot mount the image's {} layers", all.len())))?;
    let image_root = rustix::fs::open(dir, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    let part = image_root
        .map_err(errno_context("cannot open the image"))
        .and_then(|image_root| part(&image_root, &files.path));
    unmount(dir, UnmountFlags::DETACH).map_err(errno_context("cannot unmount the image"))?;
    part
}

fn part(image_root: &OwnedFd, path: &Path) -> Result<OwnedFd> {
    restricted(clone_file_mount(&find(image_root, path)?).map_err(errno_context("cannot mount the image path"))?)
}

/// Opens a path in an image. Symlinks cannot leave the image.
fn find(image_root: &OwnedFd, path: &Path) -> Result<OwnedFd> {
    let name = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    openat2(image_root, name, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve)
        .map_err(errno_context(format!("cannot find {} in the image", name.display())))
}

fn restricted(mount: OwnedFd) -> Result<OwnedFd> {
    sys::restrict_mount(mount.as_fd()).map_err(io_context("cannot make the image read-only"))?;
    Ok(mount)
}

/// Creates a tmpfs mount with options.
pub(super) fn tmpfs_with_options(spec: &Tmpfs) -> Result<OwnedFd> {
    let what =
        format!("cannot mount a tmpfs with the options {:?} on {}", spec.options.join(","), spec.target.display());
    new_tmpfs(&spec.options).map_err(errno_context(what))
}

fn tmpfs() -> rustix::io::Result<OwnedFd> {
    new_tmpfs(&[])
}

fn new_tmpfs(options: &[String]) -> rustix::io::Result<OwnedFd> {
    // The options that set and clear each attribute.
    const ATTRIBUTES: [(&str, &str, MountAttrFlags); 5] = [
        ("ro", "rw", MountAttrFlags::MOUNT_ATTR_RDONLY),
        ("nosuid", "suid", MountAttrFlags::MOUNT_ATTR_NOSUID),
        ("nodev", "dev", MountAttrFlags::MOUNT_ATTR_NODEV),
        ("noexec", "exec", MountAttrFlags::MOUNT_ATTR_NOEXEC),
        ("noatime", "relatime", MountAttrFlags::MOUNT_ATTR_NOATIME),
    ];
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(context.as_fd(), "mode", "1777")?;
    if !options.iter().any(|option| option.starts_with("source=")) {
        fsconfig_set_string(context.as_fd(), "source", "tmpfs")?;
    }
    let mut attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
    for option in options {
        match (ATTRIBUTES.iter().find(|(on, off, _)| option == on || option == off), option.split_once('=')) {
            (Some((on, _, attribute)), _) => attributes.set(*attribute, option == on),
            (None, Some((key, value))) => fsconfig_set_string(context.as_fd(), key, value)?,
            (None, None) => fsconfig_set_flag(context.as_fd(), option.as_str())?,
        }
    }
    fsconfig_create(context.as_fd())?;
    fsmount(context.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}
