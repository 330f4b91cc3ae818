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
const MEMORY: i64 = 30 * 60;
/// The maximum backoff is two to the power of this, in seconds.
const MOST: usize = 8;

/// Returns the remaining backoff in seconds of each rejected pod that cannot be replaced yet, in ascending order. Each
/// delays one replacement; other missing pods are created immediately.
pub(super) fn held(set: &ObjectMeta, replicas: usize, pods: &[Arc<Pod>], now: Timestamp) -> Vec<i64> {
    let refused = pods.iter().filter(|pod| owners::is_controlled_by(&pod.metadata, set) && was_refused(pod));
    let made = refused.filter_map(|pod| Some(pod.metadata.creation_timestamp.as_ref()?.0.as_second()));
    let ages: Vec<i64> = made.map(|made| now.as_second() - made).filter(|age| *age < MEMORY).collect();
    let rounds = ages.len().saturating_sub(1) / replicas.max(1);
    // The first round is replaced immediately.
    let wait = if rounds == 0 { 0 } else { 1_i64 << (rounds - 1).min(MOST) };
    let mut left: Vec<i64> = ages.into_iter().map(|age| wait - age).filter(|left| *left > 0).collect();
    left.sort_unstable();
    left
}

/// Whether a pod failed before any of its containers ran.
fn was_refused(pod: &Pod) -> bool {
    let has_run = |own: &ContainerStatus| {
        let state = own.state.as_ref();
        own.restart_count > 0 || state.is_some_and(|state| state.running.is_some() || state.terminated.is_some())
    };
    let statuses = pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    phase(pod) == "Failed" && !statuses.flatten().flatten().any(has_run)
}
