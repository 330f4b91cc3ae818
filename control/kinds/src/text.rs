//! Validation of string fields: names, keys and values.
//!
//! Wording: k8s.io/apimachinery/pkg/util/validation and pkg/apis/core/validation of Kubernetes v1.36.

use corten_api::field::{FieldErrors, Problem};
use corten_api::label;
use serde::Serialize;

/// Maximum length of a CSI or DRA driver name.
const MAX_DRIVER_NAME_LENGTH: usize = 63;
/// Error message for a change to an immutable field.
pub(crate) const IMMUTABLE: &str = "field is immutable";

/// Validates an RFC 1123 subdomain, such as a class name.
pub(crate) fn subdomain(text: &str, path: &str, errs: &mut FieldErrors) {
    for why in label::subdomain_problems(text) {
        errs.invalid(path, text, why);
    }
}

/// Validates a required RFC 1123 subdomain.
pub(crate) fn required_subdomain(text: &str, path: &str, errs: &mut FieldErrors) {
    if text.is_empty() { errs.required(path, "") } else { subdomain(text, path, errs) }
}

/// Validates an RFC 1123 label.
pub(crate) fn dns_label(text: &str, path: &str, errs: &mut FieldErrors) {
    for why in label_problems(text) {
        errs.invalid(path, text, why);
    }
}

/// Validates a qualified name, such as a label key.
pub(crate) fn qualified_name(text: &str, path: &str, errs: &mut FieldErrors) {
    for why in label::key_problems(text) {
        errs.invalid(path, text, why);
    }
}

/// Validates a label value.
pub(crate) fn label_value(text: &str, path: &str, errs: &mut FieldErrors) {
    for why in label::value_problems(text) {
        errs.invalid(path, text, why);
    }
}

/// Validates that a string is not empty.
pub(crate) fn required(text: &str, path: &str, errs: &mut FieldErrors) {
    if text.is_empty() {
        errs.required(path, "");
    }
}

/// Validates a CSI or DRA driver name.
pub(crate) fn driver_name(name: &str, path: &str, errs: &mut FieldErrors) {
    if name.is_empty() {
        errs.required(path, "");
    }
    if name.len() > MAX_DRIVER_NAME_LENGTH {
        errs.push(path, Problem::TooLong(MAX_DRIVER_NAME_LENGTH));
    }
    for why in label::subdomain_problems(&name.to_lowercase()) {
        errs.invalid(path, name, why);
    }
}

/// Validates an enum value, if it is set.
pub(crate) fn one_of(value: Option<&str>, supported: &[&str], path: &str, errs: &mut FieldErrors) {
    if let Some(value) = value.filter(|value| !supported.contains(value)) {
        errs.not_supported(path, value, supported);
    }
}

/// Validates that a path has no `..` segments.
pub(crate) fn no_backsteps(text: &str, path: &str, errs: &mut FieldErrors) {
    if text.split('/').any(|part| part == "..") {
        errs.invalid(path, text, "must not contain '..'");
    }
}

/// Adds an Invalid error with the value formatted as JSON.
pub(crate) fn invalid_value(value: &impl Serialize, why: &str, path: &str, errs: &mut FieldErrors) {
    errs.push(path, Problem::Invalid(serde_json::to_string(value).unwrap_or_default(), why.to_owned()));
}

/// Validates that a field is unchanged.
pub(crate) fn unchanged<T: Serialize + PartialEq>(new: &T, old: &T, path: &str, errs: &mut FieldErrors) {
    if new != old {
        invalid_value(new, IMMUTABLE, path, errs);
    }
}

const LABEL: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";

/// Returns the validation errors of an RFC 1123 label.
pub(crate) fn label_problems(name: &str) -> Vec<String> {
    let mut problems = too_long(name, 63);
    if !is_label(name) {
        problems.push(LABEL.to_owned());
    }
    problems
}

pub(crate) fn too_long(name: &str, max: usize) -> Vec<String> {
    if name.len() > max { vec![format!("must be no more than {max} bytes")] } else { Vec::new() }
}

pub(crate) fn is_label(name: &str) -> bool {
    let inner = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-';
    !name.is_empty() && name.chars().all(inner) && !name.starts_with('-') && !name.ends_with('-')
}
