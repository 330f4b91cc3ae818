//! A minimal init process, for containers whose program does not handle the duties of PID 1.

use std::io;

use crate::sys;

/// Forks, and returns in the child. The parent forwards signals to the child, reaps orphans, and exits with the
/// child's status.
pub(crate) fn fork_under_init(has_terminal: bool) -> io::Result<()> {
    // SAFETY: the set is initialized before its use, and outlives the calls.
    let all = unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        // musl's `sigfillset` omits signal 34, which is SIGRTMIN for programs that use glibc.
        (&raw mut all).write_bytes(0xff, 1);
        sys::check(libc::sigprocmask(libc::SIG_SETMASK, &raw const all, std::ptr::null_mut()))?;
        all
    };
    sys::set_non_dumpable()?;
    // Before the fork, because the program may run first.
    let _ = rustix::thread::set_name(c"docker-init");
    let Some(child) = sys::clone(0)? else {
        // In its own process group, so that it gets a signal from the terminal only once.
        rustix::process::setpgid(None, None)?;
        if has_terminal {
            // SAFETY: the calls take no pointers.
            sys::check(unsafe { libc::tcsetpgrp(0, libc::getpgrp()) })?;
        }
        sys::reset_signals();
        return Ok(());
    };
    sys::close_inherited(0);
    loop {
        // SAFETY: the set is initialized, and the signal's details may be omitted.
        match unsafe { libc::sigwaitinfo(&raw const all, std::ptr::null_mut()) } {
            libc::SIGCHLD => {
                if let Some((_, status)) = std::iter::from_fn(sys::reap).find(|(pid, _)| *pid == child) {
                    sys::exit_now(sys::exit_of(status).0);
                }
            }
            signal @ 1.. => drop(sys::kill(child, signal)),
            _ => {}
        }
    }
}
