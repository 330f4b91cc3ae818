//! The verbs on stored resources, one file each.

pub(super) mod apply;
pub(super) mod create;
pub(super) mod delete;
pub(super) mod options;
pub(super) mod patch;
pub(super) mod read;
pub(super) mod update;
pub(super) mod watch;
mod watch_batching;
