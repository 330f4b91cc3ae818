//! Safe wrappers for system calls.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::path::Path;

use corten_shim::bundle::MountAttrs;
use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, makedev, openat2};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, unlockpt};

/// Converts a negative return value to the `errno` error.
pub(crate) fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Converts to a C string, truncating at the first NUL byte.
pub(crate) fn c_string(text: impl AsRef<[u8]>) -> CString {
    let bytes = text.as_ref();
    let end = bytes.iter().position(|&byte| byte == 0).unwrap_or(bytes.len());
    CString::new(&bytes[..end]).unwrap_or_default()
}

/// Creates a close-on-exec pipe. Returns (read end, write end).
pub(crate) fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let mut fds = [0; 2];
    // SAFETY: the array holds two descriptors, and the new ones have no other owner.
    unsafe {
        check(libc::pipe2(fds.as_mut_ptr(), libc::O_CLOEXEC))?;
        Ok((OwnedFd::from_raw_fd(fds[0]), OwnedFd::from_raw_fd(fds[1])))
    }
}

/// Forks with new namespaces. Returns the child's PID in the parent and `None` in the child.
pub(crate) fn clone(flags: libc::c_int) -> io::Result<Option<i32>> {
    let flags = libc::c_ulong::try_from(flags | libc::SIGCHLD).unwrap_or(0);
    // SAFETY: without CLONE_VM this is a fork. The program is single-threaded, so the child may run any code.
    forked(unsafe { libc::syscall(libc::SYS_clone, flags, 0_usize, 0_usize, 0_usize, 0_usize) })
}

/// Like `clone`, but creates the child in this v2 cgroup.
pub(crate) fn clone_into(flags: libc::c_int, cgroup: BorrowedFd<'_>) -> io::Result<Option<i32>> {
    const INTO_CGROUP: u64 = 0x2_0000_0000;
    // SAFETY: the structure holds only integers, and zero means unset.
    let mut arguments: libc::clone_args = unsafe { std::mem::zeroed() };
    arguments.flags = u64::try_from(flags).unwrap_or(0) | INTO_CGROUP;
    arguments.exit_signal = u64::try_from(libc::SIGCHLD).unwrap_or(0);
    arguments.cgroup = u64::try_from(cgroup.as_raw_fd()).unwrap_or(0);
    // SAFETY: as for `clone`. The structure outlives the call, and its size is passed with it.
    forked(unsafe { libc::syscall(libc::SYS_clone3, &raw mut arguments, size_of::<libc::clone_args>()) })
}

fn forked(result: libc::c_long) -> io::Result<Option<i32>> {
    match i32::try_from(result) {
        Ok(0) => Ok(None),
        Ok(pid @ 1..) => Ok(Some(pid)),
        _ => Err(io::Error::last_os_error()),
    }
}

pub(crate) fn unshare(flags: libc::c_int) -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    check(unsafe { libc::unshare(flags) }).map(drop)
}

pub(crate) fn setns(fd: BorrowedFd<'_>, kind: libc::c_int) -> io::Result<()> {
    // SAFETY: the descriptor is open as long as it is borrowed.
    check(unsafe { libc::setns(fd.as_raw_fd(), kind) }).map(drop)
}

pub(crate) fn kill(pid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    check(unsafe { libc::kill(pid, signal) }).map(drop)
}

/// Reaps one exited child without blocking. Returns its PID and wait status.
pub(crate) fn reap() -> Option<(i32, i32)> {
    let mut status = 0;
    // SAFETY: the call writes one integer.
    let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
    (pid > 0).then_some((pid, status))
}

/// Returns the exit code and the signal (or 0) of a wait status.
pub(crate) fn exit_of(status: i32) -> (i32, i32) {
    let signal = if libc::WIFSIGNALED(status) { libc::WTERMSIG(status) } else { 0 };
    (if signal != 0 { 128 + signal } else { libc::WEXITSTATUS(status) }, signal)
}

/// Closes all descriptors except stdio and the next `preserved`, so that the pod does not hold those of the daemon's
/// parent.
pub(crate) fn close_inherited(preserved: u32) {
    // SAFETY: called at startup, or by a process that never uses or drops its descriptors again.
    let _ = unsafe { libc::syscall(libc::SYS_close_range, 3 + preserved, libc::c_uint::MAX, 0) };
}

/// Returns whether this descriptor number is open.
pub(crate) fn is_open(number: u32) -> bool {
    // SAFETY: only reads the flags. An invalid descriptor is an error.
    libc::c_int::try_from(number).is_ok_and(|number| unsafe { libc::fcntl(number, libc::F_GETFD) } >= 0)
}

/// Joins a new session keyring, dropping access to the parent's keys.
pub(crate) fn join_new_keyring() {
    const JOIN_SESSION_KEYRING: libc::c_int = 1;
    // SAFETY: the keyring is anonymous, so the name is null. A kernel without keyrings has no keys to leak.
    let _ = unsafe { libc::syscall(libc::SYS_keyctl, JOIN_SESSION_KEYRING, 0_usize, 0_usize, 0_usize) };
}

/// Sets an rlimit for this process and its descendants.
pub(crate) fn set_limit(limit: &corten_shim::Limit) -> io::Result<()> {
    let (value, none) = ([limit.soft, limit.hard], std::ptr::null_mut::<u64>());
    // SAFETY: the kernel reads two 64-bit integers, which outlive the call, and writes nothing.
    let result = unsafe { libc::syscall(libc::SYS_prlimit64, 0, limit.resource, &raw const value, none) };
    check(i32::try_from(result).unwrap_or(-1)).map(drop)
}

/// Duplicates a descriptor onto stdin, stdout or stderr.
pub(crate) fn dup2(fd: BorrowedFd<'_>, number: libc::c_int) -> io::Result<()> {
    // SAFETY: both numbers are descriptors; dup2 also clears the close-on-exec flag.
    check(unsafe { libc::dup2(fd.as_raw_fd(), number) }).map(drop)
}

/// Exits a forked child without running the parent's exit handlers.
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: ends the process.
    unsafe { libc::_exit(code) }
}

/// Brings up the loopback interface of the current network namespace.
pub(crate) fn loopback_up() -> io::Result<()> {
    // SAFETY: the socket is used only for the ioctl, and the zeroed request outlives the calls.
    unsafe {
        let socket = check(libc::socket(libc::AF_INET, libc::SOCK_DGRAM | libc::SOCK_CLOEXEC, 0))?;
        let socket = OwnedFd::from_raw_fd(socket);
        let mut request: libc::ifreq = std::mem::zeroed();
        for (to, from) in request.ifr_name.iter_mut().zip(b"lo") {
            *to = libc::c_char::try_from(*from).unwrap_or(0);
        }
        request.ifr_ifru.ifru_flags = libc::c_short::try_from(libc::IFF_UP | libc::IFF_RUNNING).unwrap_or(0);
        check(libc::ioctl(socket.as_raw_fd(), libc::SIOCSIFFLAGS as libc::Ioctl, &raw const request)).map(drop)
    }
}

pub(crate) fn set_hostname(name: &str) -> io::Result<()> {
    // SAFETY: the length matches the pointer.
    check(unsafe { libc::sethostname(name.as_ptr().cast(), name.len()) }).map(drop)
}

pub(crate) fn set_window_size(fd: BorrowedFd<'_>, columns: u16, rows: u16) {
    let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the structure outlives the call. The error for a closed terminal is ignored.
    let _ = unsafe { libc::ioctl(fd.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
}

/// Opens a pseudoterminal. Returns (master, slave).
pub(crate) fn open_pty() -> io::Result<(OwnedFd, OwnedFd)> {
    let master = open_device(Path::new("/dev/ptmx"), (5, 2), OFlags::RDWR)?;
    unlockpt(&master)?;
    let slave = ioctl_tiocgptpeer(&master, OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
    Ok((master, slave))
}

/// Opens a character device and verifies its major and minor number. A container may have replaced the path, and this
/// process can still read files that the container cannot, such as /proc/kcore or its own open descriptors.
pub(crate) fn open_device(path: &Path, number: (u32, u32), flags: OFlags) -> io::Result<OwnedFd> {
    let flags = flags | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS)?;
    let stat = fstat(&file)?;
    let (major, minor) = number;
    if FileType::from_raw_mode(stat.st_mode).is_char_device() && stat.st_rdev == makedev(major, minor) {
        return Ok(file);
    }
    Err(io::Error::other(format!("{} is not the device {major}:{minor}", path.display())))
}

/// Opens /dev/null for reading.
pub(crate) fn open_null() -> io::Result<OwnedFd> {
    open_device(Path::new("/dev/null"), (1, 3), OFlags::RDONLY | OFlags::NONBLOCK)
}

/// Makes stdin the controlling terminal of this new session.
pub(crate) fn set_controlling_terminal() {
    // SAFETY: the call takes no pointers. It has no effect if stdin is not a terminal.
    let _ = unsafe { libc::ioctl(0, libc::TIOCSCTTY, 0) };
}

pub(crate) fn set_nonblocking(fd: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: flags of an open descriptor.
    unsafe {
        let flags = check(libc::fcntl(fd.as_raw_fd(), libc::F_GETFL))?;
        check(libc::fcntl(fd.as_raw_fd(), libc::F_SETFL, flags | libc::O_NONBLOCK)).map(drop)
    }
}

/// Replaces this process; returns only if that fails.
pub(crate) fn exec(program: &str, args: &[String], env: &[String]) -> io::Error {
    let program = c_string(program);
    let args: Vec<CString> = args.iter().map(c_string).collect();
    let env: Vec<CString> = env.iter().map(c_string).collect();
    let pointers = |list: &[CString]| -> Vec<*const libc::c_char> {
        list.iter().map(|text| text.as_ptr()).chain([std::ptr::null()]).collect()
    };
    let (args, env) = (pointers(&args), pointers(&env));
    // SAFETY: null-terminated arrays of C strings that live through the call.
    unsafe {
        libc::execve(program.as_ptr(), args.as_ptr(), env.as_ptr());
    }
    io::Error::last_os_error()
}

/// Execs the program open on a descriptor, with an empty environment. Returns only on failure.
pub(crate) fn exec_fd(program: BorrowedFd<'_>, name: &str) -> io::Error {
    let name = c_string(name);
    let (args, env) = ([name.as_ptr(), std::ptr::null()], [std::ptr::null::<libc::c_char>()]);
    // SAFETY: null-terminated arrays of C strings that live through the call; an empty path means the descriptor.
    unsafe {
        let (args, env) = (args.as_ptr(), env.as_ptr());
        libc::syscall(libc::SYS_execveat, program.as_raw_fd(), c"".as_ptr(), args, env, libc::AT_EMPTY_PATH);
    }
    io::Error::last_os_error()
}

/// Ignores SIGCHLD, so that the kernel reaps children.
pub(crate) fn ignore_children() {
    // SAFETY: no handler is called.
    unsafe {
        libc::signal(libc::SIGCHLD, libc::SIG_IGN);
    }
}

/// Unblocks all signals and restores their default actions, as a new program expects.
pub(crate) fn reset_signals() {
    // SAFETY: the set and the zeroed action, which has the size of the kernel's `sigaction`, live through the calls.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const set, std::ptr::null_mut());
        // Ignored signals are inherited. glibc's wrapper refuses 32 and 33, which its posix_spawn leaves ignored.
        let default_action = [0_u64; 4];
        for signal in 1..=LAST_SIGNAL {
            libc::syscall(libc::SYS_rt_sigaction, signal, default_action.as_ptr(), 0_usize, size_of::<u64>());
        }
    }
}

const LAST_SIGNAL: libc::c_int = 64;

/// Makes this process non-dumpable, so that container processes cannot trace it or open its /proc/<pid>/exe while it
/// enters the container. The next exec resets this.
pub(crate) fn set_non_dumpable() -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    check(unsafe { libc::prctl(libc::PR_SET_DUMPABLE, 0, 0, 0, 0) }).map(drop)
}

/// Marks all descriptors except stdio and the next `preserved` as close-on-exec.
pub(crate) fn close_on_exec(preserved: u32) -> io::Result<()> {
    let flags = libc::CLOSE_RANGE_CLOEXEC;
    // SAFETY: only flags change, so the descriptors stay valid for their owners.
    let result = unsafe { libc::syscall(libc::SYS_close_range, 3 + preserved, libc::c_uint::MAX, flags) };
    check(i32::try_from(result).unwrap_or(-1)).map(drop)
}

/// Changes the owner of stdio to `uid`, so that the program can reopen /dev/stdout. Devices such as /dev/null and
/// read-only files are left unchanged.
pub(crate) fn chown_stdio(uid: u32) {
    for number in 0..=2 {
        // SAFETY: the structure lives through the calls; the numbers are descriptors of this process.
        unsafe {
            let mut stat: libc::stat = std::mem::zeroed();
            let is_null =
                |stat: &libc::stat| stat.st_mode & libc::S_IFMT == libc::S_IFCHR && libc::major(stat.st_rdev) == 1;
            if libc::fstat(number, &raw mut stat) == 0 && stat.st_uid != uid && !is_null(&stat) {
                libc::fchown(number, uid, libc::gid_t::MAX);
            }
        }
    }
}

/// Mount attributes that change nothing.
const UNCHANGED: libc::mount_attr = libc::mount_attr { attr_set: 0, attr_clr: 0, propagation: 0, userns_fd: 0 };

/// Makes a mount read-only, including its submounts if `recursive` is set.
pub(crate) fn read_only(mount: BorrowedFd<'_>, recursive: bool) -> io::Result<()> {
    mount_setattr(mount, libc::mount_attr { attr_set: libc::MOUNT_ATTR_RDONLY, ..UNCHANGED }, recursive)
}

/// Makes a mount read-only, `nosuid` and `nodev`.
pub(crate) fn restrict_mount(mount: BorrowedFd<'_>) -> io::Result<()> {
    let attr_set = libc::MOUNT_ATTR_RDONLY | libc::MOUNT_ATTR_NODEV | libc::MOUNT_ATTR_NOSUID;
    mount_setattr(mount, libc::mount_attr { attr_set, ..UNCHANGED }, false)
}

/// Recursively sets the propagation type of a mount: `MS_PRIVATE`, `MS_SLAVE` or `MS_SHARED`.
pub(crate) fn set_propagation(mount: BorrowedFd<'_>, kind: libc::c_ulong) -> io::Result<()> {
    mount_setattr(mount, libc::mount_attr { propagation: kind, ..UNCHANGED }, true)
}

/// Idmaps a mount with the mappings of a user namespace. The mount must still be detached.
pub(crate) fn map_ids(mount: BorrowedFd<'_>, users: BorrowedFd<'_>) -> io::Result<()> {
    let userns_fd = u64::try_from(users.as_raw_fd()).map_err(io::Error::other)?;
    mount_setattr(mount, libc::mount_attr { attr_set: libc::MOUNT_ATTR_IDMAP, userns_fd, ..UNCHANGED }, false)
}

/// Applies mount attributes.
pub(crate) fn set_mount_attrs(mount: BorrowedFd<'_>, change: &MountAttrs) -> io::Result<()> {
    let MountAttrs { set, clear, propagation, recursive } = *change;
    mount_setattr(mount, libc::mount_attr { attr_set: set, attr_clr: clear, propagation, userns_fd: 0 }, recursive)
}

fn mount_setattr(mount: BorrowedFd<'_>, mut change: libc::mount_attr, recursive: bool) -> io::Result<()> {
    let flags = libc::AT_EMPTY_PATH | if recursive { libc::AT_RECURSIVE } else { 0 };
    // SAFETY: an empty path with AT_EMPTY_PATH refers to the descriptor, and the structure's size is passed with it.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            flags,
            &raw mut change,
            size_of::<libc::mount_attr>(),
        )
    };
    check(i32::try_from(result).unwrap_or(-1)).map(drop)
}

/// Returns the Unix time in nanoseconds.
pub(crate) fn now() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}
