//! Utilities shared by all crates: time, randomness, backoff, supervised tasks, error chains and process metrics.
//!
//! Architecture invariant: nothing here depends on Kubernetes.

mod accept;
mod backoff;
mod blocking;
mod clock;
mod error;
mod lobby;
mod log_pulse;
mod mountinfo;
mod process_metrics;
mod random;
mod tasks;

pub use accept::{Listener, accept};
pub use backoff::Backoff;
pub use blocking::blocking;
pub use clock::Clock;
pub use error::chain;
pub use jiff::Timestamp;
pub use lobby::{Lobby, Visit};
pub use log_pulse::{Pulsing, log_stuck_for};
pub use mountinfo::unescape_mount;
pub use process_metrics::process_metrics;
pub use random::Random;
pub use tasks::Tasks;
