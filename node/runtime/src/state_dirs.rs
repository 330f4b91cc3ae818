//! State directories of pods and containers, and cleanup of those orphaned by a crash.
//!
//! A container's directory is claimed by a file in its pod's directory before it is created, so an unclaimed directory
//! is always an orphan. After a reboot the run directory is empty, and all of them are orphans.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

use corten_base::if_found;
use corten_shim::IDS_PER_POD;
use corten_spec::{ContainerState, PodSpec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::shim::VERSION;
use crate::types::{EngineConfig, Error, Result};

/// The spec of an active pod.
const POD_FILE: &str = "pod.json";
/// The spec file's name once removal has begun.
const REMOVING_FILE: &str = "removing.json";
const CLAIM: &str = "container-";
const IDS_CLAIM: &str = "ids-";

/// Contents of a pod's spec file.
#[derive(Serialize)]
struct PodFile<'a> {
    #[serde(flatten)]
    spec: &'a PodSpec,
    #[serde(flatten)]
    made_by: ShimVersion,
}

/// The fields of the file that are not part of the spec.
#[derive(Serialize, Deserialize)]
struct ShimVersion {
    /// Version of the pod's shim; 0 for shims that predate versioning.
    #[serde(default)]
    shim: u32,
}

/// The content of a container's claim, for use without the shim. Engines before shim version 4 left the file empty.
#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) stop_signal: i32,
    /// The last state known to the engine; `None` until the shim has confirmed the start.
    pub(crate) state: Option<ContainerState>,
}

/// Parent directories of pod and container state.
#[derive(Clone, Debug)]
pub(crate) struct StateDirs {
    pods: PathBuf,
    containers: PathBuf,
}

impl StateDirs {
    /// Creates the directories, accessible only to root: layers and volumes may contain set-user-ID programs.
    pub(crate) fn open(config: &EngineConfig) -> Result<Self> {
        let dirs = Self { pods: config.run_dir.join("pods"), containers: config.data_dir.join("containers") };
        for dir in [&dirs.pods, &dirs.containers] {
            fs::create_dir_all(dir)
                .and_then(|()| fs::set_permissions(dir, fs::Permissions::from_mode(0o700)))
                .map_err(Error::io("RuntimeError", format!("cannot create {}", dir.display())))?;
        }
        Ok(dirs)
    }

    pub(crate) fn pod(&self, uid: &str) -> PathBuf {
        self.pods.join(uid)
    }

    pub(crate) fn container(&self, id: &str) -> PathBuf {
        self.containers.join(id)
    }

    /// Returns whether the pod exists and is not being removed.
    pub(crate) fn is_active(&self, uid: &str) -> bool {
        self.pod(uid).join(POD_FILE).exists()
    }

    /// Returns the spec of an active pod.
    pub(crate) fn spec(&self, uid: &str) -> Result<PodSpec> {
        self.read(uid)
    }

    /// Returns the version of a pod's shim, which comes from the engine that created the pod.
    pub(crate) fn shim_version(&self, uid: &str) -> Result<u32> {
        self.read(uid).map(|ShimVersion { shim }| shim)
    }

    fn read<T: DeserializeOwned>(&self, uid: &str) -> Result<T> {
        let path = self.pod(uid).join(POD_FILE);
        let text = fs::read(&path).map_err(Error::io("PodNotFound", format!("pod {uid} not found")))?;
        serde_json::from_slice(&text).map_err(|error| Error::new("PodLost", format!("{}: {error}", path.display())))
    }

    /// Returns the spec of a pod, even if it is being removed.
    pub(crate) fn last_spec(&self, uid: &str) -> Option<PodSpec> {
        spec_in(&self.pod(uid))
    }

    /// Writes a pod's spec, which makes the pod active.
    pub(crate) fn save_spec(&self, spec: &PodSpec) -> io::Result<()> {
        let dir = self.pod(&spec.uid);
        fs::create_dir_all(&dir)?;
        let bytes = serde_json::to_vec(&PodFile { spec, made_by: ShimVersion { shim: VERSION } })?;
        corten_base::write_atomic_unsynced(&dir.join(POD_FILE), &bytes)
    }

    /// Marks a pod for removal, so that the removal is resumed after a crash.
    pub(crate) fn mark_for_removal(&self, uid: &str) -> io::Result<()> {
        let dir = self.pod(uid);
        if_found(fs::rename(dir.join(POD_FILE), dir.join(REMOVING_FILE))).map(drop)
    }

    /// Records that a container's directory belongs to a pod.
    pub(crate) fn claim(&self, uid: &str, id: &str, record: &Record) -> io::Result<()> {
        fs::write(self.pod(uid).join(format!("{CLAIM}{id}")), serde_json::to_vec(record)?)
    }

    /// Allocates a range of host IDs that no other pod has, including partially removed ones, and returns its first ID.
    /// Calls must be serialized.
    pub(crate) fn claim_ids(&self, uid: &str) -> io::Result<u32> {
        let claims = self.pods().into_iter().flat_map(|uid| names(&self.pod(&uid)));
        let taken: BTreeSet<u32> = claims.filter_map(|name| name.strip_prefix(IDS_CLAIM)?.parse().ok()).collect();
        // The first range belongs to the host. The highest ID is reserved as invalid.
        let mut ranges = (1..u32::MAX / IDS_PER_POD).map(|number| number * IDS_PER_POD);
        let first = ranges.find(|first| !taken.contains(first)).ok_or_else(|| io::Error::other("no free ID range"))?;
        fs::write(self.pod(uid).join(format!("{IDS_CLAIM}{first}")), [])?;
        Ok(first)
    }

    /// Removes a container's directory, and the claim.
    pub(crate) fn remove_container(&self, uid: &str, id: &str) -> io::Result<()> {
        corten_base::remove_tree(&self.container(id))?;
        if_found(fs::remove_file(self.pod(uid).join(format!("{CLAIM}{id}")))).map(drop)
    }

    /// Returns the IDs of the containers that a pod has claimed.
    pub(crate) fn claimed(&self, uid: &str) -> Vec<String> {
        claimed_in(&self.pod(uid))
    }

    /// Removes a pod's directory and those of its containers.
    pub(crate) fn remove_pod(&self, uid: &str) -> io::Result<()> {
        self.claimed(uid).iter().try_for_each(|id| self.remove_container(uid, id))?;
        if_found(fs::remove_dir_all(self.pod(uid))).map(drop)
    }

    /// Returns the UIDs of all pods with a directory, including partially created or removed ones.
    pub(crate) fn pods(&self) -> Vec<String> {
        names(&self.pods)
    }

    /// Removes unclaimed container directories, except those in `except`.
    pub(crate) fn sweep(&self, except: &BTreeSet<String>) {
        let claimed: BTreeSet<String> = self.pods().iter().flat_map(|uid| self.claimed(uid)).collect();
        for id in names(&self.containers).into_iter().filter(|id| !claimed.contains(id) && !except.contains(id)) {
            match corten_base::remove_tree(&self.container(&id)) {
                Ok(()) => tracing::info!(container = id, "removed an orphaned container directory"),
                Err(error) => tracing::warn!(container = id, %error, "cannot remove an orphaned container directory"),
            }
        }
    }
}

/// Returns the spec of the pod in `dir`, even if it is being removed.
pub(crate) fn spec_in(dir: &Path) -> Option<PodSpec> {
    [POD_FILE, REMOVING_FILE].iter().find_map(|file| serde_json::from_slice(&fs::read(dir.join(file)).ok()?).ok())
}

/// Ids of the containers of the pod in `dir`.
pub(crate) fn claimed_in(dir: &Path) -> Vec<String> {
    names(dir).iter().filter_map(|name| name.strip_prefix(CLAIM).map(str::to_owned)).collect()
}

/// The record of a container of the pod in `dir`.
pub(crate) fn record_in(dir: &Path, id: &str) -> Option<Record> {
    serde_json::from_slice(&fs::read(dir.join(format!("{CLAIM}{id}"))).ok()?).ok()
}

/// The containers whose exit the shim of the pod in `dir` has recorded.
pub(crate) fn exits_in(dir: &Path) -> Vec<ContainerState> {
    let files = names(dir).into_iter().filter(|name| name.starts_with("exit-"));
    files.filter_map(|name| serde_json::from_slice(&fs::read(dir.join(name)).ok()?).ok()).collect()
}

/// Returns whether an ID is a single plain path component.
pub(crate) fn is_valid_id(text: &str) -> bool {
    let mut parts = Path::new(text).components();
    matches!((parts.next(), parts.next()), (Some(Component::Normal(part)), None) if part == OsStr::new(text))
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use corten_shim::LogLimits;

    use super::*;

    #[test]
    fn ids_must_be_plain_file_names() {
        assert!(["a", "0b8f-1", "a.b"].into_iter().all(is_valid_id));
        assert!(!["", ".", "..", "/", "a/b", "../a", "a/", "/a"].into_iter().any(is_valid_id));
    }

    fn open_dirs(dir: &Path) -> StateDirs {
        let (data_dir, run_dir) = (dir.join("data"), dir.join("run"));
        let (cgroup_root, logs) = (PathBuf::from("/none"), LogLimits::default());
        StateDirs::open(&EngineConfig { data_dir, run_dir, cgroup_root, logs, is_inner: false, cdi_dirs: Vec::new() })
            .expect("created")
    }

    #[test]
    fn no_two_pods_share_ids() {
        let dir = tempfile::tempdir().expect("a directory");
        let claim = |uid: &str| {
            // Reopen each time, like a newly started engine.
            let dirs = open_dirs(dir.path());
            fs::create_dir_all(dirs.pod(uid)).expect("created");
            dirs.claim_ids(uid).expect("claimed")
        };
        assert_eq!([claim("a"), claim("b"), claim("c")], [IDS_PER_POD, 2 * IDS_PER_POD, 3 * IDS_PER_POD]);
        open_dirs(dir.path()).remove_pod("b").expect("removed");
        assert_eq!([claim("d"), claim("e")], [2 * IDS_PER_POD, 4 * IDS_PER_POD]);
    }

    #[test]
    fn orphaned_container_directories_are_swept() {
        let dir = tempfile::tempdir().expect("a directory");
        let dirs = open_dirs(dir.path());
        fs::create_dir_all(dirs.pod("u")).expect("created");
        dirs.claim("u", "claimed", &Record { stop_signal: 15, state: None }).expect("claimed");
        for id in ["claimed", "known", "lost"] {
            fs::create_dir_all(dirs.container(id).join("upper")).expect("created");
        }
        dirs.sweep(&BTreeSet::from(["known".to_owned()]));
        let left = ["claimed", "known", "lost"].map(|id| dirs.container(id).exists());
        assert_eq!(left, [true, true, false]);
        dirs.remove_pod("u").expect("removed");
        dirs.remove_pod("u").expect("again");
        assert!(!dirs.container("claimed").exists());
    }
}
