//! Reads the logs and standard streams of containers.

mod fds;
pub mod log_files;
mod log_reader;
mod socket;

pub use fds::{AsyncFile, register};
pub use log_reader::{LogEntry, LogReader};
pub use socket::{peer_closed, peer_has_read};
