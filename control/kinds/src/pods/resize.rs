//! The `/resize` subresource, which changes the CPU and memory of a pod and its containers.
//!
//! Behaviour and wording: podResizeStrategy of pkg/registry/core/pod and ValidatePodResize of pkg/apis/core/validation
//! of Kubernetes v1.36.

use corten_api::api::core::v1::{Container, PodSpec, ResourceRequirements};
use corten_api::field::FieldErrors;

use super::containers::is_sidecar;
use super::qos_class;

/// Copies the requested resources and resize policies to the stored spec. Other changes are dropped, except those of
/// the containers' names and order, which validation rejects.
pub(super) fn prepare(stored: &mut PodSpec, requested: &PodSpec) {
    stored.resources.clone_from(&requested.resources);
    copy_resources(&mut stored.containers, &requested.containers);
    copy_resources(stored.init_containers.get_or_insert_default(), inits(requested));
    stored.init_containers.take_if(|containers| containers.is_empty());
}

fn copy_resources(stored: &mut Vec<Container>, requested: &[Container]) {
    if !stored.iter().map(|container| &container.name).eq(requested.iter().map(|container| &container.name)) {
        *stored = requested.to_vec();
        return;
    }
    for (container, requested) in stored.iter_mut().zip(requested) {
        container.resources.clone_from(&requested.resources);
        container.resize_policy.clone_from(&requested.resize_policy);
    }
}

fn inits(spec: &PodSpec) -> &[Container] {
    spec.init_containers.as_deref().unwrap_or_default()
}

/// Validates a prepared resize.
pub(super) fn validate(new: &PodSpec, old: &PodSpec, errs: &mut FieldErrors) {
    if old.os.as_ref().is_some_and(|os| os.name == "windows") {
        return errs.forbidden("", "windows pods cannot be resized");
    }
    if qos_class(new) != qos_class(old) {
        errs.invalid("spec", qos_class(old), "Pod QOS Class may not change as a result of resizing");
    }
    validate_pod_level(new.resources.as_ref(), old.resources.as_ref(), errs);
    let same_containers = validate_order("containers", &new.containers, &old.containers, errs);
    let same_inits = validate_order("initContainers", inits(new), inits(old), errs);
    if !same_containers || !same_inits {
        return;
    }
    for (index, (after, before)) in new.containers.iter().zip(&old.containers).enumerate() {
        let (resources, previous) = (after.resources.as_ref(), before.resources.as_ref());
        forbid_removals(resources, previous, "resource", &format!("spec.containers[{index}].resources"), errs);
        if fixed_part(resources) != fixed_part(previous) {
            errs.forbidden("spec", "only cpu and memory resources are mutable");
        }
    }
    for (index, (after, before)) in inits(new).iter().zip(inits(old)).enumerate() {
        let path = format!("spec.initContainers[{index}]");
        let (resources, previous) = (after.resources.as_ref(), before.resources.as_ref());
        forbid_removals(resources, previous, "resource", &format!("{path}.resources"), errs);
        if fixed_part(resources) != fixed_part(previous) {
            errs.forbidden(&path, "only cpu and memory resources for init or sidecar containers are mutable");
        }
        let restarts = after.resize_policy.iter().flatten().any(|policy| policy.restart_policy == "RestartContainer");
        if restarts && !is_sidecar(after) && after != before {
            errs.forbidden(
                path,
                "non-sidecar init containers with a resize policy of RestartContainer cannot be resized",
            );
        }
    }
}

fn validate_pod_level(new: Option<&ResourceRequirements>, old: Option<&ResourceRequirements>, errs: &mut FieldErrors) {
    if new.is_none() && old.is_some_and(|old| *old != ResourceRequirements::default()) {
        return errs.forbidden("spec.resources", "pod-level resources cannot be removed");
    }
    forbid_removals(new, old, "pod-level resource", "spec.resources", errs);
    if fixed_part(new) != fixed_part(old) {
        errs.forbidden("spec", "only cpu and memory resources are mutable at pod-level");
    }
}

/// Validates that a list has the same containers in the same order, and returns whether it does.
fn validate_order(list: &str, new: &[Container], old: &[Container], errs: &mut FieldErrors) -> bool {
    if new.len() != old.len() {
        errs.forbidden(format!("spec.{list}"), format!("{list} may not be added or removed on resize"));
        return false;
    }
    let renamed: Vec<usize> = (0..new.len()).filter(|&index| new[index].name != old[index].name).collect();
    for index in &renamed {
        let why = format!("{list} may not be renamed or reordered on resize");
        errs.forbidden(format!("spec.{list}[{index}].name"), why);
    }
    renamed.is_empty()
}

/// Returns the requirements without CPU and memory, which is the part that a resize cannot change.
fn fixed_part(resources: Option<&ResourceRequirements>) -> ResourceRequirements {
    let mut resources = resources.cloned().unwrap_or_default();
    for list in [&mut resources.requests, &mut resources.limits] {
        list.get_or_insert_default().retain(|name, _| name != "cpu" && name != "memory");
    }
    resources
}

fn forbid_removals(
    new: Option<&ResourceRequirements>,
    old: Option<&ResourceRequirements>,
    subject: &str,
    path: &str,
    errs: &mut FieldErrors,
) {
    let (new, old) = (new.cloned().unwrap_or_default(), old.cloned().unwrap_or_default());
    for (field, after, before) in [("requests", new.requests, old.requests), ("limits", new.limits, old.limits)] {
        let after = after.unwrap_or_default();
        if before.iter().flatten().any(|(name, _)| !after.contains_key(name)) {
            errs.forbidden(format!("{path}.{field}"), format!("{subject} {field} cannot be removed"));
        }
    }
}
