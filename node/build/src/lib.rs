//! Builds images from Dockerfiles.

mod client;
mod error;
mod request;

use std::path::PathBuf;
use std::sync::Arc;

pub use client::{BuildNetwork, Client, ContextRequest, Event, Outcome, Step, StepInstruction};
pub use error::{Error, ErrorKind, Location, Result};
use futures::future::BoxFuture;
pub use request::{MAIN_CONTEXT, MAX_DOCKERFILE_BYTES, NamedContext, NetworkMode, NoCache, Output, Request, Ulimit};

/// Builder configuration.
pub struct Config {
    /// Directory for the cache and temporary files.
    pub dir: PathBuf,
    /// Directory for the secrets of running steps, preferably on a tmpfs. It is emptied when the builder opens.
    pub run_dir: PathBuf,
    /// The store of base images, layers and results.
    pub store: corten_image::ImageStore,
    /// An engine that only the builder uses.
    pub engine: Arc<corten_runtime::Engine>,
    /// The network of `RUN` steps.
    pub network: Arc<dyn BuildNetwork>,
    /// Size above which the least recently used cache entries are removed.
    pub cache_limit_bytes: u64,
}

/// The builder. Clones share one cache, and any number of builds can run concurrently.
#[derive(Clone)]
pub struct Builder {}

impl Builder {
    /// Opens the builder and removes the containers and files of interrupted builds.
    pub fn open(_config: Config) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async { Ok(Self {}) })
    }

    /// Runs a build. Dropping the future cancels it; its containers and files are then removed in the background.
    pub fn build(&self, _request: Request, _client: Arc<dyn Client>) -> BoxFuture<'static, Result<Built>> {
        Box::pin(async { Err(Error::failed("not implemented")) })
    }

    /// Returns the cache entries, most recently used first.
    pub fn cache_entries(&self) -> BoxFuture<'static, Result<Vec<CacheEntry>>> {
        Box::pin(async { Err(Error::failed("not implemented")) })
    }

    /// Removes cache entries that no build is using, and returns them.
    pub fn prune(&self, _options: Prune) -> BoxFuture<'static, Result<Vec<CacheEntry>>> {
        Box::pin(async { Err(Error::failed("not implemented")) })
    }
}

/// The result of a build. Its layers stay in the store while a clone exists.
#[derive(Clone, Debug)]
pub struct Built {
    /// Image ID: the digest of `config`.
    pub id: String,
    /// Digest of the image's manifest; `None` with [`Output::None`].
    pub manifest_digest: Option<String>,
    /// The image config, as JSON.
    pub config: Arc<[u8]>,
}

impl Built {
    /// Copies the file system into a directory, which is created if necessary. Owners are kept.
    pub fn export_directory(&self, _directory: PathBuf) -> BoxFuture<'static, Result<()>> {
        Box::pin(async { Err(Error::failed("not implemented")) })
    }

    /// Writes the file system as a tar, from a blocking thread.
    pub fn export_tar(&self, _output: Box<dyn std::io::Write + Send>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async { Err(Error::failed("not implemented")) })
    }
}

/// An entry of the build cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheEntry {
    /// Unique ID.
    pub id: String,
    /// Its type.
    pub kind: CacheKind,
    /// The instruction that made it, or the ID of a cache mount.
    pub description: String,
    /// Size in bytes.
    pub size: u64,
    /// Time of creation.
    pub created: jiff::Timestamp,
    /// Time of the last use.
    pub last_used: jiff::Timestamp,
    /// Number of uses.
    pub usage_count: u64,
    /// A running build uses it.
    pub in_use: bool,
}

/// The type of a cache entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheKind {
    /// The layer of a step: BuildKit's `regular`.
    Layer,
    /// The directory of `RUN --mount=type=cache`: BuildKit's `exec.cachemount`.
    Mount,
}

/// Selects the cache entries to remove. The default selects all.
#[derive(Clone, Debug, Default)]
pub struct Prune {
    /// Only entries that have not been used for this long.
    pub unused_for: Option<std::time::Duration>,
    /// Stops when the cache is no larger than this, removing the least recently used first.
    pub keep_bytes: u64,
    /// Only entries with these IDs, unless it is empty.
    pub ids: Vec<String>,
    /// Only entries of this type.
    pub kind: Option<CacheKind>,
}

/// The patterns of an ignore file.
#[derive(Clone, Debug, Default)]
pub struct Patterns {}

impl Patterns {
    /// Parses the content of a `.dockerignore` file.
    pub fn parse(_content: &[u8]) -> Result<Self> {
        Err(Error::failed("not implemented"))
    }

    /// Returns the normalized patterns, with `!` before exceptions.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns whether a relative path is ignored.
    #[must_use]
    pub fn matches(&self, _path: &std::path::Path) -> bool {
        false
    }

    /// Returns whether an exception may match something below an ignored directory.
    #[must_use]
    pub fn has_exception_below(&self, _directory: &std::path::Path) -> bool {
        false
    }
}

/// Applies the instructions of `docker commit --change` or `docker import --change` to the `config` object of an image
/// config (the one with `Env` and `Cmd`).
pub fn apply_changes(_config: &mut serde_json::Value, _changes: &[String]) -> Result<()> {
    Err(Error::failed("not implemented"))
}
