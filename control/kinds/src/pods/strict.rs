//! Pod and template validation that Corten 0.2 and earlier did not have.
//!
//! Stored workloads may break these rules, and must still be able to replace their pods. The rules therefore apply to
//! what users create, and not to the pods, ReplicaSets and Jobs that a built-in controller creates from a template.
//!
//! Wording: pkg/apis/core/validation of Kubernetes v1.36.

use corten_api::api::core::v1::{Container, PodSpec};
use corten_api::field::FieldErrors;
use corten_api::meta::{LabelSelector, ObjectMeta};
use corten_api::quantity::Quantity;

use super::containers::is_sidecar;
use super::{app_armor, paths};
use crate::{quantities, text};

const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
const POD_SECCOMP: &str = "seccomp.security.alpha.kubernetes.io/pod";
const CONTAINER_SECCOMP_PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";

/// Whether a built-in workload controls the object, which then has a copy of that workload's template.
pub(super) fn is_from_template(metadata: &ObjectMeta) -> bool {
    let mut owners = metadata.owner_references.iter().flatten();
    owners.any(|owner| {
        let is_workload =
            ["apps/v1", "batch/v1"].contains(&&*owner.api_version) || owner.kind == "ReplicationController";
        is_workload && owner.controller == Some(true)
    })
}

/// Validates the annotations of a pod or template. `path` is that of the annotations.
pub(super) fn validate_annotations(metadata: &ObjectMeta, spec: &PodSpec, path: &str, errs: &mut FieldErrors) {
    for (key, value) in metadata.annotations.iter().flatten() {
        if key == DELETION_COST && !is_deletion_cost(value) {
            errs.invalid(format!("{path}[{key}]"), value, "must be a 32bit integer");
        } else if key == POD_SECCOMP || key.starts_with(CONTAINER_SECCOMP_PREFIX) {
            let path = format!("{path}.{key}");
            match value.strip_prefix("localhost/") {
                Some(file) => paths::validate_descending(file, &path, errs),
                None if ["runtime/default", "docker/default", "unconfined"].contains(&&**value) => {}
                None => errs.invalid(path, value, "must be a valid seccomp profile"),
            }
        } else {
            app_armor::validate_annotation(key, value, spec, path, errs);
        }
    }
}

/// Whether the text is a 32-bit integer without a plus sign or a leading zero.
fn is_deletion_cost(text: &str) -> bool {
    text.parse::<i32>().is_ok() && (text == "0" || !text.starts_with(['+', '0']))
}

/// Validates the spec of a pod or template.
pub(super) fn validate_spec(spec: &PodSpec, path: &str, errs: &mut FieldErrors) {
    for (list, containers) in
        [("containers", Some(&spec.containers)), ("initContainers", spec.init_containers.as_ref())]
    {
        for (index, container) in containers.into_iter().flatten().enumerate() {
            let path = format!("{path}.{list}[{index}]");
            validate_container(container, spec, &path, errs);
            if list == "initContainers" && !is_sidecar(container) {
                forbid_restart_on_resize(container, &path, errs);
            }
        }
    }
    if spec.runtime_class_name.as_deref() == Some("") {
        text::subdomain("", format_args!("{path}.runtimeClassName"), errs);
    }
    let nodes = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required = nodes.and_then(|nodes| nodes.required_during_scheduling_ignored_during_execution.as_ref());
    for (index, term) in required.iter().flat_map(|selector| &selector.node_selector_terms).enumerate() {
        let terms = "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
        for (at, requirement) in term.match_expressions.iter().flatten().enumerate() {
            for (position, value) in requirement.values.iter().flatten().enumerate() {
                let path = format_args!("{path}.{terms}[{index}].matchExpressions[{at}].values[{position}]");
                text::label_value(value, path, errs);
            }
        }
    }
    for (index, constraint) in spec.topology_spread_constraints.iter().flatten().enumerate() {
        for (at, key) in constraint.match_label_keys.iter().flatten().enumerate() {
            // One requirement is allowed, because the key's own is merged into the selector of a pod.
            if constraint.label_selector.as_ref().is_some_and(|selector| requirements_on(key, selector) > 1) {
                let path = format!("{path}.topologySpreadConstraints[{index}][{at}]");
                errs.invalid(path, key, "exists in both matchLabelKeys and labelSelector");
            }
        }
    }
}

fn requirements_on(key: &str, selector: &LabelSelector) -> usize {
    let expressions = selector.match_expressions.iter().flatten().filter(|requirement| requirement.key == key);
    expressions.count() + usize::from(selector.match_labels.as_ref().is_some_and(|labels| labels.contains_key(key)))
}

fn validate_container(container: &Container, spec: &PodSpec, path: &str, errs: &mut FieldErrors) {
    if spec.host_users == Some(false) && container.volume_devices.as_ref().is_some_and(|devices| !devices.is_empty()) {
        errs.forbidden(format!("{path}.volumeDevices"), "when `hostUsers` is false");
    }
    for (index, variable) in container.env.iter().flatten().enumerate() {
        let Some(file) = variable.value_from.as_ref().and_then(|from| from.file_key_ref.as_ref()) else { continue };
        if spec.volumes.iter().flatten().any(|volume| volume.name == file.volume_name && volume.empty_dir.is_none()) {
            let path = format!("{path}.env[{index}].valueFrom.fileKeyRef.volumeName");
            errs.invalid(path, &file.volume_name, "referenced volume must be of type emptyDir");
        }
    }
    let Some(resources) = &container.resources else { return };
    for (field, amounts) in [("limits", &resources.limits), ("requests", &resources.requests)] {
        for (name, amount) in amounts.iter().flatten() {
            let Some(page) = name.strip_prefix("hugepages-") else { continue };
            let page = page.parse().map_or(0, Quantity::units);
            if page <= 0 || quantities::parse_or_zero(amount).units() % page != 0 {
                let why = format!("{} is not positive integer multiple of {name}", amount.0);
                errs.invalid(format!("{path}.resources.{field}[{name}]"), &amount.0, why);
            }
        }
    }
}

fn forbid_restart_on_resize(container: &Container, path: &str, errs: &mut FieldErrors) {
    for (index, policy) in container.resize_policy.iter().flatten().enumerate() {
        if policy.restart_policy == "RestartContainer" {
            let why = "must not be set to 'RestartContainer' for non-sidecar initContainers";
            errs.invalid(format!("{path}.resizePolicy[{index}].restartPolicy"), &policy.restart_policy, why);
        }
    }
}
