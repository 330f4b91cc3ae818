//! Pod garbage collector: force-deletes pods that no node will terminate, because their node is deleted or out of
//! service, or because they were deleted before being scheduled.
//!
//! Behaviour: pkg/controller/podgc of Kubernetes v1.36. Invariant: a node counts as deleted only after a quarantine
//! period, because a manually deleted node registers again and its pods keep running.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Node, Pod};
use corten_base::Timestamp;
use corten_client::{Api, Informer, Key, Next, Queue};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::context::{Context, Error, ignore_not_found};
use crate::nodes::is_out_of_service;
use crate::pods::{is_terminal, node_of};

/// How long a node may be missing before its pods are deleted.
const QUARANTINE: Duration = Duration::from_secs(40);

/// When this process first saw each node missing.
#[derive(Debug, Default)]
struct MissingNodes(HashMap<String, Instant>);

impl MissingNodes {
    /// Returns the node's remaining quarantine time, counted from the first call for it.
    fn remaining(&mut self, node: &str, now: Instant) -> Duration {
        let since = *self.0.entry(node.to_owned()).or_insert(now);
        QUARANTINE.saturating_sub(now.duration_since(since))
    }

    /// Clears the entry of a node that exists or has no pods.
    fn forget(&mut self, node: &str) {
        self.0.remove(node);
    }
}

pub(crate) async fn run(cx: Context) {
    let (nodes, pods) = (cx.informers.get::<Node>(), cx.informers.get::<Pod>());
    let queue = cx.queue.clone();
    nodes.on_change(move |old, new| {
        // Ignore the frequent condition updates; only existence and out-of-service state matter.
        let out = |node: Option<&Node>| node.is_some_and(is_out_of_service);
        if old.is_none() != new.is_none() || out(old) != out(new) {
            new.or(old).into_iter().for_each(|node| queue.add(Key::from_object(node)));
        }
    });
    let unscheduled = Queue::default();
    let (queue, node_cache, unscheduled_queue) = (cx.queue.clone(), nodes.clone(), unscheduled.clone());
    pods.on_change(move |_, new| {
        let Some(pod) = new else { return };
        match node_of(pod).map(|name| (name, node_cache.get("", name))) {
            Some((name, None)) => queue.add(Key::new("", name)),
            Some((name, Some(node))) if is_terminating(pod) && is_out_of_service(&node) => {
                queue.add(Key::new("", name));
            }
            None if is_terminating(pod) => unscheduled_queue.add(Key::from_object(pod)),
            _ => {}
        }
    });
    tokio::join!(nodes.synced(), pods.synced());
    let missing = Arc::new(Mutex::new(MissingNodes::default()));
    let (unscheduled_cx, pod_cache) = (cx.with_queue("pod-gc-unscheduled", unscheduled), pods.clone());
    tokio::join!(
        cx.run_workers(1, move |cx, node| sync(cx, nodes.clone(), pods.clone(), Arc::clone(&missing), node)),
        unscheduled_cx.run_workers(1, move |cx, key| sync_unscheduled(cx, pod_cache.clone(), key)),
    );
}

/// Whether a pod is being deleted and either has grace period left or is not yet in a terminal phase.
fn is_terminating(pod: &Pod) -> bool {
    let is_finished = is_terminal(pod) && pod.metadata.deletion_grace_period_seconds == Some(0);
    pod.metadata.deletion_timestamp.is_some() && !is_finished
}

/// Fails and deletes a terminating pod that was never scheduled. The owner of a finalizer may be waiting for its
/// terminal phase.
async fn sync_unscheduled(cx: Context, pods: Informer<Pod>, key: Key) -> Result<Next, Error> {
    if let Some(pod) = pods.by_key(&key).filter(|pod| is_terminating(pod) && node_of(pod).is_none()) {
        mark_failed(&cx, &pod, None).await?;
        force_delete(&cx, &pod).await?;
    }
    Ok(Next::Wait)
}

async fn sync(
    cx: Context,
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    missing: Arc<Mutex<MissingNodes>>,
    node: Key,
) -> Result<Next, Error> {
    let cached = nodes.by_key(&node);
    let node_pods = pods.on_node(&node.name);
    let remaining = {
        let mut missing = missing.lock();
        if node_pods.is_empty() || cached.is_some() {
            missing.forget(&node.name);
            None
        } else {
            Some(missing.remaining(&node.name, Instant::now()))
        }
    };
    let Some(remaining) = remaining else {
        for pod in node_pods
            .iter()
            .filter(|pod| cached.as_ref().is_some_and(|node| is_out_of_service(node)) && is_terminating(pod))
        {
            mark_failed(&cx, pod, None).await?;
            force_delete(&cx, pod).await?;
        }
        return Ok(Next::Wait);
    };
    if !remaining.is_zero() {
        return Ok(Next::RequeueAfter(remaining));
    }
    // Check with the API server: the node may just have registered again.
    if Api::<Node>::all(cx.client.clone()).get_opt(&node.name).await?.is_some() {
        missing.lock().forget(&node.name);
        return Ok(Next::Wait);
    }
    for pod in node_pods {
        let now = cx.config.clock.now();
        let condition = json!({
            "type": "DisruptionTarget", "status": "True", "reason": "DeletionByPodGC",
            "message": "PodGC: node no longer exists",
            "lastTransitionTime": Timestamp::from_second(now.as_second()).unwrap_or(now),
        });
        mark_failed(&cx, &pod, Some(condition)).await?;
        force_delete(&cx, &pod).await?;
    }
    Ok(Next::Wait)
}

/// Sets the phase of an unfinished pod to `Failed`, for the controllers that have a finalizer on it.
async fn mark_failed(cx: &Context, pod: &Pod, condition: Option<Value>) -> Result<(), Error> {
    if is_terminal(pod) {
        return Ok(());
    }
    let conditions: Vec<Value> = condition.into_iter().collect();
    let status = json!({"phase": "Failed", "conditions": conditions});
    let patch = Patch::Strategic(json!({"metadata": {"uid": pod.uid()}, "status": status}));
    ignore_not_found(cx.api(pod).patch_status(&pod.name_any(), &PatchParams::default(), &patch).await)?;
    Ok(())
}

/// Force-deletes a pod, without waiting for its node.
pub(crate) async fn force_delete(cx: &Context, pod: &Pod) -> Result<(), Error> {
    cx.delete(pod, DeleteParams::default().grace_period(0)).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quarantine_restarts_after_a_node_returns() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut missing = MissingNodes::default();
        assert_eq!(missing.remaining("n", start), QUARANTINE);
        assert_eq!(missing.remaining("n", start + 30 * second), 10 * second);
        assert_eq!(missing.remaining("n", start + 50 * second), Duration::ZERO);
        missing.forget("n");
        assert_eq!(missing.remaining("n", start + 60 * second), QUARANTINE);
    }
}
