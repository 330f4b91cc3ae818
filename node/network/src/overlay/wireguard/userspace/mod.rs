//! WireGuard for kernels without it: a process that outlives the daemon, with boringtun as the protocol.
//!
//! The daemon and the process exchange lines of JSON. A process of another build, or one whose response cannot be read,
//! is replaced, so the messages need no version.

mod process;
mod router;
mod supervisor;

use std::net::SocketAddr;
use std::path::PathBuf;

use corten_base::Program;
use serde::{Deserialize, Serialize};

pub use self::process::wireguard_main;
pub(crate) use self::supervisor::{Supervisor, stop_process};
use super::device::Device;
use super::keys::Secret;

/// The program that runs [`wireguard_main`].
pub const WIREGUARD_PROGRAM: Program = Program::detached("corten-wg");

const MAX_MESSAGE_BYTES: u64 = 16 << 20;

/// The first message to a new process. The response is an `errno`, or 0.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Setup {
    /// Identifies the program file.
    build: String,
    /// An IPv6 socket serves both families.
    address: SocketAddr,
    control_socket: PathBuf,
}

/// Each later message, with a new configuration if there is one. The response is a [`Status`].
type Request = Option<(Secret, Device)>;

#[derive(Serialize, Deserialize)]
struct Status {
    setup: Setup,
    device: Device,
}
