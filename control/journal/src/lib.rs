//! The journal of object changes, and field diffs and reverts of the objects in it.
//!
//! A record passes through `queue` and `writer`, which puts it in a `block` of one of two `ring`s of files. `query`
//! scans those, and `transfer` encodes them for the other servers. `diff`, `revert`, `restore` and `namespace` are pure.

mod allowance;
mod block;
mod data_loss;
mod diff;
mod journal;
mod keys;
pub mod namespace;
mod query;
mod queue;
mod record;
mod restore;
mod revert;
mod ring;
mod shape;
mod transfer;
mod writer;

pub use data_loss::may_delete_volume_data;
pub use diff::{Change, diff, differs};
pub use journal::Journal;
pub use query::{Found, Gap, Page};
pub use record::{Header, Operation, Record};
pub use restore::{changed_since_creation, restorable};
pub use revert::{Reverted, revert};
pub use shape::Root;
pub use writer::Config;
