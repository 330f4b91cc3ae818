//! Utilities shared by all crates: time, randomness, backoff, supervised tasks, error chains and process metrics.
//!
//! Architecture invariant: nothing here depends on Kubernetes.

#[cfg(target_os = "linux")]
mod accept;
mod atomic_file;
mod backoff;
mod blocking;
pub mod budget;
mod clock;
#[cfg(target_os = "linux")]
mod connection_limiter;
pub mod duration;
mod error;
#[cfg(target_os = "linux")]
mod file_watch;
mod keyed_mutex;
mod lingering_body;
#[cfg(target_os = "linux")]
mod listen;
mod log_stall;
mod memory;
pub mod metrics;
#[cfg(target_os = "linux")]
pub mod mountinfo;
pub mod pause;
mod program;
mod random;
#[cfg(target_os = "linux")]
mod remove_tree;
mod resolv_conf;
pub mod size;
mod tasks;
mod tls;

#[cfg(target_os = "linux")]
pub use accept::{Listener, accept};
pub use atomic_file::{replace_via, sync_dir, write_atomic, write_atomic_unsynced, write_atomic_via};
pub use backoff::Backoff;
pub use blocking::{blocking, run_blocking_inline, try_blocking};
pub use clock::Clock;
#[cfg(target_os = "linux")]
pub use connection_limiter::{ConnectionLimiter, ConnectionSlot};
pub use error::{chain, if_found};
#[cfg(target_os = "linux")]
pub use file_watch::FileWatch;
pub use jiff::Timestamp;
pub use keyed_mutex::KeyedMutex;
pub use lingering_body::{LingeringBody, UnreadBody};
#[cfg(target_os = "linux")]
pub use listen::listen;
pub use log_stall::{MonitoredWriter, log_stuck_for};
pub use memory::memory_limit;
pub use program::{Program, THIS_BINARY};
pub use random::Random;
#[cfg(target_os = "linux")]
pub use remove_tree::remove_tree;
pub use resolv_conf::ResolvConf;
pub use tasks::Tasks;
pub use tls::crypto_provider;
