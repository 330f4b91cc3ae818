//! An in-process, revisioned key-value store with etcd's guarantees.
//!
//! Values are opaque bytes. Every transaction that writes creates one new revision; every revision is an immutable
//! snapshot. README.md lists the guarantees and the test for each.
//!
//! Write path: [`Store::transact`] → `engine` (propose) → `single` (order, group commit) → `log` (write-ahead log) →
//! `machine` (apply) → `history` (publish) → acknowledge.
//!
//! Architecture invariant: `apply` reads no clock and no randomness; the proposer stamps both.

mod checkpoint;
mod command;
mod engine;
mod history;
mod lease;
mod log;
mod machine;
mod model;
mod pace;
mod prefixes;
mod single;
mod store;
#[cfg(test)]
mod tests;
mod watch;

pub use model::{
    Compare, Entry, Event, LeaseId, Op, OpenError, Options, Outcome, Revision, RevisionError, Txn, WriteError,
};
pub use store::{Snapshot, Store};
pub use watch::Watch;
