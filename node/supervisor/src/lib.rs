//! Starts, adopts and stops the processes that outlive corten: the DNS server and the ingress proxy.
//!
//! Such a process listens on a control socket. The next corten connects to it, takes its listening sockets, and passes
//! them to a successor, so clients queue in the kernel and none is refused.
//!
//! Architecture invariant: nothing here adds a byte to a control socket, because the peer may be of another release.

pub mod descriptors;
mod detach;
mod launch;
mod process;

pub use detach::detach;
pub use launch::{Launch, MoveToCgroup};
pub use process::Process;
