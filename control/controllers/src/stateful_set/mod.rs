//! StatefulSet controller: creates, deletes and updates pods with stable names and volumes, in order.
//!
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/> Behaviour: pkg/controller/statefulset
//! of Kubernetes v1.36. Unlike upstream, a pod that never became ready is replaced once its revision is abandoned, so
//! that rolling back a broken rollout needs no manual deletion. Invariant: never deletes a PVC; only sets its owner
//! references according to the retention policy.

mod identity;
mod plan;
mod retention;
mod status;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::apps::v1::{ControllerRevision, StatefulSet};
use corten_api::api::core::v1::{PersistentVolumeClaim, Pod};
use corten_api::selector::Labels;
use corten_client::{Api, Index, Informer, Key, Next};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::core::NamespaceResourceScope;
use kube::{Resource, ResourceExt};
use serde_json::Value;
use tokio::time::Instant;

use crate::context::{Context, Error, ignore_already_exists, ignore_not_found, is_namespace_terminating};
use crate::controller_ref::{self, Claims};
use crate::failed_pod_backoff::FailedPodBackoff;
use crate::history::{self, History};
use crate::pods::is_terminal;
use crate::{owners, pod_control, statuses};
use identity::{claim_prefix, claim_prefixes};
use plan::{DeletionReason, Plan, Revision, View, plan};

/// Label that holds a revision's hash.
const HASH: &str = "controller.kubernetes.io/hash";

struct Caches {
    sets: Informer<StatefulSet>,
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
    revisions: Informer<ControllerRevision>,
    backoff: FailedPodBackoff,
}

static SETS_BY_CLAIM_PREFIX: Index<StatefulSet> = Index { name: "claim-prefix", values: claim_prefixes };
static CLAIMS_BY_PREFIX: Index<PersistentVolumeClaim> =
    Index { name: "prefix", values: |claim| claim_prefix(claim).into_iter().collect() };

pub(crate) async fn run(cx: Context) {
    let caches = Arc::new(Caches {
        sets: cx.informers.get(),
        pods: cx.informers.get(),
        claims: cx.informers.get(),
        revisions: cx.informers.get(),
        backoff: FailedPodBackoff::default(),
    });
    let queue = cx.queue.clone();
    caches.sets.on_change(move |old, new| new.or(old).into_iter().for_each(|set| queue.add(Key::from_object(set))));
    let (queue, set_cache) = (cx.queue.clone(), caches.sets.clone());
    caches.pods.on_change(move |old, new| {
        for pod in [old, new].into_iter().flatten() {
            let namespace = pod.namespace().unwrap_or_default();
            let owner = owners::controller(&pod.metadata);
            if let Some(owner) = owner.filter(|owner| owner.kind == "StatefulSet") {
                queue.add(Key::new(namespace, &*owner.name));
            } else if owner.is_none() || new.is_none() {
                // An orphan may be adopted, and a deleted pod frees its name for the set.
                let name = pod.name_any();
                let set = identity::split(&name).and_then(|(set, _)| set_cache.get(&namespace, set));
                set.into_iter().for_each(|set| queue.add(Key::from_object(&*set)));
            }
        }
    });
    let (queue, set_cache) = (cx.queue.clone(), caches.sets.clone());
    caches.claims.on_change(move |old, new| {
        // Pods may have been waiting for this claim to be deleted, or to lose the deleted pod among its owners.
        if let Some(claim) = old.filter(|old| new.is_none_or(|new| new.owner_references() != old.owner_references())) {
            let sets =
                claim_prefix(claim).into_iter().flat_map(|it| set_cache.indexed_keys(&SETS_BY_CLAIM_PREFIX, &it));
            sets.for_each(|set| queue.add(set));
        }
    });
    let Caches { sets, pods, claims, revisions, .. } = &*caches;
    tokio::join!(sets.synced(), pods.synced(), claims.synced(), revisions.synced());
    cx.run_workers(8, move |cx, key| sync(cx, Arc::clone(&caches), key)).await;
}

/// Reconciles a StatefulSet and returns the requeue delay.
async fn sync(cx: Context, caches: Arc<Caches>, key: Key) -> Result<Next, Error> {
    let Some(set) = caches.sets.by_key(&key) else { return Ok(Next::Wait) };
    let (cx, set) = (&cx, &*set);
    let Some(spec) = &set.spec else { return Ok(Next::Wait) };
    let Ok(selector) = Labels::from_selector(&spec.selector) else { return Ok(Next::Wait) };
    let all = controller_ref::candidates(&set.metadata, &selector, &caches.pods);
    let has_name = |pod: &Pod| identity::ordinal(set, &pod.name_any()).is_some();
    let pod_claims = Claims::with_filter(&set.metadata, &selector, &all, has_name);
    controller_ref::adopt_and_release(cx, set, &pod_claims, &[]).await?;
    let mut revision_claims =
        Claims::new(&set.metadata, &selector, &controller_ref::candidates(&set.metadata, &selector, &caches.revisions));
    revision_claims.release.clear();
    controller_ref::adopt_and_release(cx, set, &revision_claims, &[]).await?;
    let revisions = history::sorted(revision_claims.owned);

    let before = set.status.clone().unwrap_or_default();
    let history = History { cx, owner: set, label: HASH };
    let mut collisions = before.collision_count;
    let update = match set.metadata.deletion_timestamp {
        // A terminating set creates nothing, including revisions.
        Some(_) => match revisions.last() {
            Some(revision) => Arc::clone(revision),
            None => return Ok(Next::Wait),
        },
        None => history.record(&revisions, &spec.template, &mut collisions).await?,
    };
    let current =
        revisions.iter().find(|revision| Some(revision.name_any()) == before.current_revision).unwrap_or(&update);
    let revision = |stored: &ControllerRevision| -> Result<Revision, Error> {
        let template = history::template_of(stored);
        let template =
            template.ok_or_else(|| Error::from(format!("revision {} has no pod template", stored.name_any())))?;
        Ok(Revision { name: stored.name_any(), template })
    };
    let pods: BTreeMap<i32, Arc<Pod>> = pod_claims
        .owned
        .iter()
        .filter_map(|pod| Some((identity::ordinal(set, &pod.name_any())?, Arc::clone(pod))))
        .collect();
    let view = View {
        set,
        spec,
        backoff: failed_pod_delays(set, &pods, &caches.backoff),
        pods,
        claims: claims_of(set, &caches.claims),
        current: revision(current)?,
        update: revision(&update)?,
        collisions: collisions.unwrap_or(0),
    };
    let plan = plan(&view, cx.config.clock.now());
    let (requeue_after, status) = (plan.requeue_after, plan.status.clone());
    let result = execute(cx, set, plan).await;
    let written = statuses::update_if_changed(cx, set, &before, &status).await;
    result.and(written)?;
    if set.metadata.deletion_timestamp.is_none() {
        let mut live = history::referenced_by(view.pods.values().map(|pod| &pod.metadata));
        live.extend([&*view.current.name, &*view.update.name]);
        live.extend(status.current_revision.as_deref());
        let is_live = |revision: &ControllerRevision| live.contains(&*revision.name_any());
        history.delete(history::revisions_to_prune(&revisions, spec.revision_history_limit, is_live)).await?;
    }
    Ok(requeue_after.map_or(Next::Wait, Next::RequeueAfter))
}

/// Returns the remaining backoff of each terminal pod, by UID.
fn failed_pod_delays(
    set: &StatefulSet,
    pods: &BTreeMap<i32, Arc<Pod>>,
    backoff: &FailedPodBackoff,
) -> BTreeMap<String, Duration> {
    let set = set.uid().unwrap_or_default();
    let failed = pods.iter().filter(|(_, pod)| is_terminal(pod) && pod.metadata.deletion_timestamp.is_none());
    failed
        .filter_map(|(ordinal, pod)| {
            let uid = pod.uid()?;
            let remaining = backoff.remaining(&format!("{set}/{ordinal}"), &uid, Instant::now());
            Some((uid, remaining))
        })
        .collect()
}

/// Returns the PVCs whose names match the set's claim templates.
fn claims_of(
    set: &StatefulSet,
    claims: &Informer<PersistentVolumeClaim>,
) -> BTreeMap<String, Arc<PersistentVolumeClaim>> {
    let all = claim_prefixes(set).into_iter().flat_map(|prefix| claims.indexed(&CLAIMS_BY_PREFIX, &prefix));
    all.map(|claim| (claim.name_any(), claim)).collect()
}

async fn execute(cx: &Context, set: &StatefulSet, plan: Plan) -> Result<(), Error> {
    patch_all::<PersistentVolumeClaim>(cx, set, plan.claim_patches).await?;
    patch_all::<Pod>(cx, set, plan.label_patches).await?;
    let (blocked, failure) = create_claims(cx, set, plan.claims).await;
    let pods = plan.create.into_iter().filter(|pod| !blocked.contains(&pod.name_any())).collect();
    let created = create_pods(cx, set, pods).await;
    let deleted = delete_pods(cx, set, plan.delete).await;
    failure.map_or(Ok(()), Err).and(created).and(deleted)
}

/// Applies strategic merge patches, ignoring `NotFound`.
async fn patch_all<K>(cx: &Context, set: &StatefulSet, patches: Vec<(String, Value)>) -> Result<(), Error>
where
    K: corten_client::Kind + Resource<Scope = NamespaceResourceScope>,
{
    let api: Api<K> = Api::namespaced(cx.client.clone(), &set.namespace().unwrap_or_default());
    for (name, patch) in patches {
        let patched = api.patch(&name, &PatchParams::default(), &Patch::Strategic(patch)).await;
        ignore_not_found(patched)?.iter().for_each(|object| cx.record(object));
    }
    Ok(())
}

/// Creates PVCs. Returns the pods whose PVC could not be created, and the last error.
async fn create_claims(
    cx: &Context,
    set: &StatefulSet,
    claims: Vec<(String, PersistentVolumeClaim)>,
) -> (BTreeSet<String>, Option<Error>) {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(cx.client.clone(), &set.namespace().unwrap_or_default());
    let name = set.name_any();
    let (mut blocked, mut failure) = (BTreeSet::new(), None);
    for (pod, claim) in claims {
        match ignore_already_exists(api.create(&PostParams::default(), &claim).await) {
            Ok(None) => {}
            Ok(Some(created)) => {
                cx.record(&created);
                let message = format!("Create Claim {} Pod {pod} in StatefulSet {name} success", created.name_any());
                cx.normal(set, "SuccessfulCreate", message);
            }
            Err(error) if is_namespace_terminating(&error) => drop(blocked.insert(pod)),
            Err(error) => {
                let (error, claim) = (Error::from(error), claim.name_any());
                let message = format!("Create Claim {claim} for Pod {pod} in StatefulSet {name} failed error: {error}");
                cx.warning(set, "FailedCreate", message);
                blocked.insert(pod);
                failure = Some(error);
            }
        }
    }
    (blocked, failure)
}

/// Creates pods with slow start, stopping after the first batch with a failure.
async fn create_pods(cx: &Context, set: &StatefulSet, pods: Vec<Pod>) -> Result<(), Error> {
    if pods.is_empty() || !controller_ref::is_owner_live(cx, set).await? {
        return Ok(());
    }
    let api: Api<Pod> = Api::namespaced(cx.client.clone(), &set.namespace().unwrap_or_default());
    let name = set.name_any();
    for batch in pod_control::slow_start(&pods) {
        let mut failure = None;
        for (pod, result) in batch.iter().zip(pod_control::create_batch(&api, batch.iter().cloned()).await) {
            match result {
                Ok(pod) => {
                    cx.record(&pod);
                    let message = format!("Create Pod {} in StatefulSet {name} successful", pod.name_any());
                    cx.normal(set, "SuccessfulCreate", message);
                }
                Err(error) if is_namespace_terminating(&error) => return Ok(()),
                Err(error) => {
                    let (error, pod) = (Error::from(error), pod.name_any());
                    let message = format!("Create Pod {pod} in StatefulSet {name} failed error: {error}");
                    cx.warning(set, "FailedCreate", message);
                    failure = Some(error);
                }
            }
        }
        if let Some(error) = failure {
            return Err(error);
        }
    }
    Ok(())
}

async fn delete_pods(cx: &Context, set: &StatefulSet, pods: Vec<(Arc<Pod>, DeletionReason)>) -> Result<(), Error> {
    let (namespace, set_name) = (set.namespace().unwrap_or_default(), set.name_any());
    for (pod, reason) in pods {
        let name = pod.name_any();
        let subject = format!("StatefulSet {namespace}/{set_name} is recreating");
        match reason {
            DeletionReason::Failed => {
                let message = format!("{subject} failed Pod {name}");
                cx.warning(set, "RecreatingFailedPod", message);
            }
            DeletionReason::Ended => {
                let message = format!("{subject} terminated Pod {name}");
                cx.normal(set, "RecreatingTerminatedPod", message);
            }
            DeletionReason::Scaled | DeletionReason::Outdated => {}
        }
        match cx.delete(&*pod, DeleteParams::default()).await {
            Ok(None) => {}
            Ok(Some(terminating)) => {
                terminating.iter().for_each(|pod| cx.record(pod));
                let message = format!("Delete Pod {name} in StatefulSet {set_name} successful");
                cx.normal(set, "SuccessfulDelete", message);
            }
            Err(error) => {
                let error = Error::from(error);
                let message = format!("Delete Pod {name} in StatefulSet {set_name} failed error: {error}");
                cx.warning(set, "FailedDelete", message);
                return Err(error);
            }
        }
    }
    Ok(())
}
