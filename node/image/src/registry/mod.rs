//! Registry client: the OCI distribution spec 1.1.
//!
//! `config` reads registries.yaml and lists the endpoints for an image, `client` sends one request to one endpoint,
//! and `failover` decides which endpoint is tried next, and when. `upload` has the requests of a push.

mod auth;
mod client;
mod config;
mod failover;
mod failure;
mod tls;
mod upload;

pub(crate) use client::{Client, Resolved, Transport};
pub use config::{Login, Registries};
pub use corten_http::system_ca_certificates;
pub(crate) use failover::Failover;
pub use failure::Refusal;
pub(crate) use failure::{Failure, Retry, read_body};
pub(crate) use upload::Upload;
