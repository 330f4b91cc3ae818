//! Graceful node shutdown: terminates pods by priority, lowest first.
//!
//! Behaviour: pkg/kubelet/nodeshutdown of Kubernetes v1.36 (KEP-2000 and KEP-2712).

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::api::core::v1::Pod;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::api_pod::{grace_of, is_terminal, priority};
use crate::config::ShutdownGracePeriod;
use crate::lookup::{Lookup, PodView};

/// How long to wait for the final pod statuses to reach the API server.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Grace periods of the pods to terminate, by UID.
pub(crate) type GracePeriods = BTreeMap<String, Duration>;

/// State of a node shutdown. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct NodeShutdown(watch::Sender<Option<GracePeriods>>);

impl NodeShutdown {
    /// Whether the shutdown has begun; no pods are admitted after that.
    pub(crate) fn has_begun(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Subscribes to the pods to terminate; `None` until the shutdown begins.
    pub(crate) fn changes(&self) -> watch::Receiver<Option<GracePeriods>> {
        self.0.subscribe()
    }

    /// Terminates all pods. Returns when none is running or their grace periods have expired.
    pub(crate) async fn run(&self, graces: &[ShutdownGracePeriod], lookup: &Lookup) {
        self.0.send_modify(|periods| *periods = Some(GracePeriods::new()));
        let mut graces = graces.to_vec();
        graces.sort_by_key(|grace| grace.priority);
        for (index, grace) in graces.iter().enumerate() {
            let mut pods = lookup.pods();
            pods.retain(|view| priority_group(&graces, &view.pod) == index && !is_terminal(&view.pod));
            if pods.is_empty() {
                continue;
            }
            tracing::info!(pods = pods.len(), priority = grace.priority, time = ?grace.time, "terminating pods for node shutdown");
            let periods: GracePeriods =
                pods.iter().map(|view| (view.uid.clone(), grace.time.min(pod_grace_period(&view.pod)))).collect();
            self.0.send_modify(|all| all.get_or_insert_default().extend(periods.clone()));
            let runs = |view: &PodView| periods.contains_key(&view.uid) && view.is_running();
            let _ = timeout(grace.time, lookup.wait_until_none(runs)).await;
        }
        let _ = timeout(STATUS_TIMEOUT, lookup.wait_until_none(|view| !is_terminal(&view.pod))).await;
    }
}

fn pod_grace_period(pod: &Pod) -> Duration {
    pod.spec.as_ref().map_or(Duration::ZERO, grace_of)
}

/// Returns the index of a pod's priority group: the last entry at or below its priority, else the first. `graces` is
/// sorted.
fn priority_group(graces: &[ShutdownGracePeriod], pod: &Pod) -> usize {
    graces.partition_point(|grace| grace.priority <= priority(pod)).saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_are_grouped_by_priority() {
        let grace = |priority| ShutdownGracePeriod { priority, time: Duration::ZERO };
        let graces = [grace(0), grace(1000), grace(2_000_000_000)];
        let group = |graces: &[ShutdownGracePeriod], priority: Option<i32>| {
            priority_group(graces, &crate::testing::pod(json!({"spec": {"priority": priority, "containers": []}})))
        };
        let priorities = [Some(-5), None, Some(0), Some(999), Some(1000), Some(2_000_001_000)];
        assert_eq!(priorities.map(|priority| group(&graces, priority)), [0, 0, 0, 0, 1, 2]);
        assert_eq!(group(&[grace(10)], Some(5)), 0, "lower priorities fall into the first group");
    }
}
