//! Retains, searches and follows the container logs of a node.
//!
//! ```text
//! pod workers ─▶ catalog ─▶ archive
//!                   │
//! query ─▶ searcher ┼─▶ backlog ─▶ scan: one log, backwards in blocks, up to a position
//!                   └─▶ follow: every log, forwards from that position
//! ```
//! Both read the `context` of a match from the files, once it is known to be in the result.
//!
//! Architecture invariant: a file is in the archive before it leaves its pod's directory, and keeps its number there.
//! A position in a log therefore stays valid through rotation, restarts and the pod's deletion.

mod archive;
mod backlog;
mod catalog;
mod context;
mod entry;
mod files;
mod follow;
mod join;
mod notify;
mod pod;
mod scan;
mod searcher;

pub use catalog::Catalog;
pub use pod::PodInfo;
pub use searcher::{Refusal, Searcher};
