//! Applies the limits of a pod to the parts of a build that run outside its containers.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corten_base::{blocking, try_blocking};
use corten_runtime::{ContainerSpec, Engine};
use tokio::time::Instant;

use super::{Build, digest};
use crate::cache::disk_usage;
use crate::{Confinement, Error, NetworkMode, Prune, Result};

// These bound the memory and the threads that a build takes from the node's process.
pub(super) const MAX_PARALLEL_STEPS: usize = 4;
pub(super) const MAX_LIST_BYTES: usize = 96 << 20;
pub(super) const MAX_SOURCES: usize = 32;
pub(super) const MAX_MOUNTS: usize = 64;
pub(super) const MAX_SECRET_MIB: usize = 8;

const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Measuring a directory takes at most this fraction of the time.
const MEASURE_RATIO: u32 = 10;

impl Build {
    pub(super) fn confinement(&self) -> Option<&Confinement> {
        self.request.confinement.as_deref()
    }

    /// Returns a cache key or a lock's name that builds of other scopes do not have.
    pub(super) fn scoped(&self, key: String) -> String {
        match self.confinement() {
            Some(pod) => digest(&["scope", &pod.scope, &key]),
            None => key,
        }
    }

    /// Returns the pod in whose sandbox a step runs. One without a network needs a sandbox of its own.
    pub(super) fn pod_for(&self, network: NetworkMode) -> Option<&Confinement> {
        self.confinement().filter(|_| network == NetworkMode::Default)
    }

    pub(super) fn engine_for(&self, network: NetworkMode) -> &Engine {
        self.pod_for(network).map_or(&self.shared.config.engine, |pod| &pod.engine)
    }

    /// Gives a step the restrictions of the pod's container, and none of its privileges or mounts.
    pub(super) fn confine(&self, step: ContainerSpec) -> ContainerSpec {
        let Some(pod) = self.confinement().map(|pod| pod.container.clone()) else { return step };
        ContainerSpec {
            user: if pod.user.uid.is_some() { pod.user } else { step.user },
            cap_drop: pod.cap_drop,
            no_new_privileges: pod.no_new_privileges,
            seccomp: pod.seccomp,
            app_armor: pod.app_armor,
            resources: pod.resources,
            oom_score_adj: pod.oom_score_adj,
            ..step
        }
    }

    /// Fails the build when it uses too much of the disk. Never returns.
    pub(super) async fn watch_disk<T>(self: &Arc<Self>) -> T {
        if let Some(pod) = self.confinement()
            && let Err(error) = tokio::try_join!(self.watch_reserve(), self.watch_usage(pod))
        {
            self.fail(&error);
        }
        std::future::pending().await
    }

    async fn watch_reserve(&self) -> Result<()> {
        loop {
            tokio::time::sleep(DISK_CHECK_INTERVAL).await;
            self.keep_reserve().await?;
        }
    }

    /// Evicts build cache if the disk is nearly full, and fails if that is not enough.
    pub(super) async fn keep_reserve(&self) -> Result<()> {
        let Some(reserve) = self.confinement().map(|pod| pod.reserve.clone()) else { return Ok(()) };
        let cache = Arc::clone(&self.shared.cache);
        let checked = blocking(move || cache.make_room(&reserve, 0)).await?;
        self.has_filled_disk.store(checked.is_err(), Ordering::Relaxed);
        checked.map_err(Error::context("the node stopped the build"))
    }

    async fn watch_usage(self: &Arc<Self>, pod: &Confinement) -> Result<()> {
        while pod.max_disk_bytes.is_some() {
            let start = Instant::now();
            self.blocking(|build| build.check_disk(disk_usage(build.shared.temporary_dir.join(&build.id)))).await?;
            tokio::time::sleep(DISK_CHECK_INTERVAL.max(start.elapsed() * MEASURE_RATIO)).await;
        }
        Ok(())
    }

    /// Removes the cache mounts of a build that has filled the disk, because they would outlast it.
    pub(super) async fn free_reserve(&self) {
        let ids = Vec::from_iter(std::mem::take(&mut *self.cache_mounts.lock()));
        let is_full = |pod: &Confinement| pod.reserve.check(&self.shared.temporary_dir, 0).is_err();
        if !ids.is_empty() && (self.has_filled_disk.load(Ordering::Relaxed) || self.confinement().is_some_and(is_full))
        {
            let cache = Arc::clone(&self.shared.cache);
            if let Err(error) = try_blocking(move || cache.prune(&Prune { ids, ..Prune::default() })).await {
                tracing::warn!(%error, "cannot remove the cache mounts of a build");
            }
        }
    }

    pub(super) fn check_limit(&self, count: usize, limit: usize, what: &str) -> Result<()> {
        if count > limit && self.confinement().is_some() {
            return Err(refusal(&format!("more than {limit} {what}"), "split the build"));
        }
        Ok(())
    }

    fn check_disk(&self, bytes: u64) -> Result<()> {
        match self.confinement().and_then(|pod| pod.max_disk_bytes) {
            Some(limit) if bytes > limit => Err(Error::failed(format!(
                "the build exceeds the ephemeral-storage limit of {} MiB that its namespace sets",
                limit >> 20
            ))),
            _ => Ok(()),
        }
    }
}

/// Counts a new layer against the pod's limit while it is written. A sparse file is much larger in a tar.
pub(super) struct Charged<'a, W>(pub(super) W, pub(super) &'a Build);

impl<W: Write> Write for Charged<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.0.write(bytes)?;
        let total = self.1.layer_bytes.fetch_add(length as u64, Ordering::Relaxed) + length as u64;
        self.1.check_disk(total).inspect_err(|error| self.1.fail(error)).map(|()| length).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Returns the error for a feature that would give a remote build access to its node.
pub(super) fn refusal(feature: &str, remedy: &str) -> Error {
    Error::invalid(format!("a remote build cannot use {feature}: {remedy}"))
}
