//! Node side of the built-in local-path provisioner: creates and deletes volume directories.
//!
//! The controller creates a PersistentVolume that names a directory on this node; the directory is created when a pod
//! first mounts it. A finalizer holds a deleted volume until this node, which may be offline for a while, has removed
//! the directory.
//!
//! Invariant: a directory is removed only if its volume is being deleted and has the Delete reclaim policy, never
//! because the volume cannot be found.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use corten_api::api::core::v1::PersistentVolume;
use corten_base::chain;
use corten_client::{Api, Client, Key, Next, Queue, run_controller};
use futures::StreamExt;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use kube::runtime::watcher::{self, Event};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::{VolumeError, blocking, ownership, tree};

/// Finalizer that protects a volume while it is bound to a claim.
const PROTECTION: &str = "kubernetes.io/pv-protection";
/// Volume label that names the node with its directory.
const NODE: &str = "corten.dev/node";
/// Finalizer that holds a volume until its node has removed the directory.
const FINALIZER: &str = "corten.dev/local-path";

/// Serializes directory creation: pods that share a claim may start concurrently.
static MAKING: Mutex<()> = Mutex::new(());

/// Returns the parent directory of local-path volumes.
pub(crate) fn folder(data_dir: &Path) -> PathBuf {
    data_dir.join("volumes")
}

/// Ensures that a local volume's path exists, creating it if `provisioned`, and applies the pod's `fsGroup`.
pub(super) fn prepare(path: &Path, own: bool, group: Option<u32>, on_mismatch: bool) -> Result<(), String> {
    let failed = |what: &str, error: std::io::Error| format!("cannot {what} {}: {error}", path.display());
    let making = MAKING.lock().unwrap_or_else(PoisonError::into_inner);
    if own && !path.exists() {
        if let Some(parent) = path.parent() {
            // The parent restricts host access, because the volume itself is world-writable.
            let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(parent);
            made.map_err(|error| failed("create the parent directory of", error))?;
        }
        // Prepare it under a temporary name in case of a crash.
        let half = path.with_added_extension("new");
        fs::DirBuilder::new().recursive(true).mode(0o777).create(&half).map_err(|error| failed("create", error))?;
        // The umask may have cleared some bits.
        ownership::give(&half, 0o777, false, None).map_err(|error| failed("set the permissions of", error))?;
        fs::rename(&half, path).map_err(|error| failed("create", error))?;
    }
    drop(making);
    let metadata = fs::metadata(path).map_err(|_| format!("path {:?} does not exist", path.display().to_string()))?;
    match group {
        Some(group) if metadata.is_dir() => {
            ownership::give_all(path, group, on_mismatch).map_err(|error| failed("apply fsGroup to", error))
        }
        _ => Ok(()),
    }
}

/// Removes the directories of deleted local-path volumes.
pub(crate) struct Janitor {
    client: Client,
    node: String,
    folder: PathBuf,
    /// Deleted volumes on this node that await cleanup.
    waiting: Mutex<BTreeMap<String, PersistentVolume>>,
}

impl Janitor {
    /// Creates a cleaner for the volume directories of `node`, which are under `dir`.
    pub(crate) fn new(client: Client, node: &str, folder: PathBuf) -> Arc<Self> {
        Arc::new(Self { client, node: node.to_owned(), folder, waiting: Mutex::default() })
    }

    /// Runs until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let queue = Queue::default();
        let work = {
            let own = Arc::clone(&self);
            move |key: Key| {
                let own = Arc::clone(&own);
                async move { own.clean(&key.name).await }
            }
        };
        let cleaning = run_controller("local-path", queue.clone(), 1, CancellationToken::new(), work);
        tokio::join!(self.follow(&queue), cleaning);
    }

    async fn follow(&self, queue: &Queue) {
        let config = watcher::Config::default().labels(&format!("{NODE}={}", self.node));
        let mut events = corten_client::events::<PersistentVolume>(self.client.clone(), config);
        while let Some(event) = events.next().await {
            match event {
                Ok(Event::InitApply(volume) | Event::Apply(volume)) if waits(&volume) => {
                    let name = volume.name_any();
                    self.waiting().insert(name.clone(), volume);
                    queue.add(Key::new("", name));
                }
                Ok(Event::Delete(volume)) => drop(self.waiting().remove(&volume.name_any())),
                Ok(_) => {}
                Err(error) => tracing::debug!(error = chain(&error), "watch of local-path volumes failed"),
            }
        }
    }

    fn waiting(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, PersistentVolume>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn clean(&self, name: &str) -> Result<Next, String> {
        let Some(volume) = self.waiting().get(name).cloned() else { return Ok(Next::Wait) };
        if let Some(path) = goes(&volume, &self.folder) {
            let removed = blocking(move || tree::remove(&path).map_err(VolumeError::io("remove", path))).await;
            removed.map_err(|error| chain(&error))?;
        }
        let rest: Vec<&String> = volume.finalizers().iter().filter(|own| *own != FINALIZER).collect();
        let patch = json!({"metadata": {"finalizers": rest, "resourceVersion": volume.resource_version()}});
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        match volumes.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            // Conflict: the watch delivers the new version.
            Err(kube::Error::Api(status)) if status.code == 409 => return Ok(Next::Wait),
            result => drop(result.map_err(|error| chain(&error))?),
        }
        self.waiting().remove(name);
        Ok(Next::Wait)
    }
}

/// Returns whether a volume is being deleted and waits only for this node. Data is kept while a claim is bound to it.
fn waits(volume: &PersistentVolume) -> bool {
    let has = |name: &str| volume.finalizers().iter().any(|own| own == name);
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    volume.metadata.deletion_timestamp.is_some() && has(FINALIZER) && !has(PROTECTION) && phase != Some("Bound")
}

/// Returns the directory to delete with a volume; `None` if its data is retained or its path is not the provisioned
/// one.
fn goes(volume: &PersistentVolume, folder: &Path) -> Option<PathBuf> {
    let spec = volume.spec.as_ref()?;
    let path = folder.join(volume.name_any());
    let is_here = spec.local.as_ref().is_some_and(|local| Path::new(&local.path) == path);
    (is_here && spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete")).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_folders_of_ours_whose_data_is_to_go_are_removed() {
        let folder = Path::new("/data/volumes");
        for (path, policy, expected) in [
            ("/data/volumes/pv", "Delete", Some("/data/volumes/pv")),
            ("/data/volumes/pv", "Retain", None),
            ("/data/volumes/other", "Delete", None),
            ("/data/volumes/pv/..", "Delete", None),
            ("/", "Delete", None),
        ] {
            let volume = json!({"metadata": {"name": "pv"}, "spec": {
                "local": {"path": path}, "persistentVolumeReclaimPolicy": policy,
            }});
            let volume = serde_json::from_value(volume).expect("a volume");
            assert_eq!(goes(&volume, folder), expected.map(PathBuf::from), "{path} {policy}");
        }
    }

    #[test]
    fn data_stays_while_a_claim_holds_the_volume() {
        for (deleted, finalizers, phase, expected) in [
            (true, json!([FINALIZER]), "Released", true),
            (true, json!([FINALIZER, PROTECTION]), "Bound", false),
            (true, json!([FINALIZER]), "Bound", false),
            (true, json!([PROTECTION]), "Released", false),
            (false, json!([FINALIZER]), "Released", false),
        ] {
            let at = deleted.then_some("2026-01-01T00:00:00Z");
            let volume = json!({"metadata": {"name": "pv", "deletionTimestamp": at, "finalizers": finalizers},
                "status": {"phase": phase}});
            let volume = serde_json::from_value(volume).expect("a volume");
            assert_eq!(waits(&volume), expected, "{deleted} {finalizers} {phase}");
        }
    }

    #[test]
    fn a_folder_is_made_for_us_only() {
        let dir = tempfile::tempdir().expect("a folder");
        let (own, other) = (dir.path().join("volumes/pv"), dir.path().join("disk"));
        // Left over from a crash during creation.
        let half = dir.path().join("volumes/pv.new");
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&half).expect("made");
        prepare(&own, true, None, false).expect("made");
        fs::write(own.join("kept"), "x").expect("written");
        prepare(&own, true, None, false).expect("there");
        assert!(own.join("kept").exists() && !half.exists());
        use std::os::unix::fs::PermissionsExt;
        assert_eq!(fs::metadata(&own).expect("metadata").permissions().mode() & 0o7777, 0o777);
        let error = prepare(&other, false, None, false).expect_err("it is not there");
        assert_eq!(error, format!("path {:?} does not exist", other.display().to_string()));
    }
}
