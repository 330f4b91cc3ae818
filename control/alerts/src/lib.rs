//! Turns lasting findings into messages.
//!
//! The [`Schedule`] says which [`Scope`] to diagnose, the [`Ledger`] takes the report, and the [`Outbox`] delivers what
//! the ledger owes. Only the outbox and the [`Courier`] do I/O.
//!
//! Architecture invariant: a target's URL is a credential. No name, error or stored value contains it.

mod group;
mod id;
mod ledger;
mod message;
mod outbox;
mod schedule;
mod send;
mod target;

pub use ledger::Ledger;
pub use outbox::Outbox;
pub use schedule::{Schedule, Scope};
pub use send::Courier;
pub use target::{InvalidTarget, Target};

/// The options of alerts.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// The targets, including that of the heartbeat.
    pub targets: Vec<Target>,
    /// Whether messages may quote logs.
    pub includes_logs: bool,
    /// CAs to trust besides the machine's, in PEM.
    pub ca: Option<String>,
    /// The name of the cluster.
    pub cluster: String,
    /// The epoch of the store, which tells a restored cluster from its original. It is 0 before the first restore.
    pub epoch: u64,
    /// The URL of the dashboard.
    pub dashboard: String,
}
