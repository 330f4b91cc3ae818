//! Makes several servers one registry.
//!
//! The store lists each repository's manifests and tags, and the servers that hold each manifest's blobs. Every server
//! mirrors all manifests and tags on its disk, so that lists, pruning and garbage collection work as on a single one.
//! It forwards the requests for blobs and uploads that it lacks.
//!
//! Architecture invariant: a server deletes a manifest or a tag only for a tombstone, and records whatever else the
//! store lacks. So no restore or upgrade loses content.

mod copies;
mod ledger;
mod mirror;
mod peers;
mod plan;
mod records;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use corten_base::KeyedMutex;
use corten_jobs::Jobs;
use corten_store::{Snapshot, Store};
use futures::future::BoxFuture;
use tokio::sync::Notify;

use crate::collector::Collector;
use crate::storage::Storage;
use crate::{Incoming, Limits};
pub(crate) use copies::Repair;
pub(crate) use ledger::{Ledger, MAX_CHANGES};
pub(crate) use peers::FORWARDED_FOR;
pub use records::{Pushed, find, find_digests, formats, is_recorded, only_on};
pub(crate) use records::{manifests as recorded_manifests, repositories as recorded_repositories};

/// The servers by name, each with whether it is alive.
pub type Members = BTreeMap<String, bool>;

/// The cluster of a registry.
pub struct Cluster {
    /// This server's name.
    pub name: String,
    /// The store that the servers share.
    pub store: Store,
    /// The servers.
    pub servers: Arc<dyn Servers>,
    /// The driver of the job that repairs the copies.
    pub jobs: Jobs,
    /// The number of servers that keep each blob.
    pub copies: usize,
}

/// The servers of a cluster, and the transport to them.
pub trait Servers: Send + Sync {
    /// Returns the members in a state of the store.
    fn members(&self, snapshot: &Snapshot) -> Members;
    /// Whether a single server has workers, which learn from the records what to keep.
    fn has_workers(&self, snapshot: &Snapshot) -> bool;
    /// Returns the prefixes of the keys that hold the members, the workers and the cluster version.
    fn keys(&self) -> Vec<&'static str>;
    /// Sends a request as a [server](crate::User::is_server). It fails if the other server dies before it responds.
    fn send<'a>(
        &'a self,
        server: &'a str,
        request: http::Request<Incoming>,
    ) -> BoxFuture<'a, io::Result<http::Response<Incoming>>>;
}

/// This server's part of the registry.
pub(crate) struct Replica {
    pub(crate) ledger: Arc<Ledger>,
    storage: Arc<Storage>,
    collector: Arc<Collector>,
    limits: Limits,
    /// One lock per repository, held while its mirror changes.
    mirrors: KeyedMutex,
    /// One lock per repository and blob, so that a blob is downloaded once.
    downloads: KeyedMutex,
    /// Wakes the repair after a change that is only on disk.
    invalidated: Notify,
}

impl Replica {
    pub(crate) fn new(ledger: Arc<Ledger>, storage: Arc<Storage>, collector: Arc<Collector>, limits: Limits) -> Self {
        Self {
            ledger,
            storage,
            collector,
            limits,
            mirrors: KeyedMutex::default(),
            downloads: KeyedMutex::default(),
            invalidated: Notify::new(),
        }
    }
}
