//! Registry client: the pull side of the OCI distribution spec 1.1.
//!
//! `config` reads registries.yaml and lists the endpoints for an image, `client` sends one request to one endpoint,
//! and `failover` decides which endpoint is tried next, and when.

mod auth;
mod client;
mod config;
mod failover;
mod failure;
mod proxy;
mod tls;

pub(crate) use client::{Client, Resolved, Transport};
pub use config::Registries;
pub(crate) use failover::Failover;
pub(crate) use failure::{Failure, Retry};
pub use tls::system_ca_certificates;
