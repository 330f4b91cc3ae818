//! Direct access to processes, for pods whose shim does not respond.

use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::io::unix::AsyncFd;

use crate::cgroup::Cgroups;

/// A container's init process.
pub(crate) struct Init(AsyncFd<OwnedFd>);

impl Init {
    /// Finds the oldest process in a container's cgroup.
    #[expect(deprecated, reason = "the unsafe successor guards against descriptors that change; an OwnedFd does not")]
    pub(crate) fn find(cgroups: &Cgroups, cgroup: &Path) -> Option<Self> {
        const START_TIME: usize = 22;
        let with_start = |pid| Some((stat_field(pid, START_TIME)?.parse::<u64>().ok()?, pid));
        let (_, pid) = cgroups.processes(cgroup).into_iter().filter_map(with_start).min()?;
        AsyncFd::new(pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?).ok().map(Self)
    }

    /// Sends a signal, unless the process has exited.
    #[expect(unsafe_code, reason = "rustix has no checked constructor for real-time signals")]
    pub(crate) fn signal(&self, signal: i32) {
        if signal > 0 {
            // SAFETY: the number is not zero, and the signal goes to another program, so it cannot disturb our C
            // library.
            let _ = pidfd_send_signal(self.0.get_ref(), unsafe { Signal::from_raw_unchecked(signal) });
        }
    }

    /// Returns when the process has exited.
    pub(crate) async fn exited(&self) {
        let _ = self.0.readable().await;
    }
}

/// Whether a signal has stopped the process.
pub(crate) fn is_stopped(pid: i32) -> bool {
    stat_field(pid, 3).is_some_and(|state| state == "T")
}

/// A field after the command name, numbered as in proc_pid_stat(5).
fn stat_field(pid: i32, number: usize) -> Option<String> {
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    String::from_utf8_lossy(&stat).rsplit_once(") ")?.1.split(' ').nth(number - 3).map(str::to_owned)
}
