//! Node lifecycle controller: marks and taints unhealthy nodes, so that they get no new pods or traffic and their pods
//! are evicted.
//!
//! Behaviour: pkg/controller/nodelifecycle of Kubernetes v1.36. `taint_eviction` deletes the pods, unless
//! `replacement` has done so earlier. Invariant: if no node in any zone is ready, the fault is assumed to be in the
//! network or this process, and nothing is evicted.

mod heartbeats;
mod plan;
mod replacement;
mod stateless;
mod zones;

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::coordination::v1::Lease;
use corten_api::api::core::v1::{Node, Pod};
use corten_base::Timestamp;
use corten_client::{Informer, Key, Next};
use kube::ResourceExt;
use kube::api::Patch;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use crate::context::{Context, Error};
use crate::pods::is_ready;
use heartbeats::Heartbeats;
use plan::{Plan, UnknownStatus, plan};
use replacement::Replacer;
use zones::Zones;

pub(crate) async fn run(cx: Context) {
    // A failing node may undo these writes, and its pods must still leave their Services as soon as it is down.
    let cx = cx.without_backoff();
    let (nodes, pods) = (cx.informers.get::<Node>(), cx.informers.get::<Pod>());
    let leases = cx.informers.get::<Lease>();
    let zones = Arc::new(Mutex::new(Zones::default()));
    let (queue, zone_state) = (cx.queue.clone(), Arc::clone(&zones));
    nodes.on_change(move |old, new| {
        let affected = zone_state.lock().update(old, new);
        // Whether a node's pods may be evicted also depends on the other nodes.
        affected.into_iter().for_each(|name| queue.add(Key::new("", name)));
        new.into_iter().for_each(|node| queue.add(Key::from_object(node)));
    });
    tokio::join!(nodes.synced(), pods.synced(), leases.synced());
    let heartbeats = Heartbeats::watch(&nodes, &leases);
    let replacer = Replacer::watch(&cx, &nodes, &pods);
    let caches = Caches { nodes, pods, zones, heartbeats, replacer: replacer.clone() };
    tokio::select! {
        () = cx.clone().run_workers(2, move |cx, key| sync(cx, caches.clone(), key)) => {}
        never = replacer.follow_silent_nodes(&cx) => match never {},
    }
}

#[derive(Clone)]
struct Caches {
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    zones: Arc<Mutex<Zones>>,
    heartbeats: Heartbeats,
    replacer: Replacer,
}

async fn sync(cx: Context, caches: Caches, key: Key) -> Result<Next, Error> {
    let now = cx.config.clock.now();
    let Some(node) = caches.nodes.by_key(&key) else { return Ok(Next::Wait) };
    let silent_for = cx.config.silent_nodes.borrow().get(&key.name).map(Instant::elapsed);
    let plan = {
        let mut zones = caches.zones.lock();
        plan(&node, caches.heartbeats.age(&key.name), silent_for, now, || zones.try_evict(&node, Instant::now()))
    };
    execute(&cx, &caches, &node, &plan).await?;
    cx.wait_for_caches().await;
    let mut requeue_after = plan.requeue_after;
    // Only after the taint is in the cache that the scheduler shares, or it would put the replacements there again.
    if let Some(down_for) = plan.down_for.filter(|_| plan.taints.is_none() && plan.mark_unknown.is_none()) {
        requeue_after = requeue_after.into_iter().chain(caches.replacer.sync(&cx, &node, down_for).await?).min();
    }
    Ok(requeue_after.map_or(Next::Wait, |delay| Next::RequeueAfter(delay + Duration::from_millis(100))))
}

async fn execute(cx: &Context, caches: &Caches, node: &Node, plan: &Plan) -> Result<(), Error> {
    let name = node.name_any();
    if let Some(UnknownStatus { conditions, was_ready }) = &plan.mark_unknown {
        let patch =
            json!({"metadata": {"resourceVersion": node.resource_version()}, "status": {"conditions": conditions}});
        cx.patch_status(node, Patch::Strategic(patch)).await?;
        if *was_ready {
            let message = format!("Node {name} status is now: NodeNotReady");
            cx.normal(node, "NodeNotReady", message);
        }
        // The next reconcile, triggered by this write, sets the taints.
        return Ok(());
    }
    if let Some(taints) = &plan.taints {
        // Others set taints too, so require the cached resourceVersion.
        let metadata = json!({"resourceVersion": node.resource_version()});
        let patch = Patch::Merge(json!({"metadata": metadata, "spec": {"taints": taints}}));
        cx.patch(node, patch).await?;
    }
    if !plan.heartbeat_expired {
        return Ok(());
    }
    for pod in caches.pods.on_node(&name).iter().filter(|pod| is_ready(pod)) {
        mark_pod_not_ready(cx, pod).await?;
    }
    Ok(())
}

/// Marks a pod on an unreachable node as not ready, which removes it from Service endpoints.
async fn mark_pod_not_ready(cx: &Context, pod: &Pod) -> Result<(), Error> {
    let now = cx.config.clock.now();
    let at = Timestamp::from_second(now.as_second()).unwrap_or(now);
    let condition = json!({"type": "Ready", "status": "False", "lastTransitionTime": at});
    let patch = Patch::Strategic(json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": [condition]}}));
    cx.patch_status(pod, patch).await?;
    cx.warning(pod, "NodeNotReady", "Node is not ready");
    Ok(())
}
