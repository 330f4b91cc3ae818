//! StatefulSet status.

use std::time::Duration;

use corten_api::api::apps::v1::StatefulSetStatus;
use corten_base::Timestamp;

use super::plan::{Revision, View, is_rolling, revision_of};
use crate::pods::{available_in, is_running_and_ready};

/// Computes the status, and the time until the next pod becomes available.
pub(super) fn status(view: &View<'_>, now: Timestamp) -> (StatefulSetStatus, Option<Duration>) {
    let before = view.set.status.clone().unwrap_or_default();
    let (mut ready, mut available, mut current, mut updated) = (0, 0, 0, 0);
    let mut soonest: Option<i64> = None;
    for pod in view.pods.values() {
        if is_running_and_ready(pod) {
            ready += 1;
            match available_in(pod, view.spec.min_ready_seconds.unwrap_or(0), now) {
                Some(0) => available += 1,
                Some(wait) => soonest = Some(soonest.map_or(wait, |soonest| soonest.min(wait))),
                None => {}
            }
        }
        if pod.metadata.deletion_timestamp.is_none() {
            let has_revision = |revision: &Revision| revision_of(pod) == Some(&revision.name);
            current += i32::from(has_revision(&view.current));
            updated += i32::from(has_revision(&view.update));
        }
    }
    let nonzero = |count: i32| Some(count).filter(|&count| count > 0);
    let replicas = i32::try_from(view.pods.len()).unwrap_or(i32::MAX);
    let mut status = StatefulSetStatus {
        observed_generation: view.set.metadata.generation,
        replicas,
        ready_replicas: nonzero(ready),
        available_replicas: Some(available),
        current_replicas: nonzero(current),
        updated_replicas: nonzero(updated),
        current_revision: Some(view.current.name.clone()),
        update_revision: Some(view.update.name.clone()),
        collision_count: Some(view.collisions),
        conditions: before.conditions,
    };
    let desired = view.spec.replicas.unwrap_or(1);
    // The rolling update is complete: the update revision becomes the current one.
    if is_rolling(view.spec) && [updated, ready, replicas].iter().all(|&count| count == desired) {
        status.current_replicas = status.updated_replicas;
        status.current_revision = status.update_revision.clone();
    }
    (status, soonest.map(|wait| Duration::from_secs(wait.unsigned_abs())))
}
