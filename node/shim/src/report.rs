//! The pipe on which a new process reports its identity, or why it could not start.

use std::os::fd::OwnedFd;

use corten_shim::Identity;

use crate::sys;

/// Reason and message of a failed start.
pub(crate) type StartFailure = (String, String);

/// Time allowed for a new process to reach exec, in milliseconds.
const START_TIMEOUT_MILLIS: i64 = 60_000;

/// Waits for a new process to exec, and returns its identity or the error it reports. A process that hangs (for example
/// on an unresponsive file system) is killed after a timeout, because it blocks the whole pod.
pub(crate) fn wait_for_exec(report: OwnedFd, pid: i32) -> Result<Option<Identity>, StartFailure> {
    let deadline = sys::now() / 1_000_000 + START_TIMEOUT_MILLIS;
    let mut text = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        let left = (deadline - sys::now() / 1_000_000).max(0);
        let timeout = rustix::event::Timespec { tv_sec: left / 1000, tv_nsec: left % 1000 * 1_000_000 };
        let mut fds = [rustix::event::PollFd::new(&report, rustix::event::PollFlags::IN)];
        match rustix::event::poll(&mut fds, Some(&timeout)) {
            Err(rustix::io::Errno::INTR) => continue,
            Ok(1..) => {}
            Ok(0) | Err(_) => {
                let _ = sys::kill(pid, libc::SIGKILL);
                let message =
                    format!("context deadline exceeded: not started within {} s", START_TIMEOUT_MILLIS / 1000);
                return Err(("StartError".to_owned(), message));
            }
        }
        match rustix::io::read(&report, &mut buffer) {
            Err(rustix::io::Errno::INTR) => {}
            Ok(0) | Err(_) => break,
            Ok(count) => text.extend_from_slice(&buffer[..count]),
        }
    }
    let text = String::from_utf8_lossy(&text);
    let (user, rest) = match text.split_once('\n') {
        Some((line, rest)) if line.starts_with('{') => (serde_json::from_str(line).ok(), rest),
        _ => (None, &*text),
    };
    match rest.split_once('\n') {
        Some((reason, message)) => Err((reason.to_owned(), message.to_owned())),
        None => Ok(user),
    }
}
