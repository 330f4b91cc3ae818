//! pidfd of a container's main process, which is safe against PID reuse.

use std::fs;
use std::os::fd::OwnedFd;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::io::unix::AsyncFd;

/// Handle to a process on this machine.
pub(crate) struct Process(OwnedFd);

impl Process {
    /// Opens the process with this PID if it is in the container's cgroup. That is not the case with VM-based runtimes,
    /// which report a proxy process.
    pub(crate) fn find(pid: i32, container: &str) -> Option<Self> {
        let pidfd = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::NONBLOCK).ok()?;
        // Check the cgroup after opening the pidfd, so that PID reuse before the open is detected.
        let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
        (!container.is_empty() && cgroups.contains(container)).then_some(Self(pidfd))
    }

    pub(crate) fn signal(&self, signal: i32) -> std::io::Result<()> {
        let signal = Signal::from_named_raw(signal).ok_or(std::io::ErrorKind::InvalidInput)?;
        Ok(pidfd_send_signal(&self.0, signal)?)
    }

    /// Waits until the process exits.
    #[expect(
        deprecated,
        reason = "its unsafe successor guards against descriptors that change under it; an OwnedFd does not"
    )]
    pub(crate) async fn wait(self) -> std::io::Result<()> {
        AsyncFd::new(self.0)?.readable().await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn process_is_found_only_in_its_container_cgroup() {
        let mut child = tokio::process::Command::new("sleep").arg("60").kill_on_drop(true).spawn().expect("it runs");
        let pid = i32::try_from(child.id().expect("a pid")).expect("small");
        assert!(Process::find(pid, "no-such-container").is_none());
        assert!(Process::find(pid, "").is_none());
        let process = Process::find(pid, "/").expect("every cgroup has a slash");
        process.signal(Signal::KILL.as_raw()).expect("sent");
        process.wait().await.expect("watched");
        assert!(!child.wait().await.expect("reaped").success());
    }
}
