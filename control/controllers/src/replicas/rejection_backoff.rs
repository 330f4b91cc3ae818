//! Backoff for replacing pods that their node rejects: each round waits longer than the last.
//!
//! Upstream replaces them without delay and leaves thousands of failed pods behind.

use std::sync::Arc;

use corten_api::api::core::v1::{ContainerStatus, Pod};
use corten_api::meta::ObjectMeta;
use corten_base::Timestamp;

use crate::owners;
use crate::pods::phase;

/// Seconds for which a rejection counts.
const WINDOW_SECONDS: i64 = 30 * 60;
/// The maximum backoff is two to the power of this, in seconds.
const MAX_EXPONENT: usize = 8;

/// Returns the remaining backoff in seconds of each rejected pod that cannot be replaced yet, in ascending order. Each
/// delays one replacement; other missing pods are created immediately.
pub(super) fn remaining_delays(set: &ObjectMeta, replicas: usize, pods: &[Arc<Pod>], now: Timestamp) -> Vec<i64> {
    let rejected = pods.iter().filter(|pod| owners::is_controlled_by(&pod.metadata, set) && was_rejected(pod));
    let creation_times = rejected.filter_map(|pod| Some(pod.metadata.creation_timestamp.as_ref()?.0.as_second()));
    let ages: Vec<i64> =
        creation_times.map(|created| now.as_second() - created).filter(|age| *age < WINDOW_SECONDS).collect();
    let rounds = ages.len().saturating_sub(1) / replicas.max(1);
    // The first round is replaced immediately.
    let wait = if rounds == 0 { 0 } else { 1_i64 << (rounds - 1).min(MAX_EXPONENT) };
    let mut remaining: Vec<i64> = ages.into_iter().map(|age| wait - age).filter(|remaining| *remaining > 0).collect();
    remaining.sort_unstable();
    remaining
}

/// Whether a pod failed before any of its containers ran.
fn was_rejected(pod: &Pod) -> bool {
    let has_run = |container: &ContainerStatus| {
        let state = container.state.as_ref();
        // The node reports this reason for a container that never started.
        let exit = state.and_then(|state| state.terminated.as_ref());
        let has_exited = exit.is_some_and(|exit| exit.reason.as_deref() != Some("ContainerStatusUnknown"));
        container.restart_count > 0 || has_exited || state.is_some_and(|state| state.running.is_some())
    };
    let statuses = pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    phase(pod) == "Failed" && !statuses.flatten().flatten().any(has_run)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_that_was_evicted_before_its_start_counts_as_rejected() {
        for (reason, expected) in [("ContainerStatusUnknown", true), ("Error", false)] {
            let container = json!({"state": {"terminated": {"exitCode": 137, "reason": reason}}});
            let pod = json!({"metadata": {}, "status": {"phase": "Failed", "containerStatuses": [container]}});
            assert_eq!(was_rejected(&serde_json::from_value(pod).unwrap()), expected);
        }
    }
}
