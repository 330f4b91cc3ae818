//! PersistentVolume controller: binds claims to volumes and reclaims volumes whose claims are deleted.
//!
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/> Invariant: a bound claim never gets another
//! volume, and a volume never exposes its data to another claim.
//!
//! A single worker handles claims and volumes, so that two claims never get the same volume. Keys with a namespace are
//! claims; the others are volumes.

pub(crate) mod accessors;
mod matching;
mod plan;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use corten_api::api::core::v1::{Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod};
use corten_api::api::storage::v1::StorageClass;
use corten_api::well_known::SELECTED_NODE_ANNOTATION;
use corten_client::{Api, Index, Informer, Key, Kind, Next, Queue};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::Value;

use crate::context::{Context, Error};
use crate::pods::{PODS_BY_CLAIM, claim_names, is_active, node_of};
use accessors::{BIND_COMPLETED, annotation, claim_of, class_of_claim, uid_of, volume_of};
use matching::{FreeVolumes, SelectedNode, is_free};
use plan::{ClaimView, Step};

pub(crate) async fn run(cx: Context) {
    let binder = Binder {
        claims: cx.informers.get(),
        volumes: cx.informers.get(),
        classes: cx.informers.get(),
        nodes: cx.informers.get(),
        free: Arc::default(),
        pods: cx.informers.get(),
        last_events: Arc::default(),
    };
    binder.add_event_handlers(&cx.queue);
    tokio::join!(
        binder.claims.synced(),
        binder.volumes.synced(),
        binder.classes.synced(),
        binder.nodes.synced(),
        binder.pods.synced()
    );
    cx.run_workers(1, move |cx, key| {
        let binder = binder.clone();
        async move { binder.sync(&cx, &key).await }
    })
    .await;
}

#[derive(Clone)]
struct Binder {
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    nodes: Informer<Node>,
    free: Arc<Mutex<FreeVolumes>>,
    /// The pods that use each claim.
    pods: Informer<Pod>,
    /// The last event of each object, to avoid repeating it.
    last_events: Arc<Mutex<HashMap<Key, String>>>,
}

/// Volumes by the `NAMESPACE/NAME` of their claim.
static VOLUMES_BY_CLAIM: Index<PersistentVolume> =
    Index { name: "claim", values: |volume| claim_of(volume).iter().map(|claim| key_of(claim).to_string()).collect() };
static UNBOUND_BY_CLASS: Index<PersistentVolumeClaim> = Index {
    name: "unbound",
    values: |claim| is_unbound(claim).then(|| class_of_claim(claim).to_owned()).into_iter().collect(),
};

fn is_unbound(claim: &PersistentVolumeClaim) -> bool {
    annotation(&claim.metadata, BIND_COMPLETED).is_none()
}

fn key_of(reference: &ObjectReference) -> Key {
    Key::new(reference.namespace.clone().unwrap_or_default(), reference.name.clone().unwrap_or_default())
}

impl Binder {
    /// Registers the event handlers that enqueue claims and volumes.
    fn add_event_handlers(&self, queue: &Queue) {
        let (claim_queue, volumes) = (queue.clone(), self.volumes.clone());
        self.claims.on_change(move |old, new| {
            let Some(claim) = new.or(old) else { return };
            claim_queue.add(Key::from_object(claim));
            if !volume_of(claim).is_empty() {
                claim_queue.add(Key::new("", volume_of(claim)));
            } else if new.is_none() {
                // Volumes may already be bound to the claim without its `volumeName` being set.
                let bound = volumes.indexed_keys(&VOLUMES_BY_CLAIM, &Key::from_object(claim).to_string());
                bound.into_iter().for_each(|volume| claim_queue.add(volume));
            }
        });
        let (volume_queue, claims, free) = (queue.clone(), self.claims.clone(), Arc::clone(&self.free));
        self.volumes.on_change(move |old, new| {
            free.lock().update(old, new);
            let Some(volume) = new.or(old) else { return };
            volume_queue.add(Key::from_object(volume));
            for reference in [old, new].into_iter().flatten().filter_map(claim_of) {
                volume_queue.add(key_of(reference));
            }
            if new.is_some_and(is_free) {
                let unbound = claims.indexed_keys(&UNBOUND_BY_CLASS, accessors::class_of_volume(volume));
                unbound.into_iter().for_each(|claim| volume_queue.add(claim));
            }
        });
        let (class_queue, claims) = (queue.clone(), self.claims.clone());
        self.classes.on_change(move |old, new| {
            let name = new.or(old).map(ResourceExt::name_any).unwrap_or_default();
            let affected = [&name, ""].map(|class| claims.indexed_keys(&UNBOUND_BY_CLASS, class));
            affected.into_iter().flatten().for_each(|claim| class_queue.add(claim));
        });
        let (pod_queue, claims) = (queue.clone(), self.claims.clone());
        self.pods.on_change(move |old, new| {
            let pods = old.into_iter().chain(new.filter(|pod| is_active(pod)));
            let keys = pods.flat_map(|pod| {
                claim_names(pod).into_iter().map(|name| Key::new(pod.namespace().unwrap_or_default(), name))
            });
            let affected: BTreeSet<Key> = keys.collect();
            let unbound = |key: &Key| claims.by_key(key).is_some_and(|claim| is_unbound(&claim));
            affected.into_iter().filter(unbound).for_each(|claim| pod_queue.add(claim));
        });
    }

    async fn sync(&self, cx: &Context, key: &Key) -> Result<Next, Error> {
        if key.namespace.is_empty() {
            self.sync_volume(cx, key).await?;
        } else {
            self.sync_claim(cx, key).await?;
        }
        Ok(Next::Wait)
    }

    async fn sync_claim(&self, cx: &Context, key: &Key) -> Result<(), Error> {
        let Some(claim) = self.claims.by_key(key) else {
            self.last_events.lock().remove(key);
            return Ok(());
        };
        let selected = annotation(&claim.metadata, SELECTED_NODE_ANNOTATION);
        let node = selected.and_then(|node| self.nodes.get("", node));
        let labels = node.and_then(|node| node.metadata.labels.clone()).unwrap_or_default();
        let selected_node = selected.map(|name| SelectedNode { name, labels: &labels });
        let volume_name = volume_of(&claim);
        let volumes: Vec<_> = if volume_name.is_empty() {
            let free = self.free.lock().best(&claim, selected_node, |name| self.volumes.get("", name));
            self.volumes.indexed(&VOLUMES_BY_CLAIM, &key.to_string()).into_iter().chain(free).collect()
        } else {
            self.volume(cx, volume_name).await?.into_iter().collect()
        };
        let users = if is_unbound(&claim) { self.pods.indexed(&PODS_BY_CLAIM, &key.to_string()) } else { Vec::new() };
        let users = || users.iter().filter(|pod| is_active(pod));
        let waiting = users().filter(|pod| node_of(pod).is_none()).map(|pod| pod.name_any()).collect();
        let steps = plan::claim(&ClaimView {
            claim: &claim,
            volumes: &volumes,
            classes: &self.classes.list(),
            selected_node,
            waiting: &waiting,
            used_on: users().find_map(|pod| node_of(pod)),
        });
        self.record_events(cx, key, &steps, &*claim);
        let metas = [("".to_owned(), &claim.metadata)].into_iter();
        let metas = metas.chain(volumes.iter().map(|volume| (volume.name_any(), &volume.metadata)));
        let versions = metas.map(|(name, meta)| (name, meta.resource_version.clone().unwrap_or_default())).collect();
        self.execute(cx, Some(&claim), steps, versions).await
    }

    async fn sync_volume(&self, cx: &Context, key: &Key) -> Result<(), Error> {
        let Some(volume) = self.volumes.by_key(key) else {
            self.last_events.lock().remove(key);
            return Ok(());
        };
        let claim = match claim_of(&volume) {
            Some(reference) => self.claim(cx, reference).await?,
            None => None,
        };
        let steps = plan::volume(&volume, claim.as_deref(), cx.config.clock.now());
        if steps.contains(&Step::EnqueueClaim)
            && let Some(reference) = claim_of(&volume)
        {
            cx.queue.add(key_of(reference));
        }
        self.record_events(cx, key, &steps, &*volume);
        let versions = [(key.name.clone(), volume.resource_version().unwrap_or_default())].into();
        self.execute(cx, None, steps, versions).await
    }

    /// Returns a volume. A cache miss is confirmed with the API server.
    async fn volume(&self, cx: &Context, name: &str) -> Result<Option<Arc<PersistentVolume>>, Error> {
        if let Some(volume) = self.volumes.get("", name) {
            return Ok(Some(volume));
        }
        let api: Api<PersistentVolume> = Api::all(cx.client.clone());
        Ok(api.get_opt(name).await?.map(Arc::new))
    }

    /// Returns the claim that a volume refers to. A cache miss is confirmed with the API server.
    async fn claim(
        &self,
        cx: &Context,
        claim_ref: &ObjectReference,
    ) -> Result<Option<Arc<PersistentVolumeClaim>>, Error> {
        let key = key_of(claim_ref);
        let cached = self.claims.by_key(&key);
        if uid_of(claim_ref).is_none() || cached.as_ref().is_some_and(|claim| claim.metadata.uid == claim_ref.uid) {
            return Ok(cached);
        }
        let api: Api<PersistentVolumeClaim> = Api::namespaced(cx.client.clone(), &key.namespace);
        Ok(api.get_opt(&key.name).await?.map(Arc::new))
    }

    /// Records the planned events, skipping a repeat of the previous one.
    fn record_events<K: Kind>(&self, cx: &Context, key: &Key, steps: &[Step], object: &K) {
        let mut has_events = false;
        for step in steps {
            let Step::Event(event) = step else { continue };
            let identity = format!("{} {} {}", object.uid().unwrap_or_default(), event.reason, event.message);
            if self.last_events.lock().insert(key.clone(), identity.clone()) != Some(identity) {
                cx.emit(object, event);
            }
            has_events = true;
        }
        if !has_events {
            self.last_events.lock().remove(key);
        }
    }

    /// Executes the steps. Each write is conditional on the cached or last written resourceVersion. `versions` holds
    /// those by volume name, and the claim's under the empty name.
    async fn execute(
        &self,
        cx: &Context,
        claim: Option<&PersistentVolumeClaim>,
        steps: Vec<Step>,
        mut versions: HashMap<String, String>,
    ) -> Result<(), Error> {
        let volumes: Api<PersistentVolume> = Api::all(cx.client.clone());
        let namespace = claim.and_then(ResourceExt::namespace).unwrap_or_default();
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(cx.client.clone(), &namespace);
        let claim = claim.map(ResourceExt::name_any).unwrap_or_default();
        let params = PatchParams::default();
        for step in steps {
            let is_status = matches!(step, Step::VolumeStatus { .. } | Step::ClaimStatus { .. });
            match step {
                Step::Volume { name, mut patch } | Step::VolumeStatus { name, mut patch } => {
                    require_version(&mut patch, versions.get(&name));
                    let patch = Patch::Merge(patch);
                    let written = if is_status {
                        volumes.patch_status(&name, &params, &patch).await?
                    } else {
                        volumes.patch(&name, &params, &patch).await?
                    };
                    cx.record(&written);
                    versions.insert(name, written.resource_version().unwrap_or_default());
                }
                Step::Claim { mut patch } | Step::ClaimStatus { mut patch } => {
                    require_version(&mut patch, versions.get(""));
                    let patch = Patch::Merge(patch);
                    let written = if is_status {
                        claims.patch_status(&claim, &params, &patch).await?
                    } else {
                        claims.patch(&claim, &params, &patch).await?
                    };
                    cx.record(&written);
                    versions.insert(String::new(), written.resource_version().unwrap_or_default());
                }
                Step::Event(_) | Step::EnqueueClaim => {}
            }
        }
        Ok(())
    }
}

/// Makes a patch conditional on a resourceVersion.
fn require_version(patch: &mut Value, version: Option<&String>) {
    if let Some(version) = version {
        patch["metadata"]["resourceVersion"] = version.as_str().into();
    }
}
