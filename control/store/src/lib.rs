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
//!
//! The modules below are listed in dependency order.

// Plain data.
mod endpoint;
mod model;

mod error;
mod members;
mod options;
mod snapshot;
mod topics;

mod barrier;
pub mod cluster_version;
mod history;
mod keyring;
pub mod script;

mod command;
mod frame;

// The state machine, and the in-memory copy that it feeds.
mod machine;

mod chunks;
mod lease;
mod proposal;

mod backup;
mod view;

// The backends.
mod disk;
mod memory;
mod watch;

mod etcd;
mod raft;

mod local;

mod store;

// On top of the public handle.
mod changes;
mod record;

pub use backup::{Backup, BackupError};
pub use changes::Changes;
pub use command::REVOCATIONS_PREFIX;
pub use disk::offline;
pub use endpoint::Endpoint;
pub use error::{Damage, OpenError, RevisionError, StoreError};
pub use keyring::Keyring;
pub use members::{Invitation, Member, MemberStatus, Peer, PeerConfig, Role};
pub use model::{Compare, Directory, Entry, Event, LeaseId, Op, Outcome, Revision, Txn};
pub use options::{EtcdOptions, Location, Options};
pub use record::{Format, Record};
pub use snapshot::Snapshot;
pub use store::Store;
pub use topics::{Interest, Tagger};
pub use watch::Watch;
