//! The processes that outlive the daemon: the DNS server, and WireGuard where the kernel lacks it.

use std::path::PathBuf;

use corten_supervisor::MoveToCgroup;

pub(crate) const DNS_SOCKET: &str = "dns.sock";
pub(crate) const WIREGUARD_SOCKET: &str = "wg.sock";

/// How to run them.
#[derive(Clone)]
pub struct Processes {
    /// A program of this very version that calls [`crate::dns_main`] when it is run as [`crate::DNS_PROGRAM`], and
    /// [`crate::wireguard_main`] as [`crate::WIREGUARD_PROGRAM`].
    pub program: PathBuf,
    /// The directory of the Unix sockets through which the next daemon finds them.
    pub run_dir: PathBuf,
    /// Moves a process, by PID, to a cgroup that outlives the daemon's.
    pub move_to_cgroup: MoveToCgroup,
}

impl Processes {
    /// Returns the control socket of the DNS server.
    #[must_use]
    pub fn dns_socket(&self) -> PathBuf {
        self.run_dir.join(DNS_SOCKET)
    }

    /// Returns the control socket of userspace WireGuard.
    #[must_use]
    pub fn wireguard_socket(&self) -> PathBuf {
        self.run_dir.join(WIREGUARD_SOCKET)
    }
}
