//! Resource usage of the node and its pods.
//!
//! Usage is measured on demand. A CPU rate needs two samples: a recently started container has an implicit zero sample
//! at its start time, samples are cached for a minute, and otherwise the first request waits one second.

pub(crate) mod disk;
mod exposition;
mod rates;
mod summary;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use corten_api::api::core::v1::Volume;
use corten_base::Timestamp;
use corten_client::Key;
use futures::future::join_all;
use kube::ResourceExt;
use parking_lot::Mutex;

use crate::config::Config;
use crate::lookup::{Lookup, PodView};
use crate::ports::{FileSystem, IngressProxy, MachineUsage, PodUsage, PortError, Usage};
use crate::sources::claim_of;
use crate::volumes::is_external;
use disk::{BackgroundUsage, DiskUsageCache};
use rates::{MIN_WINDOW, Rates};

pub(crate) use disk::DiskUsage;
pub(crate) use exposition::{cadvisor, claims, resource};
pub(crate) use rates::Rate;
pub(crate) use summary::summary;
pub(crate) use usage::{node_metrics, pod_metrics};

/// How long cached disk usage is valid for reporting, as upstream.
pub(crate) const DISK_USAGE_TTL: Duration = Duration::from_secs(60);
/// Number of files and directories that [`Stats::cheap_pod_disk_usage`] visits.
const MAX_CHEAP_ENTRIES: usize = 1000;
/// Key of the machine's CPU samples; all other keys are container IDs.
const MACHINE: &str = "/";

/// Stats provider of the node.
pub(crate) struct Stats {
    config: Arc<Config>,
    lookup: Lookup,
    rates: Mutex<Rates>,
    disk_usage: DiskUsageCache,
    claim_usage: BackgroundUsage,
    /// The used bytes of each claim, as the disk monitor last measured them.
    pub(crate) claim_bytes: Mutex<Vec<(Key, u64)>>,
    pub(crate) ingress_proxy: OnceLock<Box<dyn IngressProxy>>,
}

/// Resource usage of the machine.
#[derive(Clone, Debug)]
pub(crate) struct MachineStats {
    pub(crate) at: Timestamp,
    pub(crate) usage: MachineUsage,
    pub(crate) rate: Option<Rate>,
}

/// Resource usage of a pod.
#[derive(Clone, Debug)]
pub(crate) struct PodStats {
    pub(crate) view: Arc<PodView>,
    pub(crate) at: Timestamp,
    pub(crate) usage: PodUsage,
    /// Running containers, in spec order.
    pub(crate) containers: Vec<ContainerStats>,
}

/// Resource usage of a container.
#[derive(Clone, Debug)]
pub(crate) struct ContainerStats {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) started_at: Timestamp,
    pub(crate) usage: Usage,
    pub(crate) rate: Option<Rate>,
}

impl PodStats {
    /// Returns the total CPU rate of the pod's containers; `None` if any is still unknown.
    pub(crate) fn rate(&self) -> Option<Rate> {
        let rates: Option<Vec<Rate>> = self.containers.iter().map(|container| container.rate).collect();
        let rates = rates.filter(|rates| !rates.is_empty())?;
        let nanocores = rates.iter().map(|rate| rate.nanocores).sum();
        Some(Rate { nanocores, window: rates.iter().map(|rate| rate.window).max()? })
    }
}

/// Disk usage of a pod.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodDiskUsage {
    /// Name, writable layer usage and log usage of each container.
    pub(crate) containers: Vec<(String, DiskUsage, DiskUsage)>,
    /// Usage of local volumes by name.
    pub(crate) volumes: Vec<(String, DiskUsage)>,
    /// Names of the memory-backed volumes.
    pub(crate) in_memory: BTreeSet<String>,
    /// Persistent, CSI and NFS volumes, which do not count as ephemeral storage.
    pub(crate) external: Vec<ExternalVolumeStats>,
}

/// File system stats of a persistent, CSI or NFS volume.
#[derive(Clone, Debug)]
pub(crate) struct ExternalVolumeStats {
    pub(crate) name: String,
    pub(crate) claim: Option<String>,
    pub(crate) disk: FileSystem,
    pub(crate) used: DiskUsage,
}

impl PodDiskUsage {
    /// Returns total ephemeral storage usage, excluding memory-backed volumes.
    pub(crate) fn total(&self) -> DiskUsage {
        let containers = self.containers.iter().map(|(_, layer, logs)| *layer + *logs);
        let volumes = self.volumes.iter().filter(|(name, _)| !self.in_memory.contains(name));
        containers.chain(volumes.map(|(_, space)| *space)).fold(DiskUsage::default(), |sum, usage| sum + usage)
    }
}

/// Returns the names of a pod's memory-backed volumes.
fn memory_volumes(view: &PodView) -> BTreeSet<String> {
    let volumes = view.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let medium = |volume: &Volume| volume.empty_dir.as_ref().and_then(|dir| dir.medium.clone()).unwrap_or_default();
    volumes.filter(|volume| !medium(volume).is_empty()).map(|volume| volume.name.clone()).collect()
}

impl Stats {
    pub(crate) fn new(config: Arc<Config>, lookup: Lookup) -> Self {
        Self {
            config,
            lookup,
            rates: Mutex::default(),
            disk_usage: DiskUsageCache::default(),
            claim_usage: BackgroundUsage::default(),
            claim_bytes: Mutex::default(),
            ingress_proxy: OnceLock::new(),
        }
    }

    /// Returns machine usage, waiting for a second CPU sample if necessary.
    pub(crate) async fn machine(&self) -> Result<MachineStats, PortError> {
        let stats = self.machine_now().await?;
        if stats.rate.is_some() {
            return Ok(stats);
        }
        tokio::time::sleep(MIN_WINDOW).await;
        self.machine_now().await
    }

    /// Returns machine usage without waiting. The CPU rate is set only if there is a recent sample.
    pub(crate) async fn machine_now(&self) -> Result<MachineStats, PortError> {
        let usage = self.config.runtime.machine().await?;
        let at = self.config.clock.now();
        let rate = self.rates.lock().record(MACHINE, None, at, usage.total.cpu_nanos);
        Ok(MachineStats { at, usage, rate })
    }

    /// Returns usage of the running pods that match `filter`, sorted by namespace and name.
    pub(crate) async fn pods(&self, filter: impl Fn(&PodView) -> bool) -> Vec<PodStats> {
        let mut all = self.pods_now(filter).await;
        if all.iter().any(|pod| pod.rate().is_none()) {
            tokio::time::sleep(MIN_WINDOW).await;
            for pod in all.iter_mut().filter(|pod| pod.rate().is_none()) {
                if let Some(resampled) = self.pod(&pod.view).await {
                    *pod = resampled;
                }
            }
        }
        all
    }

    /// Like `pods`, but without waiting. CPU rates are set only where there is a recent sample.
    pub(crate) async fn pods_now(&self, filter: impl Fn(&PodView) -> bool) -> Vec<PodStats> {
        self.measure(self.running_pods().into_iter().filter(|view| filter(view)).collect()).await
    }

    /// Returns the pods that have a running container.
    pub(crate) fn running_pods(&self) -> Vec<Arc<PodView>> {
        self.lookup.pods().into_iter().filter(|view| view.is_running()).collect()
    }

    /// Returns the usage of these pods, without those for which the runtime cannot report it.
    pub(crate) async fn measure(&self, mut views: Vec<Arc<PodView>>) -> Vec<PodStats> {
        views.sort_by_key(|view| (view.pod.namespace(), view.pod.name_any()));
        let mut all = Vec::with_capacity(views.len());
        for view in &views {
            all.extend(self.pod(view).await);
        }
        self.rates.lock().prune(self.config.clock.now());
        all
    }

    /// Measures one pod; `None` if the runtime cannot report its usage.
    async fn pod(&self, view: &Arc<PodView>) -> Option<PodStats> {
        let usage = match self.config.runtime.usage(&view.uid).await {
            Ok(usage) => usage,
            Err(error) => {
                tracing::debug!(pod = view.uid, %error, "cannot get pod usage");
                return None;
            }
        };
        let at = self.config.clock.now();
        let mut rates = self.rates.lock();
        let running = view.containers.iter().filter(|container| container.running);
        let containers = running.filter_map(|container| {
            let (id, started_at) = (container.id.clone()?, container.started_at?);
            let usage = *usage.containers.get(&id)?;
            let rate = rates.record(&id, Some(started_at), at, usage.cpu_nanos);
            Some(ContainerStats { name: container.name.clone(), id, started_at, usage, rate })
        });
        let containers = containers.collect();
        Some(PodStats { view: Arc::clone(view), at, usage, containers })
    }

    /// Returns a pod's disk usage, using cached values up to `max_age` old.
    pub(crate) async fn pod_disk_usage(&self, view: &PodView, max_age: Duration) -> PodDiskUsage {
        let in_memory = memory_volumes(view);
        let (now, mut space) = (self.config.clock.now(), PodDiskUsage { in_memory, ..PodDiskUsage::default() });
        for container in &view.containers {
            let layer = match &container.id {
                Some(id) => self.disk_usage.get(self.config.runtime.writable_layer(id), now, max_age).await,
                None => DiskUsage::default(),
            };
            let logs = self.disk_usage.get(container.log_dir.clone(), now, max_age).await;
            space.containers.push((container.name.clone(), layer, logs));
        }
        for (name, dir) in self.local_volume_dirs(view) {
            space.volumes.push((name, self.disk_usage.get(dir, now, max_age).await));
        }
        space
    }

    /// Returns a pod's ephemeral storage in bytes; `None` if it has many files and they were not measured recently.
    pub(crate) async fn cheap_pod_disk_usage(&self, view: &PodView) -> Option<u64> {
        let (now, in_memory) = (self.config.clock.now(), memory_volumes(view));
        let ids = view.containers.iter().filter_map(|container| container.id.as_deref());
        let volumes = self.local_volume_dirs(view).into_iter().filter(|(name, _)| !in_memory.contains(name));
        let dirs = (ids.map(|id| self.config.runtime.writable_layer(id)))
            .chain(view.containers.iter().map(|container| container.log_dir.clone()))
            .chain(volumes.map(|(_, dir)| dir));
        let dirs: Vec<_> = dirs.map(|dir| (self.disk_usage.peek(&dir, now), dir)).collect();
        let measure = move || {
            let mut budget = MAX_CHEAP_ENTRIES;
            let sizes = dirs.iter().map(|(cached, dir)| cached.or_else(|| disk::measure_dir_within(dir, &mut budget)));
            sizes.map(|space| Some(space?.bytes)).sum::<Option<u64>>()
        };
        corten_base::blocking(measure).await.ok().flatten()
    }

    /// Returns file system stats of a pod's persistent, CSI and NFS volumes, or none if their storage does not respond.
    pub(crate) async fn external_volumes(&self, view: &PodView) -> Vec<ExternalVolumeStats> {
        let Some(volumes) = self.lookup.volumes(&view.uid) else { return Vec::new() };
        let to_stats = async |(name, disk): (String, FileSystem)| {
            let used = match volumes.shared_disk_dir(&name) {
                Some(dir) => self.local_volume_usage(dir, DISK_USAGE_TTL).await?,
                None => DiskUsage::of_disk(&disk),
            };
            let mut specs = view.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
            let claim = specs.find(|volume| volume.name == name).and_then(|volume| claim_of(&view.pod, volume));
            Some(ExternalVolumeStats { name, claim, disk, used })
        };
        let mut all = Vec::new();
        for volume in volumes.fs_stats().await {
            all.extend(to_stats(volume).await);
        }
        all
    }

    /// Returns the latest usage of a local-path volume, and measures it again if that is older than `max_age`.
    pub(crate) async fn local_volume_usage(&self, dir: PathBuf, max_age: Duration) -> Option<DiskUsage> {
        self.claim_usage.get(dir, self.config.clock.now(), max_age).await
    }

    /// Returns file system stats of all claims used by pods on this node, by namespace and name.
    pub(crate) async fn claims(&self) -> BTreeMap<(String, String), (FileSystem, DiskUsage)> {
        let views = self.lookup.pods();
        let external = join_all(views.iter().map(|view| self.external_volumes(view))).await;
        let pod_claims = |(view, all): (&Arc<PodView>, Vec<ExternalVolumeStats>)| {
            let namespace = view.pod.namespace().unwrap_or_default();
            let claims = all.into_iter().filter_map(|volume| Some((volume.claim?, (volume.disk, volume.used))));
            claims.map(|(claim, disk)| ((namespace.clone(), claim), disk)).collect::<Vec<_>>()
        };
        views.iter().zip(external).flat_map(pod_claims).collect()
    }

    /// Returns the names and directories of a pod's local volumes, sorted by name.
    fn local_volume_dirs(&self, view: &PodView) -> Vec<(String, PathBuf)> {
        let dirs = |parent: PathBuf| std::fs::read_dir(parent).into_iter().flatten().flatten();
        let plugins = dirs(self.config.pod_dir(&view.uid).join("volumes"));
        let local = plugins.filter(|plugin| !is_external(&plugin.file_name()));
        let volumes = local.flat_map(|plugin| dirs(plugin.path()));
        let mut all: Vec<(String, PathBuf)> =
            volumes.map(|volume| (volume.file_name().to_string_lossy().into_owned(), volume.path())).collect();
        all.sort();
        all
    }
}
