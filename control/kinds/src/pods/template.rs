//! Defaulting, validation and warnings for the pod templates of workload kinds.

use std::collections::BTreeMap;

use corten_api::api::core::v1::PodTemplateSpec;
use corten_api::field::FieldErrors;
use corten_api::meta::{LabelSelector, ObjectMeta};
use corten_api::selector::Labels;

use super::{defaults, strict, validate as pods};
use crate::{meta, selectors, text};

const NO_MATCH: &str = "`selector` does not match template `labels`";

/// Applies template defaults. Pod-only defaults are applied when a pod is created.
pub(crate) fn default(template: &mut PodTemplateSpec) {
    defaults::pod_spec(template.spec.get_or_insert_default());
}

/// Labels of the pods of this template.
pub(crate) fn labels(template: &PodTemplateSpec) -> BTreeMap<String, String> {
    template.metadata.as_ref().and_then(|meta| meta.labels.clone()).unwrap_or_default()
}

/// Validates a template's metadata and spec. `owner` is the metadata of the object that has the template.
pub(crate) fn validate(template: &PodTemplateSpec, owner: &ObjectMeta, path: &str, errs: &mut FieldErrors) {
    let metadata = template.metadata.clone().unwrap_or_default();
    let (annotations_path, spec_path) = (format!("{path}.annotations"), format!("{path}.spec"));
    meta::validate_labels(metadata.labels.iter().flatten(), &format!("{path}.labels"), errs);
    meta::validate_annotations(metadata.annotations.iter().flatten(), &annotations_path, errs);
    let Some(spec) = &template.spec else { return errs.required(format!("{spec_path}.containers"), "") };
    pods::pod_spec(spec, &spec_path, errs);
    if !strict::is_from_template(owner) {
        strict::validate_annotations(&metadata, spec, &annotations_path, errs);
        strict::validate_spec(spec, &spec_path, errs);
    }
    super::options::validate(&metadata, spec, path, errs);
    if spec.ephemeral_containers.as_ref().is_some_and(|containers| !containers.is_empty()) {
        let why = "ephemeral containers not allowed in pod template";
        errs.forbidden(format!("{path}.spec.ephemeralContainers"), why);
    }
}

/// Validates the template of a long-running workload: `restartPolicy: Always` and no `activeDeadlineSeconds`.
pub(crate) fn validate_long_running(template: &PodTemplateSpec, kind: &str, path: &str, errs: &mut FieldErrors) {
    let Some(spec) = &template.spec else { return };
    let policy = spec.restart_policy.as_deref().unwrap_or_default();
    if policy != "Always" {
        errs.not_supported(format!("{path}.spec.restartPolicy"), policy, &["Always"]);
    }
    if spec.active_deadline_seconds.is_some() {
        let why = format!("activeDeadlineSeconds in {kind} is not Supported");
        errs.forbidden(format!("{path}.spec.activeDeadlineSeconds"), why);
    }
}

/// Validates a workload's selector, which must not be empty.
///
/// The API types cannot distinguish a missing selector from an empty one: both get upstream's error for a missing one.
pub(crate) fn validate_selector(selector: &LabelSelector, errs: &mut FieldErrors) {
    if selectors::is_empty(selector) {
        errs.required("spec.selector", "");
    }
    selectors::validate_label_selector(selector, "spec.selector", errs);
}

/// Validates that the selector matches the template's labels. A missing selector matches nothing.
pub(crate) fn validate_match(selector: &LabelSelector, template: &PodTemplateSpec, path: &str, errs: &mut FieldErrors) {
    let labels = labels(template);
    let parsed = Labels::from_selector(selector);
    if selectors::is_empty(selector) || parsed.is_ok_and(|parsed| !parsed.matches(&labels)) {
        text::invalid_value(&labels, NO_MATCH, format_args!("{path}.metadata.labels"), errs);
    }
}

/// Validates that a label-map selector matches the template's labels.
pub(crate) fn validate_map_match(
    selector: &BTreeMap<String, String>,
    template: &PodTemplateSpec,
    path: &str,
    errs: &mut FieldErrors,
) {
    let labels = labels(template);
    if !Labels::from_map(selector).matches(&labels) {
        text::invalid_value(&labels, NO_MATCH, format_args!("{path}.metadata.labels"), errs);
    }
}

/// Returns a warning if a new workload's name, the prefix of its pod names, is not a DNS label.
pub(crate) fn name_warnings(metadata: &ObjectMeta) -> Vec<String> {
    let problems = crate::text::label_problems(metadata.name.as_deref().unwrap_or_default());
    if problems.is_empty() {
        return problems;
    }
    let why =
        "this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is recommended";
    vec![format!("metadata.name: {why}: [{}]", problems.join(" "))]
}

/// Returns the warnings for a new or changed template; none for an unchanged one.
pub(crate) fn warnings(new: Option<&PodTemplateSpec>, old: Option<&PodTemplateSpec>, path: &str) -> Vec<String> {
    match new {
        Some(PodTemplateSpec { metadata, spec: Some(spec) }) if old != new => {
            super::warnings::spec(spec, metadata.as_ref(), &format!("{path}."))
        }
        _ => Vec::new(),
    }
}

/// Validates the template of a Deployment or ReplicaSet.
pub(crate) fn validate_replicas(
    selector: &LabelSelector,
    template: &PodTemplateSpec,
    owner: &ObjectMeta,
    errs: &mut FieldErrors,
) {
    let path = "spec.template";
    validate_match(selector, template, path, errs);
    validate(template, owner, path, errs);
    // Upstream's message says "ReplicaSet" for both kinds.
    validate_long_running(template, "ReplicaSet", path, errs);
}

/// Validates that the selector is unchanged.
pub(crate) fn validate_selector_update(new: &LabelSelector, old: Option<&LabelSelector>, errs: &mut FieldErrors) {
    if let Some(old) = old {
        text::unchanged(new, old, "spec.selector", errs);
    }
}
