//! Access to the files of an image or container from this process, without running anything in it.
//!
//! Mounts are made in the private mount namespace of a short-lived thread and handed out detached, so the host's mount
//! table never has them and they disappear with their descriptor, also after a crash.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use corten_shim::WritableLayer;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount, mount_change, mount_remount,
    move_mount, open_tree, unmount,
};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

/// A host path to mount in a root file system.
#[derive(Clone, Debug)]
pub struct BindMount {
    /// Path on the host.
    pub source: PathBuf,
    /// Path in the root file system; created if the root is writable.
    pub target: PathBuf,
    /// Read-only.
    pub read_only: bool,
}

/// Mounts image layers, topmost first, and returns the detached mount. It is read-only without `writable`. Device nodes
/// in it cannot be opened. The bind mounts are attached in order. Blocks.
pub fn mount_root(layers: &[PathBuf], writable: Option<&WritableLayer>, binds: &[BindMount]) -> io::Result<OwnedFd> {
    on_private_thread(UnshareFlags::FS | UnshareFlags::NEWNS, || {
        mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)?;
        let sources = binds.iter().map(|bind| clone_tree(&bind.source)).collect::<io::Result<Vec<_>>>()?;
        // The mount hides its mount point only in this namespace, after the layers were opened.
        let mount_point = layers.first().ok_or_else(|| io::Error::other("an overlay needs a layer"))?;
        mount_layers(layers, writable, mount_point)?;
        for (bind, source) in binds.iter().zip(sources) {
            attach(&source, mount_point, bind)?;
        }
        clone_tree(mount_point)
    })
}

/// Returns a detached copy of a running container's mounts, without `/proc`, `/sys` and `/dev`: the links in `/proc` can
/// lead to the host while a command is entering the container. Blocks.
pub fn clone_root_of(pid: i32) -> io::Result<OwnedFd> {
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    on_private_thread(UnshareFlags::FS, || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
        unshare(UnshareFlags::NEWNS)?;
        mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)?;
        for path in ["/proc", "/sys", "/dev"] {
            while unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW).is_ok() {}
        }
        clone_tree(Path::new("/"))
    })
}

/// Runs `work` on a thread whose root directory is `root`, so that no path or symbolic link leads outside. The thread
/// has no `/proc`, and its umask is 0. Blocks.
pub fn in_root<T: Send>(root: BorrowedFd<'_>, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    on_private_thread(UnshareFlags::FS, || {
        rustix::process::fchdir(root)?;
        rustix::process::chroot(".")?;
        rustix::process::umask(Mode::empty());
        work()
    })
}

#[expect(unsafe_code, reason = "rustix marks unshare as unsafe because of CLONE_FILES")]
fn unshare(flags: UnshareFlags) -> io::Result<()> {
    // SAFETY: the descriptor table stays shared.
    Ok(unsafe { rustix::thread::unshare_unsafe(flags.difference(UnshareFlags::FILES)) }?)
}

fn on_private_thread<T: Send>(flags: UnshareFlags, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("rootfs".to_owned()).spawn_scoped(scope, || {
            unshare(flags)?;
            work()
        })?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn mount_layers(layers: &[PathBuf], writable: Option<&WritableLayer>, mount_point: &Path) -> io::Result<()> {
    if let ([layer], None) = (layers, writable) {
        // An overlay without an upper directory needs two layers. The empty one hides the first one's whiteouts.
        let lower = File::open(layer)?;
        mount("tmpfs", mount_point, "tmpfs", MountFlags::empty(), c"mode=755")?;
        let empty = File::open(mount_point)?;
        return mount_overlay(mount_point, &[lower, empty], "", MountFlags::RDONLY);
    }
    let lower = layers.iter().map(File::open).collect::<io::Result<Vec<_>>>()?;
    let Some(writable) = writable else { return mount_overlay(mount_point, &lower, "", MountFlags::RDONLY) };
    let (upper, work) = writable.prepare()?;
    let (upper, work) = (File::open(upper)?, File::open(work)?);
    let volatile = if writable.durable { "" } else { ",volatile" };
    let options = format!(",upperdir={},workdir={}{volatile}", fd_path(&upper), fd_path(&work));
    mount_overlay(mount_point, &lower, &options, MountFlags::empty())
}

fn mount_overlay(mount_point: &Path, lower: &[File], more_options: &str, flags: MountFlags) -> io::Result<()> {
    let options = format!(",{}{more_options}", WritableLayer::PLAIN_DIFF_OPTIONS);
    corten_shim::mount_overlay(mount_point, lower, &options, flags | MountFlags::NODEV)
}

fn attach(source: &OwnedFd, root: &Path, bind: &BindMount) -> io::Result<()> {
    let root = File::open(root)?;
    let open = || openat2(&root, &bind.target, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::IN_ROOT);
    if open().is_err() {
        let is_dir = rustix::fs::FileType::from_raw_mode(rustix::fs::fstat(source)?.st_mode).is_dir();
        in_root(root.as_fd(), || {
            rustix::process::umask(Mode::from_raw_mode(0o022));
            std::fs::create_dir_all(if is_dir { &bind.target } else { bind.target.parent().unwrap_or(&bind.target) })?;
            if is_dir { Ok(()) } else { File::create(&bind.target).map(drop) }
        })?;
    }
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    move_mount(source, "", open()?, "", flags)?;
    if bind.read_only {
        mount_remount(fd_path(source), MountFlags::BIND | MountFlags::RDONLY, "")?;
    }
    Ok(())
}

fn clone_tree(path: &Path) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
    let cloned = open_tree(CWD, path, flags);
    cloned.map_err(|error| io::Error::new(error.kind(), format!("cannot mount {}: {error}", path.display())))
}

/// A short path without special characters.
fn fd_path(file: &impl AsRawFd) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}
