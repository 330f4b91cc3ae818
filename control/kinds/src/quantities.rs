//! Validation of resource names and quantities.
//!
//! Wording and names: pkg/apis/core/helper and pkg/apis/core/validation of Kubernetes v1.36.

use std::collections::BTreeMap;

use corten_api::field::FieldErrors;
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use corten_api::quantity::Quantity;

use crate::text;

/// Quantities by resource name.
pub(crate) type ResourceList = BTreeMap<String, ApiQuantity>;

const CONTAINER_RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
/// Standard quota resource names.
const QUOTA_RESOURCES: [&str; 19] = [
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "persistentvolumeclaims",
    "configmaps",
    "services.nodeports",
    "services.loadbalancers",
];
/// Resources whose quantities must be integers.
const INTEGER_RESOURCES: [&str; 9] = [
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];
const HUGE_PAGES: &str = "hugepages-";

/// Parses a quantity; returns zero if it is invalid.
pub(crate) fn parse_or_zero(quantity: &ApiQuantity) -> Quantity {
    Quantity::from_api(quantity).unwrap_or(Quantity::ZERO)
}

/// Formats a quantity in canonical form, or unchanged if it is invalid.
pub(crate) fn canonical(quantity: &ApiQuantity) -> String {
    Quantity::from_api(quantity).map_or_else(|_| quantity.0.clone(), |amount| amount.to_string())
}

/// Whether the name is a standard quota resource.
pub(crate) fn is_standard_quota(name: &str) -> bool {
    QUOTA_RESOURCES.contains(&name) || name.starts_with("requests.hugepages-") || name.starts_with(HUGE_PAGES)
}

/// Whether the name is an extended resource, such as `example.com/gpu`.
pub(crate) fn is_extended(name: &str) -> bool {
    let native = !name.contains('/') || name.contains("kubernetes.io/");
    !native && !name.starts_with("requests.") && corten_api::label::key_problems(&format!("requests.{name}")).is_empty()
}

/// Validates a quantity: not negative, and an integer for integer resources.
pub(crate) fn validate_quantity(name: &str, amount: &ApiQuantity, path: &str, errs: &mut FieldErrors) {
    match Quantity::from_api(amount) {
        Err(error) => errs.invalid(path, &amount.0, error.to_string()),
        Ok(value) => {
            if value.is_negative() {
                errs.invalid(path, value.to_string(), "must be greater than or equal to 0");
            }
            if (INTEGER_RESOURCES.contains(&name) || is_extended(name)) && !value.is_whole() {
                errs.invalid(path, value.to_string(), "must be an integer");
            }
        }
    }
}

/// Validates that a quantity is greater than zero.
pub(crate) fn validate_positive(quantity: &ApiQuantity, path: &str, errs: &mut FieldErrors) {
    if let Ok(value) = Quantity::from_api(quantity)
        && (value.is_negative() || value.is_zero())
    {
        errs.invalid(path, value.to_string(), "must be greater than zero");
    }
}

/// Validates a container resource name.
pub(crate) fn validate_container_resource_name(name: &str, path: &str, errs: &mut FieldErrors) {
    text::qualified_name(name, path, errs);
    if !name.contains('/') && !CONTAINER_RESOURCES.contains(&name) && !name.starts_with(HUGE_PAGES) {
        errs.invalid(path, name, "must be a standard resource for containers");
    }
}

/// Validates a quota resource name.
pub(crate) fn validate_quota_resource_name(name: &str, path: &str, errs: &mut FieldErrors) {
    text::qualified_name(name, path, errs);
    if !name.contains('/') && !is_standard_quota(name) {
        errs.invalid(path, name, "must be a standard resource for quota");
    }
}
