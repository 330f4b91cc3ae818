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
mod service;
mod settings;
mod target;

pub use ledger::Ledger;
pub use outbox::Outbox;
pub use schedule::{Schedule, Scope};
pub use send::Courier;
pub use service::{formats, reset, start};
pub use settings::Settings;
pub use target::{InvalidTarget, Target};
