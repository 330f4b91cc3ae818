//! Validation of pod updates, including the `/ephemeralcontainers` subresource.
//!
//! Wording: pkg/apis/core/validation of Kubernetes v1.36.

use corten_api::Typed;
use corten_api::api::core::v1::{Affinity, Container, NodeSelectorTerm, PodSpec};
use corten_api::field::FieldErrors;
use serde_json::Value;

use crate::text;

const FORBIDDEN_UPDATE: &str = "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

pub(super) fn validate(new: &PodSpec, old: &PodSpec, errs: &mut FieldErrors) {
    let (inits, inits_before) = (list(new.init_containers.as_ref()), list(old.init_containers.as_ref()));
    for (field, after, before) in
        [("containers", &new.containers[..], &old.containers[..]), ("initContainers", inits, inits_before)]
    {
        if after.len() != before.len() {
            return errs.forbidden(format!("spec.{field}"), "pod updates may not add or remove containers");
        }
    }
    if !validate_deadline(new, old, errs) {
        return;
    }
    let mut allowed = old.clone();
    for (container, changed) in allowed.containers.iter_mut().zip(&new.containers) {
        container.image = changed.image.clone();
    }
    for (container, changed) in allowed.init_containers.iter_mut().flatten().zip(inits) {
        container.image = changed.image.clone();
    }
    allowed.active_deadline_seconds = new.active_deadline_seconds;
    validate_tolerations(new, old, errs);
    allowed.tolerations = new.tolerations.clone();
    if old.termination_grace_period_seconds.is_some_and(|seconds| seconds < 0)
        && new.termination_grace_period_seconds == Some(1)
    {
        allowed.termination_grace_period_seconds = Some(1);
    }
    if validate_scheduling_gates(new, old, errs) {
        // While the pod is gated, its node selector and node affinity may be tightened.
        validate_node_selector(new, old, errs);
        allowed.node_selector = new.node_selector.clone();
        validate_node_affinity(required_terms(new), required_terms(old), errs);
        if pod_affinities(new) == pod_affinities(old) {
            allowed.affinity = new.affinity.clone();
        }
    }
    allowed.scheduling_gates = new.scheduling_gates.clone();
    if allowed != *new {
        errs.forbidden("spec", format!("{FORBIDDEN_UPDATE}\n{}", difference(&allowed, new)));
    }
}

fn list(list: Option<&Vec<Container>>) -> &[Container] {
    list.map_or(&[], |list| list)
}

/// Validates that `activeDeadlineSeconds` is only set or decreased. Returns whether validation should continue.
fn validate_deadline(new: &PodSpec, old: &PodSpec, errs: &mut FieldErrors) -> bool {
    const PATH: &str = "spec.activeDeadlineSeconds";
    match (new.active_deadline_seconds, old.active_deadline_seconds) {
        (Some(seconds), _) if !(0..=i64::from(i32::MAX)).contains(&seconds) => {
            errs.invalid(PATH, seconds, "must be between 0 and 2147483647, inclusive");
            false
        }
        (Some(seconds), Some(before)) if seconds > before => {
            errs.invalid(PATH, seconds, "must be less than or equal to previous value");
            false
        }
        (None, Some(_)) => {
            errs.invalid(PATH, "null", "must not update from a positive integer to nil value");
            true
        }
        _ => true,
    }
}

/// Validates that tolerations are only added; in existing ones only `tolerationSeconds` may change.
fn validate_tolerations(new: &PodSpec, old: &PodSpec, errs: &mut FieldErrors) {
    let all = new.tolerations.as_deref().unwrap_or_default();
    for before in old.tolerations.iter().flatten() {
        let preserved = all.iter().any(|after| {
            let mut same = after.clone();
            same.toleration_seconds = before.toleration_seconds;
            same == *before
        });
        if !preserved {
            let why = "existing toleration can not be modified except its tolerationSeconds";
            return errs.forbidden("spec.tolerations", why);
        }
    }
}

/// Validates that scheduling gates are only removed. Returns whether the old pod was gated.
fn validate_scheduling_gates(new: &PodSpec, old: &PodSpec, errs: &mut FieldErrors) -> bool {
    let before = old.scheduling_gates.as_deref().unwrap_or_default();
    for (index, gate) in new.scheduling_gates.iter().flatten().enumerate() {
        if !before.contains(gate) {
            let why = "only deletion is allowed, but found new scheduling gate";
            errs.forbidden(format!("spec.schedulingGates[{index}].name"), format!("{why} '{}'", gate.name));
        }
    }
    !before.is_empty()
}

/// Validates that the node selector only gains labels.
fn validate_node_selector(new: &PodSpec, old: &PodSpec, errs: &mut FieldErrors) {
    let value_of = |key: &String| new.node_selector.as_ref()?.get(key);
    if old.node_selector.iter().flatten().any(|(key, value)| value_of(key) != Some(value)) {
        let why = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        text::invalid_value(&new.node_selector, why, "spec.nodeSelector", errs);
    }
}

/// Returns the affinity without its node affinity.
fn pod_affinities(spec: &PodSpec) -> Affinity {
    Affinity { node_affinity: None, ..spec.affinity.clone().unwrap_or_default() }
}

fn required_terms(spec: &PodSpec) -> &[NodeSelectorTerm] {
    let nodes = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref());
    let required = nodes.and_then(|nodes| nodes.required_during_scheduling_ignored_during_execution.as_ref());
    required.map_or(&[], |selector| &selector.node_selector_terms)
}

/// Validates that the required terms of the node affinity, if there were any, only gain requirements.
fn validate_node_affinity(new: &[NodeSelectorTerm], old: &[NodeSelectorTerm], errs: &mut FieldErrors) {
    const PATH: &str = "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
    if !old.is_empty() && new.len() != old.len() {
        let why = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return text::invalid_value(&new, why, PATH, errs);
    }
    let extends = |after: &Option<Vec<_>>, before: &Option<Vec<_>>| {
        after.as_deref().unwrap_or_default().starts_with(before.as_deref().unwrap_or_default())
    };
    for (index, (after, before)) in new.iter().zip(old).enumerate().filter(|(_, (after, before))| after != before) {
        // An empty term matches no node, so a requirement would widen it.
        let is_narrower = *before != NodeSelectorTerm::default()
            && extends(&after.match_expressions, &before.match_expressions)
            && extends(&after.match_fields, &before.match_fields);
        if !is_narrower {
            let why = "only additions are allowed (no mutations or deletions)";
            text::invalid_value(after, why, format_args!("{PATH}[{index}]"), errs);
        }
    }
}

/// Returns a diff of two specs for error messages: `- path: before`, `+ path: after`.
fn difference(before: &PodSpec, after: &PodSpec) -> String {
    let value = |spec: &PodSpec| spec.to_value().unwrap_or_default();
    let mut lines = Vec::new();
    compare(&value(before), &value(after), "spec", &mut lines);
    lines.join("\n")
}

fn compare(before: &Value, after: &Value, path: &str, lines: &mut Vec<String>) {
    const MAX_DIFF_LINES: usize = 20;
    if before == after || lines.len() >= MAX_DIFF_LINES {
        return;
    }
    match (before, after) {
        (Value::Object(old), Value::Object(new)) => {
            for key in old.keys().chain(new.keys().filter(|key| !old.contains_key(*key))) {
                let at = |map: &serde_json::Map<String, Value>| map.get(key).cloned().unwrap_or_default();
                compare(&at(old), &at(new), &format!("{path}.{key}"), lines);
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                compare(old, new, &format!("{path}[{index}]"), lines);
            }
        }
        _ => {
            lines.extend(Some(before).filter(|value| !value.is_null()).map(|value| format!("- {path}: {value}")));
            lines.extend(Some(after).filter(|value| !value.is_null()).map(|value| format!("+ {path}: {value}")));
        }
    }
}

/// Validates that ephemeral containers are only added, never changed or removed.
pub(super) fn validate_ephemeral(new: &PodSpec, old: &PodSpec, errs: &mut FieldErrors) {
    const PATH: &str = "spec.ephemeralContainers";
    let after = new.ephemeral_containers.as_deref().unwrap_or_default();
    for before in old.ephemeral_containers.iter().flatten() {
        match after.iter().find(|container| container.name == before.name) {
            None => {
                let why = format!("existing ephemeral containers {:?} may not be removed\n", before.name);
                errs.forbidden(PATH, why);
            }
            Some(container) if container != before => {
                let why = format!("existing ephemeral containers {:?} may not be changed\n", before.name);
                errs.forbidden(PATH, why);
            }
            Some(_) => {}
        }
    }
}
