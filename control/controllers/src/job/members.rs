//! Classification of a Job's pods.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::batch::v1::{Job, JobSpec};
use corten_api::api::core::v1::Pod;
use corten_base::Timestamp;
use corten_client::Key;

use crate::pods::{is_active, is_ready, is_terminal, max_restarts, phase, ready_since};

/// Keeps a pod until it has been counted.
pub(super) const FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// Annotation and label with a pod's completion index.
pub(super) const INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// Annotation with the number of earlier failures of a pod's index.
pub(super) const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
/// Annotation with the number of earlier failures that the pod failure policy ignored.
pub(super) const IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// A pod of a job.
pub(super) struct Member<'a> {
    pub(super) pod: &'a Arc<Pod>,
    pub(super) uid: &'a str,
    /// Its completion index, if valid for the Job.
    pub(super) index: Option<i32>,
    /// Whether it has the tracking finalizer and so is still to be counted.
    pub(super) tracked: bool,
    pub(super) active: bool,
    /// Being deleted but not yet in a terminal phase.
    pub(super) terminating: bool,
    pub(super) succeeded: bool,
    /// Whether the Job treats it as failed.
    pub(super) failed: bool,
}

impl<'a> Member<'a> {
    pub(super) fn new(spec: &JobSpec, pod: &'a Arc<Pod>) -> Self {
        let deleted = pod.metadata.deletion_timestamp.is_some();
        let succeeded = phase(pod) == "Succeeded";
        let end = spec.completions.filter(|_| is_indexed(spec));
        Self {
            pod,
            uid: pod.metadata.uid.as_deref().unwrap_or_default(),
            index: end.and_then(|end| annotation(pod, INDEX).filter(|index| (0..end).contains(index))),
            tracked: has_tracking_finalizer(pod),
            active: is_active(pod),
            terminating: deleted && !is_terminal(pod),
            succeeded,
            // A pod on a lost node never reaches the `Failed` phase.
            failed: phase(pod) == "Failed" || (deleted && !succeeded && !replaces_only_failed(spec)),
        }
    }

    pub(super) fn ready(&self) -> bool {
        is_ready(self.pod)
    }

    /// Returns the counted and the ignored earlier failures of its index.
    pub(super) fn failures_before(&self) -> (i32, i32) {
        let count = |key| annotation(self.pod, key).unwrap_or(0).max(0);
        (count(FAILURES), count(IGNORED_FAILURES))
    }

    /// Sort key for deletion, lowest first: unscheduled, pending, unready, recently ready, most restarts, newest.
    pub(super) fn deletion_rank(&self) -> impl Ord + use<> {
        let pod = self.pod;
        let assigned = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()).is_some_and(|name| !name.is_empty());
        let phase = match phase(pod) {
            "Pending" => 0,
            "Running" => 2,
            _ => 1,
        };
        let later_first = |at: Option<Timestamp>| std::cmp::Reverse(at.map(|at| at.as_second()));
        let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
        let ready = later_first(ready_since(pod));
        let restarts = std::cmp::Reverse(max_restarts(pod));
        (assigned, phase, is_ready(pod), ready, restarts, later_first(created), Key::from_object(&**pod))
    }
}

fn annotation(pod: &Pod, key: &str) -> Option<i32> {
    pod.metadata.annotations.as_ref()?.get(key)?.parse().ok()
}

pub(super) fn has_tracking_finalizer(pod: &Pod) -> bool {
    pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER)
}

pub(super) fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode.as_deref() == Some("Indexed")
}

/// Whether a terminating pod is replaced only once it has failed.
pub(super) fn replaces_only_failed(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed") || spec.pod_failure_policy.is_some()
}

/// Whether another controller manages the Job (`managedBy`).
pub(super) fn is_managed_externally(job: &Job) -> bool {
    let manager = job.spec.as_ref().and_then(|spec| spec.managed_by.as_deref());
    manager.is_some_and(|manager| manager != "kubernetes.io/job-controller")
}

/// Returns the best estimate of when a pod finished.
pub(super) fn finished_at(pod: &Pod) -> Timestamp {
    let status = pod.status.as_ref();
    let containers = status.and_then(|status| status.container_statuses.as_deref()).unwrap_or_default();
    let ends: Option<Vec<Timestamp>> = containers
        .iter()
        .map(|container| Some(container.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref()?.0))
        .collect();
    let conditions = status.and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let unready = conditions.iter().find(|condition| condition.type_ == "Ready" && condition.status == "False");
    let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
    let grace = Duration::from_secs(grace.max(0).unsigned_abs());
    ends.and_then(|ends| ends.into_iter().max())
        .or_else(|| Some(unready?.last_transition_time.as_ref()?.0))
        .or_else(|| Some(pod.metadata.deletion_timestamp.as_ref()?.0 - grace))
        .or_else(|| Some(pod.metadata.creation_timestamp.as_ref()?.0))
        .unwrap_or(Timestamp::UNIX_EPOCH)
}
