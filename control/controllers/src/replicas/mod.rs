//! ReplicaSet and ReplicationController controller: maintains `spec.replicas` pods. The two differ in that
//! ReplicationControllers have no set-based selectors.
//!
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/replicaset/>
//! Behaviour: pkg/controller/replicaset of Kubernetes v1.36.
//! Invariant: never touches a pod that another controller owns.

mod finished;
mod kinds;
mod plan;
mod rejection_backoff;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use corten_api::api::apps::v1::ReplicaSet;
use corten_api::api::core::v1::{Pod, ReplicationController};
use corten_api::well_known::FINISHED_PODS_ANNOTATION;
use corten_client::{Informer, Key, Next};
use kube::ResourceExt;
use kube::api::Patch;
use serde_json::json;

use crate::context::{Context, Error, pace};
use crate::{controller_ref, owners, pod_control, statuses};
use kinds::Replicated;
use plan::{Plan, plan};

/// Runs the ReplicaSet controller.
pub(crate) async fn run_replica_sets(cx: Context) {
    run::<ReplicaSet>(cx).await;
}

/// Runs the ReplicationController controller.
pub(crate) async fn run_replication_controllers(cx: Context) {
    run::<ReplicationController>(cx).await;
}

async fn run<K: Replicated>(cx: Context) {
    let (sets, pods) = (cx.informers.get::<K>(), cx.informers.get::<Pod>());
    owners::enqueue_on_change(&cx.queue, &sets, &pods);
    tokio::join!(sets.synced(), pods.synced());
    let caches = Arc::new(Caches { sets, pods });
    cx.run_workers(8, move |cx, key| sync(cx, Arc::clone(&caches), key)).await;
}

struct Caches<K: 'static> {
    sets: Informer<K>,
    pods: Informer<Pod>,
}

async fn sync<K: Replicated>(cx: Context, caches: Arc<Caches<K>>, key: Key) -> Result<Next, Error> {
    let Some(set) = caches.sets.by_key(&key) else { return Ok(Next::Wait) };
    let related = related_sets(&*set, &caches.sets);
    let owners: Vec<String> = related.iter().cloned().chain(set.uid()).collect();
    let pods = caches.pods.claimable(&key.namespace, &owners, &set.selector().unwrap_or_default());
    let plan = plan(&*set, &pods, &related, cx.config.clock.now());
    let requeue_after = plan.requeue_after;
    let is_scaling = !plan.create.is_empty() || !plan.delete.is_empty();
    execute(&cx, &*set, plan).await?;
    if !is_scaling {
        cx.wait_for_caches().await;
        pace(pods).await;
    }
    Ok(requeue_after.map_or(Next::Wait, Next::RequeueAfter))
}

/// Returns the UIDs of all sets with the same controller, including this one.
fn related_sets<K: Replicated>(set: &K, sets: &Informer<K>) -> Vec<String> {
    let uid = set.uid().unwrap_or_default();
    let Some(owner) = owners::controller(set.meta()) else { return vec![uid] };
    let namespace = set.namespace().unwrap_or_default();
    sets.controlled_by(&namespace, std::slice::from_ref(&owner.uid)).iter().filter_map(|other| other.uid()).collect()
}

async fn execute<K: Replicated>(cx: &Context, set: &K, plan: Plan) -> Result<(), Error> {
    controller_ref::adopt_and_release(cx, set, &plan.claims, &[]).await?;
    if let Some(names) = &plan.finished {
        // The new version of the set is reconciled next.
        return record_finished(cx, set, names).await;
    }
    let now = cx.config.clock.now();
    let (result, reason) = if plan.create.is_empty() {
        (pod_control::delete(cx, set, &plan.delete).await, "FailedDelete")
    } else {
        (pod_control::create(cx, set, plan.create).await, "FailedCreate")
    };
    let failure = result.as_ref().err().map(|error| (reason, error.to_string()));
    let status = status::with_failure(plan.status, failure, now);
    let written = statuses::update_if_changed(cx, set, &set.status(), &status).await;
    result.and(written)
}

async fn record_finished<K: Replicated>(cx: &Context, set: &K, names: &[String]) -> Result<(), Error> {
    let annotations = json!({FINISHED_PODS_ANNOTATION: (!names.is_empty()).then(|| names.join(","))});
    let patch =
        Patch::Merge(json!({"metadata": {"resourceVersion": set.resource_version(), "annotations": annotations}}));
    cx.patch(set, patch).await?;
    Ok(())
}
