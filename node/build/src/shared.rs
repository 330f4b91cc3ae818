//! The builder's configuration, and the state that all builds share.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use corten_base::{Clock, KeyedMutex};
use corten_image::ImageStore;
use corten_runtime::Engine;
use parking_lot::Mutex;

use crate::BuildNetwork;
use crate::cache::Cache;
use crate::files::Hashes;

/// Builder configuration.
pub struct Config {
    /// Directory for the cache and temporary files.
    pub dir: PathBuf,
    /// Directory for the secrets of running steps, preferably on a tmpfs. It is emptied when the builder opens.
    pub run_dir: PathBuf,
    /// The store of base images, layers and results.
    pub store: ImageStore,
    /// An engine that only the builder uses.
    pub engine: Arc<Engine>,
    /// The network of `RUN` steps.
    pub network: Arc<dyn BuildNetwork>,
    /// Size above which the least recently used cache entries are removed.
    pub cache_limit_bytes: u64,
}

/// The state that all builds share.
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) temporary_dir: PathBuf,
    pub(crate) cache: Arc<Cache>,
    pub(crate) hashes: Hashes,
    /// Digests of the sources of `COPY --from`, so that a cached step need not list their files.
    pub(crate) layer_sources: Mutex<HashMap<String, String>>,
    /// Locks for steps by cache key, and for cache mounts.
    pub(crate) locks: KeyedMutex,
    /// Remote builds extract one archive at a time, because it chooses the memory of its decoder.
    pub(crate) extraction: Mutex<()>,
    pub(crate) clock: Clock,
}
