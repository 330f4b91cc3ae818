//! Volumes in preallocated Btrfs images, and their snapshots. All calls block.
//!
//! ```text
//! volumes/NAME.img                 the image
//! volume-mounts/NAME/data          the subvolume that pods mount
//! volume-mounts/NAME/snapshots/*   read-only snapshots of it
//! volume-mounts/NAME/temporary/*   those of backups and clones, which last as long as their lock
//! volumes/NAME.ID.replica          an image that is one copy of a replicated volume
//! volumes/.NAME.ID.replica         its DRBD metadata
//! volume-mounts/NAME.replica       the mount of its DRBD device
//! ```
//!
//! The kernel has all the state, so the node, its transfer sessions and commands can use the same images.
//!
//! Invariant: only a file that this call has created is formatted, and an image gets its name when it is complete.
//!
//! Invariant: an image has at most one loop device, which holds its lock until the last user is gone.

mod error;
mod ioctl;
mod programs;

mod btrfs;
mod loop_device;

mod volume;

mod images;

mod records;
mod replica;
mod staged;

pub use error::Error;
pub use images::{EXTENSION, Images};
pub use loop_device::remove_unused as remove_unused_devices;
pub use programs::check_support;
pub use records::Records;
pub use replica::{Devices, Replica, ReplicaMount};
pub use staged::Staged;
pub use volume::{DATA, TemporarySnapshot, Volume};
