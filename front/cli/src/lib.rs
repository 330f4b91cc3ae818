//! The commands that are clients: of the API server, with a kubeconfig or through the control socket, and of the Docker
//! socket.
//!
//! Architecture invariant: the commands only send requests and print responses, and the server validates all options.
//! Nothing here depends on the crates that run a node or a server; [`Machine`] finds the cluster on this machine.

/// Prints a line to standard output. Write errors, such as a pipe closed by `head`, are ignored.
#[macro_export]
macro_rules! say {
    ($($text:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stdout(), format_args!("{}\n", format_args!($($text)*)));
    }};
}

mod alert;
pub mod build;
mod certificate;
mod client;
mod commands;
mod config;
pub mod connection;
#[cfg(target_os = "linux")]
pub mod containers;
pub mod control;
pub mod credentials;
mod dashboard;
#[cfg(target_os = "linux")]
pub mod docker;
mod explain_scheduling;
mod failover;
pub mod health;
mod history;
pub mod jobs;
pub mod kubeconfig;
pub mod last_copies;
mod login;
mod machine;
pub mod member;
mod migrate;
mod node;
mod output;
pub mod portable;
mod registry;
mod runtime;
mod search_logs;
pub mod status;
mod text_file;
mod token;
pub mod transport;
mod upgrade;
mod user;
mod why;

pub use build::build;
pub use client::{ApiError, Client, Request, Response};
pub use commands::Command;
pub use corten_client::printable;
pub use machine::{ClusterDirs, DataDir, LocalServer, Machine};
pub use output::{Output, confirm, format_size, table};
pub use runtime::block_on;
