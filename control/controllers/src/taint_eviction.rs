//! Taint eviction controller: deletes pods that do not, or no longer, tolerate their node's `NoExecute` taints.
//!
//! Behaviour: pkg/controller/tainteviction of Kubernetes v1.36. Invariant: `tolerationSeconds` counts from when this
//! controller first saw the pod with the taint.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Node, Pod, Taint, Toleration};
use corten_api::placement::tolerates_taint;
use corten_base::Timestamp;
use corten_client::{Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use crate::context::{Context, Error, ignore_not_found};
use crate::pods::{is_terminal, node_of};

const REASON: &str = "TaintManagerEviction";

/// Pods with a time-limited toleration, each with its UID and the start of the countdown.
type PendingEvictions = Arc<Mutex<HashMap<Key, (Option<String>, Instant)>>>;

pub(crate) async fn run(cx: Context) {
    let (nodes, pods) = (cx.informers.get::<Node>(), cx.informers.get::<Pod>());
    let (queue, pod_cache) = (cx.queue.clone(), pods.clone());
    nodes.on_change(move |old, new| {
        let (before, after) =
            (old.map(no_execute_taints).unwrap_or_default(), new.map(no_execute_taints).unwrap_or_default());
        let Some(node) = new.filter(|_| before != after) else { return };
        let name = node.name_any();
        pod_cache.on_node(&name).iter().for_each(|pod| queue.add(Key::from_object(&**pod)));
    });
    let (queue, node_cache) = (cx.queue.clone(), nodes.clone());
    let pending = PendingEvictions::default();
    let tracked = Arc::clone(&pending);
    pods.on_change(move |old, new| {
        let Some(pod) = new.or(old) else { return };
        let tainted = node_of(pod)
            .and_then(|name| node_cache.get("", name))
            .is_some_and(|node| !no_execute_taints(&node).is_empty());
        let changed = new.is_none_or(|new| old.is_none_or(|old| eviction_fields(old) != eviction_fields(new)));
        // Also enqueue a pod with a pending eviction, so that its entry is cleaned up.
        let is_pending = || tracked.lock().contains_key(&Key::from_object(pod));
        if changed && (tainted || is_pending()) {
            queue.add(Key::from_object(pod));
        }
    });
    tokio::join!(nodes.synced(), pods.synced());
    cx.run_workers(4, move |cx, key| sync(cx, nodes.clone(), pods.clone(), Arc::clone(&pending), key)).await;
}

/// Returns the pod fields that affect eviction.
fn eviction_fields(pod: &Pod) -> (Option<&str>, Option<&Vec<Toleration>>, Option<&String>) {
    (node_of(pod), pod.spec.as_ref().and_then(|spec| spec.tolerations.as_ref()), pod.metadata.uid.as_ref())
}

/// Returns a node's `NoExecute` taints.
fn no_execute_taints(node: &Node) -> Vec<Taint> {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    taints.iter().filter(|taint| taint.effect == "NoExecute").cloned().collect()
}

/// How long a pod tolerates a set of taints.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Tolerated {
    Forever,
    For(Duration),
}

pub(crate) fn toleration_time(pod: &Pod, taints: &[Taint]) -> Tolerated {
    let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
    let mut shortest: Option<Duration> = None;
    for taint in taints {
        let Some(toleration) = tolerations.iter().find(|toleration| tolerates_taint(toleration, taint)) else {
            return Tolerated::For(Duration::ZERO);
        };
        if let Some(seconds) = toleration.toleration_seconds {
            let time = Duration::from_secs(seconds.max(0).unsigned_abs());
            shortest = Some(shortest.map_or(time, |shortest| shortest.min(time)));
        }
    }
    shortest.map_or(Tolerated::Forever, Tolerated::For)
}

async fn sync(
    cx: Context,
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    pending: PendingEvictions,
    key: Key,
) -> Result<Next, Error> {
    let pod = pods.by_key(&key).filter(|pod| pod.metadata.deletion_timestamp.is_none() && !is_terminal(pod));
    let Some(pod) = pod else {
        pending.lock().remove(&key);
        return Ok(Next::Wait);
    };
    let taints =
        node_of(&pod).and_then(|name| nodes.get("", name)).map(|node| no_execute_taints(&node)).unwrap_or_default();
    let Tolerated::For(time) = toleration_time(&pod, &taints) else {
        if pending.lock().remove(&key).is_some() {
            cx.normal(&*pod, REASON, format!("Cancelling deletion of Pod {key}"));
        }
        return Ok(Next::Wait);
    };
    let remaining = if time.is_zero() {
        time
    } else {
        let mut pending = pending.lock();
        let since = pending.entry(key.clone()).or_insert_with(|| (pod.uid(), Instant::now()));
        if since.0 != pod.uid() {
            *since = (pod.uid(), Instant::now());
        }
        time.saturating_sub(since.1.elapsed())
    };
    if !remaining.is_zero() {
        return Ok(Next::RequeueAfter(remaining));
    }
    cx.normal(&*pod, REASON, format!("Marking for deletion Pod {key}"));
    evict(&cx, &pod, "DeletionByTaintManager", "Taint manager: deleting due to NoExecute taint").await?;
    pending.lock().remove(&key);
    Ok(Next::Wait)
}

/// Deletes a pod, after recording why in its condition `DisruptionTarget`.
pub(crate) async fn evict(cx: &Context, pod: &Pod, reason: &str, message: &str) -> Result<(), Error> {
    let now = cx.config.clock.now();
    let condition = json!({
        "type": "DisruptionTarget", "status": "True", "reason": reason, "message": message,
        "lastTransitionTime": Timestamp::from_second(now.as_second()).unwrap_or(now),
    });
    let patch = Patch::Strategic(json!({"metadata": {"uid": pod.uid()}, "status": {"conditions": [condition]}}));
    ignore_not_found(cx.api(pod).patch_status(&pod.name_any(), &PatchParams::default(), &patch).await)?;
    cx.delete(pod, DeleteParams::default()).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn how_long(tolerations: Value, taints: Value) -> Tolerated {
        let pod =
            serde_json::from_value(json!({"metadata": {}, "spec": {"containers": [], "tolerations": tolerations}}));
        let taints: Vec<Taint> = serde_json::from_value(taints).expect("taints");
        toleration_time(&pod.expect("a pod"), &taints)
    }

    #[test]
    fn pods_stay_as_long_as_they_tolerate_every_taint() {
        let taint = |key: &str, value: &str| json!({"key": key, "value": value, "effect": "NoExecute"});
        let seconds = |seconds| Tolerated::For(Duration::from_secs(seconds));
        let some = json!([
            {"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 300},
            {"key": "b", "operator": "Equal", "value": "x", "tolerationSeconds": 5},
            {"key": "c", "operator": "Exists", "effect": "NoSchedule"},
            {"key": "d", "operator": "Exists"},
            {"key": "e", "operator": "Exists", "tolerationSeconds": -5},
        ]);
        assert_eq!(how_long(some.clone(), json!([])), Tolerated::Forever);
        assert_eq!(how_long(some.clone(), json!([taint("a", "1")])), seconds(300));
        assert_eq!(how_long(some.clone(), json!([taint("a", "1"), taint("b", "x")])), seconds(5));
        assert_eq!(how_long(some.clone(), json!([taint("a", "1"), taint("b", "y")])), seconds(0));
        assert_eq!(how_long(some.clone(), json!([taint("c", "")])), seconds(0), "another effect");
        assert_eq!(how_long(some.clone(), json!([taint("d", "")])), Tolerated::Forever);
        assert_eq!(how_long(some, json!([taint("e", "")])), seconds(0));
        assert_eq!(how_long(json!([{"operator": "Exists"}]), json!([taint("a", "1")])), Tolerated::Forever);
        assert_eq!(how_long(json!([]), json!([taint("a", "1")])), seconds(0));
    }
}
