//! ReplicaSet and ReplicationController controller: maintains `spec.replicas` pods. The two differ in that
//! ReplicationControllers have no set-based selectors.
//!
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/replicaset/>
//! Behaviour: pkg/controller/replicaset of Kubernetes v1.36.
//! Invariant: never touches a pod that another controller owns.

mod kinds;
mod plan;
mod refusals;
mod status;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use corten_api::api::apps::v1::ReplicaSet;
use corten_api::api::core::v1::{Pod, ReplicationController};
use corten_client::{Informer, Key, Next, Writes};
use kube::ResourceExt;

use crate::context::{Context, Error};
use crate::{claims, own_pods, owners, statuses};
use kinds::Replicated;
use plan::{Plan, plan};

/// Runs the ReplicaSet controller.
pub(crate) async fn sets(cx: Context) {
    run::<ReplicaSet>(cx).await;
}

/// Runs the ReplicationController controller.
pub(crate) async fn controllers(cx: Context) {
    run::<ReplicationController>(cx).await;
}

async fn run<K: Replicated>(cx: Context) {
    let (sets, pods) = (cx.informers.of::<K>(), cx.informers.of::<Pod>());
    owners::follow(&cx.queue, &sets, &pods);
    tokio::join!(sets.synced(), pods.synced());
    let caches = Arc::new(Caches { sets, pods });
    cx.work(8, move |cx, key| sync(cx, Arc::clone(&caches), key)).await;
}

struct Caches<K> {
    sets: Informer<K>,
    pods: Informer<Pod>,
}

async fn sync<K: Replicated>(cx: Context, caches: Arc<Caches<K>>, key: Key) -> Result<Next, Error> {
    let Some(set) = caches.sets.by_key(&key) else { return Ok(Next::Wait) };
    let related = related(&*set, &caches.sets);
    let owners: Vec<String> = related.iter().cloned().chain(set.uid()).collect();
    let pods = caches.pods.claimable(&key.namespace, &owners);
    let plan = plan(&*set, &pods, &related, cx.config.clock.now());
    let again = plan.again;
    let mut writes = Writes::default();
    let result = carry_out(&cx, &*set, plan, &caches, &mut writes).await;
    // Even after a failure, the cache must reflect the writes before the next reconcile.
    writes.settle().await;
    result?;
    Ok(again.map_or(Next::Wait, Next::After))
}

/// Returns the UIDs of all sets with the same controller, including this one.
fn related<K: Replicated>(set: &K, sets: &Informer<K>) -> Vec<String> {
    let own = set.uid().unwrap_or_default();
    let Some(owner) = owners::controller(set.meta()) else { return vec![own] };
    let of_owner = |other: &&Arc<K>| owners::controller(other.meta()).is_some_and(|known| known.uid == owner.uid);
    let namespace = set.namespace().unwrap_or_default();
    sets.list_in(&namespace).iter().filter(of_owner).filter_map(|other| other.uid()).collect()
}

async fn carry_out<K: Replicated>(
    cx: &Context,
    set: &K,
    plan: Plan,
    caches: &Caches<K>,
    writes: &mut Writes,
) -> Result<(), Error> {
    let Caches { sets, pods } = caches;
    claims::settle(cx, set, &plan.claims, &[], pods, writes).await?;
    let now = cx.config.clock.now();
    let (result, reason) = if plan.create.is_empty() {
        (own_pods::delete(cx, set, &plan.delete, pods, writes).await, "FailedDelete")
    } else {
        (own_pods::create(cx, set, plan.create, pods, writes).await, "FailedCreate")
    };
    let failure = result.as_ref().err().map(|error| (reason, error.to_string()));
    let status = status::with_failure(plan.status, failure, now);
    let written = statuses::write(cx, set, &set.status(), &status, sets, writes).await;
    result.and(written)
}
