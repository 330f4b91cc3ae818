//! Backs up a whole cluster to a restic repository, restores it, and imports or moves volumes.
//!
//! It runs in a command on a server, never in the cluster's process. It reaches objects through the API, and each
//! node's files through a session of corten-transfer.
//!
//! Invariant: a backup is one restic snapshot, which is written last. Its manifest says what it has and what it lacks.
//!
//! Invariant: a restore writes all data next to its place before it changes anything.

#[macro_use(say)]
extern crate corten_cli;

mod json;
mod manifest;
mod progress;
mod retention;
mod space;
mod views;

mod objects;
mod repository;

mod accept;
mod adopt;
mod cluster;
mod copy;
mod workloads;

mod convert;
mod create;
mod import;
mod maintain;
mod move_volumes;
mod restore;
mod volumes;

pub use accept::accept_copy;
pub use cluster::{Cluster, TlsPort};
pub use create::create;
pub use import::import_volume;
pub use maintain::{list, pin, prune, record_attempt, report_attempt, run_scheduled, verify};
pub use move_volumes::move_volumes;
pub use objects::{Edit, server_addresses};
pub use repository::{Access, Repository};
pub use restore::{MachineRestore, Overrides, Rollback, Selection, restore};
pub use retention::Retention;
pub use volumes::list_volumes;
