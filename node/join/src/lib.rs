//! Joins a machine to a cluster, and maintains a worker's connection and certificates. A server whose store fails
//! uses the same connection.
//!
//! Architecture invariant: a token is sent only to a server whose CA matches the fingerprint in that token, and a worker's
//! private keys never leave the machine.

mod bootstrap;
mod cluster_info;
mod compatibility;
mod connection;
mod csr;
mod epoch;
mod error;
mod fallback;
mod placement;
mod probe;
mod token;
mod url;
mod worker;

pub use bootstrap::Bootstrap;
pub use cluster_info::ClusterInfo;
pub use connection::MAX_STREAMS;
pub use epoch::KnownEpoch;
pub use error::Error;
pub use fallback::{Caller, Fallback};
pub use placement::{Addresses, Placement};
pub use probe::probe;
pub use token::JoinToken;
pub use url::ServerUrl;
pub use worker::Worker;

/// The group of the tokens that may add servers.
pub const SERVER_JOIN_GROUP: &str = "system:bootstrappers:corten:servers";
