//! Resource usage of the node and its pods.
//!
//! Usage is measured on demand. A CPU rate needs two samples: a recently started container has an implicit zero sample
//! at its start time, samples are cached for a minute, and otherwise the first request waits one second.

mod disk;
mod exposition;
mod rates;
mod summary;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use corten_api::api::core::v1::Volume;
use corten_base::{Clock, Timestamp};
use futures::future::join_all;
use kube::ResourceExt;

use crate::config::Config;
use crate::lookup::{Lookup, PodView};
use crate::ports::{FileSystem, MachineUsage, PodUsage, PortError, Usage};
use crate::sources::claim_of;
use crate::volumes::is_remote;
use disk::Disks;
use rates::{LEAST, Rates};

pub(crate) use disk::Space;
pub(crate) use exposition::{Exposition, cadvisor, claims, resource};
pub(crate) use rates::Rate;
pub(crate) use summary::summary;
pub(crate) use usage::{of_machine, of_pod};

/// How long cached disk usage is valid for reporting, as upstream.
pub(crate) const SPACE_HOLDS: Duration = Duration::from_secs(60);
/// Key of the machine's CPU samples; all other keys are container IDs.
const MACHINE: &str = "/";

/// Stats provider of the node.
pub(crate) struct Stats {
    config: Arc<Config>,
    lookup: Lookup,
    clock: Clock,
    rates: Mutex<Rates>,
    disks: Disks,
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
        let rates: Option<Vec<Rate>> = self.containers.iter().map(|own| own.rate).collect();
        let rates = rates.filter(|rates| !rates.is_empty())?;
        let nanocores = rates.iter().map(|rate| rate.nanocores).sum();
        Some(Rate { nanocores, window: rates.iter().map(|rate| rate.window).max()? })
    }
}

/// Disk usage of a pod.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodSpace {
    /// Name, writable layer usage and log usage of each container.
    pub(crate) containers: Vec<(String, Space, Space)>,
    /// Usage of local volumes by name.
    pub(crate) volumes: Vec<(String, Space)>,
    /// Names of the memory-backed volumes.
    pub(crate) in_memory: BTreeSet<String>,
    /// Persistent, CSI and NFS volumes, which do not count as ephemeral storage.
    pub(crate) brought: Vec<Brought>,
}

/// File system stats of a persistent, CSI or NFS volume.
#[derive(Clone, Debug)]
pub(crate) struct Brought {
    pub(crate) name: String,
    pub(crate) claim: Option<String>,
    pub(crate) disk: FileSystem,
}

impl PodSpace {
    /// Returns total ephemeral storage usage, excluding memory-backed volumes.
    pub(crate) fn whole(&self) -> Space {
        let containers = self.containers.iter().map(|(_, layer, logs)| *layer + *logs);
        let volumes = self.volumes.iter().filter(|(name, _)| !self.in_memory.contains(name));
        containers.chain(volumes.map(|(_, space)| *space)).fold(Space::default(), |sum, own| sum + own)
    }
}

impl Stats {
    pub(crate) fn new(config: Arc<Config>, lookup: Lookup) -> Self {
        let clock = config.clock.clone();
        Self { config, lookup, clock, rates: Mutex::default(), disks: Disks::default() }
    }

    /// Returns machine usage, waiting for a second CPU sample if necessary.
    pub(crate) async fn machine(&self) -> Result<MachineStats, PortError> {
        let stats = self.machine_now().await?;
        if stats.rate.is_some() {
            return Ok(stats);
        }
        tokio::time::sleep(LEAST).await;
        self.machine_now().await
    }

    /// Returns machine usage without waiting. The CPU rate is set only if there is a recent sample.
    pub(crate) async fn machine_now(&self) -> Result<MachineStats, PortError> {
        let usage = self.config.runtime.machine().await?;
        let at = self.clock.now();
        let rate = self.rates().take(MACHINE, None, at, usage.whole.cpu_nanos);
        Ok(MachineStats { at, usage, rate })
    }

    /// Returns usage of the running pods that match `filter`, sorted by namespace and name.
    pub(crate) async fn pods(&self, wanted: impl Fn(&PodView) -> bool) -> Vec<PodStats> {
        let mut all = self.pods_now(wanted).await;
        if all.iter().any(|pod| pod.rate().is_none()) {
            tokio::time::sleep(LEAST).await;
            for pod in all.iter_mut().filter(|pod| pod.rate().is_none()) {
                if let Some(again) = self.pod(&pod.view).await {
                    *pod = again;
                }
            }
        }
        all
    }

    /// Like `pods`, but without waiting. CPU rates are set only where there is a recent sample.
    pub(crate) async fn pods_now(&self, wanted: impl Fn(&PodView) -> bool) -> Vec<PodStats> {
        let runs = |view: &Arc<PodView>| view.containers.iter().any(|container| container.running);
        let mut views: Vec<Arc<PodView>> =
            self.lookup.pods().into_iter().filter(|view| runs(view) && wanted(view)).collect();
        views.sort_by_key(|view| (view.pod.namespace(), view.pod.name_any()));
        let mut all = Vec::with_capacity(views.len());
        for view in &views {
            all.extend(self.pod(view).await);
        }
        self.rates().tidy(self.clock.now());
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
        let at = self.clock.now();
        let mut rates = self.rates();
        let running = view.containers.iter().filter(|container| container.running);
        let containers = running.filter_map(|container| {
            let (id, started_at) = (container.id.clone()?, container.started_at?);
            let usage = *usage.containers.get(&id)?;
            let rate = rates.take(&id, Some(started_at), at, usage.cpu_nanos);
            Some(ContainerStats { name: container.name.clone(), id, started_at, usage, rate })
        });
        let containers = containers.collect();
        Some(PodStats { view: Arc::clone(view), at, usage, containers })
    }

    /// Returns a pod's disk usage, using cached values up to `max_age` old.
    pub(crate) async fn space(&self, view: &PodView, at_most: Duration) -> PodSpace {
        let volumes = view.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let medium = |own: &Volume| own.empty_dir.as_ref().and_then(|dir| dir.medium.clone()).unwrap_or_default();
        let in_memory = volumes.filter(|own| !medium(own).is_empty());
        let in_memory = in_memory.map(|volume| volume.name.clone()).collect();
        let (now, mut space) = (self.clock.now(), PodSpace { in_memory, ..PodSpace::default() });
        for container in &view.containers {
            let layer = match &container.id {
                Some(id) => self.disks.space(self.config.runtime.writable_layer(id), now, at_most).await,
                None => Space::default(),
            };
            let logs = self.disks.space(container.log_dir.clone(), now, at_most).await;
            space.containers.push((container.name.clone(), layer, logs));
        }
        for (name, folder) in self.volumes(view) {
            space.volumes.push((name, self.disks.space(folder, now, at_most).await));
        }
        space
    }

    /// Returns file system stats of a pod's persistent, CSI and NFS volumes, or none if their storage does not respond.
    pub(crate) async fn brought(&self, view: &PodView) -> Vec<Brought> {
        let Some(volumes) = self.lookup.volumes(&view.uid) else { return Vec::new() };
        let brought = |(name, disk): (String, FileSystem)| {
            let mut specs = view.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
            let claim = specs.find(|own| own.name == name).and_then(|own| claim_of(&view.pod, own));
            Brought { name, claim, disk }
        };
        volumes.room().await.into_iter().map(brought).collect()
    }

    /// Returns file system stats of all claims used by pods on this node, by namespace and name.
    pub(crate) async fn claims(&self) -> BTreeMap<(String, String), FileSystem> {
        let views = self.lookup.pods();
        let brought = join_all(views.iter().map(|view| self.brought(view))).await;
        let of_pod = |(view, all): (&Arc<PodView>, Vec<Brought>)| {
            let namespace = view.pod.namespace().unwrap_or_default();
            let claims = all.into_iter().filter_map(|own| Some((own.claim?, own.disk)));
            claims.map(|(claim, disk)| ((namespace.clone(), claim), disk)).collect::<Vec<_>>()
        };
        views.iter().zip(brought).flat_map(of_pod).collect()
    }

    /// Returns the names and directories of a pod's local volumes, sorted by name.
    fn volumes(&self, view: &PodView) -> Vec<(String, PathBuf)> {
        let folders = |place: PathBuf| std::fs::read_dir(place).into_iter().flatten().flatten();
        let plugins = folders(self.config.pod_dir(&view.uid).join("volumes"));
        let own = plugins.filter(|plugin| !is_remote(&plugin.file_name()));
        let volumes = own.flat_map(|plugin| folders(plugin.path()));
        let mut all: Vec<(String, PathBuf)> =
            volumes.map(|volume| (volume.file_name().to_string_lossy().into_owned(), volume.path())).collect();
        all.sort();
        all
    }

    fn rates(&self) -> std::sync::MutexGuard<'_, Rates> {
        self.rates.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
