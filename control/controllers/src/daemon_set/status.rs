//! DaemonSet status.

use std::time::Duration;

use corten_api::api::apps::v1::DaemonSetStatus;

use super::plan::SetState;
use super::template::Eligibility;
use crate::pods::is_ready;

/// Computes the status, and the time until the next pod becomes available.
pub(super) fn status(state: &SetState<'_>) -> (DaemonSetStatus, Option<Duration>) {
    let (mut desired, mut current, mut misscheduled, mut ready, mut available, mut updated) = (0, 0, 0, 0, 0, 0);
    for node in &state.nodes {
        // The oldest pod represents its node.
        let pod = node.pods.first();
        if node.eligibility != Eligibility::ShouldRun {
            misscheduled += i32::from(pod.is_some());
            continue;
        }
        desired += 1;
        let Some(pod) = pod else { continue };
        current += 1;
        ready += i32::from(is_ready(pod));
        available += i32::from(state.is_available(pod));
        updated += i32::from(state.is_new(pod));
    }
    // This includes surge pods.
    let waits = state.view.pods.iter().filter_map(|pod| state.available_in(pod)).filter(|&wait| wait > 0);
    let requeue_after = waits.min().map(|wait| Duration::from_secs(wait.unsigned_abs()));
    let nonzero = |count: i32| Some(count).filter(|&count| count > 0);
    let before = state.view.set.status.as_ref();
    let status = DaemonSetStatus {
        desired_number_scheduled: desired,
        current_number_scheduled: current,
        number_misscheduled: misscheduled,
        number_ready: ready,
        number_available: nonzero(available),
        number_unavailable: nonzero(desired - available),
        updated_number_scheduled: nonzero(updated),
        observed_generation: state.view.set.metadata.generation,
        collision_count: state.view.collisions,
        conditions: before.and_then(|before| before.conditions.clone()),
    };
    (status, requeue_after)
}
