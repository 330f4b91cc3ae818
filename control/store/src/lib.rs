//! An in-process, revisioned key-value store with etcd's guarantees.
//!
//! Values are opaque bytes. Every transaction that writes creates one new revision; every revision is an immutable
//! snapshot. README.md lists the guarantees and the test for each.
//!
//! Reads always come from the `view`, a complete copy in memory. A backend orders the writes and feeds the view:
//! `local` through the write-ahead log in `disk` and, once there are other members, through `raft`; `etcd` through the
//! watch of an external cluster.
//!
//! Architecture invariant: `apply` reads no clock and no randomness; the proposer stamps both.

mod backup;
mod barrier;
mod chunks;
mod command;
mod disk;
mod error;
mod etcd;
mod history;
mod keyring;
mod lease;
mod local;
mod machine;
mod members;
mod memory;
mod model;
pub mod offline;
mod proposal;
mod raft;
pub mod script;
mod snapshot;
mod store;
mod topics;
mod view;
mod watch;

pub use backup::{Backup, BackupError};
pub use error::{Damage, OpenError, RevisionError, StoreError};
pub use etcd::{Endpoint, EtcdOptions};
pub use keyring::Keyring;
pub use members::{Invitation, Member, MemberStatus, Peer, PeerConfig, Role};
pub use model::{Compare, Directory, Entry, Event, LeaseId, Location, Op, Options, Outcome, Revision, Txn};
pub use snapshot::Snapshot;
pub use store::Store;
pub use topics::{Interest, Tagger};
pub use watch::Watch;
