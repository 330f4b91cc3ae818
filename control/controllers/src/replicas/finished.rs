//! Pods that have ended by themselves, as their options allow, and are not replaced.
//!
//! The set records them in an annotation, so that a drain or the loss of a node does not run them again.

use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::api::core::v1::Pod;
use corten_api::meta::ObjectMeta;
use corten_api::pod_options::PodOptions;
use corten_api::well_known::FINISHED_PODS_ANNOTATION;

use crate::owners;
use crate::pods::is_terminal;

/// Limit for the recorded pods, which bounds the annotation.
const MAX_PODS: usize = 1000;

/// Returns the names of a set's finished pods, at most one for each replica.
pub(super) fn names(set: &ObjectMeta, replicas: usize, pods: &[Arc<Pod>]) -> Vec<String> {
    let mut names = recorded(set);
    let finished = pods.iter().filter(|pod| owners::is_controlled_by(&pod.metadata, set) && has_finished(pod));
    let new: BTreeSet<String> = finished.filter_map(|pod| pod.metadata.name.clone()).collect();
    names.extend(new.into_iter().filter(|name| !names.contains(name)).collect::<Vec<_>>());
    names.truncate(replicas.min(MAX_PODS));
    names
}

/// Returns the names in the annotation.
pub(super) fn recorded(set: &ObjectMeta) -> Vec<String> {
    let list = set.annotations.as_ref().and_then(|all| all.get(FINISHED_PODS_ANNOTATION));
    list.into_iter().flat_map(|list| list.split_terminator(',')).map(str::to_owned).collect()
}

/// A pod that was deleted, evicted, rejected or shut down with its node has not finished, whatever its exit code.
pub(super) fn has_finished(pod: &Pod) -> bool {
    let Some(status) = pod.status.as_ref().filter(|_| is_terminal(pod)) else { return false };
    let is_disrupted =
        status.conditions.iter().flatten().any(|it| it.type_ == "DisruptionTarget" && it.status == "True");
    pod.metadata.deletion_timestamp.is_none()
        && status.reason.as_deref().is_none_or(str::is_empty)
        && !is_disrupted
        && PodOptions::of(pod).finish.is_some()
}
