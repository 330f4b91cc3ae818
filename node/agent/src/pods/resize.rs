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
use super::model::{Observed, Slot, containers};
use crate::facts::Allocatable;
use crate::resources::{self, amount};

/// Resizable resources.
const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// State of an unfinished resize.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Resize {
    /// Why the desired resources are not allocated: `Deferred` or `Infeasible`, and a message.
    pub(crate) pending: Option<(&'static str, String)>,
    /// Why applying the allocated resources failed, the retry time and the backoff.
    pub(crate) trouble: Option<(String, Timestamp, Duration)>,
}

/// Whether two requirements are equal in the resizable resources.
pub(crate) fn is_same(one: Option<&ResourceRequirements>, other: Option<&ResourceRequirements>) -> bool {
    RESIZABLE.iter().all(|name| !differs(one, other, name))
}

fn differs(one: Option<&ResourceRequirements>, other: Option<&ResourceRequirements>, name: &str) -> bool {
    let amounts = |own: Option<&ResourceRequirements>| {
        let (requests, limits) = own.map_or((None, None), |own| (own.requests.as_ref(), own.limits.as_ref()));
        (amount(requests, name), amount(limits, name))
    };
    amounts(one) != amounts(other)
}

/// Whether a container must restart to change from its actual to its allocated resources.
pub(crate) fn needs_restart(container: &Container, runs_with: Option<&ResourceRequirements>) -> bool {
    let policies =
        || container.resize_policy.iter().flatten().filter(|policy| policy.restart_policy == "RestartContainer");
    policies().any(|policy| differs(container.resources.as_ref(), runs_with, &policy.resource_name))
}

/// Returns the desired pod with its previously allocated resources.
pub(crate) fn as_granted(wanted: &Arc<Pod>, before: &Pod) -> Arc<Pod> {
    let spec = before.spec.as_ref();
    let known = |name: &str| {
        let (_, container) = containers(spec?).find(|(_, container)| container.name == name)?;
        container.resources.clone()
    };
    with_resources(wanted, known, spec.and_then(|spec| spec.resources.clone()))
}

/// Returns the pod with the resources reported in its status.
pub(crate) fn as_remembered(pod: &Arc<Pod>) -> Arc<Pod> {
    let Some(status) = &pod.status else { return Arc::clone(pod) };
    let known = |name: &str| {
        let all = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        all.clone().find(|own| own.name == name && own.container_id.is_some())?.resources.clone()
    };
    with_resources(pod, known, status.resources.clone())
}

fn with_resources(
    pod: &Arc<Pod>,
    known: impl Fn(&str) -> Option<ResourceRequirements>,
    of_pod: Option<ResourceRequirements>,
) -> Arc<Pod> {
    let differs = |known: &Option<ResourceRequirements>, resources: &Option<ResourceRequirements>| {
        known.is_some() && !is_same(known.as_ref(), resources.as_ref())
    };
    let Some(spec) = &pod.spec else { return Arc::clone(pod) };
    let mut all = spec.init_containers.iter().flatten().chain(&spec.containers);
    if !differs(&of_pod, &spec.resources) && !all.any(|own| differs(&known(&own.name), &own.resources)) {
        return Arc::clone(pod);
    }
    let mut changed = Pod::clone(pod);
    if let Some(spec) = &mut changed.spec {
        for container in spec.init_containers.iter_mut().flatten().chain(&mut spec.containers) {
            container.resources = known(&container.name).or_else(|| container.resources.take());
        }
        spec.resources = of_pod.or_else(|| spec.resources.take());
    }
    Arc::new(changed)
}

/// Checks whether the desired resources fit beside the other pods. The error is `Deferred` or `Infeasible`, with a
/// message.
pub(crate) fn judge(wanted: &Pod, others: &[Arc<Pod>], node: &Allocatable) -> Result<(), (&'static str, String)> {
    let alone = shortage(wanted, &[], node);
    if let Some(Shortage { resource, requested, capacity, .. }) = alone.into_iter().last() {
        let message =
            format!("Node didn't have enough capacity: {resource}, requested: {requested}, capacity: {capacity}");
        return Err(("Infeasible", message));
    }
    match shortage(wanted, others, node).first() {
        Some(shortage) => Err(("Deferred", shortage.to_string())),
        None => Ok(()),
    }
}

/// Whether the pod or any container does not yet run with its allocated resources.
pub(crate) fn is_under_way(pod: &Pod, observed: &Observed) -> bool {
    is_behind(pod, observed, |_, _| true)
}

/// Like `is_in_progress`, but ignores containers that restart for the resize.
pub(crate) fn is_to_be_done(pod: &Pod, observed: &Observed) -> bool {
    is_behind(pod, observed, |slot, container| slot.outdated(container).is_none())
}

fn is_behind(pod: &Pod, observed: &Observed, counts: impl Fn(&Slot, &Container) -> bool) -> bool {
    let behind = pod.spec.iter().flat_map(containers).any(|(_, container)| {
        let slot = observed.slots.get(&container.name).filter(|slot| slot.is_running() && counts(slot, &container));
        slot.is_some_and(|slot| !is_same(slot.resources.as_ref(), container.resources.as_ref()))
    });
    behind || observed.limits.as_ref().is_some_and(|limits| *limits != resources::pod(pod))
}

/// Returns the resources by container as JSON, for events.
pub(crate) fn summary(pod: &Pod, error: Option<&str>) -> String {
    let list = |containers: &[Container]| -> Vec<serde_json::Value> {
        let part = |own: &Container| json!({"name": own.name, "resources": own.resources.clone().unwrap_or_default()});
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
    use crate::testing;

    fn pod(name: &str, cpu: &str) -> Arc<Pod> {
        let resources = json!({"requests": {"cpu": cpu, "memory": "1Gi"}});
        Arc::new(testing::pod(json!({
            "metadata": {"name": name, "namespace": "demo"},
            "spec": {"containers": [{"name": "c", "resources": resources}]},
        })))
    }

    #[test]
    fn a_pod_gets_what_is_free() {
        let node = testing::node().allocatable;
        let others = [pod("other", "1500m")];
        assert_eq!(judge(&pod("web", "500m"), &others, &node), Ok(()));
        let message = "Node didn't have enough resource: cpu, requested: 600, used: 1500, capacity: 2000";
        assert_eq!(judge(&pod("web", "600m"), &others, &node), Err(("Deferred", message.to_owned())));
        let message = "Node didn't have enough capacity: cpu, requested: 3000, capacity: 2000";
        assert_eq!(judge(&pod("web", "3"), &others, &node), Err(("Infeasible", message.to_owned())));
    }

    #[test]
    fn what_was_granted_stays_until_more_is() {
        let (wanted, before) = (pod("web", "2"), pod("web", "500m"));
        let granted = as_granted(&wanted, &before);
        assert_eq!(granted.spec, before.spec);
        assert!(Arc::ptr_eq(&as_granted(&wanted, &pod("web", "2000m")), &wanted), "equal quantities");
    }

    #[test]
    fn the_policy_of_what_has_changed_counts() {
        let container = |cpu: &str, memory: &str| -> Container {
            serde_json::from_value(json!({"name": "c", "resources": {"limits": {"cpu": cpu, "memory": memory}},
                "resizePolicy": [{"resourceName": "cpu", "restartPolicy": "NotRequired"},
                    {"resourceName": "memory", "restartPolicy": "RestartContainer"}]}))
            .expect("a container")
        };
        let now = container("1", "1Gi");
        assert!(!needs_restart(&container("2", "1Gi"), now.resources.as_ref()));
        assert!(needs_restart(&container("2", "2Gi"), now.resources.as_ref()));
    }
}
