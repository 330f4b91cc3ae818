//! An OCI distribution registry on the image store.
//!
//! A request is parsed by `route`, authorized and dispatched by `server`, and served by one of the `handlers`. The
//! caller provides the transport and authenticates the [`User`].
//!
//! Architecture invariant: content is reached only through a repository's links, never by its digest alone, and a
//! push never changes the image store's names.
//!
//! Spec: <https://github.com/opencontainers/distribution-spec/blob/v1.1.1/spec.md>

mod cluster;
mod collector;
mod error;
mod graph;
mod handlers;
mod manifest;
mod names;
mod orphans;
mod prune;
mod ranges;
mod repository;
mod response;
mod route;
mod server;
mod storage;
mod uploads;
mod usage;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use corten_image::DiskReserve;
use http_body_util::combinators::UnsyncBoxBody;

pub use cluster::{Cluster, Members, Pushed, Servers, find, find_digests, formats, is_recorded, only_on};
pub use orphans::{former_owner, had_other_owner, had_predecessor};
pub use prune::Prune;
pub use server::Registry;
pub use storage::{has_tag, stored_digest};
pub use usage::stored_bytes;

/// A request body.
pub type Incoming = UnsyncBoxBody<Bytes, Box<dyn std::error::Error + Send + Sync>>;
/// A response body.
pub type Body = UnsyncBoxBody<Bytes, Infallible>;

/// An authenticated user.
pub trait User: Send + Sync {
    /// Returns the name that owns uploads.
    fn name(&self) -> &str;
    /// Returns the name to which limits apply. Users that one person can create at will must share it.
    fn tenant(&self) -> &str;
    /// Authorizes an action on a repository. The error is the message for the client.
    fn authorize(&self, verb: Verb, repository: &str) -> Result<(), String>;
    /// Whether it has the rights of another server of the cluster, which include acting for any user.
    fn is_server(&self) -> bool;
    /// Returns the UIDs of the Namespaces whose content belongs to the repository's current one; `None` for all.
    fn owners(&self, _repository: &str) -> Option<Vec<String>> {
        None
    }
    /// Whether it also sees the content that other Namespaces have left in the repository.
    fn sees_orphans(&self, _repository: &str) -> bool {
        false
    }
}

/// The objects that run images, or may run them again.
pub trait Workloads: Send + Sync {
    /// Returns those of these manifest and config digests that an object names. Blocks.
    fn named(&self, digests: &BTreeSet<String>) -> std::io::Result<BTreeSet<String>>;
}

/// An action on a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Read manifests, blobs, tags and referrers.
    Pull,
    /// See the repository in the catalog.
    List,
    /// Upload blobs and manifests, and move tags.
    Push,
    /// Delete tags, manifests and blobs.
    Delete,
}

/// The limits of a registry.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Size of a blob.
    pub blob_bytes: u64,
    /// Size of a manifest or index.
    pub manifest_bytes: usize,
    /// Disk space that pushes must leave free, because pods and the cluster's state are usually on the same file system.
    pub reserve: DiskReserve,
    /// Total size of the large lists that are being sent.
    pub list_bytes: usize,
    /// Open uploads of all users.
    pub uploads: usize,
    /// Open uploads of one tenant.
    pub uploads_per_user: usize,
    /// Requests of one tenant that are served at a time, including the transfer of their responses.
    pub requests_per_user: usize,
    /// Time that a request waits for its turn, or for the next part of its body.
    pub stall_timeout: Duration,
    /// Time without a request after which an upload is discarded.
    pub upload_idle_timeout: Duration,
    /// Time that a pushed blob is kept while no manifest refers to it.
    pub push_grace: Duration,
    /// Time that the content of a deleted manifest is kept, for clients that delete it themselves or push it again.
    pub delete_grace: Duration,
    /// Time that an unused manifest is kept after it lost its last tag; `None` for ever.
    pub retention: Option<Duration>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            blob_bytes: 32 << 30,
            manifest_bytes: 4 << 20,
            reserve: DiskReserve::default(),
            list_bytes: 32 << 20,
            uploads: 1024,
            uploads_per_user: 256,
            requests_per_user: 64,
            stall_timeout: Duration::from_secs(60),
            upload_idle_timeout: Duration::from_secs(10 * 60),
            push_grace: Duration::from_secs(60 * 60),
            delete_grace: Duration::from_secs(30),
            retention: None,
        }
    }
}
