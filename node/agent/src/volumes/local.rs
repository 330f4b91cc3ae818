//! Finds the directory of a built-in volume: mounts an image, or creates a local-path directory at the first mount.
//!
//! Invariant: the PersistentVolume records that its directory was created before any container can write to it. A
//! directory that is missing after that has been lost, and only the operator replaces it.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use corten_api::api::core::v1::{ObjectReference, PersistentVolume};
use corten_api::generation::{self, Hold};
use corten_api::local_volume;
use corten_api::quantity::Quantity;
use corten_api::well_known;
use corten_base::{Timestamp, chain, try_blocking};
use corten_client::{Api, error_message};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use serde_json::json;

use super::render::VolumePlan;
use super::{VolumeError, Volumes, images, ownership, tree};

/// Annotation that names the provisioner of a volume.
const PROVISIONED_BY: &str = well_known::PROVISIONED_BY_ANNOTATION;
/// The built-in provisioner.
const LOCAL_PATH: &str = well_known::LOCAL_PATH;
/// Volume annotation with the state of its directory: `pending` or `created`.
const STATE_ANNOTATION: &str = well_known::LOCAL_PATH_STATE_ANNOTATION;
/// How far a server's clock may be ahead of the node's.
const MAX_CLOCK_SKEW_SECONDS: i64 = 120;

/// Serializes directory creation: pods that share a claim may start concurrently.
static CREATE_LOCK: Mutex<()> = Mutex::new(());

/// The state of a directory, as its PersistentVolume records it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Pending,
    Created,
    /// Release 0.1.0 recorded nothing, so the volume may have data.
    Unrecorded,
}

/// Why a volume's directory cannot be used.
#[derive(Debug, thiserror::Error)]
enum DirectoryError {
    #[error(
        "the volume's data is missing: path {0:?} does not exist; restore it with `corten backup restore`, or start with an empty \
         volume by running `mkdir -p -m 777 {0:?}` on the node"
    )]
    Lost(PathBuf),
    #[error(
        "the volume's latest data is in {previous:?}, outside the node's data directory: move it to {path:?}, or \
         rename it if it is obsolete"
    )]
    LeftBehind { path: PathBuf, previous: PathBuf },
    #[error("cannot prepare {}", .0.display())]
    Io(PathBuf, #[source] io::Error),
}

/// The bound built-in volumes of the node, by name.
pub(crate) type LocalVolumes = BTreeMap<String, LocalVolume>;

/// A bound built-in volume, which need not be mounted.
#[derive(Clone)]
pub(crate) struct LocalVolume {
    pub(crate) claim: ObjectReference,
    pub(crate) capacity: u64,
    /// Unused for an image.
    pub(crate) dir: PathBuf,
    /// The size of its image, if it is one.
    pub(crate) image_bytes: Option<u64>,
}

impl LocalVolume {
    pub(super) fn new(volume: &PersistentVolume, root: &Path) -> Option<Self> {
        let is_bound = volume.status.as_ref()?.phase.as_deref() == Some("Bound");
        let spec = volume.spec.as_ref().filter(|_| is_bound)?;
        let capacity = Quantity::from_api(spec.capacity.as_ref()?.get("storage")?).ok()?.units().try_into().ok()?;
        let image_bytes = local_volume::is_image(volume).then(|| local_volume::size_of_image(volume, capacity));
        let dir = if image_bytes.is_some() { PathBuf::new() } else { directory(volume, root)? };
        Some(Self { claim: spec.claim_ref.clone()?, capacity, dir, image_bytes })
    }
}

/// Returns the parent directory of local-path volumes.
pub(crate) fn root_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("volumes")
}

/// Returns a volume's directory below `root`, if its path is one that the provisioner assigns. That path is immutable,
/// and names the data directory that the node had then.
pub(super) fn directory(volume: &PersistentVolume, root: &Path) -> Option<PathBuf> {
    let (name, recorded) = (volume.name_any(), recorded_path(volume)?);
    let path = root.join(&name);
    (recorded == path || recorded.ends_with(root_dir(Path::new("agent")).join(name))).then_some(path)
}

/// Checks that the path of a local volume exists, and applies the pod's `fsGroup`.
pub(super) fn prepare(path: &Path, group: Option<u32>, on_mismatch: bool) -> Result<(), String> {
    let metadata = fs::metadata(path).map_err(|_| format!("path {:?} does not exist", path.display().to_string()))?;
    match group {
        Some(group) if metadata.is_dir() => ownership::apply_fs_group(path, group, on_mismatch)
            .map_err(|error| format!("cannot apply fsGroup to {}: {error}", path.display())),
        _ => Ok(()),
    }
}

/// Whether a pod's `fsGroup` must be applied to the volume at `path`. That would undo the modes that a running program
/// has set, and PostgreSQL refuses files that its group can write. It is therefore skipped if this pod has the volume
/// mounted already, as after a restart of the agent, or if another pod has it mounted with the same group. `exposed` is
/// the mount point of [`expose`], relative to a pod's directory.
pub(super) fn needs_group(path: &Path, group: u32, pod_dir: &Path, exposed: &Path) -> bool {
    let is_shared = || {
        let mounts = pod_dir.parent().and_then(|pods| tree::mounts_below(pods).ok()).unwrap_or_default();
        mounts.iter().any(|mount| mount.ends_with(exposed))
    };
    let has_group = fs::metadata(path).is_ok_and(|metadata| metadata.gid() == group);
    !(tree::is_mount(&pod_dir.join(exposed)) || has_group && is_shared())
}

/// Mounts a volume where the kubelet has it, which is where backup tools such as Velero look. Containers do not use
/// this mount, so a failure is only logged.
pub(super) fn expose(path: &Path, target: &Path) {
    if !path.is_dir() || tree::is_mount(target) {
        return;
    }
    let mount = || -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o750).create(target)?;
        mount_bind(path, target)?;
        // Otherwise removing the pod would also unmount what is mounted inside the volume.
        Ok(mount_change(target, MountPropagationFlags::DOWNSTREAM)?)
    };
    if let Err(error) = mount() {
        // An empty directory would be backed up in place of the volume.
        let _ = fs::remove_dir(target);
        tracing::warn!(target = %target.display(), %error, "cannot mount a volume in its pod's directory");
    }
}

impl Volumes {
    /// Mounts the image of a volume, unless it is mounted.
    pub(super) async fn plan_image(
        &self,
        volume: &PersistentVolume,
        read_only: bool,
    ) -> Result<VolumePlan, VolumeError> {
        let name = volume.name_any();
        let set_up = |message: String| VolumeError::SetUp { volume: name.clone(), message };
        check_available(volume).map_err(set_up)?;
        let images = self.images.clone().ok_or_else(|| set_up("this node does not support images".to_owned()))?;
        if local_volume::is_pending(volume) {
            return Err(set_up("its image is being created".to_owned()));
        }
        if volume.spec.iter().flat_map(|spec| &spec.csi).any(|csi| csi.volume_handle != name) {
            return Err(set_up("its volumeHandle must be its name".to_owned()));
        }
        // Backup tools look for the data of a CSI volume in this directory.
        let exposed = format!("{name}/mount");
        self.generations.record(volume).await;
        let volume = volume.clone();
        let opened = corten_base::blocking(move || images::open(&images, &volume)).await;
        let opened = opened.map_err(|error| set_up(error.to_string()))?.map_err(|error| match (chain(&error), error) {
            (message, corten_volume::Error::Missing(path)) => {
                VolumeError::DataMissing { volume: name.clone(), path, message }
            }
            (message, _) => set_up(message),
        });
        let path = opened?.data();
        Ok(VolumePlan::Local { name: exposed, path, is_provisioned: false, read_only })
    }

    /// Returns the directory of a volume of the built-in provisioner.
    pub(super) fn provisioned_dir(&self, volume: &PersistentVolume) -> Option<PathBuf> {
        let is_provisioned = volume.annotations().get(PROVISIONED_BY).is_some_and(|name| name == LOCAL_PATH);
        directory(volume, &self.local_dir).filter(|_| is_provisioned)
    }

    /// Creates the directory of a new local-path volume, and checks that of an existing one. Ignores other volumes.
    pub(super) async fn ensure_provisioned_dir(&self, volume: &PersistentVolume) -> Result<(), VolumeError> {
        let Some(path) = self.provisioned_dir(volume) else { return Ok(()) };
        check_available(volume).map_err(|message| VolumeError::SetUp { volume: volume.name_any(), message })?;
        let state = state(volume, self.started, self.clock.now());
        let previous = recorded_path(volume).filter(|recorded| *recorded != path).map(Path::to_owned);
        let name = volume.name_any();
        try_blocking(move || {
            ensure(path, previous, state).map_err(|error| match (chain(&error), error) {
                (message, DirectoryError::Lost(path)) => VolumeError::DataMissing { volume: name, path, message },
                (message, _) => VolumeError::SetUp { volume: name, message },
            })
        })
        .await?;
        self.generations.record(volume).await;
        if state == State::Created {
            return Ok(());
        }
        let name = volume.name_any();
        let api: Api<PersistentVolume> = Api::all(self.sources.client().clone());
        let patch = Patch::Merge(json!({"metadata": {"annotations": {STATE_ANNOTATION: "created"}}}));
        let Err(error) = api.patch(&name, &PatchParams::default(), &patch).await else { return Ok(()) };
        let message = format!("cannot record that the volume's directory exists: {}", error_message(&error));
        if state == State::Pending {
            return Err(VolumeError::SetUp { volume: name, message });
        }
        // An unrecorded volume is not created again either, so its pod need not wait.
        tracing::warn!(volume = name, "{message}");
        Ok(())
    }
}

fn check_available(volume: &PersistentVolume) -> Result<(), String> {
    if let Some(hold) = Hold::of(volume) {
        return Err(hold.describe(&generation::claim(volume).unwrap_or_default()));
    }
    volume.annotations().get(well_known::MOVING_FROM_ANNOTATION).map_or(Ok(()), |node| {
        Err(format!("its data is being moved here from {node}; if that has stopped, repeat `corten volume move`"))
    })
}

fn recorded_path(volume: &PersistentVolume) -> Option<&Path> {
    Some(Path::new(&volume.spec.as_ref()?.local.as_ref()?.path))
}

/// `started` is when this agent started.
fn state(volume: &PersistentVolume, started: Timestamp, now: Timestamp) -> State {
    // During an upgrade, the leader may be of a release that sets no annotation. If it provisioned the volume while
    // this agent was running, no other agent has mounted it. A copy of an older object names another claim UID.
    let uptime = started.as_second()..=now.as_second() + MAX_CLOCK_SKEW_SECONDS;
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref());
    let is_new = volume.metadata.creation_timestamp.as_ref().is_some_and(|time| uptime.contains(&time.0.as_second()))
        && claim.is_some_and(|uid| volume.name_any() == format!("pvc-{uid}"));
    match volume.annotations().get(STATE_ANNOTATION).map(String::as_str) {
        Some("pending") => State::Pending,
        Some(_) => State::Created,
        None if is_new => State::Pending,
        None => State::Unrecorded,
    }
}

/// `previous` is the volume's path in the node's earlier data directory, if it had one.
fn ensure(path: PathBuf, previous: Option<PathBuf>, state: State) -> Result<(), DirectoryError> {
    let exists = path.try_exists().map_err(|error| DirectoryError::Io(path.clone(), error))?;
    if state == State::Pending {
        return create(&path).map_err(|error| DirectoryError::Io(path, error));
    }
    let identity = |path: &Path| fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino())).ok();
    // Release 0.1.0 kept writing to the recorded path after the data directory was copied.
    let is_newer = |previous: &Path| state == State::Unrecorded && last_modified(previous) > last_modified(&path);
    match previous.filter(|previous| previous.exists() && identity(previous) != identity(&path)) {
        Some(previous) if !exists || is_newer(&previous) => Err(DirectoryError::LeftBehind { path, previous }),
        _ if exists => Ok(()),
        _ => Err(DirectoryError::Lost(path)),
    }
}

/// Creates a volume's directory durably, unless it exists.
fn create(path: &Path) -> io::Result<()> {
    let guard = CREATE_LOCK.lock();
    if !path.exists() {
        // Prepare it under a temporary name in case of a crash. The parent keeps mode 0700, which restricts host
        // access, because the volume itself is world-writable.
        let temp = path.with_added_extension("new");
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&temp)?;
        ownership::init_dir(&temp, 0o777, false, None)?;
        fs::rename(&temp, path)?;
    }
    drop(guard);
    path.ancestors().skip(1).take(2).try_for_each(corten_base::sync_dir)
}

/// Returns the latest modification time below a directory, in seconds, which is the precision of a tar archive.
fn last_modified(dir: &Path) -> i64 {
    let mut latest = i64::MIN;
    let mut open = Vec::from_iter(fs::read_dir(dir));
    while let Some(entries) = open.last_mut() {
        let Some(Ok(entry)) = entries.next() else {
            open.pop();
            continue;
        };
        let Ok(metadata) = entry.metadata() else { continue };
        latest = latest.max(metadata.mtime());
        if metadata.is_dir() {
            open.extend(fs::read_dir(entry.path()));
        }
    }
    latest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_of_an_earlier_release_is_new_only_if_it_was_provisioned_while_the_agent_ran() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        for (annotations, created, claim, expected) in [
            (json!({STATE_ANNOTATION: "pending"}), 0, "1", State::Pending),
            (json!({STATE_ANNOTATION: "created"}), 1500, "1", State::Created),
            (json!({}), 999, "1", State::Unrecorded),
            (json!({}), 1500, "1", State::Pending),
            (json!({}), 1500, "2", State::Unrecorded),
            (json!({}), 9000, "1", State::Unrecorded),
        ] {
            let metadata = json!({"name": "pvc-1", "annotations": annotations, "creationTimestamp": at(created)});
            let volume = serde_json::from_value(json!({"metadata": metadata, "spec": {"claimRef": {"uid": claim}}}));
            assert_eq!(state(&volume.expect("a volume"), at(1000), at(2000)), expected, "{metadata} {claim}");
        }
    }

    #[test]
    fn only_a_pending_directory_is_created() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("volumes/pv");
        for state in [State::Created, State::Unrecorded] {
            std::assert_matches!(ensure(path.clone(), None, state), Err(DirectoryError::Lost(_)));
        }
        assert!(prepare(&path, None, false).expect_err("it is missing").ends_with("does not exist"));
        // Left over from a crash during creation.
        let temp = dir.path().join("volumes/pv.new");
        fs::create_dir_all(&temp).expect("created");
        ensure(path.clone(), None, State::Pending).expect("created");
        fs::write(path.join("kept"), "x").expect("written");
        for state in [State::Pending, State::Created, State::Unrecorded] {
            ensure(path.clone(), None, state).expect("it exists");
        }
        assert!(path.join("kept").exists() && !temp.exists());
        assert_eq!(fs::metadata(&path).expect("metadata").mode() & 0o7777, 0o777);
    }

    #[test]
    fn newer_data_in_the_previous_data_directory_is_not_abandoned() {
        let dir = tempfile::tempdir().expect("a directory");
        let [path, previous] = ["new", "old"].map(|name| dir.path().join(name));
        let write = |dir: &Path, seconds: u64| {
            fs::create_dir_all(dir).expect("created");
            let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
            fs::File::create(dir.join("rows")).and_then(|file| file.set_modified(time)).expect("written");
        };
        let check = |state| ensure(path.clone(), Some(previous.clone()), state);
        write(&previous, 2);
        std::assert_matches!(check(State::Created), Err(DirectoryError::LeftBehind { .. }));
        write(&path, 1);
        std::assert_matches!(check(State::Unrecorded), Err(DirectoryError::LeftBehind { .. }));
        check(State::Created).expect("only this copy is in use");
        write(&path, 2);
        check(State::Unrecorded).expect("the copy is current");
    }
}
