//! Quota scope matching.

use corten_api::names::Names;
use serde_json::Value;

use super::super::{is, is_pod, list};

/// Returns whether the object matches all of the quota's scopes.
pub(super) fn matches(quota: &Value, names: &Names, object: &Value) -> bool {
    let spec = &quota["spec"];
    let plain = list(spec, "scopes").iter().filter_map(Value::as_str);
    let selected = list(&spec["scopeSelector"], "matchExpressions");
    plain.into_iter().all(|scope| matches_scope(scope, "Exists", &[], names, object))
        && selected.iter().all(|requirement| {
            let text = |field: &str| requirement[field].as_str().unwrap_or_default();
            matches_scope(text("scopeName"), text("operator"), list(requirement, "values"), names, object)
        })
}

fn matches_scope(scope: &str, operator: &str, values: &[Value], names: &Names, object: &Value) -> bool {
    let spec = &object["spec"];
    if scope == "VolumeAttributesClass" {
        return is(names, "", "PersistentVolumeClaim") && matches_attributes_class(object, operator, values);
    }
    if !is_pod(names) {
        return false;
    }
    let terminating = spec["activeDeadlineSeconds"].as_i64().is_some_and(|seconds| seconds >= 0);
    match scope {
        "Terminating" => terminating,
        "NotTerminating" => !terminating,
        "BestEffort" => is_best_effort(object),
        "NotBestEffort" => !is_best_effort(object),
        "PriorityClass" => matches_class_name(spec["priorityClassName"].as_str(), operator, values),
        "CrossNamespacePodAffinity" => has_cross_namespace_affinity(spec),
        _ => false,
    }
}

/// Returns whether any class of a claim matches. While its volume is modified, it has both the old and the new one.
fn matches_attributes_class(claim: &Value, operator: &str, values: &[Value]) -> bool {
    let classes = [
        &claim["spec"]["volumeAttributesClassName"],
        &claim["status"]["currentVolumeAttributesClassName"],
        &claim["status"]["modifyVolumeStatus"]["targetVolumeAttributesClassName"],
    ];
    let mut names = classes.into_iter().filter_map(Value::as_str).filter(|name| !name.is_empty()).peekable();
    if names.peek().is_none() {
        return matches_class_name(None, operator, values);
    }
    names.any(|name| matches_class_name(Some(name), operator, values))
}

fn matches_class_name(name: Option<&str>, operator: &str, values: &[Value]) -> bool {
    let name = name.unwrap_or_default();
    let listed = || values.iter().any(|value| value == name);
    match operator {
        "Exists" => !name.is_empty(),
        "DoesNotExist" => name.is_empty(),
        "In" => !name.is_empty() && listed(),
        "NotIn" => name.is_empty() || !listed(),
        _ => false,
    }
}

fn is_best_effort(pod: &Value) -> bool {
    pod["status"]["qosClass"] == "BestEffort"
}

/// Returns whether the pod has cross-namespace affinity or anti-affinity terms.
fn has_cross_namespace_affinity(spec: &Value) -> bool {
    let terms = |kind: &str| {
        let affinity = &spec["affinity"][kind];
        let required = list(affinity, "requiredDuringSchedulingIgnoredDuringExecution").iter();
        let preferred = list(affinity, "preferredDuringSchedulingIgnoredDuringExecution").iter();
        required.chain(preferred.map(|weighted| &weighted["podAffinityTerm"])).collect::<Vec<_>>()
    };
    let is_cross_namespace =
        |term: &&Value| !list(term, "namespaces").is_empty() || term["namespaceSelector"].is_object();
    terms("podAffinity").iter().any(is_cross_namespace) || terms("podAntiAffinity").iter().any(is_cross_namespace)
}
