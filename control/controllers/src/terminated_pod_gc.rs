//! Deletes the oldest terminated pods when their number exceeds a threshold.
//!
//! Behaviour: terminated pods in pkg/controller/podgc of Kubernetes v1.36.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use corten_api::api::core::v1::Pod;
use corten_client::{Informer, Key, Next};
use kube::ResourceExt;

use crate::context::{Context, Error};
use crate::pod_gc::force_delete;
use crate::pods::is_terminal;

/// Number of terminated pods to keep.
const TERMINATED_POD_THRESHOLD: usize = 12_500;
/// Delay between exceeding the threshold and collecting.
const GC_DELAY: Duration = Duration::from_secs(20);

pub(crate) async fn run(cx: Context) {
    let pods = cx.informers.get::<Pod>();
    let (queue, count) = (cx.queue.clone(), AtomicUsize::new(0));
    pods.on_change(move |old, new| match (old.is_some_and(is_terminal), new.is_some_and(is_terminal)) {
        (false, true) if count.fetch_add(1, Ordering::Relaxed) >= TERMINATED_POD_THRESHOLD => {
            queue.add_after(Key::default(), GC_DELAY);
        }
        (true, false) => drop(count.fetch_sub(1, Ordering::Relaxed)),
        _ => {}
    });
    pods.synced().await;
    cx.run_workers(1, move |cx, _| sync(cx, pods.clone())).await;
}

async fn sync(cx: Context, pods: Informer<Pod>) -> Result<Next, Error> {
    for pod in pods_to_delete(pods.find(is_terminal), TERMINATED_POD_THRESHOLD) {
        force_delete(&cx, &pod).await?;
    }
    Ok(Next::Wait)
}

/// Returns the pods to delete: evicted ones first, then the oldest.
fn pods_to_delete(pods: Vec<Arc<Pod>>, threshold: usize) -> Vec<Arc<Pod>> {
    let is_terminating = |pod: &Pod| pod.metadata.deletion_timestamp.is_some();
    let mut terminated: Vec<Arc<Pod>> =
        pods.into_iter().filter(|pod| is_terminal(pod) && !is_terminating(pod)).collect();
    let surplus = terminated.len().saturating_sub(threshold);
    terminated.sort_by_cached_key(|pod| {
        let evicted = pod.status.as_ref().and_then(|status| status.reason.as_deref()) == Some("Evicted");
        (!evicted, pod.metadata.creation_timestamp.clone(), pod.name_any())
    });
    terminated.truncate(surplus);
    terminated
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn evicted_pods_are_deleted_first_then_the_oldest() {
        let pod = |name: &str, phase: &str, reason: &str, second: u8| {
            let created = format!("2026-01-01T00:00:{second:02}Z");
            let object = json!({"metadata": {"name": name, "creationTimestamp": created}, "status": {"phase": phase, "reason": reason}});
            Arc::new(serde_json::from_value::<Pod>(object).expect("a pod"))
        };
        let pods = vec![
            pod("old", "Succeeded", "", 1),
            pod("older", "Failed", "", 0),
            pod("evicted", "Failed", "Evicted", 9),
            pod("young", "Succeeded", "", 8),
            pod("runs", "Running", "", 0),
        ];
        let names =
            |threshold| pods_to_delete(pods.clone(), threshold).iter().map(|pod| pod.name_any()).collect::<Vec<_>>();
        assert_eq!(names(2), ["evicted", "older"]);
        assert_eq!(names(4), Vec::<String>::new());
    }
}
