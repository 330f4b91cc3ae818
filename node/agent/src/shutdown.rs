//! Graceful node shutdown: terminates pods by priority, lowest first.
//!
//! Behaviour: pkg/kubelet/nodeshutdown of Kubernetes v1.36 (KEP-2000 and KEP-2712).

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::api::core::v1::Pod;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::lookup::{Lookup, PodView};
use crate::pods::{grace_of, is_over};

/// How long to wait for the final pod statuses to reach the API server.
const TELLING: Duration = Duration::from_secs(5);

/// Shutdown grace period for the pods from this priority up to that of the next entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grace {
    /// Minimum priority.
    pub priority: i32,
    /// Time for the whole group.
    pub time: Duration,
}

/// Grace periods of the pods to terminate, by UID.
pub(crate) type Told = BTreeMap<String, Duration>;

/// State of a node shutdown. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Ending(watch::Sender<Option<Told>>);

impl Ending {
    /// Whether the shutdown has begun; no pods are admitted after that.
    pub(crate) fn has_begun(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Subscribes to the pods to terminate; `None` until the shutdown begins.
    pub(crate) fn changes(&self) -> watch::Receiver<Option<Told>> {
        self.0.subscribe()
    }

    /// Terminates all pods. Returns when none is running or their grace periods have expired.
    pub(crate) async fn run(&self, graces: &[Grace], lookup: &Lookup) {
        self.0.send_modify(|told| *told = Some(Told::new()));
        let mut graces = graces.to_vec();
        graces.sort_by_key(|grace| grace.priority);
        for (index, grace) in graces.iter().enumerate() {
            let mut pods = lookup.pods();
            pods.retain(|view| place(&graces, &view.pod) == index && !is_over(&view.pod));
            if pods.is_empty() {
                continue;
            }
            tracing::info!(pods = pods.len(), priority = grace.priority, time = ?grace.time, "terminating pods for node shutdown");
            let told: Told = pods.iter().map(|view| (view.uid.clone(), grace.time.min(own_grace(&view.pod)))).collect();
            self.0.send_modify(|all| all.get_or_insert_default().extend(told.clone()));
            let runs = |view: &PodView| told.contains_key(&view.uid) && view.containers.iter().any(|own| own.running);
            none(lookup, grace.time, runs).await;
        }
        none(lookup, TELLING, |view| !is_over(&view.pod)).await;
    }
}

fn own_grace(pod: &Pod) -> Duration {
    pod.spec.as_ref().map_or(Duration::ZERO, grace_of)
}

/// Returns the index of a pod's priority group: the last entry at or below its priority, else the first. `graces` is
/// sorted.
fn place(graces: &[Grace], pod: &Pod) -> usize {
    let priority = pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
    graces.partition_point(|grace| grace.priority <= priority).saturating_sub(1)
}

/// Waits until no pod matches the predicate, or the time limit expires.
async fn none(lookup: &Lookup, patience: Duration, holds: impl Fn(&PodView) -> bool) {
    let mut changes = lookup.changes();
    let holds = || lookup.pods().iter().any(|view| holds(view));
    let _ = timeout(patience, async { while holds() && changes.changed().await.is_ok() {} }).await;
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_priority_has_its_place() {
        let grace = |priority| Grace { priority, time: Duration::ZERO };
        let graces = [grace(0), grace(1000), grace(2_000_000_000)];
        let place = |graces: &[Grace], priority: Option<i32>| {
            place(graces, &crate::testing::pod(json!({"spec": {"priority": priority, "containers": []}})))
        };
        let priorities = [Some(-5), None, Some(0), Some(999), Some(1000), Some(2_000_001_000)];
        assert_eq!(priorities.map(|priority| place(&graces, priority)), [0, 0, 0, 0, 1, 2]);
        assert_eq!(place(&[grace(10)], Some(5)), 0, "lower priorities fall into the first group");
    }
}
