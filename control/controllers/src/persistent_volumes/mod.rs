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

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use corten_api::api::core::v1::{Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod};
use corten_api::api::storage::v1::StorageClass;
use corten_api::well_known::SELECTED_NODE_ANNOTATION;
use corten_client::{Api, Index, Informer, Key, Next, Queue, Writes, reference};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;

use crate::context::{Context, Error};
use crate::pods::{claim_names, is_active};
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
        users: Arc::default(),
        last_events: Arc::default(),
    };
    let pods = cx.informers.get::<Pod>();
    binder.add_event_handlers(&cx.queue, &pods);
    tokio::join!(
        binder.claims.synced(),
        binder.volumes.synced(),
        binder.classes.synced(),
        binder.nodes.synced(),
        pods.synced()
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
    users: Arc<Mutex<ClaimUsers>>,
    /// The last event of each object, to avoid repeating it.
    last_events: Arc<Mutex<HashMap<Key, String>>>,
}

/// By claim: the pods that use it, and their nodes.
#[derive(Debug, Default)]
struct ClaimUsers(HashMap<Key, BTreeMap<String, Option<String>>>);

impl ClaimUsers {
    /// Records a pod change and returns the affected claims.
    fn update(&mut self, old: Option<&Pod>, new: Option<&Pod>) -> BTreeSet<Key> {
        let key = |pod: &Pod, claim: String| Key::new(pod.namespace().unwrap_or_default(), claim);
        let mut affected = BTreeSet::new();
        if let Some(pod) = old {
            for claim in claim_names(pod) {
                let claim = key(pod, claim);
                if let Some(pods) = self.0.get_mut(&claim) {
                    pods.remove(&pod.name_any());
                    if pods.is_empty() {
                        self.0.remove(&claim);
                    }
                }
                affected.insert(claim);
            }
        }
        if let Some(pod) = new.filter(|pod| is_active(pod)) {
            let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone()).filter(|node| !node.is_empty());
            for claim in claim_names(pod) {
                let claim = key(pod, claim);
                self.0.entry(claim.clone()).or_default().insert(pod.name_any(), node.clone());
                affected.insert(claim);
            }
        }
        affected
    }

    /// Returns a claim's unscheduled pods, and the node of a scheduled one.
    fn lookup(&self, claim: &Key) -> (BTreeSet<String>, Option<String>) {
        let pods = || self.0.get(claim).into_iter().flatten();
        let waiting = pods().filter(|(_, node)| node.is_none()).map(|(pod, _)| pod.clone()).collect();
        (waiting, pods().find_map(|(_, node)| node.clone()))
    }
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
    fn add_event_handlers(&self, queue: &Queue, pods: &Informer<Pod>) {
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
        let (pod_queue, claims, users) = (queue.clone(), self.claims.clone(), Arc::clone(&self.users));
        pods.on_change(move |old, new| {
            let affected = users.lock().update(old, new);
            let unbound = |key: &Key| claims.by_key(key).is_some_and(|claim| is_unbound(&claim));
            affected.into_iter().filter(unbound).for_each(|claim| pod_queue.add(claim));
        });
    }

    async fn sync(&self, cx: &Context, key: &Key) -> Result<Next, Error> {
        let mut writes = Writes::default();
        let result = if key.namespace.is_empty() {
            self.sync_volume(cx, key, &mut writes).await
        } else {
            self.sync_claim(cx, key, &mut writes).await
        };
        // Even after a failure, the cache must reflect the writes before the next reconcile.
        writes.wait_for_caches().await;
        result?;
        Ok(Next::Wait)
    }

    async fn sync_claim(&self, cx: &Context, key: &Key, writes: &mut Writes) -> Result<(), Error> {
        let Some(claim) = self.claims.by_key(key) else {
            self.last_events().remove(key);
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
        let (waiting, used_on) = self.users.lock().lookup(key);
        let steps = plan::claim(&ClaimView {
            claim: &claim,
            volumes: &volumes,
            classes: &self.classes.list(),
            selected_node,
            waiting: &waiting,
            used_on: used_on.as_deref(),
        });
        self.record_events(cx, key, &steps, || reference(&*claim));
        let metas = [("".to_owned(), &claim.metadata)].into_iter();
        let metas = metas.chain(volumes.iter().map(|volume| (volume.name_any(), &volume.metadata)));
        let versions = metas.map(|(name, meta)| (name, meta.resource_version.clone().unwrap_or_default())).collect();
        self.execute(cx, Some(&claim), steps, versions, writes).await
    }

    async fn sync_volume(&self, cx: &Context, key: &Key, writes: &mut Writes) -> Result<(), Error> {
        let Some(volume) = self.volumes.by_key(key) else {
            self.last_events().remove(key);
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
        self.record_events(cx, key, &steps, || reference(&*volume));
        let versions = [(key.name.clone(), volume.resource_version().unwrap_or_default())].into();
        self.execute(cx, None, steps, versions, writes).await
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

    fn last_events(&self) -> MutexGuard<'_, HashMap<Key, String>> {
        self.last_events.lock()
    }

    /// Records the planned events, skipping a repeat of the previous one.
    fn record_events(&self, cx: &Context, key: &Key, steps: &[Step], object: impl Fn() -> ObjectReference) {
        let mut latest = None;
        for step in steps {
            let Step::Event { warning, reason, message } = step else { continue };
            let object = object();
            let identity = format!("{} {reason} {message}", object.uid.as_deref().unwrap_or_default());
            let is_repeat =
                self.last_events().insert(key.clone(), identity.clone()).is_some_and(|before| before == identity);
            latest = Some(identity);
            match warning {
                _ if is_repeat => {}
                true => cx.recorder.warning(&cx.config.clock, object, reason, message),
                false => cx.recorder.normal(&cx.config.clock, object, reason, message),
            }
        }
        if latest.is_none() {
            self.last_events().remove(key);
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
        writes: &mut Writes,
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
                    writes.record(&self.volumes, &written);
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
                    writes.record(&self.claims, &written);
                    versions.insert(String::new(), written.resource_version().unwrap_or_default());
                }
                Step::Event { .. } | Step::EnqueueClaim => {}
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
