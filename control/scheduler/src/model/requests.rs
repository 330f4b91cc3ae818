//! The effective resource requests of a pod.
//!
//! Spec: <https://kubernetes.io/docs/concepts/workloads/pods/init-containers/#resource-sharing-within-containers>

use corten_api::api::core::v1::{Container, ContainerStatus, Pod, PodSpec};

use super::Resources;

/// Default requests used for scoring containers that request nothing, so that such pods do not pile up on one node.
const DEFAULT_CPU_REQUEST: i64 = 100;
const DEFAULT_MEMORY_REQUEST: i64 = 200 << 20;

/// Returns a pod's effective requests, and its non-zero CPU and memory requests for scoring.
pub(super) fn pod_requests(pod: &Pod) -> (Resources, i64, i64) {
    let Some(spec) = &pod.spec else { return Default::default() };
    let requested = total(pod, spec, false);
    let non_zero = total(pod, spec, true);
    (requested, non_zero.cpu, non_zero.memory)
}

fn total(pod: &Pod, spec: &PodSpec, use_defaults: bool) -> Resources {
    let statuses = pod.status.as_ref();
    let running = statuses.and_then(|status| status.container_statuses.as_deref()).unwrap_or_default();
    let starting = statuses.and_then(|status| status.init_container_statuses.as_deref()).unwrap_or_default();
    let infeasible = is_resize_infeasible(pod);
    let requests_of = |container, statuses| {
        let mut amounts = container_requests(container, statuses, infeasible);
        if use_defaults {
            let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
            let is_requested = |name| requests.is_some_and(|requests| requests.contains_key(name));
            if !is_requested("cpu") {
                amounts.cpu = DEFAULT_CPU_REQUEST;
            }
            if !is_requested("memory") {
                amounts.memory = DEFAULT_MEMORY_REQUEST;
            }
        }
        amounts
    };
    let mut total = Resources::default();
    spec.containers.iter().for_each(|container| total.add(&requests_of(container, running)));
    let (mut sidecars, mut peak) = (Resources::default(), Resources::default());
    for container in spec.init_containers.iter().flatten() {
        let requested = requests_of(container, starting);
        let mut concurrent = sidecars.clone();
        concurrent.add(&requested);
        peak.set_max(&concurrent);
        if container.restart_policy.as_deref() == Some("Always") {
            sidecars = concurrent;
        }
    }
    total.add(&sidecars);
    total.set_max(&peak);
    apply_pod_level_requests(pod, spec, &mut total);
    total.add(&Resources::from_api(spec.overhead.as_ref()));
    total
}

/// Pod-level requests override the sum of the containers' requests.
fn apply_pod_level_requests(pod: &Pod, spec: &PodSpec, total: &mut Resources) {
    let Some(requests) = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref()) else { return };
    let requested = Resources::from_api(Some(requests));
    let allocated = Resources::from_api(pod.status.as_ref().and_then(|status| status.allocated_resources.as_ref()));
    for name in requests.keys().filter(|name| *name == "cpu" || *name == "memory" || name.starts_with("hugepages-")) {
        total.set(name, requested.get(name).max(allocated.get(name)));
    }
}

/// Whether the kubelet has marked the pending resize as infeasible.
fn is_resize_infeasible(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions
        .any(|condition| condition.type_ == "PodResizePending" && condition.reason.as_deref() == Some("Infeasible"))
}

/// Returns the maximum of a container's desired, allocated and actual requests, which differ during a resize. An
/// infeasible resize is ignored.
fn container_requests(container: &Container, statuses: &[ContainerStatus], infeasible: bool) -> Resources {
    let requested = Resources::from_api(container.resources.as_ref().and_then(|resources| resources.requests.as_ref()));
    let Some(status) = statuses.iter().find(|status| status.name == container.name) else { return requested };
    let actual = status.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    if actual.is_none() && status.allocated_resources.is_none() {
        return requested;
    }
    let mut amounts = Resources::from_api(status.allocated_resources.as_ref());
    amounts.set_max(&Resources::from_api(actual));
    if !infeasible {
        amounts.set_max(&requested);
    }
    amounts
}
