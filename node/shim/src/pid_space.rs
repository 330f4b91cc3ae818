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

use crate::cgroup::Groups;
use crate::seccomp::Filter;
use crate::security::{self, Ids};
use crate::sys;

/// `argv[0]` of this binary when it is PID 1 of a shared namespace.
pub(crate) const PAUSE: &str = "/pause";
/// UID and GID of the pause process, as in other runtimes.
const NOBODY: u32 = 65_535;

/// Forks a child into the PID namespace of another process.
pub(crate) fn fork_beside(groups: &mut Groups, namespaces: libc::c_int, pid: i32) -> io::Result<Option<i32>> {
    fork_into(groups, namespaces, File::open(format!("/proc/{pid}/ns/pid"))?.as_fd())
}

/// Forks a child into a PID namespace.
pub(crate) fn fork_into(
    groups: &mut Groups,
    namespaces: libc::c_int,
    theirs: BorrowedFd<'_>,
) -> io::Result<Option<i32>> {
    let home = File::open("/proc/self/ns/pid")?;
    // Joining a PID namespace affects only children, so this process joins it just for the fork.
    sys::setns(theirs, libc::CLONE_NEWPID)?;
    let forked = groups.fork(namespaces);
    if let Ok(None) = forked {
        return forked;
    }
    let back = sys::setns(home.as_fd(), libc::CLONE_NEWPID);
    if let (Err(_), Ok(Some(child))) = (&back, &forked) {
        let _ = sys::kill(*child, libc::SIGKILL);
    }
    back.and(forked)
}

/// Creates a PID namespace with a pause process, and returns that process's PID.
pub(crate) fn make() -> io::Result<i32> {
    let program = Executable::new("pause", File::open("/proc/self/exe")?)?;
    let (reader, writer) = sys::pipe()?;
    if let Some(pid) = sys::clone(libc::CLONE_NEWPID | libc::CLONE_NEWNS)? {
        drop(writer);
        // Wait until exec closes the pipe: a container that joined earlier could inspect the shim's memory.
        let mut said = String::new();
        io::Read::read_to_string(&mut File::from(reader), &mut said)?;
        return if said.is_empty() { Ok(pid) } else { Err(io::Error::other(said)) };
    }
    let error = become_pause(&program, &reader);
    let _ = io::Write::write_all(&mut File::from(writer), error.to_string().as_bytes());
    sys::exit_now(1)
}

/// Returns only if it fails.
fn become_pause(program: &Executable, nothing: &OwnedFd) -> io::Error {
    let empty_root = || -> io::Result<()> {
        let _ = sys::hide();
        mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)?;
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::RDONLY;
        mount("none", "/proc", "tmpfs", flags, c"size=0")?;
        std::env::set_current_dir("/proc")?;
        rustix::process::pivot_root(".", ".")?;
        unmount(".", UnmountFlags::DETACH)?;
        std::env::set_current_dir("/")?;
        // Stdio is the read end of a pipe that is never written to.
        (0..=2).try_for_each(|number| sys::become_fd(nothing.as_fd(), number))
    };
    // Tracing the pause process must not yield any privilege.
    let powerless = || -> io::Result<()> {
        security::bound(&[])?;
        security::no_new_privileges()?;
        security::switch(&Ids { uid: NOBODY, gid: NOBODY, groups: Vec::new(), home: String::new() })?;
        security::limit(&CapabilitySets::default())?;
        Filter::usual(&[]).map_err(io::Error::other)?.apply()
    };
    match empty_root().and_then(|()| powerless()) {
        Ok(()) => sys::exec_fd(program.as_fd(), PAUSE),
        Err(error) => error,
    }
}

/// Main loop of the pause process. It ignores SIGCHLD, so the kernel reaps its children.
pub(crate) fn pause() -> ! {
    let _ = sys::hide();
    let _ = rustix::thread::set_name(c"pause");
    sys::ignore_children();
    loop {
        std::thread::park();
    }
}
