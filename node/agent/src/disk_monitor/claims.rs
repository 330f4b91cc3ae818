//! Measures the node's claims, and warns of those that exceed their size or fill their file system.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::api::core::v1::{ObjectReference, PersistentVolumeClaim, PodSpec, Volume, VolumeMount};
use corten_client::{Api, EventCode, Key, reference};
use futures::future::join_all;
use kube::ResourceExt;
use tokio::time::{Instant, timeout};

use super::DiskMonitor;
use super::message::size;
use crate::api_pod::containers;
use crate::lookup::PodView;
use crate::ports::FileSystem;
use crate::sources::claim_of;
use crate::stats::DiskUsage;
use crate::volumes::LocalVolume;
use crate::warnings::Warning;

const COMPONENT: &str = "kubelet";
const READ_ONLY: &str = "VolumeReadOnly";
/// The approximate cost of measuring one file.
const FILE_COST: Duration = Duration::from_micros(5);
/// Measurements are this many times their cost apart: as a routine, and when the disk suggests a change.
const ROUTINE_FACTOR: u32 = 2000;
const URGENT_FACTOR: u32 = 20;
const MIN_INTERVAL: Duration = Duration::from_secs(30);
const MAX_INTERVAL: Duration = Duration::from_mins(50);
/// A warning outlasts the replacement of the claim's pod, and a restart of the agent.
const UNMEASURED_TIMEOUT: Duration = Duration::from_mins(2);
const API_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct ClaimMonitor<'a> {
    monitor: &'a DiskMonitor<'a>,
    /// By the name of the local-path volume.
    measurements: BTreeMap<String, Measurement>,
    /// By claim, with the time at which it was last confirmed.
    warnings: BTreeMap<Key, (Warning, Instant)>,
}

#[derive(Clone, Copy)]
struct Measurement {
    at: Instant,
    /// The free space of the disk at that time.
    available: u64,
    used: DiskUsage,
}

impl<'a> ClaimMonitor<'a> {
    pub(super) fn new(monitor: &'a DiskMonitor<'a>) -> Self {
        let inherited = monitor.warnings.get(COMPONENT).into_iter();
        let warnings = inherited.map(|warning| (key(&warning.object), (warning, Instant::now()))).collect();
        Self { monitor, measurements: BTreeMap::new(), warnings }
    }

    /// Updates the usage and the warnings of all claims. Returns the usage of those on the node's own disk.
    pub(super) async fn update(&mut self, available: u64, is_forced: bool) -> Vec<(Key, DiskUsage)> {
        let mut local = Vec::new();
        for (volume, used) in self.measure_local(available, is_forced).await {
            let claim = key(&volume.claim);
            if let Some(message) = over_claim(used.bytes, volume.capacity, self.warnings.remove(&claim).is_some()) {
                let code = EventCode::VolumeOverClaim { used_bytes: used.bytes };
                self.warn(volume.claim, "VolumeOverClaim", &message, Some(code));
            }
            local.push((claim, used));
        }
        let mut bytes: BTreeMap<_, _> = local.iter().map(|(claim, used)| (claim.clone(), used.bytes)).collect();
        let mut pods = self.monitor.lookup.pods();
        pods.retain(|view| volumes(view).any(|volume| claim_of(&view.pod, volume).is_some()));
        let mounted = join_all(pods.iter().map(|view| self.file_systems(view))).await;
        // Many pods can share a claim, and a check can cost a request.
        let mut writable = BTreeMap::new();
        for (claim, disk, is_writable) in mounted.into_iter().flatten() {
            bytes.insert(claim.clone(), DiskUsage::of_disk(&disk).bytes);
            if is_writable {
                writable.insert(claim, disk);
            }
        }
        for (claim, disk) in &writable {
            self.check_file_system(claim, disk).await;
        }
        *self.monitor.stats.claim_bytes.lock() = bytes.into_iter().collect();
        local.extend(self.check_images().await);
        self.warnings.retain(|_, (_, confirmed)| confirmed.elapsed() < UNMEASURED_TIMEOUT);
        self.monitor.warnings.set(COMPONENT, self.warnings.values().map(|(warning, _)| warning.clone()).collect());
        local
    }

    async fn measure_local(&mut self, available: u64, is_forced: bool) -> Vec<(LocalVolume, DiskUsage)> {
        let volumes = self.monitor.volumes.borrow().clone();
        let previous = std::mem::take(&mut self.measurements);
        let files = previous.values().map(|last| last.used.inodes).sum();
        let mut all = Vec::new();
        for (name, volume) in volumes.into_iter().filter(|(_, volume)| volume.image_bytes.is_none()) {
            let valid = previous.get(&name).filter(|last| {
                let moved = available.abs_diff(last.available);
                !is_forced && last.at.elapsed() < interval(last.used, volume.capacity, moved, files)
            });
            let max_age = if valid.is_some() { Duration::MAX } else { Duration::ZERO };
            let used = self.monitor.stats.local_volume_usage(volume.dir.clone(), max_age).await;
            let (at, available) = valid.map_or((Instant::now(), available), |last| (last.at, last.available));
            self.measurements.insert(name, Measurement { at, available, used: used.unwrap_or_default() });
            all.extend(used.map(|used| (volume, used)));
        }
        all
    }

    /// Warns of images that the kernel has made read-only. Returns the disk space of all images.
    async fn check_images(&mut self) -> Vec<(Key, DiskUsage)> {
        let Some(images) = &self.monitor.config.volume_images else { return Vec::new() };
        let volumes = self.monitor.volumes.borrow().clone();
        let mut all = Vec::new();
        for (name, volume) in volumes {
            let Some(bytes) = volume.image_bytes else { continue };
            let claim = key(&volume.claim);
            let images = images.clone();
            let check = corten_base::blocking(move || images.in_use(&name).is_some_and(|it| it.is_read_only()));
            if matches!(check.await, Ok(true)) {
                self.warn(volume.claim, READ_ONLY, "the volume has become read-only after an error", None);
            } else if self.warnings.get(&claim).is_some_and(|(warning, _)| warning.reason == READ_ONLY) {
                self.warnings.remove(&claim);
            }
            all.push((claim, DiskUsage { bytes, inodes: 1 }));
        }
        all
    }

    /// Returns a pod's claims that have their own file system, and whether it may write to each.
    async fn file_systems(&self, view: &PodView) -> Vec<(Key, FileSystem, bool)> {
        let Some(mounted) = self.monitor.lookup.volumes(&view.uid) else { return Vec::new() };
        let own: Vec<_> = volumes(view).filter(|volume| mounted.has_file_system(&volume.name)).collect();
        if own.is_empty() {
            return Vec::new();
        }
        let describe = |(name, disk): (String, FileSystem)| {
            let volume = own.iter().find(|volume| volume.name == name)?;
            let is_writable = is_writable(view.pod.spec.as_ref()?, volume);
            Some((Key::new(view.pod.namespace()?, claim_of(&view.pod, volume)?), disk, is_writable))
        };
        mounted.fs_stats().await.into_iter().filter_map(describe).collect()
    }

    async fn check_file_system(&mut self, claim: &Key, disk: &FileSystem) {
        let known = self.warnings.remove(claim).map(|(warning, _)| warning.object);
        let Some(message) = almost_full(disk, known.is_some()) else { return };
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.monitor.config.client.clone(), &claim.namespace);
        let current = timeout(API_TIMEOUT, api.get(&claim.name)).await.ok().and_then(Result::ok);
        if let Some(object) = current.as_ref().map(reference).or(known) {
            self.warn(object, "VolumeAlmostFull", &message, None);
        }
    }

    fn warn(&mut self, object: ObjectReference, reason: &str, message: &str, code: Option<EventCode>) {
        let message = format!("on node {}, {message}", self.monitor.config.node_name);
        let warning = Warning { object, reason: reason.to_owned(), message, code };
        self.warnings.insert(key(&warning.object), (warning, Instant::now()));
    }
}

fn key(claim: &ObjectReference) -> Key {
    Key::new(claim.namespace.clone().unwrap_or_default(), claim.name.clone().unwrap_or_default())
}

fn volumes(view: &PodView) -> impl Iterator<Item = &Volume> {
    view.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten())
}

fn is_writable(spec: &PodSpec, volume: &Volume) -> bool {
    let writes = |mount: &VolumeMount| mount.name == volume.name && mount.read_only != Some(true);
    volume.persistent_volume_claim.as_ref().is_none_or(|claim| claim.read_only != Some(true))
        && containers(spec).any(|(_, container)| container.volume_mounts.iter().flatten().any(writes))
}

/// Returns how long a measurement is valid. `moved` is the change of the disk's free space since then, and `files` the
/// number in all volumes.
fn interval(used: DiskUsage, capacity: u64, moved: u64, files: u64) -> Duration {
    let may_have_crossed = moved > used.bytes.abs_diff(capacity).max(capacity / 10);
    let (files, factor) = if may_have_crossed { (used.inodes, URGENT_FACTOR) } else { (files, ROUTINE_FACTOR) };
    (FILE_COST * factor).saturating_mul(files.try_into().unwrap_or(u32::MAX)).clamp(MIN_INTERVAL, MAX_INTERVAL)
}

fn over_claim(used: u64, capacity: u64, was_reported: bool) -> Option<String> {
    let limit = if was_reported { capacity } else { capacity + capacity / 10 };
    (used > limit).then(|| format!("the volume holds {}, but its claim is for {}", size(used), size(capacity)))
}

fn almost_full(disk: &FileSystem, was_reported: bool) -> Option<String> {
    let min_percent = if was_reported { 13 } else { 10 };
    let is_short = |free: u64, total: u64| u128::from(free) * 100 < u128::from(total) * min_percent;
    if is_short(disk.available, disk.size) {
        return Some(format!("the volume has {} of {} free", size(disk.available), size(disk.size)));
    }
    is_short(disk.free_inodes, disk.inodes)
        .then(|| format!("the volume has {} of {} inodes free", disk.free_inodes, disk.inodes))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::pod;

    #[test]
    fn a_volume_with_only_read_only_mounts_is_not_writable() {
        let check = |(claim, mount): (bool, bool)| {
            let mounts = json!([{"name": "v", "mountPath": "/v", "readOnly": mount}, {"name": "w", "mountPath": "/w"}]);
            let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data", "readOnly": claim}});
            let spec = json!({"containers": [{"name": "c", "volumeMounts": mounts}], "volumes": [volume]});
            let spec = pod(json!({"spec": spec})).spec.expect("a spec");
            spec.volumes.iter().flatten().any(|volume| is_writable(&spec, volume))
        };
        assert_eq!([(false, false), (true, false), (false, true)].map(check), [true, false, false]);
    }

    #[test]
    fn many_files_are_measured_rarely_unless_the_disk_has_changed() {
        let seconds = |inodes, moved| interval(DiskUsage { bytes: 400, inodes }, 1000, moved, inodes).as_secs();
        assert_eq!([seconds(100, 0), seconds(200_000, 500), seconds(200_000, 700)], [30, 2000, 30]);
    }

    #[test]
    fn warnings_end_below_the_level_at_which_they_begin() {
        let over = |used| [false, true].map(|was_reported| over_claim(used, 100, was_reported).is_some());
        assert_eq!([100, 105, 111].map(over), [[false, false], [false, true], [true, true]]);
        let full = |available, inodes, free_inodes| {
            let disk = FileSystem { size: 100, available, inodes, free_inodes };
            [false, true].map(|was_reported| almost_full(&disk, was_reported).is_some())
        };
        assert_eq!([full(13, 0, 0), full(11, 0, 0), full(90, 100, 9)], [[false, false], [false, true], [true, true]]);
    }
}
