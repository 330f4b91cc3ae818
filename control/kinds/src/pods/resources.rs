//! Validation of container and pod-level resource requests and limits.
//!
//! Wording: pkg/apis/core/validation of Kubernetes v1.36.

use std::collections::{BTreeMap, HashSet};

use corten_api::api::core::v1::{Container, ContainerResizePolicy, PodSpec, ResourceRequirements};
use corten_api::field::FieldErrors;
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use corten_api::label;
use corten_api::quantity::Quantity;

use crate::text;

pub(super) const HUGE_PAGES_PREFIX: &str = "hugepages-";
const NOT_NEGATIVE: &str = "must be greater than or equal to 0";

type ResourceList = BTreeMap<String, ApiQuantity>;

/// Whether the resource is supported at pod level.
pub(super) fn is_pod_level(name: &str) -> bool {
    ["cpu", "memory"].contains(&name) || name.starts_with(HUGE_PAGES_PREFIX)
}

fn is_standard(name: &str) -> bool {
    is_pod_level(name) || name == "ephemeral-storage"
}

/// Whether the name is an extended resource, such as `example.com/device`.
fn is_extended(name: &str) -> bool {
    let (Some((domain, _)), false) = (name.split_once('/'), name.starts_with("requests.")) else { return false };
    domain != "kubernetes.io" && !domain.ends_with(".kubernetes.io")
}

/// Whether the limit may exceed the request.
fn can_overcommit(name: &str) -> bool {
    !is_extended(name) && !name.starts_with(HUGE_PAGES_PREFIX)
}

/// Returns the aggregate requests or limits of a pod's containers, as the scheduler computes them.
pub(super) fn aggregate(
    spec: &PodSpec,
    select: impl Fn(&ResourceRequirements) -> Option<&ResourceList>,
) -> BTreeMap<String, Quantity> {
    let amounts = |container: &Container| -> Vec<(String, Quantity)> {
        let map = container.resources.as_ref().and_then(&select);
        map.into_iter()
            .flatten()
            .filter_map(|(name, text)| Some((name.clone(), Quantity::from_api(text).ok()?)))
            .collect()
    };
    let mut sum: BTreeMap<String, Quantity> = BTreeMap::new();
    let mut sidecars: BTreeMap<String, Quantity> = BTreeMap::new();
    let mut peak: BTreeMap<String, Quantity> = BTreeMap::new();
    for (name, amount) in spec.containers.iter().flat_map(amounts) {
        *sum.entry(name).or_insert(Quantity::ZERO) += amount;
    }
    for container in spec.init_containers.iter().flatten() {
        let sidecar = container.restart_policy.as_deref() == Some("Always");
        for (name, amount) in amounts(container) {
            let running = sidecars.entry(name.clone()).or_insert(Quantity::ZERO);
            let level = *running + amount;
            if sidecar {
                *running = level;
                *sum.entry(name.clone()).or_insert(Quantity::ZERO) += amount;
            }
            let highest = peak.entry(name).or_insert(Quantity::ZERO);
            *highest = (*highest).max(level);
        }
    }
    for (name, amount) in peak {
        let total = sum.entry(name).or_insert(Quantity::ZERO);
        *total = (*total).max(amount);
    }
    sum
}

/// Validates a container's resources.
pub(super) fn validate_container(
    resources: &ResourceRequirements,
    claims: &HashSet<&str>,
    path: &str,
    errs: &mut FieldErrors,
) {
    let (limits, requests) = (resources.limits.as_ref(), resources.requests.as_ref());
    for (field, map) in [("limits", limits), ("requests", requests)] {
        for (name, amount) in map.into_iter().flatten() {
            let path = format!("{path}.{field}[{name}]");
            validate_resource_name(name, &path, errs);
            self::validate_quantity(name, amount, &path, errs);
        }
    }
    validate_requests_within_limits(limits, requests, path, errs);
    let names = || limits.into_iter().chain(requests).flatten().map(|(name, _)| name.as_str());
    if names().any(|name| name.starts_with(HUGE_PAGES_PREFIX)) && !names().any(|name| ["cpu", "memory"].contains(&name))
    {
        errs.forbidden(path, "HugePages require cpu or memory");
    }
    let mut seen = HashSet::new();
    for (index, claim) in resources.claims.iter().flatten().enumerate() {
        let path = format!("{path}.claims[{index}]");
        if claim.name.is_empty() {
            errs.required(format!("{path}.name"), "");
            continue;
        }
        if !claims.contains(claim.name.as_str()) {
            errs.not_found(format!("{path}.name"), &claim.name);
        }
        if !seen.insert((claim.name.as_str(), claim.request.as_deref().unwrap_or_default())) {
            errs.duplicate(path, &claim.name);
        }
    }
}

fn validate_requests_within_limits(
    limits: Option<&ResourceList>,
    requests: Option<&ResourceList>,
    path: &str,
    errs: &mut FieldErrors,
) {
    for (name, request) in requests.into_iter().flatten() {
        let Some(limit) = limits.and_then(|limits| limits.get(name)) else {
            if !can_overcommit(name) {
                errs.required(format!("{path}.limits"), "Limit must be set for non overcommitable resources");
            }
            continue;
        };
        let (Ok(requested), Ok(max)) = (Quantity::from_api(request), Quantity::from_api(limit)) else { continue };
        let relation = match can_overcommit(name) {
            false if requested != max => "must be equal to",
            true if requested > max => "must be less than or equal to",
            _ => continue,
        };
        errs.invalid(format!("{path}.requests"), &request.0, format!("{relation} {name} limit of {}", limit.0));
    }
}

fn validate_resource_name(name: &str, path: &str, errs: &mut FieldErrors) {
    let problems = label::key_problems(name);
    if !problems.is_empty() {
        text::report(problems, name, path, errs);
    } else if !name.contains('/') {
        if !is_standard(name) {
            errs.invalid(path, name, "must be a standard resource for containers");
        }
    } else if is_extended(name) && name.len() + "requests.".len() > 63 + 1 + 253 {
        errs.invalid(path, name, "doesn't follow extended resource name standard");
    }
}

fn validate_quantity(name: &str, amount: &ApiQuantity, path: &str, errs: &mut FieldErrors) {
    match Quantity::from_api(amount) {
        Ok(quantity) if quantity.is_negative() => errs.invalid(path, &amount.0, NOT_NEGATIVE),
        Ok(quantity) if is_extended(name) && Quantity::from_units(quantity.units()) != quantity => {
            errs.invalid(path, &amount.0, "must be an integer");
        }
        Ok(_) => {}
        Err(error) => errs.invalid(path, &amount.0, error.to_string()),
    }
}

/// Validates pod-level resources.
pub(super) fn validate_pod_level(spec: &PodSpec, path: &str, errs: &mut FieldErrors) {
    let Some(resources) = &spec.resources else { return };
    let resources_path = format!("{path}.resources");
    if resources.claims.as_ref().is_some_and(|claims| !claims.is_empty()) {
        errs.forbidden(format!("{resources_path}.claims"), "claims may not be set for Resources at pod-level");
    }
    let (limits, requests) = (resources.limits.as_ref(), resources.requests.as_ref());
    for (field, map) in [("limits", limits), ("requests", requests)] {
        for (name, amount) in map.into_iter().flatten() {
            let path = format!("{resources_path}.{field}[{name}]");
            if !is_pod_level(name) {
                errs.not_supported(&path, name, &["cpu", "hugepages-", "memory"]);
            }
            self::validate_quantity(name, amount, &path, errs);
        }
    }
    validate_requests_within_limits(limits, requests, &resources_path, errs);
    let aggregated = aggregate(spec, |resources| resources.requests.as_ref());
    for (name, text) in requests.into_iter().flatten() {
        if let (Ok(pod_request), Some(sum)) = (Quantity::from_api(text), aggregated.get(name))
            && pod_request < *sum
        {
            let why = format!("must be greater than or equal to aggregate container requests of {sum}");
            errs.invalid(format!("{resources_path}.requests[{name}]"), &text.0, why);
        }
    }
    for (index, container) in spec.containers.iter().enumerate() {
        let container_limits = container.resources.as_ref().and_then(|resources| resources.limits.as_ref());
        for (name, text) in container_limits.into_iter().flatten() {
            let Some(pod_limit) = limits.and_then(|limits| limits.get(name)) else { continue };
            if let (Ok(container_limit), Ok(bound)) = (Quantity::from_api(text), Quantity::from_api(pod_limit))
                && container_limit > bound
            {
                let path = format!("{path}.containers[{index}].resources.limits[{name}]");
                errs.invalid(path, &text.0, format!("must be less than or equal to pod limits of {}", pod_limit.0));
            }
        }
    }
}

/// Validates the pod overhead.
pub(super) fn validate_overhead(overhead: Option<&ResourceList>, path: &str, errs: &mut FieldErrors) {
    for (name, amount) in overhead.into_iter().flatten() {
        let path = format!("{path}[{name}]");
        validate_resource_name(name, &path, errs);
        self::validate_quantity(name, amount, &path, errs);
    }
}

/// Validates a container's `resizePolicy`.
pub(super) fn validate_resize_policies(
    policies: &[ContainerResizePolicy],
    restart_policy: Option<&str>,
    path: &str,
    errs: &mut FieldErrors,
) {
    for (index, policy) in policies.iter().enumerate() {
        match policy.resource_name.as_str() {
            "" => errs.required(path, ""),
            "cpu" | "memory" => {}
            other => errs.not_supported(path, other, &["cpu", "memory"]),
        }
        if policies[..index].iter().any(|before| before.resource_name == policy.resource_name) {
            errs.duplicate(format!("{path}[{index}]"), &policy.resource_name);
        }
        match policy.restart_policy.as_str() {
            "" => errs.required(path, ""),
            "RestartContainer" if restart_policy == Some("Never") => {
                let why = "must be 'NotRequired' when pod `restartPolicy` is 'Never'";
                errs.invalid(path, &policy.restart_policy, why);
            }
            "NotRequired" | "RestartContainer" => {}
            other => errs.not_supported(path, other, &["NotRequired", "RestartContainer"]),
        }
    }
}
