//! Applies the limits of a pod to the parts of a build that run outside its containers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corten_runtime::{ContainerSpec, Engine};
use tokio::time::Instant;

use super::{Build, digest};
use crate::cache::disk_usage;
use crate::{Confinement, Error, NetworkMode, Result};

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
            && let Err(error) = tokio::try_join!(self.watch_reserve(pod), self.watch_usage(pod))
        {
            self.fail(&error);
        }
        std::future::pending().await
    }

    async fn watch_reserve(&self, pod: &Confinement) -> Result<()> {
        loop {
            pod.reserve.check(&self.shared.temporary_dir, 0).map_err(Error::context("the node stopped the build"))?;
            tokio::time::sleep(DISK_CHECK_INTERVAL).await;
        }
    }

    async fn watch_usage(self: &Arc<Self>, pod: &Confinement) -> Result<()> {
        while pod.max_disk_bytes.is_some() {
            let start = Instant::now();
            self.blocking(|build| build.check_disk(disk_usage(build.shared.temporary_dir.join(&build.id)))).await?;
            tokio::time::sleep(DISK_CHECK_INTERVAL.max(start.elapsed() * MEASURE_RATIO)).await;
        }
        Ok(())
    }

    /// Counts a new layer against the pod's limit.
    pub(super) fn charge_layer(&self, bytes: u64) -> Result<()> {
        self.check_disk(self.layer_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes)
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

/// Returns the error for a feature that would give a remote build access to its node.
pub(super) fn refusal(feature: &str, remedy: &str) -> Error {
    Error::invalid(format!("a remote build cannot use {feature}: {remedy}"))
}
