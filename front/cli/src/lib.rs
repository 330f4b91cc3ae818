//! Docker-style commands, as clients of the Docker socket.
//!
//! Architecture invariant: the commands only send requests and print responses. The daemon validates all options.

pub mod build;
mod client;
pub mod containers;
pub mod credentials;

pub use build::build;
pub use client::{ApiError, Client, Request, Response};
