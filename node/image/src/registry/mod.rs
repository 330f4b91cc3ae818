//! Registry client: the OCI distribution spec 1.1.
//!
//! `config` reads registries.yaml and lists the endpoints for an image, `client` sends one request to one endpoint,
//! and `failover` decides which endpoint is tried next, and when. `upload` has the requests of a push.

mod auth;
mod client;
mod cluster;
mod config;
mod failover;
mod failure;
mod tls;
mod upload;

use crate::error::Error;
pub(crate) use client::{Client, Resolved, Transport};
pub use cluster::{ClusterRegistry, is_named};
pub use config::{Login, Registries};
pub(crate) use failover::Failover;
pub use failure::Refusal;
pub(crate) use failure::{Failure, Retry, read_body};
pub(crate) use upload::Upload;

impl Error {
    /// Returns the registry's refusal, if that caused the error.
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        let (Self::Pull { why, .. } | Self::Registry { why, .. }) = self else { return None };
        Refusal::find(why)
    }
}
