//! Observes a node's copy of a replicated volume, and takes the steps that `corten_replication` plans. All calls block.
//!
//! ```text
//! pod ─ Btrfs ─ DRBD ─ loop device ─ NAME.ID.replica
//!                └ loopback ─ corten-relay ═ TLS in the pod network ═ corten-relay ─ DRBD of the other node
//! ```
//!
//! The state is in the kernel, the relay's process and the run directory, so a restart of corten interrupts no I/O.
//!
//! Invariant: a relay carries one connection, between the two attachments that it was started for.

mod attachment;
mod state;
mod writers;

mod identity;
mod resource;

mod flushes;
mod record;
mod relay;

mod process;

mod link;

mod driver;

use std::path::PathBuf;

use corten_supervisor::MoveToCgroup;
use corten_volume::Images;

pub use driver::{DISK_TIMEOUT, Driver, attached_volumes, stop_all};
pub use process::{RELAY_PROGRAM, relay_main};
pub use record::{from_record, to_record};
pub use resource::check_support;

/// Settings shared by the copies of a node.
#[derive(Clone)]
pub struct Host {
    /// Has their files.
    pub images: Images,
    /// A directory that does not survive a reboot.
    pub run_dir: PathBuf,
    /// A program that calls [`relay_main`] when it is run as [`RELAY_PROGRAM`].
    pub program: PathBuf,
    /// Lets a relay outlive corten.
    pub move_to_cgroup: MoveToCgroup,
}
