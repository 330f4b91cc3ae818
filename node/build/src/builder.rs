//! The entry points of the builder.

use std::sync::Arc;

use corten_base::{Clock, KeyedMutex, blocking, try_blocking};
use corten_image::DiskReserve;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::cache::Cache;
use crate::files::{Hashes, recreate_directory};
use crate::shared::{Config, Shared};
use crate::{Built, CacheEntry, Client, Finding, Output, Prune, Request, Result, execute};

/// The builder. Clones share one cache, and any number of builds can run concurrently.
#[derive(Clone)]
pub struct Builder(Arc<Shared>);

impl Builder {
    /// Opens the builder and removes the containers and files of interrupted builds.
    pub fn open(config: Config) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            // Exits are reported by sessions, so events would only pile up.
            drop(config.engine.events());
            for pod in config.engine.list().await? {
                config.network.disconnect(&pod.uid).await;
                config.engine.remove_pod(&pod.uid).await?;
            }
            try_blocking(move || {
                let temporary_dir = config.dir.join("tmp");
                recreate_directory(&temporary_dir)?;
                recreate_directory(&config.run_dir)?;
                let cache = Arc::new(Cache::open(&config.dir, config.store.clone(), config.cache_limit_bytes)?);
                let (hashes, locks, clock) = (Hashes::default(), KeyedMutex::default(), Clock::system());
                Ok(Self(Arc::new(Shared {
                    config,
                    temporary_dir,
                    cache,
                    hashes,
                    layer_sources: Mutex::default(),
                    locks,
                    extraction: Mutex::default(),
                    clock,
                })))
            })
            .await
        })
    }

    /// Runs a build. Dropping the future cancels it; its containers and files are then removed in the background.
    pub fn build(&self, request: Request, client: Arc<dyn Client>) -> BoxFuture<'static, Result<Built>> {
        self.run(request, client, execute::BUILD)
    }

    /// Plans the target, or without one all stages, and returns the findings of the build checks. It loads the base
    /// images, and runs no step.
    pub fn check(&self, request: Request, client: Arc<dyn Client>) -> BoxFuture<'static, Result<Vec<Finding>>> {
        self.run(Request { output: Output::Findings, ..request }, client, execute::CHECK)
    }

    fn run<T: Send + 'static>(
        &self,
        request: Request,
        client: Arc<dyn Client>,
        goal: execute::Goal<T>,
    ) -> BoxFuture<'static, Result<T>> {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let cancel = CancellationToken::new();
            let _guard = cancel.clone().drop_guard();
            let task = tokio::spawn(async move {
                let cache = Arc::clone(&shared.cache);
                let result = execute::run(shared, request, client, cancel, goal).await;
                // Measuring cache mounts can take seconds, which the client need not wait for.
                tokio::spawn(blocking(move || cache.enforce_limit()));
                result
            });
            task.await?
        })
    }

    /// Returns the cache entries, most recently used first.
    pub fn cache_entries(&self) -> BoxFuture<'static, Result<Vec<CacheEntry>>> {
        let cache = Arc::clone(&self.0.cache);
        Box::pin(try_blocking(move || {
            cache.enforce_limit();
            Ok(cache.entries())
        }))
    }

    /// Evicts the least recently used cache entries until `bytes` can be written outside the reserve, or else fails.
    /// Blocks.
    pub fn make_room(&self, reserve: &DiskReserve, bytes: u64) -> std::io::Result<()> {
        self.0.cache.make_room(reserve, bytes)
    }

    /// Removes cache entries that no build is using, and returns them.
    pub fn prune(&self, options: Prune) -> BoxFuture<'static, Result<Vec<CacheEntry>>> {
        let cache = Arc::clone(&self.0.cache);
        Box::pin(try_blocking(move || cache.prune(&options)))
    }
}
