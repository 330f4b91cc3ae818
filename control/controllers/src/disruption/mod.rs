//! Disruption controller: computes how many evictions each PodDisruptionBudget allows. The eviction subresource in
//! control/apiserver decrements that number; only this controller increases it.
//!
//! Spec: <https://kubernetes.io/docs/tasks/run-application/configure-pdb/>
//! Behaviour: pkg/controller/disruption of Kubernetes v1.36.

mod plan;
mod scales;
mod stale;

use corten_api::api::core::v1::Pod;
use corten_api::api::policy::v1::PodDisruptionBudget;
use corten_client::{Informer, Key, Next, Queue, Selecting};

use crate::context::{Context, Error, pace};
use crate::statuses;
use plan::{Plan, plan};
use scales::ScaleFinder;

pub(crate) async fn run(cx: Context) {
    let (budgets, pods) = (cx.informers.get::<PodDisruptionBudget>(), cx.informers.get::<Pod>());
    let scales = ScaleFinder::new(&cx);
    let stale_queue = Queue::default();
    cx.enqueue_if(&budgets, |_| true);
    let (queue, budget_cache, stale) = (cx.queue.clone(), budgets.clone(), stale_queue.clone());
    pods.on_change(move |old, new| {
        let budgets = [old, new].into_iter().flatten().flat_map(|pod| budget_cache.selecting(&pod.metadata));
        budgets.for_each(|budget| queue.add(Key::from_object(&*budget)));
        new.filter(|pod| stale::disruption_condition(pod).is_some())
            .into_iter()
            .for_each(|pod| stale.add(Key::from_object(pod)));
    });
    tokio::join!(budgets.synced(), pods.synced(), scales.synced());
    let conditions = cx.with_queue("disruption-stale-conditions", stale_queue);
    let pod_cache = pods.clone();
    tokio::join!(
        cx.run_workers(4, move |cx, key| sync(cx, budgets.clone(), pods.clone(), scales.clone(), key)),
        conditions.run_workers(1, move |cx, key| stale::sync(cx, pod_cache.clone(), key)),
    );
}

async fn sync(
    cx: Context,
    budgets: Informer<PodDisruptionBudget>,
    pods: Informer<Pod>,
    scales: ScaleFinder,
    key: Key,
) -> Result<Next, Error> {
    let Some(budget) = budgets.by_key(&key).filter(|budget| budget.metadata.deletion_timestamp.is_none()) else {
        return Ok(Next::Wait);
    };
    let selected = budget.selector().map(|selector| pods.labelled(&key.namespace, &selector)).unwrap_or_default();
    let scale = if plan::needs_scale(&budget) { scales.expected_scale(&cx, &selected).await? } else { Ok(0) };
    let Plan { status, events, overdue, requeue_after: again } = plan(&budget, &selected, scale, cx.config.clock.now());
    events.iter().for_each(|event| cx.emit(&*budget, event));
    for pod in overdue {
        let message = format!("Pod was expected by PDB {key} to be deleted but it wasn't");
        cx.warning(&*pod, "NotDeleted", message);
    }
    if let Some(status) = status {
        // Evictions also write the status, so the update is conditional on the cached version.
        let before = budget.status.clone().unwrap_or_default();
        statuses::update(&cx, &*budget, &before, &status).await?;
    }
    cx.wait_for_caches().await;
    pace(selected).await;
    Ok(again.map_or(Next::Wait, Next::RequeueAfter))
}
