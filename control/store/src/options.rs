//! The options for opening a store.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::endpoint::Endpoint;
use crate::model::Directory;

/// How to open a store.
#[derive(Clone, Debug)]
pub struct Options {
    /// Location of the data.
    pub location: Location,
    /// How long history stays readable.
    pub history: Duration,
    /// Maximum bytes of superseded values in history before it is compacted early.
    /// Beyond a sixteenth of this, revisions are kept for only a quarter of `history`. It is at least 256 per key.
    pub history_bytes: usize,
    /// The clock for history expiry. Leases follow tokio's time.
    pub clock: corten_base::Clock,
}

/// Where a store keeps its data.
#[derive(Clone, Debug)]
pub enum Location {
    /// In memory only, for tests.
    Memory,
    /// In a directory, and in those of the other members.
    Disk(Directory),
    /// In an external etcd cluster.
    Etcd(EtcdOptions),
}

/// How to reach an external etcd cluster.
#[derive(Clone, Debug)]
pub struct EtcdOptions {
    /// Its members.
    pub endpoints: Vec<Endpoint>,
    /// The configuration for `https` endpoints, with ALPN `h2`.
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// The key file, which all servers share, and the directory of a built-in store to import.
    pub directory: Directory,
    /// The values of keys with this prefix are encrypted.
    pub encrypted_prefix: Bytes,
}
