//! Eviction manager: keeps the node from running out of memory, disk and PIDs.
//!
//! It polls the machine every few seconds, at the cost of a dozen small reads, because the kernel sends no
//! notifications for these. Under pressure it sets the node conditions, removes archived logs and unused images, then
//! evicts pods one at a time. It also enforces local storage limits.
//!
//! Behaviour: pkg/kubelet/eviction of Kubernetes v1.36. A pod is evicted by updating its status at the API server; its
//! worker sees that through the watch.

mod image_gc;
mod thresholds;
mod victims;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::Pod;
use corten_base::chain;
use corten_client::{Api, Recorder, reference};
use corten_log_search::Catalog;
use corten_node_settings::Resource;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::sync::watch;

use crate::api_pod::grace_of;
use crate::config::Config;
use crate::lookup::{Lookup, PodView};
use crate::ports::{ContainerState, MachineUsage, PortError};
use crate::stats::Stats;
use image_gc::ImageGc;
pub(crate) use thresholds::{NodeFs, Pressure};
use thresholds::{Shortage, ThresholdHistory};
pub(crate) use victims::is_critical;

/// Monitoring interval, as upstream.
const INTERVAL: Duration = Duration::from_secs(10);
/// Grace period of a pod evicted for exceeding a storage limit.
const GRACE: Duration = Duration::from_secs(1);
/// How long to wait for an evicted pod to exit before evicting another.
const POD_CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum age of a pod's disk usage, which is expensive to measure.
const MAX_DISK_USAGE_AGE: Duration = Duration::from_secs(30);

/// The eviction manager of a node.
pub(crate) struct EvictionManager {
    config: Arc<Config>,
    lookup: Lookup,
    stats: Arc<Stats>,
    recorder: Arc<Recorder>,
    logs: Arc<Catalog>,
    history: ThresholdHistory,
    image_gc: ImageGc,
    node_fs: watch::Sender<NodeFs>,
}

impl EvictionManager {
    pub(crate) fn new(
        config: Arc<Config>,
        lookup: Lookup,
        stats: Arc<Stats>,
        recorder: Arc<Recorder>,
        logs: Arc<Catalog>,
    ) -> Self {
        Self {
            config,
            lookup,
            stats,
            recorder,
            logs,
            history: ThresholdHistory::default(),
            image_gc: ImageGc::default(),
            node_fs: watch::Sender::default(),
        }
    }

    /// Subscribes to the state of the disk, which is sent in every pass.
    pub(crate) fn node_fs(&self) -> watch::Receiver<NodeFs> {
        self.node_fs.subscribe()
    }

    /// Runs until dropped, and publishes changes of the pressure conditions.
    pub(crate) async fn run(mut self, conditions: &watch::Sender<Pressure>) {
        loop {
            match self.synchronize(conditions).await {
                // There may be more to do.
                Ok(true) => {}
                Ok(false) => tokio::time::sleep(INTERVAL).await,
                Err(error) => {
                    tracing::warn!(%error, "cannot read node resource usage");
                    tokio::time::sleep(INTERVAL).await;
                }
            }
        }
    }

    /// Runs one monitoring pass. Returns whether a pod was evicted for node pressure.
    async fn synchronize(&mut self, conditions: &watch::Sender<Pressure>) -> Result<bool, PortError> {
        let mut usage = self.config.runtime.machine().await?;
        let (logs, bytes) = (Arc::clone(&self.logs), thresholds::nodefs_shortfall(&usage, &self.config.node.eviction));
        if bytes > 0 && corten_base::blocking(move || logs.reclaim(bytes)).await.is_ok_and(|freed| freed > 0) {
            tracing::info!("removed archived logs to free disk space");
            usage = self.config.runtime.machine().await?;
        }
        let bytes = self.bytes_to_free(&usage);
        if bytes > 0 {
            let goal = thresholds::image_fs(&usage).available.saturating_add(bytes);
            if let Err(error) = self.collect_images(bytes, goal).await {
                // Evaluate the thresholds anyway.
                tracing::warn!(%error, "image garbage collection failed");
            }
            usage = self.config.runtime.machine().await?;
        }
        let (pressure, shortages) = self.history.update(&usage, &self.config.node.eviction, self.config.clock.now());
        conditions.send_if_modified(|old| std::mem::replace(old, pressure) != pressure);
        self.node_fs.send_replace(NodeFs::new(&usage, &self.config.node.eviction, pressure));
        if let Some(shortage) = shortages.first()
            && let Some((view, why)) = self.victim(shortage).await
        {
            let pod_grace = || view.pod.spec.as_ref().map_or(GRACE, grace_of);
            return Ok(self.evict(&view, shortage.signal, &why, shortage.grace.unwrap_or_else(pod_grace)).await);
        }
        let limited = |view: &PodView| victims::has_limits(&view.pod) && !is_critical(&view.pod);
        for stats in self.stats.pods_now(limited).await {
            let space = self.stats.pod_disk_usage(&stats.view, MAX_DISK_USAGE_AGE).await;
            if let Some((signal, why)) = victims::exceeded_limit(&stats.view.pod, &space) {
                self.evict(&stats.view, signal, &why, GRACE).await;
            }
        }
        Ok(false)
    }

    /// Returns how many bytes of unused images should be removed.
    fn bytes_to_free(&self, usage: &MachineUsage) -> u64 {
        let settings = &self.config.node;
        image_gc::bytes_to_free(thresholds::image_fs(usage), &settings.images)
            .max(thresholds::bytes_to_reclaim(usage, &settings.eviction))
    }

    /// Removes up to `bytes` of unused images, stopping early once `goal` bytes are available.
    async fn collect_images(&mut self, bytes: u64, goal: u64) -> Result<(), PortError> {
        // Images of running containers, of exited ones that can still be inspected, and of those about to start are in
        // use.
        let pods = self.config.runtime.list().await?;
        let containers = pods.iter().flat_map(|pod| &pod.containers);
        let mut used: BTreeSet<String> = containers.flat_map(ContainerState::images).map(str::to_owned).collect();
        let all = self.config.images.list().await?;
        if used.iter().any(|id| all.iter().all(|image| image.id != *id)) {
            // The image is corrupt, so the layers it shares with other images are unknown.
            tracing::info!("skipping image garbage collection: a container uses an unlisted image");
            return Ok(());
        }
        self.config.images.sweep().await?;
        for reference in self.references() {
            // An invalid reference matches no image.
            used.extend(self.config.images.find(&reference).await.ok().flatten().map(|image| image.id));
        }
        let unused = all.iter().filter(|image| !image.pinned && !used.contains(&image.id));
        let unused: Vec<String> = unused.map(|image| image.id.clone()).collect();
        used.extend(self.config.images.still_needed(&unused).await?.into_iter().map(|(id, _)| id));
        let min_age = self.config.node.images.min_age;
        for id in self.image_gc.select_for_removal(&all, &used, self.config.clock.now(), min_age, bytes) {
            // The sweep may have freed enough, and layers take more space than the image size reports.
            if thresholds::image_fs(&self.config.runtime.machine().await?).available >= goal {
                break;
            }
            tracing::info!(image = id, "removing unused image to free disk space");
            self.config.images.remove(&id).await?;
        }
        Ok(())
    }

    /// Returns the image references in the specs of this node's pods.
    fn references(&self) -> BTreeSet<String> {
        let pods = self.lookup.pods();
        let specs = || pods.iter().filter_map(|view| view.pod.spec.as_ref());
        let containers = specs().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        let volumes = specs().flat_map(|spec| spec.volumes.iter().flatten());
        let mounted = volumes.filter_map(|volume| volume.image.as_ref()?.reference.clone());
        containers.filter_map(|container| container.image.clone()).chain(mounted).collect()
    }

    async fn victim(&self, shortage: &Shortage) -> Option<(Arc<PodView>, String)> {
        let mut pods = Vec::new();
        for stats in self.stats.pods_now(|view| view.pod.metadata.deletion_timestamp.is_none()).await {
            let space = match shortage.resource {
                Resource::Disk | Resource::Inodes => Some(self.stats.pod_disk_usage(&stats.view, INTERVAL).await),
                Resource::Memory | Resource::Processes => None,
            };
            pods.push((stats, space));
        }
        let (stats, why) = victims::select(shortage, &pods)?;
        Some((Arc::clone(&stats.view), why))
    }

    /// Evicts a pod. Returns once its containers have exited or the wait times out. Returns false if the status update
    /// failed, because the worker would just restart the pod.
    async fn evict(&self, view: &PodView, signal: &'static str, why: &str, grace: Duration) -> bool {
        let pod = &view.pod;
        let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
        tracing::warn!(namespace, pod = name, why, "evicting a pod");
        let now = corten_base::Timestamp::from_second(self.config.clock.now().as_second()).unwrap_or_default();
        let condition = json!({
            "type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet", "message": why,
            "lastTransitionTime": now,
        });
        let status = json!({"phase": "Failed", "reason": "Evicted", "message": why, "conditions": [condition]});
        let change = json!({"metadata": {"uid": view.uid}, "status": status});
        let api: Api<Pod> = Api::namespaced(self.config.client.clone(), &namespace);
        if let Err(error) = api.patch_status(&name, &PatchParams::default(), &Patch::Strategic(change)).await {
            tracing::warn!(namespace, pod = name, error = chain(&error), "cannot update the status of an evicted pod");
            return false;
        }
        self.lookup.metrics().count_eviction(signal);
        self.recorder.warning(&self.config.clock, reference(&**pod), "Evicted", why);
        let stopped = || self.lookup.wait_until_none(|current| current.uid == view.uid && current.is_running());
        if tokio::time::timeout(grace, stopped()).await.is_ok() {
            return true;
        }
        let running = view.containers.iter().filter(|container| container.running);
        let ids: Vec<String> = running.filter_map(|container| container.id.clone()).collect();
        for id in ids {
            // It may have exited in the meantime.
            let _ = self.config.runtime.kill(&view.uid, &id).await;
        }
        let _ = tokio::time::timeout(POD_CLEANUP_TIMEOUT, stopped()).await;
        true
    }
}
