//! API warnings shared by several kinds.
//!
//! Wording: pkg/api/node/util.go and pkg/api/persistentvolumeclaim/util.go of Kubernetes v1.36.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use corten_api::api::core::v1::{NodeSelectorRequirement, NodeSelectorTerm, PersistentVolumeClaimSpec};
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use corten_api::meta::ObjectMeta;
use corten_api::quantity::Quantity;

use crate::access_modes::CLASS_ANNOTATION;

/// Returns a warning if a deprecated annotation is set.
pub(crate) fn annotation(metadata: &ObjectMeta, key: &str, why: &str) -> Option<String> {
    let is_set = metadata.annotations.as_ref().is_some_and(|all| all.contains_key(key));
    is_set.then(|| format!("metadata.annotations[{key}]: {why}"))
}

/// Returns a warning if the storage class is set by annotation.
pub(crate) fn storage_class(metadata: &ObjectMeta) -> Option<String> {
    annotation(metadata, CLASS_ANNOTATION, "deprecated since v1.8; use \"storageClassName\" attribute instead")
}

/// Returns the deprecation message for a node label.
pub(crate) fn node_label(key: &str) -> Option<&'static str> {
    let message = match key {
        "beta.kubernetes.io/arch" => "deprecated since v1.14; use \"kubernetes.io/arch\" instead",
        "beta.kubernetes.io/os" => "deprecated since v1.14; use \"kubernetes.io/os\" instead",
        "failure-domain.beta.kubernetes.io/region" => {
            "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead"
        }
        "failure-domain.beta.kubernetes.io/zone" => {
            "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead"
        }
        "beta.kubernetes.io/instance-type" => {
            "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead"
        }
        "app.kubernetes.io/created-by" => "deprecated since v1.9",
        "scheduler.alpha.kubernetes.io/preferAvoidPods" => "deprecated since v1.22; use Taints and Tolerations instead",
        "node-role.kubernetes.io/master" => "use \"node-role.kubernetes.io/control-plane\" instead",
        _ => return None,
    };
    Some(message)
}

/// Returns warnings for deprecated labels in a node selector.
pub(crate) fn node_selector(selector: Option<&BTreeMap<String, String>>, path: &str) -> Vec<String> {
    let keys = selector.into_iter().flatten().map(|(key, _)| key);
    keys.filter_map(|key| Some(format!("{path}[{key}]: {}", node_label(key)?))).collect()
}

/// Returns warnings for deprecated labels in a node selector term.
pub(crate) fn node_term(term: &NodeSelectorTerm, path: &str) -> Vec<String> {
    let requirements = term.match_expressions.iter().flatten().enumerate();
    let warning = |(index, requirement): (usize, &NodeSelectorRequirement)| {
        let message = node_label(&requirement.key)?;
        Some(format!("{path}.matchExpressions[{index}].key: {} is {message}", requirement.key))
    };
    requirements.filter_map(warning).collect()
}

/// Returns a warning for a fractional byte quantity.
pub(crate) fn fractional_bytes(
    quantities: Option<&BTreeMap<String, ApiQuantity>>,
    name: &str,
    path: &str,
) -> Option<String> {
    let text = quantities?.get(name)?;
    let is_fraction = Quantity::from_api(text).is_ok_and(|amount| amount.millis() % 1000 != 0);
    is_fraction.then(|| format!("{path}[{name}]: fractional byte value {:?} is invalid, must be an integer", text.0))
}

/// Returns warnings for a PersistentVolumeClaim spec, standalone or in a template.
pub(crate) fn claim(spec: &PersistentVolumeClaimSpec, path: &str) -> Vec<String> {
    let resources = spec.resources.clone().unwrap_or_default();
    let fields = [("requests", resources.requests), ("limits", resources.limits)];
    let warning = |(field, amounts): (&str, Option<BTreeMap<String, ApiQuantity>>)| {
        fractional_bytes(amounts.as_ref(), "storage", &format!("{path}.resources.{field}"))
    };
    fields.into_iter().filter_map(warning).collect()
}

/// Returns a warning if an IPv6 address is not in canonical form.
pub(crate) fn non_canonical_ip(text: &str, path: &str) -> Option<String> {
    let address: Ipv6Addr = text.parse().ok()?;
    let canonical = address.to_string();
    (canonical != text)
        .then(|| format!("{path}: IPv6 address {text:?} should be in RFC 5952 canonical format ({canonical:?})"))
}
