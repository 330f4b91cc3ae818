//! Deployment status.

use std::time::Duration;

use corten_api::api::apps::v1::{DeploymentCondition, DeploymentStatus, ReplicaSet, ReplicaSetCondition};
use corten_api::meta::Time;
use corten_base::Timestamp;
use kube::ResourceExt;

use super::plan::{PlanSummary, Rollout, available, spec_replicas, status_replicas, sum};

const PROGRESSING: &str = "Progressing";
const FAILURE: &str = "ReplicaFailure";

// Reasons of the `Progressing` condition, which clients rely on.
const CREATED: &str = "NewReplicaSetCreated";
const FOUND: &str = "FoundNewReplicaSet";
const UPDATED: &str = "ReplicaSetUpdated";
const COMPLETE: &str = "NewReplicaSetAvailable";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
const PAUSED: &str = "DeploymentPaused";
const RESUMED: &str = "DeploymentResumed";
pub(super) const CREATE_ERROR: &str = "ReplicaSetCreateError";

fn ready(set: &ReplicaSet) -> i32 {
    set.status.as_ref().and_then(|status| status.ready_replicas).unwrap_or(0)
}

/// Sums the terminating pods of all sets; `None` if a set does not report them.
fn terminating(sets: &[&ReplicaSet]) -> Option<i32> {
    let mut sum = 0;
    for status in sets.iter().map(|set| set.status.clone().unwrap_or_default()) {
        match status.terminating_replicas {
            Some(count) => sum += count,
            // The ReplicaSet controller has not synced this set yet.
            None if status.observed_generation.unwrap_or(0) == 0 => {}
            None => return None,
        }
    }
    Some(sum)
}

/// Whether every pod is of the new template and available, and no old one is left.
pub(super) fn is_complete(rollout: &Rollout<'_>) -> bool {
    let old = sum(&rollout.old, status_replicas);
    rollout.new.is_some_and(|new| {
        status_replicas(new) == rollout.replicas
            && available(new) == rollout.replicas
            && spec_replicas(new) == rollout.replicas
    }) && old == 0
}

/// Returns the status if it changed, and the requeue delay.
pub(super) fn status(
    rollout: &Rollout<'_>,
    summary: &PlanSummary,
    now: Timestamp,
) -> (Option<DeploymentStatus>, Option<Duration>) {
    let deployment = rollout.deployment;
    let before = deployment.status.clone().unwrap_or_default();
    let all: Vec<&ReplicaSet> = rollout.old.iter().copied().chain(rollout.new).collect();
    let nonzero = |number: i32| Some(number).filter(|&number| number != 0);
    let total_available = sum(&all, available);
    let mut status = DeploymentStatus {
        observed_generation: deployment.metadata.generation,
        replicas: nonzero(sum(&all, status_replicas)),
        updated_replicas: nonzero(rollout.new.map_or(0, status_replicas)),
        ready_replicas: nonzero(sum(&all, ready)),
        available_replicas: nonzero(total_available),
        unavailable_replicas: nonzero((sum(&all, spec_replicas) - total_available).max(0)),
        terminating_replicas: terminating(&all),
        collision_count: before.collision_count,
        conditions: None,
    };
    let mut conditions = before.conditions.clone().unwrap_or_default();
    let enough = total_available >= rollout.replicas - rollout.unavailable;
    let condition = if enough {
        ("True", "MinimumReplicasAvailable", "Deployment has minimum availability.".to_owned())
    } else {
        ("False", "MinimumReplicasUnavailable", "Deployment does not have minimum availability.".to_owned())
    };
    set_condition(&mut conditions, "Available", condition, false, now);
    let requeue_after = update_progressing(rollout, summary, &before, &status, &mut conditions, now);
    if summary.rolling_out {
        copy_replica_failure(rollout, &mut conditions);
    }
    conditions.sort_by(|left, right| left.type_.cmp(&right.type_));
    status.conditions = Some(conditions);
    ((status != before).then_some(status), requeue_after)
}

/// Copies the `ReplicaFailure` condition from the sets, preferring the new set's.
fn copy_replica_failure(rollout: &Rollout<'_>, conditions: &mut Vec<DeploymentCondition>) {
    let failure_of = |set: &ReplicaSet| {
        let conditions = set.status.as_ref().and_then(|status| status.conditions.clone());
        conditions.into_iter().flatten().find(|condition| condition.type_ == FAILURE)
    };
    let failed = rollout.new.and_then(failure_of).or_else(|| rollout.old.iter().copied().find_map(failure_of));
    let existing = conditions.iter().find(|condition| condition.type_ == FAILURE);
    let same = |failed: &ReplicaSetCondition| {
        existing.is_some_and(|existing| existing.status == failed.status && existing.reason == failed.reason)
    };
    if failed.as_ref().is_some_and(same) {
        return;
    }
    conditions.retain(|condition| condition.type_ != FAILURE);
    conditions.extend(failed.map(|failed| DeploymentCondition {
        type_: failed.type_,
        status: failed.status,
        reason: failed.reason,
        message: failed.message,
        last_update_time: failed.last_transition_time.clone(),
        last_transition_time: failed.last_transition_time,
    }));
}

/// Updates the `Progressing` condition and returns the time until the progress deadline.
fn update_progressing(
    rollout: &Rollout<'_>,
    summary: &PlanSummary,
    before: &DeploymentStatus,
    status: &DeploymentStatus,
    conditions: &mut Vec<DeploymentCondition>,
    now: Timestamp,
) -> Option<Duration> {
    let deadline = rollout.spec.progress_deadline_seconds.filter(|&seconds| seconds < i32::MAX);
    let Some(deadline) = deadline.map(i64::from) else {
        conditions.retain(|condition| condition.type_ != PROGRESSING);
        return None;
    };
    let reason_now = |conditions: &[DeploymentCondition]| {
        let condition = conditions.iter().find(|condition| condition.type_ == PROGRESSING);
        condition.map(|condition| condition.reason.clone().unwrap_or_default())
    };
    // Pausing does not hide an exceeded deadline.
    let timed_out = reason_now(conditions).is_some_and(|reason| reason == TIMED_OUT);
    let paused = reason_now(conditions).is_some_and(|reason| reason == PAUSED);
    if rollout.spec.paused == Some(true) {
        if !paused && !timed_out {
            set_condition(conditions, PROGRESSING, ("Unknown", PAUSED, "Deployment is paused".to_owned()), true, now);
        }
        return None;
    }
    if paused {
        set_condition(conditions, PROGRESSING, ("Unknown", RESUMED, "Deployment is resumed".to_owned()), true, now);
    }
    if !summary.rolling_out {
        return None;
    }
    if let Some(created) = &summary.created {
        let message = format!("Created new replica set {created:?}");
        set_condition(conditions, PROGRESSING, ("True", CREATED, message), true, now);
        return Some(Duration::from_secs(deadline.unsigned_abs() + 1));
    }
    if let Some(new) = rollout.new
        && reason_now(conditions).is_none()
    {
        let message = format!("Found new replica set {:?}", new.name_any());
        set_condition(conditions, PROGRESSING, ("True", FOUND, message), true, now);
    }
    let subject = match rollout.new {
        Some(new) => format!("ReplicaSet {:?}", new.name_any()),
        None => format!("Deployment {:?}", rollout.deployment.name_any()),
    };
    let current = conditions.iter().find(|condition| condition.type_ == PROGRESSING).cloned();
    let reason = current.as_ref().and_then(|condition| condition.reason.clone()).unwrap_or_default();
    if is_complete(rollout) {
        let message = format!("{subject} has successfully progressed.");
        if reason != COMPLETE || current.as_ref().and_then(|c| c.message.as_ref()) != Some(&message) {
            set_condition(conditions, PROGRESSING, ("True", COMPLETE, message), true, now);
        }
        return None;
    }
    let count = |number: Option<i32>| number.unwrap_or(0);
    // A complete rollout stays complete when pods change; only a new template starts another.
    if reason == COMPLETE && count(status.replicas) == count(status.updated_replicas) {
        return None;
    }
    let old = |status: &DeploymentStatus| count(status.replicas) - count(status.updated_replicas);
    let progressed = count(status.updated_replicas) > count(before.updated_replicas)
        || old(status) < old(before)
        || count(status.ready_replicas) > count(before.ready_replicas)
        || count(status.available_replicas) > count(before.available_replicas);
    // `COMPLETE` here means a rollback: any other template would have created a set.
    if progressed || reason == COMPLETE {
        let message = format!("{subject} is progressing.");
        set_condition(conditions, PROGRESSING, ("True", UPDATED, message), true, now);
        return Some(Duration::from_secs(deadline.unsigned_abs() + 1));
    }
    if reason == TIMED_OUT {
        return None;
    }
    let since = current.and_then(|condition| condition.last_update_time).map_or(now, |time| time.0);
    let remaining = since.as_second() + deadline - now.as_second();
    if remaining <= 0 {
        let message = format!("{subject} has timed out progressing.");
        set_condition(conditions, PROGRESSING, ("False", TIMED_OUT, message), true, now);
        return None;
    }
    Some(Duration::from_secs(remaining.unsigned_abs() + 1))
}

/// Returns the status with a condition that reports why a set could not be created.
pub(super) fn with_create_error(
    before: &DeploymentStatus,
    name: &str,
    error: &str,
    now: Timestamp,
) -> DeploymentStatus {
    let mut status = before.clone();
    let mut conditions = status.conditions.take().unwrap_or_default();
    let message = format!("Failed to create new replica set {name:?}: {error}");
    set_condition(&mut conditions, PROGRESSING, ("False", CREATE_ERROR, message), false, now);
    status.conditions = Some(conditions);
    status
}

/// Sets a condition. Its transition time changes only with its status.
fn set_condition(
    conditions: &mut Vec<DeploymentCondition>,
    kind: &str,
    (status, reason, message): (&str, &str, String),
    always: bool,
    now: Timestamp,
) {
    let now = Time(Timestamp::from_second(now.as_second()).unwrap_or(now));
    let old = conditions.iter().find(|condition| condition.type_ == kind).cloned();
    if !always && old.as_ref().is_some_and(|old| old.status == status && old.reason.as_deref() == Some(reason)) {
        return;
    }
    let same = old.as_ref().filter(|old| old.status == status);
    let since = same.and_then(|old| old.last_transition_time.clone()).unwrap_or_else(|| now.clone());
    conditions.retain(|condition| condition.type_ != kind);
    conditions.push(DeploymentCondition {
        type_: kind.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_update_time: Some(now),
        last_transition_time: Some(since),
    });
}
