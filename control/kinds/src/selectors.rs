//! Validation of label selectors and node selectors.
//!
//! Wording: k8s.io/apimachinery/pkg/apis/meta/v1/validation and pkg/apis/core/validation.

use corten_api::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use corten_api::field::FieldErrors;
use corten_api::meta::{LabelSelector, LabelSelectorRequirement};

use crate::{meta, text};

/// Validates an optional label selector.
pub(crate) fn validate_optional(selector: Option<&LabelSelector>, path: &str, errs: &mut FieldErrors) {
    if let Some(selector) = selector {
        validate_label_selector(selector, path, errs);
    }
}

/// Validates a label selector.
pub(crate) fn validate_label_selector(selector: &LabelSelector, path: &str, errs: &mut FieldErrors) {
    meta::validate_labels(selector.match_labels.iter().flatten(), &format!("{path}.matchLabels"), errs);
    for (index, requirement) in selector.match_expressions.iter().flatten().enumerate() {
        validate_label_requirement(requirement, &format!("{path}.matchExpressions[{index}]"), errs);
    }
}

fn validate_label_requirement(requirement: &LabelSelectorRequirement, path: &str, errs: &mut FieldErrors) {
    let values = requirement.values.as_deref().unwrap_or_default();
    match requirement.operator.as_str() {
        "In" | "NotIn" if values.is_empty() => {
            errs.required(format!("{path}.values"), "must be specified when `operator` is 'In' or 'NotIn'");
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let why = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errs.forbidden(format!("{path}.values"), why);
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        other => errs.invalid(format!("{path}.operator"), other, "not a valid selector operator"),
    }
    text::qualified_name(&requirement.key, format_args!("{path}.key"), errs);
    for (index, value) in values.iter().enumerate() {
        text::label_value(value, format_args!("{path}.values[{index}]"), errs);
    }
}

/// Whether a label selector has no requirements, and so matches everything.
pub(crate) fn is_empty(selector: &LabelSelector) -> bool {
    selector.match_labels.as_ref().is_none_or(|labels| labels.is_empty())
        && selector.match_expressions.as_ref().is_none_or(Vec::is_empty)
}

/// Validates a node selector.
pub(crate) fn validate_node_selector(selector: &NodeSelector, path: &str, errs: &mut FieldErrors) {
    if selector.node_selector_terms.is_empty() {
        return errs.required(format!("{path}.nodeSelectorTerms"), "must have at least one node selector term");
    }
    for (index, term) in selector.node_selector_terms.iter().enumerate() {
        validate_node_selector_term(term, &format!("{path}.nodeSelectorTerms[{index}]"), errs);
    }
}

/// Validates one node selector term.
pub(crate) fn validate_node_selector_term(term: &NodeSelectorTerm, path: &str, errs: &mut FieldErrors) {
    for (index, requirement) in term.match_expressions.iter().flatten().enumerate() {
        validate_node_requirement(requirement, &format!("{path}.matchExpressions[{index}]"), errs);
    }
    for (index, requirement) in term.match_fields.iter().flatten().enumerate() {
        let path = format!("{path}.matchFields[{index}]");
        let values = requirement.values.as_deref().unwrap_or_default();
        match requirement.operator.as_str() {
            "In" | "NotIn" if values.len() != 1 => {
                let why = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
                errs.required(format!("{path}.values"), why);
            }
            "In" | "NotIn" => {}
            other => errs.invalid(format!("{path}.operator"), other, "not a valid selector operator"),
        }
        if requirement.key != "metadata.name" {
            errs.invalid(format!("{path}.key"), &requirement.key, "not a valid field selector key");
            continue;
        }
        for (index, value) in values.iter().enumerate() {
            text::subdomain(value, format_args!("{path}.values[{index}]"), errs);
        }
    }
}

fn validate_node_requirement(requirement: &NodeSelectorRequirement, path: &str, errs: &mut FieldErrors) {
    let values = requirement.values.as_deref().unwrap_or_default();
    match requirement.operator.as_str() {
        "In" | "NotIn" if values.is_empty() => {
            errs.required(format!("{path}.values"), "must be specified when `operator` is 'In' or 'NotIn'");
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let why = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errs.forbidden(format!("{path}.values"), why);
        }
        "Gt" | "Lt" if values.len() != 1 => {
            errs.required(format!("{path}.values"), "must be specified single value when `operator` is 'Lt' or 'Gt'");
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt" => {}
        other => errs.invalid(format!("{path}.operator"), other, "not a valid selector operator"),
    }
    text::qualified_name(&requirement.key, format_args!("{path}.key"), errs);
}
