//! In-place resize of a running pod's CPU and memory. Pure.
//!
//! The spec holds the desired resources. The worker uses a copy of the pod with the allocated resources, and tracks the
//! actual resources of each container. The pod status reports those, and so preserves them across agent restarts.
//!
//! Behaviour: KEP-1287; pkg/kubelet/allocation of Kubernetes v1.36.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Container, Pod, ResourceRequirements};
use corten_base::Timestamp;
use serde_json::json;

use super::admission::{Shortage, shortage};
use super::model::{ContainerSlot, Observed};
use crate::allocatable::Allocatable;
use crate::api_pod::containers;
use crate::ports::Resources;
use crate::resources::{self, amounts_in, effective_amounts, pod_level};

/// Resizable resources.
const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// State of an unfinished resize.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Resize {
    /// Why the desired resources are not allocated: `Deferred` or `Infeasible`, and a message.
    pub(crate) pending: Option<(&'static str, String)>,
    /// Why applying the allocated resources failed, the retry time and the backoff.
    pub(crate) error: Option<(String, Timestamp, Duration)>,
}

/// Whether two requirements are equal in the resizable resources.
fn is_same(one: Option<&ResourceRequirements>, other: Option<&ResourceRequirements>) -> bool {
    RESIZABLE.iter().all(|name| amounts_in(one, name) == amounts_in(other, name))
}

/// Whether a container's actual amounts of a resource differ from the allocated ones.
fn differs(pod: &Pod, container: &Container, slot: &ContainerSlot, name: &str) -> bool {
    let actual = effective_amounts(slot.resources.as_ref(), slot.pod_resources.as_ref(), name);
    let allocated = effective_amounts(container.resources.as_ref(), pod_level(pod), name);
    actual != allocated
}

/// Whether a container runs, but not with its allocated resources.
fn is_behind(pod: &Pod, container: &Container, slot: &ContainerSlot) -> bool {
    // A limit that equals the inherited one changes no cgroup, but the status must still report it.
    let is_reported = is_same(slot.resources.as_ref(), container.resources.as_ref());
    slot.is_running() && (!is_reported || RESIZABLE.iter().any(|name| differs(pod, container, slot, name)))
}

/// Whether the limits of a container must be changed while it runs.
pub(crate) fn resizes_in_place(pod: &Pod, container: &Container, slot: &ContainerSlot) -> bool {
    is_behind(pod, container, slot) && slot.restart_reason(pod, container).is_none()
}

/// Whether a container must restart to change from its actual to its allocated resources.
pub(crate) fn needs_restart(pod: &Pod, container: &Container, slot: &ContainerSlot) -> bool {
    let policies =
        || container.resize_policy.iter().flatten().filter(|policy| policy.restart_policy == "RestartContainer");
    policies().any(|policy| differs(pod, container, slot, &policy.resource_name))
}

/// Returns the desired pod with its previously allocated resources.
pub(crate) fn with_allocated_resources(desired: &Arc<Pod>, before: &Pod) -> Arc<Pod> {
    let spec = before.spec.as_ref();
    let resources_of = |name: &str| {
        let (_, container) = containers(spec?).find(|(_, container)| container.name == name)?;
        container.resources.clone()
    };
    with_resources(desired, resources_of, spec.and_then(|spec| spec.resources.clone()))
}

/// Returns the pod with the resources reported in its status.
pub(crate) fn with_status_resources(pod: &Arc<Pod>) -> Arc<Pod> {
    let Some(status) = &pod.status else { return Arc::clone(pod) };
    let resources_of = |name: &str| {
        let all = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        all.clone().find(|status| status.name == name && status.container_id.is_some())?.resources.clone()
    };
    with_resources(pod, resources_of, status.resources.clone())
}

fn with_resources(
    pod: &Arc<Pod>,
    resources_of: impl Fn(&str) -> Option<ResourceRequirements>,
    pod_level: Option<ResourceRequirements>,
) -> Arc<Pod> {
    let differs = |recorded: &Option<ResourceRequirements>, resources: &Option<ResourceRequirements>| {
        recorded.is_some() && !is_same(recorded.as_ref(), resources.as_ref())
    };
    let Some(spec) = &pod.spec else { return Arc::clone(pod) };
    let mut all = spec.init_containers.iter().flatten().chain(&spec.containers);
    if !differs(&pod_level, &spec.resources)
        && !all.any(|container| differs(&resources_of(&container.name), &container.resources))
    {
        return Arc::clone(pod);
    }
    let mut changed = Pod::clone(pod);
    if let Some(spec) = &mut changed.spec {
        for container in spec.init_containers.iter_mut().flatten().chain(&mut spec.containers) {
            container.resources = resources_of(&container.name).or_else(|| container.resources.take());
        }
        spec.resources = pod_level.or_else(|| spec.resources.take());
    }
    Arc::new(changed)
}

/// Checks whether the desired resources fit beside the other pods. The error is `Deferred` or `Infeasible`, with a
/// message.
pub(crate) fn check_fit(desired: &Pod, others: &[Arc<Pod>], node: &Allocatable) -> Result<(), (&'static str, String)> {
    let alone = shortage(desired, &[], node);
    if let Some(Shortage { resource, requested, capacity, .. }) = alone.into_iter().last() {
        let message =
            format!("Node didn't have enough capacity: {resource}, requested: {requested}, capacity: {capacity}");
        return Err(("Infeasible", message));
    }
    match shortage(desired, others, node).first() {
        Some(shortage) => Err(("Deferred", shortage.to_string())),
        None => Ok(()),
    }
}

/// Whether the pod or any container does not yet run with its allocated resources.
pub(crate) fn is_in_progress(pod: &Pod, observed: &Observed) -> bool {
    any_container(pod, observed, is_behind)
        || observed.limits.as_ref().is_some_and(|limits| *limits != resources::pod(pod))
}

/// Whether any limit can be changed now, without a restart.
pub(crate) fn needs_update(pod: &Pod, observed: &Observed) -> bool {
    any_container(pod, observed, resizes_in_place)
        || observed.limits.as_ref().is_some_and(|limits| *limits != next_pod_limits(pod, observed))
}

/// Returns the limits for the pod's cgroup. They do not shrink while a container that is about to be restarted still
/// runs with its old resources.
pub(crate) fn next_pod_limits(pod: &Pod, observed: &Observed) -> Resources {
    let awaits_restart = |pod: &Pod, container: &Container, slot: &ContainerSlot| {
        is_behind(pod, container, slot) && !resizes_in_place(pod, container, slot)
    };
    if any_container(pod, observed, awaits_restart) {
        transitional_pod_limits(pod, observed)
    } else {
        resources::pod(pod)
    }
}

/// Returns the larger of each current and allocated limit of the pod's cgroup; no limit counts as the largest.
pub(crate) fn transitional_pod_limits(pod: &Pod, observed: &Observed) -> Resources {
    let allocated = resources::pod(pod);
    let Some(current) = &observed.limits else { return allocated };
    let larger = |one: Option<i64>, other: Option<i64>| one.zip(other).map(|(one, other)| one.max(other));
    Resources {
        cpu_shares: current.cpu_shares.max(allocated.cpu_shares),
        cpu_quota: larger(current.cpu_quota, allocated.cpu_quota),
        memory_limit: larger(current.memory_limit, allocated.memory_limit),
        ..allocated
    }
}

fn any_container(pod: &Pod, observed: &Observed, holds: impl Fn(&Pod, &Container, &ContainerSlot) -> bool) -> bool {
    let mut all = pod.spec.iter().flat_map(containers);
    all.any(|(_, container)| observed.slots.get(&container.name).is_some_and(|slot| holds(pod, &container, slot)))
}

/// Returns the resources by container as JSON, for events.
pub(crate) fn summary(pod: &Pod, error: Option<&str>) -> String {
    let list = |containers: &[Container]| -> Vec<serde_json::Value> {
        let part = |container: &Container| json!({"name": container.name, "resources": container.resources.clone().unwrap_or_default()});
        containers.iter().map(part).collect()
    };
    let spec = pod.spec.clone().unwrap_or_default();
    let mut all = json!({"containers": list(&spec.containers), "generation": pod.metadata.generation.unwrap_or(0)});
    if let Some(init) = spec.init_containers.filter(|init| !init.is_empty()) {
        all["initContainers"] = json!(list(&init));
    }
    if let Some(error) = error {
        all["error"] = json!(error);
    }
    all.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_info::NodeInfo;
    use crate::testing;

    fn pod(name: &str, cpu: &str) -> Arc<Pod> {
        let resources = json!({"requests": {"cpu": cpu, "memory": "1Gi"}});
        Arc::new(testing::pod(json!({
            "metadata": {"name": name, "namespace": "demo"},
            "spec": {"containers": [{"name": "c", "resources": resources}]},
        })))
    }

    #[test]
    fn resize_is_accepted_deferred_or_infeasible() {
        let node = NodeInfo::example().allocatable;
        let others = [pod("other", "1500m")];
        assert_eq!(check_fit(&pod("web", "500m"), &others, &node), Ok(()));
        let message = "Node didn't have enough resource: cpu, requested: 600, used: 1500, capacity: 2000";
        assert_eq!(check_fit(&pod("web", "600m"), &others, &node), Err(("Deferred", message.to_owned())));
        let message = "Node didn't have enough capacity: cpu, requested: 3000, capacity: 2000";
        assert_eq!(check_fit(&pod("web", "3"), &others, &node), Err(("Infeasible", message.to_owned())));
    }

    #[test]
    fn allocated_resources_are_kept_until_reallocation() {
        let (desired, before) = (pod("web", "2"), pod("web", "500m"));
        let granted = with_allocated_resources(&desired, &before);
        assert_eq!(granted.spec, before.spec);
        assert!(Arc::ptr_eq(&with_allocated_resources(&desired, &pod("web", "2000m")), &desired), "equal quantities");
    }

    #[test]
    fn resize_policy_of_the_changed_resource_applies() {
        let container = |cpu: &str, memory: &str| -> Container {
            serde_json::from_value(json!({"name": "c", "resources": {"limits": {"cpu": cpu, "memory": memory}},
                "resizePolicy": [{"resourceName": "cpu", "restartPolicy": "NotRequired"},
                    {"resourceName": "memory", "restartPolicy": "RestartContainer"}]}))
            .expect("a container")
        };
        let slot = ContainerSlot { resources: container("1", "1Gi").resources, ..ContainerSlot::default() };
        assert!(!needs_restart(&Pod::default(), &container("2", "1Gi"), &slot));
        assert!(needs_restart(&Pod::default(), &container("2", "2Gi"), &slot));
    }
}
