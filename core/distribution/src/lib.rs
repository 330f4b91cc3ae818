//! Image references, and the registry client: the OCI distribution spec 1.1.
//!
//! `config` reads registries.yaml and lists the endpoints for an image, `client` sends one request to one endpoint,
//! and `failover` decides which endpoint is tried next, and when. `upload` has the requests of a push.
//!
//! Architecture invariant: nothing is stored here, so that the crate compiles for macOS and Windows.

mod auth;
mod client;
mod cluster;
mod config;
mod content;
mod endpoint;
mod error;
mod failover;
mod failure;
mod file;
mod reference;
mod remote;
mod tls;
mod transport;
#[cfg(unix)]
mod upload;

pub use client::{Client, Resolved, STALL_TIMEOUT};
pub use cluster::{ClusterRegistry, is_named};
pub use config::{Login, Registries};
pub use content::{
    MAX_DOCUMENT_BYTES, MAX_PULLED_DOCUMENT_BYTES, OCI_INDEX, SCHEMA_1, digest_hex, digest_of, media_type,
};
pub use endpoint::Endpoint;
pub use error::{Error, Result};
pub use failover::Failover;
pub use failure::{Failure, Refusal, Retry};
pub use reference::ImageRef;
pub use remote::RemoteManifest;
pub use transport::Transport;
#[cfg(unix)]
pub use upload::Upload;
