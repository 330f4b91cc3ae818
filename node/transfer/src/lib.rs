//! Reads a node's data consistently for a backup or a move, and writes restored data.
//!
//! A command on a server drives a [`Client`]. Its peer is [`serve`], in a thread for that server's own data, and in a
//! child of the node's process otherwise. The node only responds, so it never has access to a repository.
//!
//! Invariant: every path below a [`Place`] is resolved without following a symbolic link or crossing a mount.
//!
//! Invariant: existing data is only renamed, never changed or deleted.

mod protocol;

mod layout;
mod walk;
mod writers;

mod pause;
mod staging;

mod capture;
mod receive;

mod server;

mod client;

#[cfg(test)]
mod tests;

pub use client::{Client, Remote};
pub use corten_volume::EXTENSION as IMAGE_EXTENSION;
pub use layout::{Layout, SET_ASIDE};
pub use pause::{GUARD_PROGRAM, guard_main, thaw_leftovers};
pub use protocol::{
    Batch, CHUNK_BYTES, Captured, Chunk, Entry, Inventory, Item, Kind, Listed, Pass, Place, Time, Usage,
    VolumeDirectory,
};
pub use server::{PROGRAM, serve, server_main};
pub use staging::remove_abandoned;
pub use walk::is_selected;
