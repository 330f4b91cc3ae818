//! A container's root file system: an overlay of its layers, the kernel file systems and its mounts.
//!
//! Everything is mounted in the container's mount namespace, so it disappears with the container. The old root is
//! detached before any path is resolved in the image, so no symlink can reach the host, not even through `/..`. Parts
//! of /proc and /sys are masked while only kernel files can be under those paths.

mod bundle;
mod copy;
mod devices;
mod fill;
mod image_volumes;
mod kernel;
mod layers;
mod mount_point;
mod source;

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use corten_shim::{Container, Mount, SharedMemory, WritableLayer, mount_overlay, normalize};
use corten_spec::Hint;
use rustix::fs::{CWD, Mode, OFlags};
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount_change, move_mount,
    open_tree, unmount,
};

use crate::sys;
use crate::user_namespace::UserNamespace;

pub(crate) use bundle::{enter as enter_bundle, mount as mount_bundle, mount_console};

type Result<T, E = String> = std::result::Result<T, E>;

fn errno_context(what: impl std::fmt::Display) -> impl FnOnce(rustix::io::Errno) -> String {
    move |error| format!("{what}: {}", io::Error::from(error))
}

fn io_context(what: impl std::fmt::Display) -> impl FnOnce(io::Error) -> String {
    move |error| format!("{what}: {error}")
}

/// Builds the root file system and pivots into it. Runs in the container's new mount namespace, as host root.
///
/// `hooks` is called when all mounts exist, with the host's root as `/` and the container's at its directory.
pub(crate) fn enter(
    container: &Container,
    users: Option<&UserNamespace>,
    hooks: Option<&dyn Fn() -> Result<()>>,
) -> Result<()> {
    let options = &container.options;
    let clone =
        |spec: &Mount| source::clone_host_path(spec, users, !options.non_recursive_mounts.contains(&spec.target));
    let found = container.mounts.iter().map(clone).collect::<Result<Vec<_>>>()?;
    let bound = options.file_systems.iter().map(|spec| bundle::clone_bind_source(spec, users));
    let bound = bound.collect::<Result<Vec<_>>>()?;
    let shared_memory = match options.shared_memory {
        SharedMemory::Of(pid) => Some((source::shared_memory_of(pid)?, PathBuf::from("/dev/shm"))),
        SharedMemory::Private | SharedMemory::None => None,
    };
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)
        .map_err(errno_context("cannot make mounts private"))?;
    // Mount over the container's directory, in this namespace only. That saves a mkdir, which costs more than a mount.
    let root = &container.dir;
    fs::create_dir_all(root).map_err(io_context(format!("cannot create {}", root.display())))?;
    let new = |spec| source::create(spec, root, users);
    let sources = found.into_iter().zip(&container.mounts).map(|(found, spec)| found.map_or_else(|| new(spec), Ok));
    let sources = sources.collect::<Result<Vec<_>>>()?;
    let hierarchies = kernel::cgroup_hierarchies();
    let file_systems = bound.into_iter().zip(&options.file_systems).map(|(bound, spec)| {
        Ok((bundle::detached_mount(bound, spec, root, root, &hierarchies, users)?, spec.target.clone()))
    });
    let file_systems = file_systems.collect::<Result<Vec<_>>>()?;
    let host = hooks.map(|hooks| HostRoot::keep(root).map(|host| (host, hooks))).transpose()?;
    let storage = layers::open_dir(root)?;
    overlay(container, root, users)?;
    fill::volumes(container)?;
    // Host ID of container root, which owns everything created here.
    let owner = users.map_or(0, |users| users.host_id(0));
    let devices = if container.privileged { devices::host_devices() } else { devices::defaults() };
    let mut mounts = image_volumes::create(container, &storage, owner)?;
    drop(storage);
    mounts.extend(shared_memory);
    mounts.extend(sources.into_iter().zip(container.mounts.iter().map(|spec| spec.target.clone())));
    for tmpfs in &options.tmpfs {
        mounts.push((source::tmpfs_with_options(tmpfs)?, tmpfs.target.clone()));
    }
    mounts.extend(file_systems);
    if !container.image_volumes.is_empty() || !options.tmpfs.is_empty() || !options.file_systems.is_empty() {
        // Parents first, so that no mount hides another.
        mounts.sort_by_key(|(_, target)| normalize(target).components().count());
    }
    change_root(root)?;
    kernel::mount_all(container, &devices, &hierarchies, owner)?;
    if !container.privileged && !container.unmasked {
        kernel::confine(options)?;
    }
    // Before mounting the volumes, so that no device node is left in one.
    container.devices.iter().try_for_each(|device| devices::create_allocated(device, owner))?;
    for (source, target) in &mounts {
        attach(source, Path::new("/"), target, owner)?;
    }
    if let Some((host, hooks)) = host {
        host.visit(hooks)?;
    }
    if !container.read_only_root {
        return Ok(());
    }
    // A missing working directory cannot be created later. A failure is reported when the process enters it.
    let _ = mount_point::in_container(&container.cwd, true, owner);
    make_root_read_only()
}

/// A detached copy of the host's mounts, which no path in the container can reach.
struct HostRoot {
    tree: OwnedFd,
    /// The container's directory without symlinks, which would be resolved in the image.
    dir: PathBuf,
}

impl HostRoot {
    fn keep(dir: &Path) -> Result<Self> {
        let tree = clone_tree(Path::new("/")).map_err(errno_context("cannot keep the host's root for the hooks"))?;
        Ok(Self { tree, dir: dir.canonicalize().map_err(io_context(format!("cannot resolve {}", dir.display())))? })
    }

    /// Calls `work` in the host's root, and then returns to the container's and detaches the host's.
    fn visit(self, work: &dyn Fn() -> Result<()>) -> Result<()> {
        move_to(&self.tree, &open_root()?)
            .and_then(|()| rustix::process::fchdir(&self.tree))
            .and_then(|()| rustix::process::pivot_root(".", self.dir.strip_prefix("/").unwrap_or(&self.dir)))
            .map_err(errno_context("cannot return to the host's root for the hooks"))?;
        drop(self.tree);
        work()?;
        change_root(&self.dir)
    }
}

/// Pivots to the mount at `root` and detaches the old root.
fn change_root(root: &Path) -> Result<()> {
    std::env::set_current_dir(root).map_err(io_context("cannot enter the root"))?;
    // The old root is stacked on the new one: "." and "/.." refer to it until it is unmounted.
    rustix::process::pivot_root(".", ".").map_err(errno_context("cannot change the root"))?;
    unmount(".", UnmountFlags::DETACH).map_err(errno_context("cannot unmount the old root"))?;
    std::env::set_current_dir("/").map_err(io_context("cannot enter the new root"))
}

/// Opens the current root with `O_PATH`, for changing its mount attributes.
fn open_root() -> Result<OwnedFd> {
    rustix::fs::open("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).map_err(errno_context("cannot open the root"))
}

fn make_root_read_only() -> Result<()> {
    sys::read_only(open_root()?.as_fd(), false).map_err(io_context("cannot make the root read-only"))
}

fn overlay(container: &Container, root: &Path, users: Option<&UserNamespace>) -> Result<()> {
    let temporary = WritableLayer { dir: container.dir.clone(), durable: false };
    let layer = container.options.writable_layer.as_ref().unwrap_or(&temporary);
    let (upper, work) = layer.prepare().map_err(io_context(format!("cannot create {}", layer.dir.display())))?;
    if let Some(owner) = users.map(|users| users.host_id(0)) {
        std::os::unix::fs::chown(&upper, Some(owner), Some(owner))
            .map_err(io_context("cannot change the owner of the root"))?;
    }
    let lower = layers::open(&container.layers, root, users)?;
    let (upper, work) = (layers::open_dir(&upper)?, layers::open_dir(&work)?);
    let mut options = format!(",upperdir={},workdir={}", layers::fd_path(&upper), layers::fd_path(&work));
    if container.options.writable_layer.is_some() {
        options = format!("{options},{}", WritableLayer::PLAIN_DIFF_OPTIONS);
    }
    // `volatile` skips all syncs, including the one at unmount.
    let preferred = if layer.durable { options.clone() } else { format!("{options},volatile") };
    let flags = if container.no_devices { MountFlags::NODEV } else { MountFlags::empty() };
    mount_overlay(root, &lower, &preferred, flags)
        .or_else(|_| mount_overlay(root, &lower, &options, flags))
        .map_err(io_context(format!("cannot mount the image's {} layers", lower.len())))
}

fn clone_tree(path: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    open_tree(CWD, path, flags)
}

/// Returns a detached bind mount of the file that a descriptor refers to.
fn clone_file_mount(file: &OwnedFd) -> rustix::io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_EMPTY_PATH;
    open_tree(file, "", flags)
}

/// Attaches a mount at `target` under `root`. A missing mount point is created as a file or directory to match the
/// source.
fn attach(source: &OwnedFd, root: &Path, target: &Path, owner: u32) -> Result<()> {
    let stat = rustix::fs::fstat(source).map_err(errno_context("cannot stat the mount source"))?;
    let is_dir = rustix::fs::FileType::from_raw_mode(stat.st_mode).is_dir();
    let destination = mount_point::open_or_create(root, target, is_dir, owner)
        .map_err(errno_context(format!("cannot create the mount point {}", target.display())))?;
    move_to(source, &destination).map_err(errno_context(format!("cannot mount on {}", target.display()))).map_err(
        |message| {
            let on_dir =
                rustix::fs::fstat(&destination).map(|stat| rustix::fs::FileType::from_raw_mode(stat.st_mode).is_dir());
            match (is_dir, on_dir) {
                (true, Ok(false)) => Hint::append(&message, &Hint::DirectoryOnFile.with(&[&target.display()])),
                (false, Ok(true)) => Hint::append(&message, &Hint::FileOnDirectory.with(&[&target.display()])),
                _ => message,
            }
        },
    )
}

fn move_to(source: &OwnedFd, destination: &OwnedFd) -> rustix::io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    move_mount(source, "", destination, "", flags)
}
