//! Watches the node's built-in volumes: maintains their images, and deletes the data of deleted ones.
//!
//! A finalizer holds a deleted volume until this node, which may be offline for a while, has removed the data.
//!
//! Invariant: data is removed only if its volume is being deleted and has the Delete reclaim policy, never
//! because the volume cannot be found.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::PersistentVolume;
use corten_api::generation::Hold;
use corten_api::local_volume::{self, REPORT_ANNOTATION, Report, Snapshot};
use corten_api::replication::{self, Replication};
use corten_api::well_known::{self, LOCAL_PATH_STATE_ANNOTATION, MOVING_FROM_ANNOTATION};
use corten_base::{blocking, chain};
use corten_client::{Api, Client, Key, Next, Queue, error_message, run_controller};
use corten_volume::Images;
use futures::StreamExt;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use kube::runtime::watcher::{self, Event};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Generations, LocalVolume, LocalVolumes, VolumeError, images, local, tree};
use crate::warnings::Warnings;

/// Finalizer that protects a volume while it is bound to a claim.
const PV_PROTECTION: &str = "kubernetes.io/pv-protection";
/// Volume label that names the node with its data.
const NODE_LABEL: &str = well_known::VOLUME_NODE_LABEL;
/// Finalizer that holds a volume until its node has removed the data.
const FINALIZER: &str = well_known::LOCAL_PATH;
/// A clone occupies a worker until its data is copied.
const WORKERS: usize = 4;
/// How often an operation on an image is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

/// Manages the directories and images of a node's volumes.
pub(crate) struct LocalVolumeManager {
    client: Client,
    node: String,
    dir: PathBuf,
    images: Option<Images>,
    generations: Arc<Generations>,
    /// The images, and the deleted volumes that await cleanup.
    managed: Mutex<BTreeMap<String, PersistentVolume>>,
    bound: watch::Sender<LocalVolumes>,
    queue: Queue,
}

impl LocalVolumeManager {
    /// Creates a manager for the volumes of `node`, which are under `dir`.
    pub(crate) fn new(
        client: Client,
        node: &str,
        dir: PathBuf,
        images: Option<Images>,
        generations: Arc<Generations>,
    ) -> Arc<Self> {
        Arc::new(Self {
            client,
            node: node.to_owned(),
            dir,
            images,
            generations,
            managed: Mutex::default(),
            bound: watch::Sender::default(),
            queue: Queue::default(),
        })
    }

    /// Subscribes to the bound volumes.
    pub(crate) fn bound_volumes(&self) -> watch::Receiver<LocalVolumes> {
        self.bound.subscribe()
    }

    /// Looks at a volume again.
    pub(crate) fn wake(&self, volume: &str) {
        self.queue.add_now(Key::new("", volume));
    }

    /// Runs until the future is dropped. `on_released` is called when a volume is no longer held.
    pub(crate) async fn run(self: Arc<Self>, warnings: &Warnings, on_released: &(dyn Fn(&str) + Sync)) {
        if let Some(images) = self.images.clone() {
            // The next new image tries again.
            let _ = blocking(move || images.remove_abandoned()).await;
        }
        let work = {
            let manager = Arc::clone(&self);
            move |key: Key| {
                let manager = Arc::clone(&manager);
                async move { manager.reconcile(&key.name).await }
            }
        };
        let working = run_controller("local-path", self.queue.clone(), WORKERS, CancellationToken::new(), work);
        tokio::join!(self.watch_volumes(warnings, on_released), working);
    }

    async fn watch_volumes(&self, warnings: &Warnings, on_released: &(dyn Fn(&str) + Sync)) {
        let mut held = BTreeSet::new();
        let config = watcher::Config::default().labels(&format!("{NODE_LABEL}={}", self.node));
        let mut events = corten_client::events::<PersistentVolume>(self.client.clone(), config);
        while let Some(event) = events.next().await {
            let Ok(event) =
                event.inspect_err(|error| tracing::debug!(error = chain(error), "watch of local volumes failed"))
            else {
                continue;
            };
            if let Event::InitApply(volume) | Event::Apply(volume) = &event {
                self.generations.record(volume).await;
                if Hold::of(volume).is_some() {
                    held.insert(volume.name_any());
                } else if held.remove(&volume.name_any()) {
                    on_released(&volume.name_any());
                }
            }
            self.bound.send_modify(|bound| track(bound, &event, &self.dir));
            let is_complete = !matches!(event, Event::Init | Event::InitApply(_));
            let mut managed = self.managed.lock();
            match event {
                Event::InitApply(volume) | Event::Apply(volume)
                    if needs_cleanup(&volume) || has_image_here(&volume) =>
                {
                    self.wake(&volume.name_any());
                    managed.insert(volume.name_any(), volume);
                }
                Event::InitApply(volume) | Event::Apply(volume) | Event::Delete(volume) => {
                    managed.remove(&volume.name_any());
                }
                // A restore may have taken back a deletion that is still being retried.
                Event::Init => managed.clear(),
                Event::InitDone => {}
            }
            if is_complete {
                let bound = self.bound.borrow();
                let in_use = managed.iter().filter(|(name, _)| bound.contains_key(*name));
                warnings
                    .set(local_volume::CLASS, in_use.flat_map(|(_, it)| images::warnings(it, &self.node)).collect());
            }
        }
    }

    async fn reconcile(&self, name: &str) -> Result<Next, String> {
        let Some(volume) = self.managed.lock().get(name).cloned() else { return Ok(Next::Wait) };
        match self.images.clone() {
            // The nodes remove their copies first.
            _ if needs_cleanup(&volume) && Replication::of(&volume).is_some_and(|it| it.nodes().next().is_some()) => {
                Ok(Next::Wait)
            }
            _ if needs_cleanup(&volume) => self.clean(&volume).await.map(|()| Next::Wait),
            Some(images) => self.maintain(images, volume).await,
            None => Ok(Next::Wait),
        }
    }

    async fn maintain(&self, images: Images, volume: PersistentVolume) -> Result<Next, String> {
        let node = self.node.clone();
        let work = move || (images::first_record(&images, &volume, &node), images::reconcile(&images, &volume), volume);
        let (record, (mut report, exists), volume) = blocking(work).await.map_err(|error| error.to_string())?;
        match record {
            Ok(Some(record)) => {
                let annotations = json!({replication::ANNOTATION: record.next()});
                let metadata = json!({"resourceVersion": volume.resource_version(), "annotations": annotations});
                return self.patch(&volume, metadata).await.map(|()| Next::Wait);
            }
            Ok(None) => {}
            Err(error) => report = Some(Report { error: Some(error), ..Report::default() }),
        }
        let mut annotations = Map::new();
        if let Some(report) = report.as_ref().filter(|report| Report::of(&volume).as_ref() != Some(report)) {
            annotations.insert(REPORT_ANNOTATION.to_owned(), json!(report).to_string().into());
        }
        if exists && local_volume::is_pending(&volume) {
            annotations.insert(LOCAL_PATH_STATE_ANNOTATION.to_owned(), "created".into());
        }
        if !annotations.is_empty() {
            self.patch(&volume, json!({"uid": volume.uid(), "annotations": annotations})).await?;
        }
        let has_failed = report.is_some_and(|report| {
            report.error.is_some() || report.snapshots.values().any(|state| matches!(state, Snapshot::Failed(_)))
        });
        Ok(if exists && has_failed { Next::RequeueAfter(RETRY_INTERVAL) } else { Next::Wait })
    }

    async fn clean(&self, volume: &PersistentVolume) -> Result<(), String> {
        let dir = dir_to_delete(volume, &self.dir);
        let images = self.images.clone().filter(|_| local_volume::is_image(volume));
        let (name, is_deleted) = (volume.name_any(), is_image_deleted(volume));
        let remove = move || match (dir, images) {
            (Some(dir), _) => tree::remove(&dir).map_err(|error| chain(&VolumeError::io("remove", dir)(error))),
            (_, Some(images)) if is_deleted => images.remove(&name).map_err(|error| chain(&error)),
            (_, Some(images)) => images.close(&name).map_err(|error| chain(&error)),
            (None, None) => Ok(()),
        };
        blocking(remove).await.map_err(|error| error.to_string())??;
        if has_delete_policy(volume) {
            self.generations.forget(volume.name_any()).await;
        }
        let remaining: Vec<&String> = volume.finalizers().iter().filter(|finalizer| *finalizer != FINALIZER).collect();
        self.patch(volume, json!({"finalizers": remaining, "resourceVersion": volume.resource_version()})).await
    }

    async fn patch(&self, volume: &PersistentVolume, metadata: Value) -> Result<(), String> {
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        let patch = Patch::Merge(json!({"metadata": metadata}));
        match volumes.patch(&volume.name_any(), &PatchParams::default(), &patch).await {
            // The watch delivers the change.
            Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => Ok(()),
            result => result.map(drop).map_err(|error| error_message(&error)),
        }
    }
}

fn track(bound: &mut LocalVolumes, event: &Event<PersistentVolume>, dir: &Path) {
    match event {
        Event::InitApply(volume) | Event::Apply(volume) => {
            bound.remove(&volume.name_any());
            bound.extend(LocalVolume::new(volume, dir).map(|local| (volume.name_any(), local)));
        }
        Event::Delete(volume) => drop(bound.remove(&volume.name_any())),
        Event::Init => bound.clear(),
        Event::InitDone => {}
    }
}

fn has_image_here(volume: &PersistentVolume) -> bool {
    local_volume::is_image(volume) && !volume.annotations().contains_key(MOVING_FROM_ANNOTATION)
}

/// Whether an image goes with its volume. That of a pending one is from before a restore of the store, and may have data.
fn is_image_deleted(volume: &PersistentVolume) -> bool {
    has_delete_policy(volume) && !local_volume::is_pending(volume)
}

pub(super) fn has_delete_policy(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()) == Some("Delete")
}

/// Returns whether a volume is being deleted and waits only for this node. Data is kept while a claim is bound to it.
pub(super) fn needs_cleanup(volume: &PersistentVolume) -> bool {
    let has = |name: &str| volume.finalizers().iter().any(|finalizer| finalizer == name);
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    volume.metadata.deletion_timestamp.is_some() && has(FINALIZER) && !has(PV_PROTECTION) && phase != Some("Bound")
}

/// Returns the directory to delete with a volume; `None` if its data is retained or its path is not the provisioned
/// one.
fn dir_to_delete(volume: &PersistentVolume, dir: &Path) -> Option<PathBuf> {
    local::directory(volume, dir).filter(|_| has_delete_policy(volume))
}

#[cfg(test)]
mod tests {
    use super::*;
    use corten_api::volume_class::csi_source;

    #[test]
    fn only_provisioned_dirs_with_delete_policy_are_removed() {
        let dir = Path::new("/data/volumes");
        for (path, policy, expected) in [
            ("/data/volumes/pv", "Delete", Some("/data/volumes/pv")),
            ("/old/agent/volumes/pv", "Delete", Some("/data/volumes/pv")),
            ("/data/volumes/pv", "Retain", None),
            ("/data/volumes/other", "Delete", None),
            ("/data/volumes/pv/..", "Delete", None),
            ("/", "Delete", None),
        ] {
            let volume = json!({"metadata": {"name": "pv"}, "spec": {
                "local": {"path": path}, "persistentVolumeReclaimPolicy": policy,
            }});
            let volume = serde_json::from_value(volume).expect("a volume");
            assert_eq!(dir_to_delete(&volume, dir), expected.map(PathBuf::from), "{path} {policy}");
        }
    }

    #[test]
    fn only_a_created_image_with_delete_policy_is_removed() {
        let is_deleted = |(state, policy): (&str, &str)| {
            let spec = json!({"csi": csi_source("pv", &[].into()).unwrap(), "persistentVolumeReclaimPolicy": policy});
            let volume = json!({"metadata": {"annotations": {LOCAL_PATH_STATE_ANNOTATION: state}}, "spec": spec});
            is_image_deleted(&serde_json::from_value(volume).expect("a volume"))
        };
        let cases = [("created", "Delete"), ("created", "Retain"), ("pending", "Delete")];
        assert_eq!(cases.map(is_deleted), [true, false, false]);
    }

    #[test]
    fn data_is_kept_while_the_volume_is_bound() {
        for (deleted, finalizers, phase, expected) in [
            (true, json!([FINALIZER]), "Released", true),
            (true, json!([FINALIZER, PV_PROTECTION]), "Bound", false),
            (true, json!([FINALIZER]), "Bound", false),
            (true, json!([PV_PROTECTION]), "Released", false),
            (false, json!([FINALIZER]), "Released", false),
        ] {
            let at = deleted.then_some("2026-01-01T00:00:00Z");
            let volume = json!({"metadata": {"name": "pv", "deletionTimestamp": at, "finalizers": finalizers},
                "status": {"phase": phase}});
            let volume = serde_json::from_value(volume).expect("a volume");
            assert_eq!(needs_cleanup(&volume), expected, "{deleted} {finalizers} {phase}");
        }
    }
}
