//! Pod helpers.

use corten_api::api::core::v1::{Pod, PodCondition, Volume};
use corten_base::Timestamp;
use corten_client::Index;

pub(crate) fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// Whether a pod is neither terminal nor terminating.
pub(crate) fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && pod.metadata.deletion_timestamp.is_none()
}

pub(crate) fn is_terminal(pod: &Pod) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

fn ready_condition(pod: &Pod) -> Option<&PodCondition> {
    pod.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == "Ready")
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    ready_condition(pod).is_some_and(|condition| condition.status == "True")
}

pub(crate) fn is_running_and_ready(pod: &Pod) -> bool {
    phase(pod) == "Running" && is_ready(pod)
}

/// Returns when the pod became ready; `None` if it is not ready.
pub(crate) fn ready_since(pod: &Pod) -> Option<Timestamp> {
    ready_transition_time(pod).filter(|_| is_ready(pod))
}

/// Returns the last transition time of the `Ready` condition.
pub(crate) fn ready_transition_time(pod: &Pod) -> Option<Timestamp> {
    ready_condition(pod)?.last_transition_time.as_ref().map(|time| time.0)
}

/// Returns the seconds until the pod is available: 0 if it already is, `None` if it is not ready.
pub(crate) fn available_in(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> Option<i64> {
    if !is_ready(pod) {
        return None;
    }
    if min_ready_seconds == 0 {
        return Some(0);
    }
    let since = ready_since(pod)?;
    Some((since.as_second() + i64::from(min_ready_seconds) - now.as_second()).max(0))
}

/// Returns the highest restart count among the regular containers, and among the sidecars.
pub(crate) fn max_restarts(pod: &Pod) -> (i32, i32) {
    let init_containers = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let sidecars: Vec<&String> = init_containers
        .filter(|container| container.restart_policy.as_deref() == Some("Always"))
        .map(|container| &container.name)
        .collect();
    let Some(status) = &pod.status else { return (0, 0) };
    let containers = status.container_statuses.iter().flatten();
    let sidecar_statuses =
        status.init_container_statuses.iter().flatten().filter(|container| sidecars.contains(&&container.name));
    let [containers, sidecar_restarts] = [
        containers.map(|container| container.restart_count).max(),
        sidecar_statuses.map(|container| container.restart_count).max(),
    ];
    (containers.unwrap_or(0), sidecar_restarts.unwrap_or(0))
}

/// Whether a container is in `CrashLoopBackOff`.
pub(crate) fn is_crash_looping(pod: &Pod) -> bool {
    let statuses = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let mut waiting = statuses.filter_map(|status| status.state.as_ref()?.waiting.as_ref());
    waiting.any(|waiting| waiting.reason.as_deref() == Some("CrashLoopBackOff"))
}

/// Returns the names of a pod's PVCs, including those of its ephemeral volumes.
pub(crate) fn claim_names(pod: &Pod) -> Vec<String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let claim = |volume: &Volume| match (&volume.persistent_volume_claim, &volume.ephemeral) {
        (Some(claim), _) => Some(claim.claim_name.clone()),
        (None, Some(_)) => Some(ephemeral_claim_name(pod, &volume.name)),
        (None, None) => None,
    };
    volumes.filter_map(claim).collect()
}

/// Returns the PVC name of a pod's ephemeral volume.
pub(crate) fn ephemeral_claim_name(pod: &Pod, volume: &str) -> String {
    format!("{}-{volume}", pod.metadata.name.as_deref().unwrap_or_default())
}

/// Pods by the `NAMESPACE/NAME` of their PVCs.
pub(crate) static PODS_BY_CLAIM: Index<Pod> = Index {
    name: "claim",
    values: |pod| {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        claim_names(pod).iter().map(|name| format!("{namespace}/{name}")).collect()
    },
};

/// Returns the node that the pod is bound to.
pub(crate) fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
}
