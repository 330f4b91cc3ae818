//! Volume manager: sets up, updates and tears down pod volumes.
//!
//! Everything a pod needs, except the storage of its claims, is under `<data-dir>/pods/<uid>/`:
//! ```text
//! volumes/kubernetes.io~<plugin>/<name>/   one directory per volume; for CSI volumes see csi/mod.rs
//! volume-subpaths/<volume>/<container>/<n> bind mounts of `subPath` targets
//! exclusive-volumes/<name>/                marks the pod as the one user of a ReadWriteOncePod volume
//! containers/<name>/<n>.termination-log    termination messages
//! shm/                                     the containers' common /dev/shm
//! etc-hosts  hostname  resolv.conf
//! ```
//! Setup is idempotent: after an agent restart it changes only what differs. One task per pod updates the files
//! projected from API objects; it sleeps until an object, the pod or a token changes.
//!
//! Invariant: paths that a container can write to are never resolved by name, and deletion never crosses a mount point.

mod claims;
mod csi;
mod devices;
mod error;
mod exclusive;
mod fs_stats;
mod generations;
mod host_path;
mod image_support;
mod images;
mod local;
mod local_manager;
mod mounts;
mod nfs;
mod operations;
mod ownership;
mod payload;
mod render;
mod replicas;
mod shared_memory;
mod sub_path;
mod tokens;
mod tree;
mod updater;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corten_api::api::core::v1::{Pod, Service, Volume};
use corten_api::pod_options::PodOptions;
use corten_api::well_known::LOCAL_VOLUME_PLUGIN;
use corten_base::{Clock, Random, Timestamp, if_found, try_blocking};
use corten_client::{Recorder, reference};
use futures::FutureExt;
use futures::future::join_all;
use rustix::mount::{MountFlags, mount};
use tokio::sync::{Mutex, watch};
use tokio_util::task::AbortOnDropHandle;

pub(crate) use csi::Csi;
pub(crate) use error::VolumeError;
pub(crate) use generations::Generations;
pub(crate) use image_support::publish as publish_image_support;
pub(crate) use local::{LocalVolume, LocalVolumes, root_dir as local_path_dir};
pub(crate) use local_manager::LocalVolumeManager;
pub(crate) use mounts::is_recursive;
pub(crate) use replicas::{ReplicaManager, Replicas};

use crate::api_pod::{containers, is_static_pod};
use crate::env::config_error;
use crate::files::PodFiles;
use crate::node_info::NodeInfo;
use crate::plugins;
use crate::ports::{DockerSocket, PortError};
use crate::sources::{PodSources, Sources, claim_of};
use csi::CsiVolume;
use operations::{PendingOperations, Step};
use payload::{Owner, Payload};
use render::{MemoryMedium, VolumePlan};
use shared_memory::SharedMemory;
use tokens::Tokens;

/// Volume manager for all pods of a node.
pub(crate) struct Volumes {
    /// Parent of the directories below.
    data_dir: PathBuf,
    /// Contains one directory per pod, named by its UID.
    pods_dir: PathBuf,
    /// Contains one directory per local-path volume provisioned on this node.
    local_dir: PathBuf,
    /// The images of the class `local-volume`.
    pub(crate) images: Option<corten_volume::Images>,
    pub(crate) generations: Arc<Generations>,
    node: Arc<NodeInfo>,
    sources: Arc<Sources>,
    csi: Arc<Csi>,
    setups: PendingOperations,
    removals: PendingOperations,
    recorder: Arc<Recorder>,
    started: Timestamp,
    clock: Clock,
    random: Random,
    /// Whether Secret and projected volumes, and the common `/dev/shm` of a pod, are on tmpfs.
    pub(crate) secrets_in_memory: bool,
    /// Whether other programs may look for volumes in the pods' directories.
    pub(crate) has_plugins: bool,
    /// The Docker API that pods can mount.
    pub(crate) docker_socket: Option<Arc<dyn DockerSocket>>,
}

/// Volumes of one pod. They are kept up to date until this is closed or dropped.
pub(crate) struct PodVolumes {
    dir: PathBuf,
    ips: parking_lot::Mutex<Vec<IpAddr>>,
    node: Arc<NodeInfo>,
    sources: Arc<Sources>,
    /// Keyed by volume name.
    plans: BTreeMap<String, VolumePlan>,
    shared_memory: SharedMemory,
    pod: watch::Sender<Arc<Pod>>,
    updater: Option<AbortOnDropHandle<()>>,
    csi_maintenance: Option<AbortOnDropHandle<()>>,
    /// Serializes operations that may block on a storage server, so that at most one thread is stuck.
    io_lock: Arc<Mutex<()>>,
    /// Separate lock for stats collection, so that it never delays a container.
    stats_lock: Arc<Mutex<()>>,
    is_closed: AtomicBool,
}

impl Volumes {
    /// Creates a manager for volumes under `<data_dir>/pods`.
    pub(crate) fn new(
        data_dir: &Path,
        node: Arc<NodeInfo>,
        sources: Arc<Sources>,
        recorder: Arc<Recorder>,
        clock: Clock,
        random: Random,
    ) -> Self {
        let (pods_dir, local_dir) = (data_dir.join("pods"), local::root_dir(data_dir));
        let csi = Csi::new(data_dir, Arc::clone(&sources), Arc::clone(&recorder), clock.clone());
        let (data_dir, setups, removals) =
            (data_dir.to_owned(), PendingOperations::default(), PendingOperations::default());
        Self {
            data_dir,
            pods_dir,
            generations: Generations::new(&local_dir),
            local_dir,
            images: None,
            node,
            sources,
            csi,
            setups,
            removals,
            recorder,
            started: clock.now(),
            clock,
            random,
            secrets_in_memory: false,
            has_plugins: false,
            docker_socket: None,
        }
    }

    /// Returns the CSI volume manager.
    pub(crate) fn csi(&self) -> &Arc<Csi> {
        &self.csi
    }

    /// Sets up all volumes and generated files of a pod. Idempotent.
    pub(crate) async fn mount(&self, pod: &Arc<Pod>, ips: &[IpAddr]) -> Result<PodVolumes, VolumeError> {
        let dir = self.pods_dir.join(pod.metadata.uid.as_deref().unwrap_or_default());
        let volumes: Vec<Volume> = pod.spec.as_ref().and_then(|spec| spec.volumes.clone()).unwrap_or_default();
        let used = self.sources.watch_pod(pod);
        let mut plans = BTreeMap::new();
        for volume in volumes.iter().filter(|volume| is_used(pod, &volume.name)) {
            let plan = match claim_of(pod, volume) {
                Some(claim) => self.plan_claim(pod, volume, &claim, &used).await?,
                None => self.plan_inline(pod, volume, &dir).await?,
            };
            plans.insert(volume.name.clone(), plan);
        }
        // Run all mounts concurrently and to completion: one failure must not cancel the others.
        let mounted = join_all(plans.values().map(|plan| self.mount_external(pod, plan))).await;
        mounted.into_iter().collect::<Result<(), _>>()?;
        let csi_maintenance = self.spawn_csi_maintenance(pod, &volumes, &plans, &used);
        used.objects().await.map_err(VolumeError::Pod)?;
        let changes = used.changes();
        let (pod_sender, pod_changes) = watch::channel(Arc::clone(pod));
        let mut updater = updater::Updater {
            pod: pod_changes,
            node: Arc::clone(&self.node),
            client: self.sources.client().clone(),
            used,
            changes,
            clock: self.clock.clone(),
            random: self.random.clone(),
            tokens: Tokens::default(),
            volumes: volumes
                .into_iter()
                .filter_map(|volume| match plans.get(&volume.name) {
                    Some(VolumePlan::Projected { dir, .. }) => Some((volume, dir.clone())),
                    _ => None,
                })
                .collect(),
        };
        let files = updater.render().await?;
        let (stamp, group) = (updater.stamp(), Owner::from_pod(pod).group);
        let shared_memory = if self.secrets_in_memory { SharedMemory::of(pod) } else { SharedMemory::Container };
        let job = SetupJob {
            shared_memory,
            dir: dir.clone(),
            plans: plans.clone(),
            files,
            stamp,
            group,
            has_plugins: self.has_plugins,
            pod: Arc::clone(pod),
            ips: ips.to_vec(),
            node: Arc::clone(&self.node),
        };
        for warning in try_blocking(move || job.run()).await? {
            self.recorder.warning(&self.clock, reference(&**pod), "DNSConfigForming", warning);
        }
        let updater = (!updater.volumes.is_empty()).then(|| AbortOnDropHandle::new(tokio::spawn(updater.run())));
        Ok(PodVolumes {
            dir,
            ips: ips.to_vec().into(),
            node: Arc::clone(&self.node),
            sources: Arc::clone(&self.sources),
            plans,
            shared_memory,
            pod: pod_sender,
            updater,
            csi_maintenance,
            io_lock: Arc::default(),
            stats_lock: Arc::default(),
            is_closed: AtomicBool::new(false),
        })
    }

    /// Plans a volume that is not backed by a claim.
    async fn plan_inline(&self, pod: &Pod, volume: &Volume, dir: &Path) -> Result<VolumePlan, VolumeError> {
        if let Some(source) = &volume.csi {
            return Ok(self.plan_csi(pod, CsiVolume::inline(&volume.name, source.clone(), pod)));
        }
        Ok(match VolumePlan::new(volume, pod, dir)? {
            VolumePlan::HostPath { path, kind, read_only } => {
                let has_view = PodOptions::of(pod).docker_view == Some(true);
                let socket = match &self.docker_socket {
                    Some(socket) => socket.substitute(&path, has_view).await,
                    None => Ok(None),
                };
                let socket = socket.map_err(|message| VolumeError::SetUp { volume: volume.name.clone(), message })?;
                let path = socket.unwrap_or_else(|| plugins::to_host_path(&path, &self.data_dir));
                VolumePlan::HostPath { path, kind, read_only }
            }
            VolumePlan::Projected { dir, in_memory } => {
                VolumePlan::Projected { dir, in_memory: in_memory && self.secrets_in_memory }
            }
            VolumePlan::EmptyDir { dir, memory: Some(MemoryMedium { size, page_size: None }) } => {
                // The kernel's default would be half of the memory.
                let size = size.into_iter().chain([self.node.allocatable.memory_bytes]).min();
                VolumePlan::EmptyDir { dir, memory: Some(MemoryMedium { size, page_size: None }) }
            }
            plan => plan,
        })
    }

    /// Plans a CSI volume.
    fn plan_csi(&self, pod: &Pod, volume: CsiVolume) -> VolumePlan {
        let path = self.csi.target(pod.metadata.uid.as_deref().unwrap_or_default(), &volume);
        VolumePlan::Csi { spec: Arc::new(volume), path }
    }

    /// Mounts a CSI or NFS volume. Does nothing for other types.
    async fn mount_external(&self, pod: &Arc<Pod>, plan: &VolumePlan) -> Result<(), VolumeError> {
        let (volume, path, step, work) = match plan {
            VolumePlan::Csi { spec, path } => {
                let (csi, pod, volume, step) = (self.csi.clone(), pod.clone(), spec.clone(), Step::new("the driver"));
                (
                    spec.record.name.clone(),
                    path,
                    step.clone(),
                    async move { csi.set_up(&pod, &volume, &step).await }.boxed(),
                )
            }
            VolumePlan::Nfs { source, dir, .. } => {
                let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
                let (source, mount_point) = (source.clone(), dir.clone());
                (name, dir, Step::new("the server"), async move { source.mount(&mount_point).await }.boxed())
            }
            _ => return Ok(()),
        };
        let (uid, sources) = (pod.metadata.uid.clone().unwrap_or_default(), Arc::clone(&self.sources));
        let key = (uid.clone(), path.clone());
        let result = self.setups.wait(key, step, work, move || sources.notify_volumes(Some(&uid))).await;
        result.map_err(|message| VolumeError::SetUp { volume, message })
    }

    /// Spawns the maintenance task for the pod's CSI volumes, if it has any.
    fn spawn_csi_maintenance(
        &self,
        pod: &Arc<Pod>,
        volumes: &[Volume],
        plans: &BTreeMap<String, VolumePlan>,
        used: &PodSources,
    ) -> Option<AbortOnDropHandle<()>> {
        let csi_volumes = volumes.iter().filter_map(|volume| match plans.get(&volume.name) {
            Some(VolumePlan::Csi { spec, .. }) => Some((Arc::clone(spec), claim_of(pod, volume))),
            _ => None,
        });
        let csi_volumes: Vec<_> = csi_volumes.collect();
        let maintain = || Arc::clone(&self.csi).maintain(Arc::clone(pod), csi_volumes.clone(), used.clone());
        (!csi_volumes.is_empty()).then(|| AbortOnDropHandle::new(tokio::spawn(maintain())))
    }

    /// Tears down a pod's volumes and removes its directory; host paths are left alone. Idempotent. The pod's
    /// [`PodVolumes`] must be closed first. A volume that its CSI driver fails to unpublish stays in place and causes
    /// an error.
    pub(crate) async fn unmount(&self, uid: &str) -> Result<(), VolumeError> {
        // Guard against removing the directory of all pods.
        if uid.is_empty() || uid.contains('/') || uid.starts_with('.') {
            return Err(VolumeError::Pod(format!("invalid pod UID {uid:?}")));
        }
        self.setups.stop(uid).await;
        let dir = self.pods_dir.join(uid);
        // Remove subPath bind mounts first: they keep their volumes busy.
        self.remove(uid, sub_path::bind_dir(&dir)).await?;
        self.csi.unmount(uid).await.map_err(VolumeError::Pod)?;
        let frees_volumes = exclusive::holds_any(&dir);
        self.remove(uid, dir).await?;
        if frees_volumes {
            self.sources.notify_volumes(None);
        }
        Ok(())
    }

    /// Removes a pod directory and the mounts inside it. The kernel may block on an unresponsive storage server, so
    /// repeated calls share one operation.
    async fn remove(&self, uid: &str, dir: PathBuf) -> Result<(), VolumeError> {
        let path = dir.clone();
        let work = async move {
            let removed = try_blocking(move || tree::remove(&path).map_err(VolumeError::io("remove", path))).await;
            removed.map_err(|error| corten_base::chain(&error))
        };
        let step = Step::new("the kernel to unmount the pod's volumes");
        self.removals.wait((uid.to_owned(), dir), step, work.boxed(), || {}).await.map_err(VolumeError::Pod)
    }

    /// Returns the UIDs of all pods that have a directory, including deleted pods.
    pub(crate) async fn pod_uids_on_disk(&self) -> Result<Vec<String>, VolumeError> {
        let dir = self.pods_dir.clone();
        try_blocking(move || {
            let entries = if_found(fs::read_dir(&dir)).map_err(VolumeError::io("read", dir))?.into_iter().flatten();
            Ok(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect())
        })
        .await
    }
}

impl PodVolumes {
    /// Runs blocking work that may hang on a storage server. After `timeout` this returns an error, but the work
    /// continues and later calls queue behind it.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        timeout: Duration,
        work: impl FnOnce(&Self) -> Result<T, PortError> + Send + 'static,
    ) -> Result<T, PortError> {
        let volumes = Arc::clone(self);
        let done = async move {
            let guard = Arc::clone(&volumes.io_lock).lock_owned().await;
            let locked_work = move || {
                let _guard = guard;
                let result = work(&volumes);
                if volumes.is_closed.load(Ordering::SeqCst) {
                    volumes.remove_leftovers();
                }
                result
            };
            corten_base::blocking(locked_work).await
        };
        match tokio::time::timeout(timeout, done).await {
            Ok(Ok(result)) => result,
            Ok(Err(error)) => Err(config_error(format!("volume task failed: {error}"))),
            Err(_) => Err(config_error("a volume's storage server is not responding")),
        }
    }

    /// Whether the pod uses a volume that is not set up, as it may after an ephemeral container is added.
    pub(crate) fn lacks_volume_of(&self, pod: &Pod) -> bool {
        let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        volumes.any(|volume| !self.plans.contains_key(&volume.name) && is_used(pod, &volume.name))
    }

    /// Stops updating the volumes. Call before removing the pod.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        [&self.updater, &self.csi_maintenance].into_iter().flatten().for_each(AbortOnDropHandle::abort);
    }

    /// Removes container files that were created while the pod was being removed.
    fn remove_leftovers(&self) {
        for dir in [sub_path::bind_dir(&self.dir), self.dir.join("containers")] {
            if let Err(error) = tree::remove(&dir) {
                tracing::warn!(dir = %dir.display(), %error, "cannot remove leftover pod files");
            }
        }
        // Fails if other content has yet to be removed.
        let _ = fs::remove_dir(&self.dir);
    }

    /// Returns the pod IPs.
    pub(crate) fn ips(&self) -> Vec<IpAddr> {
        self.ips.lock().clone()
    }

    /// Changes the pod IPs in `/etc/hosts`, and in the environment of the containers that start from now on. Blocks.
    pub(crate) fn set_ips(&self, ips: Vec<IpAddr>) -> Result<(), PortError> {
        let pod = Arc::clone(&self.pod.borrow());
        PodFiles::write(&self.dir, &pod, &ips, &self.node).map_err(config_error)?;
        *self.ips.lock() = ips;
        Ok(())
    }

    /// Returns the pod's node.
    pub(crate) fn node(&self) -> &NodeInfo {
        &self.node
    }

    /// Returns the Services in the environment of the pod. A static pod does not wait for the API server.
    pub(crate) async fn services(&self) -> Vec<Arc<Service>> {
        let pod = Arc::clone(&self.pod.borrow());
        if !is_static_pod(&pod) {
            self.sources.services().synced().await;
        }
        crate::env::visible_services(&pod, self.sources.services())
    }

    /// Propagates changes to the pod's labels, annotations or resources to its downward API volumes.
    pub(crate) fn pod_changed(&self, pod: &Arc<Pod>) {
        self.pod.send_if_modified(|current| {
            let resources = |pod: &Pod| -> Vec<_> {
                pod.spec.iter().flat_map(containers).map(|(_, container)| container.resources.clone()).collect()
            };
            let projected = |pod: &Pod| (pod.metadata.labels.clone(), pod.metadata.annotations.clone(), resources(pod));
            let changed = projected(current) != projected(pod);
            if changed {
                *current = Arc::clone(pod);
            }
            changed
        });
    }
}

/// Returns whether any container uses the volume. As upstream, other volumes are not set up, so their sources need not
/// exist.
fn is_used(pod: &Pod, volume: &str) -> bool {
    let Some(spec) = &pod.spec else { return false };
    containers(spec).any(|(_, container)| {
        let mounts = container.volume_mounts.iter().flatten().map(|mount| &mount.name);
        mounts.chain(container.volume_devices.iter().flatten().map(|device| &device.name)).any(|name| name == volume)
    })
}

/// Returns whether a plugin directory under a pod's `volumes` holds volumes that are not ephemeral storage.
pub(crate) fn is_external(plugin: &std::ffi::OsStr) -> bool {
    [csi::PLUGIN, nfs::PLUGIN, LOCAL_VOLUME_PLUGIN].iter().any(|name| plugin == *name)
}

/// Disk setup that must finish before the pod's first container starts.
struct SetupJob {
    dir: PathBuf,
    plans: BTreeMap<String, VolumePlan>,
    shared_memory: SharedMemory,
    files: Vec<(PathBuf, Payload)>,
    stamp: String,
    group: Option<u32>,
    has_plugins: bool,
    pod: Arc<Pod>,
    ips: Vec<IpAddr>,
    node: Arc<NodeInfo>,
}

impl SetupJob {
    /// Runs the setup. Returns warnings about the pod's DNS configuration.
    fn run(self) -> Result<Vec<String>, VolumeError> {
        create_private_dir(&self.dir)?;
        let warnings = PodFiles::write(&self.dir, &self.pod, &self.ips, &self.node).map_err(VolumeError::Pod)?;
        self.shared_memory.set_up(&self.dir)?;
        for (name, plan) in &self.plans {
            let set_up = |message| VolumeError::SetUp { volume: name.clone(), message };
            match plan {
                VolumePlan::EmptyDir { dir, memory: None } => create_volume_dir(dir, false, self.group)?,
                VolumePlan::EmptyDir { dir, memory: Some(memory) } => mount_memory_volume(dir, memory, self.group)?,
                // An init container may yet create the path, so it is not touched until a container mounts it.
                VolumePlan::HostPath { kind, .. } if kind.is_empty() => {}
                VolumePlan::HostPath { path, kind, .. } => host_path::check(path, kind).map_err(set_up)?,
                VolumePlan::Local { name: volume, path, read_only, .. } => {
                    let exposed = Path::new("volumes").join(LOCAL_VOLUME_PLUGIN).join(volume);
                    let group =
                        self.group.filter(|group| !read_only && local::needs_group(path, *group, &self.dir, &exposed));
                    local::prepare(path, group, on_root_mismatch(&self.pod)).map_err(set_up)?;
                    if self.has_plugins {
                        local::expose(path, &self.dir.join(exposed));
                    }
                }
                VolumePlan::Projected { dir, in_memory: false } => create_volume_dir(dir, true, self.group)?,
                VolumePlan::Projected { dir, in_memory: true } => mount_secret_volume(dir, self.group)?,
                VolumePlan::Block { path, .. } => host_path::check(path, "BlockDevice").map_err(set_up)?,
                VolumePlan::Csi { .. } | VolumePlan::Nfs { .. } | VolumePlan::Image => {}
            }
        }
        for (dir, payload) in &self.files {
            writer::write(dir, payload, &self.stamp, self.group).map_err(VolumeError::io("write", dir))?;
        }
        Ok(warnings)
    }
}

/// Returns whether `fsGroupChangePolicy` is `OnRootMismatch`: ownership is changed recursively only if the volume root
/// does not match.
fn on_root_mismatch(pod: &Pod) -> bool {
    let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    context.and_then(|context| context.fs_group_change_policy.as_deref()) == Some("OnRootMismatch")
}

/// Creates a directory that unprivileged host users cannot enter.
fn create_private_dir(dir: &Path) -> Result<(), VolumeError> {
    fs::DirBuilder::new().recursive(true).mode(0o750).create(dir).map_err(VolumeError::io("create", dir))
}

/// Creates a volume directory. An existing one belongs to the pod and is left unchanged.
fn create_volume_dir(dir: &Path, read_only: bool, group: Option<u32>) -> Result<(), VolumeError> {
    if dir.exists() {
        return Ok(());
    }
    let parent = dir.parent().unwrap_or(dir);
    create_private_dir(parent)?;
    // Prepare it under a temporary name in case of a crash. Volume names never contain a dot.
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    let temp = parent.join(format!(".new.{name}"));
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&temp).map_err(VolumeError::io("create", &temp))?;
    ownership::init_dir(&temp, 0o777, read_only, group).map_err(VolumeError::io("set the permissions of", &temp))?;
    fs::rename(&temp, dir).map_err(VolumeError::io("create", dir))
}

/// Mounts a tmpfs unless the volume has files. Then it is mounted already, or release 0.1.0 wrote them to disk and a
/// running container may use them.
fn mount_secret_volume(dir: &Path, group: Option<u32>) -> Result<(), VolumeError> {
    create_private_dir(dir)?;
    if fs::read_dir(dir).map_err(VolumeError::io("read", dir))?.next().is_some() {
        return Ok(());
    }
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    if device(dir) == dir.parent().and_then(device) {
        mount("tmpfs", dir, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=0700")
            .map_err(|error| VolumeError::io("mount a tmpfs on", dir)(error.into()))?;
    }
    ownership::init_dir(dir, 0o777, true, group).map_err(VolumeError::io("set the permissions of", dir))
}

fn mount_memory_volume(dir: &Path, memory: &MemoryMedium, group: Option<u32>) -> Result<(), VolumeError> {
    create_private_dir(dir)?;
    if tree::is_mount(dir) {
        return Ok(());
    }
    // The kubelet keeps the default mode of a tmpfs, which has the sticky bit.
    let mode = if memory.page_size.is_some() { 0o777 } else { 0o1777 };
    let mut options = format!("mode={:o}", if group.is_some() { mode | 0o2000 } else { mode });
    if let Some(group) = group {
        options += &format!(",gid={group}");
    }
    if let Some(size) = memory.size {
        options += &format!(",size={size}");
    }
    if let Some(pages) = &memory.page_size {
        options += &format!(",pagesize={pages}");
    }
    let kind = if memory.page_size.is_some() { "hugetlbfs" } else { "tmpfs" };
    let options = std::ffi::CString::new(options).unwrap_or_default();
    mount(kind, dir, kind, MountFlags::NOSUID | MountFlags::NODEV, &*options)
        .map_err(|error| VolumeError::io("mount a memory-backed volume on", dir)(error.into()))?;
    // hugetlbfs ignores these mode bits in mount options.
    ownership::init_dir(dir, mode, false, group).map_err(VolumeError::io("set the permissions of", dir))
}
