//! The annotation that definitions in the groups of the Kubernetes project must have.

use corten_api::field::FieldErrors;
use corten_api::json::text;
use serde_json::Value;

const ANNOTATION: &str = "api-approved.kubernetes.io";
const REFERENCE: &str = "see https://github.com/kubernetes/enhancements/pull/1111";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Approval {
    Approved,
    Bypassed,
    Invalid,
    Missing,
}

/// Returns the state of the approval and a message, if the definition's group is protected.
pub(super) fn of(definition: &Value) -> Option<(Approval, String)> {
    let group = format!(".{}", text(&definition["spec"]["group"]));
    if !group.ends_with(".k8s.io") && !group.ends_with(".kubernetes.io") {
        return None;
    }
    let value = annotation(definition);
    let is_url = value.split_once("://").is_some_and(|(scheme, rest)| {
        !scheme.is_empty() && !scheme.contains(' ') && rest.starts_with(|first| first != '/')
    });
    let demand = format!("protected groups must have approval annotation {ANNOTATION:?}");
    Some(if value.is_empty() {
        (Approval::Missing, format!("{demand}, {REFERENCE}"))
    } else if value.starts_with("unapproved") {
        (Approval::Bypassed, format!("not approved: {value:?}"))
    } else if is_url {
        (Approval::Approved, format!("approved in {value}"))
    } else {
        (Approval::Invalid, format!("{demand} with either a URL or a reason starting with \"unapproved\", {REFERENCE}"))
    })
}

pub(super) fn validate(new: &Value, old: Option<&Value>, errs: &mut FieldErrors) {
    let path = format!("metadata.annotations[{ANNOTATION}]");
    let before = old.and_then(of).map(|(approval, _)| approval);
    match of(new).filter(|(approval, _)| before != Some(*approval)) {
        Some((Approval::Missing, why)) => errs.required(path, why),
        Some((Approval::Invalid, why)) => errs.invalid(path, annotation(new), why),
        _ => {}
    }
}

fn annotation(definition: &Value) -> &str {
    text(&definition["metadata"]["annotations"][ANNOTATION])
}
