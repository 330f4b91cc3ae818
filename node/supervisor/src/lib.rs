//! Starts, adopts and stops the processes that outlive corten: the DNS server, the ingress proxy and the keeper of
//! sockets that containers mount.
//!
//! Such a process listens on a control socket. The next corten connects to it, takes its listening sockets, and passes
//! them to a successor, so clients queue in the kernel and none is refused.
//!
//! Architecture invariant: [`Process`] adds no byte to a control socket, because the peer may be of another release.

pub mod descriptors;
mod detach;
mod keeper;
mod launch;
mod process;

pub use detach::detach;
pub use keeper::{KEEPER_PROGRAM, KeeperConfig, SocketKeeper, keeper_main};
pub use launch::{Launch, MoveToCgroup};
pub use process::Process;
