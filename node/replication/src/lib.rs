//! Decides which of the two DRBD copies of a volume may be written. Pure; no clock affects its safety.
//!
//! Each node repeats three things: it reads the volume's [`Record`], observes its [`Local`] copy, and takes the [`Step`]
//! that [`plan`] returns. DRBD's own handler never fences, so a primary that loses its peer stays suspended
//! until the record names it as the holder.
//!
//! Invariant: a copy is written only if it has every acknowledged write, and never both at once.

mod device;
mod plan;
mod record;

pub use device::{Device, Disk, Link, LinkState, Local};
pub use plan::{Hints, Status, Step, plan, tear_down};
pub use record::{AttachmentId, Record, Replica, Side};
