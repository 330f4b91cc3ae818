//! PID namespaces shared between containers.
//!
//! A pod's shared namespace needs a PID 1 that outlives its containers and reaps their orphans. That is this binary,
//! run as `/pause` like in other runtimes. Containers with ptrace permission can inspect it, so it runs from a sealed
//! copy, in an empty root, as an unprivileged user, and holds no host resources.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use corten_shim::{CapabilitySets, Executable};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount};

use crate::cgroup::Cgroups;
use crate::seccomp::Filter;
use crate::security::{self, ResolvedUser};
use crate::sys;

/// `argv[0]` of this binary when it is PID 1 of a shared namespace.
pub(crate) const PAUSE: &str = "/pause";
/// UID and GID of the pause process, as in other runtimes.
const PAUSE_USER: u32 = 65_535;

/// Forks a child into the PID namespace of another process.
pub(crate) fn fork_into_namespace_of(
    groups: &mut Cgroups,
    namespaces: libc::c_int,
    pid: i32,
) -> io::Result<Option<i32>> {
    fork_into(groups, namespaces, File::open(format!("/proc/{pid}/ns/pid"))?.as_fd())
}

/// Forks a child into a PID namespace.
pub(crate) fn fork_into(
    groups: &mut Cgroups,
    namespaces: libc::c_int,
    pid_namespace: BorrowedFd<'_>,
) -> io::Result<Option<i32>> {
    let original = File::open("/proc/self/ns/pid")?;
    // Joining a PID namespace affects only children, so this process joins it just for the fork.
    sys::setns(pid_namespace, libc::CLONE_NEWPID)?;
    let forked = groups.fork(namespaces);
    if let Ok(None) = forked {
        return forked;
    }
    let restored = sys::setns(original.as_fd(), libc::CLONE_NEWPID);
    if let (Err(_), Ok(Some(child))) = (&restored, &forked) {
        let _ = sys::kill(*child, libc::SIGKILL);
    }
    restored.and(forked)
}

/// Creates a PID namespace with a pause process, and returns that process's PID.
pub(crate) fn create() -> io::Result<i32> {
    let program = Executable::new("pause", File::open("/proc/self/exe")?)?;
    let (reader, writer) = sys::pipe()?;
    if let Some(pid) = sys::clone(libc::CLONE_NEWPID | libc::CLONE_NEWNS)? {
        drop(writer);
        // Wait until exec closes the pipe: a container that joined earlier could inspect the shim's memory.
        let mut message = String::new();
        io::Read::read_to_string(&mut File::from(reader), &mut message)?;
        return if message.is_empty() { Ok(pid) } else { Err(io::Error::other(message)) };
    }
    let error = exec_pause(&program, &reader);
    let _ = io::Write::write_all(&mut File::from(writer), error.to_string().as_bytes());
    sys::exit_now(1)
}

/// Returns only if it fails.
fn exec_pause(program: &Executable, empty_pipe: &OwnedFd) -> io::Error {
    let empty_root = || -> io::Result<()> {
        let _ = sys::set_non_dumpable();
        mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)?;
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::RDONLY;
        mount("none", "/proc", "tmpfs", flags, c"size=0")?;
        std::env::set_current_dir("/proc")?;
        rustix::process::pivot_root(".", ".")?;
        unmount(".", UnmountFlags::DETACH)?;
        std::env::set_current_dir("/")?;
        // Stdio is the read end of a pipe that is never written to.
        (0..=2).try_for_each(|number| sys::dup2(empty_pipe.as_fd(), number))
    };
    // Tracing the pause process must not yield any privilege.
    let drop_privileges = || -> io::Result<()> {
        security::set_bounding_set(&[])?;
        security::no_new_privileges()?;
        security::switch_user(&ResolvedUser {
            uid: PAUSE_USER,
            gid: PAUSE_USER,
            groups: Vec::new(),
            home: String::new(),
        })?;
        security::apply_capability_sets(&CapabilitySets::default())?;
        Filter::default_profile(&[]).map_err(io::Error::other)?.apply()
    };
    match empty_root().and_then(|()| drop_privileges()) {
        Ok(()) => sys::exec_fd(program.as_fd(), PAUSE),
        Err(error) => error,
    }
}

/// Main loop of the pause process. It ignores SIGCHLD, so the kernel reaps its children.
pub(crate) fn pause() -> ! {
    let _ = sys::set_non_dumpable();
    let _ = rustix::thread::set_name(c"pause");
    sys::ignore_children();
    loop {
        std::thread::park();
    }
}
