//! Validation of string fields: names, keys and values.
//!
//! Wording: k8s.io/apimachinery/pkg/util/validation and pkg/apis/core/validation of Kubernetes v1.36.

use std::fmt::Display;

use corten_api::field::{FieldErrors, Problem};
use corten_api::label;
use serde::Serialize;

/// Maximum length of a CSI or DRA driver name.
const MAX_DRIVER_NAME_LENGTH: usize = 63;
/// Error message for a change to an immutable field.
pub(crate) const IMMUTABLE: &str = "field is immutable";

/// The path of a field. One from `format_args!` is formatted only if the field has an error.
pub(crate) trait FieldPath: Display + Copy {}

impl<P: Display + Copy> FieldPath for P {}

/// Adds an Invalid error for each of a value's problems.
pub(crate) fn report(problems: Vec<String>, text: &str, path: impl FieldPath, errs: &mut FieldErrors) {
    for why in problems {
        errs.invalid(path.to_string(), text, why);
    }
}

/// Validates an RFC 1123 subdomain, such as a class name.
pub(crate) fn subdomain(text: &str, path: impl FieldPath, errs: &mut FieldErrors) {
    report(label::subdomain_problems(text), text, path, errs);
}

/// Validates a required RFC 1123 subdomain.
pub(crate) fn required_subdomain(text: &str, path: impl FieldPath, errs: &mut FieldErrors) {
    if text.is_empty() { errs.required(path.to_string(), "") } else { subdomain(text, path, errs) }
}

/// Validates an RFC 1123 label.
pub(crate) fn dns_label(text: &str, path: impl FieldPath, errs: &mut FieldErrors) {
    report(label_problems(text), text, path, errs);
}

/// Validates a required RFC 1123 label.
pub(crate) fn required_dns_label(text: &str, path: impl FieldPath, errs: &mut FieldErrors) {
    if text.is_empty() { errs.required(path.to_string(), "") } else { dns_label(text, path, errs) }
}

/// Validates a qualified name, such as a label key.
pub(crate) fn qualified_name(text: &str, path: impl FieldPath, errs: &mut FieldErrors) {
    report(label::key_problems(text), text, path, errs);
}

/// Validates a label value.
pub(crate) fn label_value(text: &str, path: impl FieldPath, errs: &mut FieldErrors) {
    report(label::value_problems(text), text, path, errs);
}

/// Validates that a string is not empty.
pub(crate) fn required(text: &str, path: impl FieldPath, errs: &mut FieldErrors) {
    if text.is_empty() {
        errs.required(path.to_string(), "");
    }
}

/// Validates a CSI or DRA driver name.
pub(crate) fn driver_name(name: &str, path: impl FieldPath, errs: &mut FieldErrors) {
    if name.is_empty() {
        errs.required(path.to_string(), "");
    }
    if name.len() > MAX_DRIVER_NAME_LENGTH {
        errs.push(path.to_string(), Problem::TooLong(MAX_DRIVER_NAME_LENGTH));
    }
    report(label::subdomain_problems(&name.to_lowercase()), name, path, errs);
}

/// Validates an enum value, if it is set.
pub(crate) fn one_of(value: Option<&str>, supported: &[&str], path: impl FieldPath, errs: &mut FieldErrors) {
    if let Some(value) = value.filter(|value| !supported.contains(value)) {
        errs.not_supported(path.to_string(), value, supported);
    }
}

/// Validates a required enum value.
pub(crate) fn required_one_of(value: Option<&str>, supported: &[&str], path: impl FieldPath, errs: &mut FieldErrors) {
    match value {
        None | Some("") => errs.required(path.to_string(), ""),
        value => one_of(value, supported, path, errs),
    }
}

/// Sets a field that is absent or empty.
pub(crate) fn default_if_empty(field: &mut Option<String>, default: &str) {
    if field.as_deref().is_none_or(str::is_empty) {
        *field = Some(default.to_owned());
    }
}

/// Validates that a path has no `..` segments.
pub(crate) fn no_backsteps(text: &str, path: impl FieldPath, errs: &mut FieldErrors) {
    if text.split('/').any(|part| part == "..") {
        errs.invalid(path.to_string(), text, "must not contain '..'");
    }
}

/// Adds an Invalid error with the value formatted as JSON.
pub(crate) fn invalid_value(value: &impl Serialize, why: &str, path: impl FieldPath, errs: &mut FieldErrors) {
    errs.push(path.to_string(), Problem::Invalid(serde_json::to_string(value).unwrap_or_default(), why.to_owned()));
}

/// Validates that a field is unchanged.
pub(crate) fn unchanged<T: Serialize + PartialEq>(new: &T, old: &T, path: impl FieldPath, errs: &mut FieldErrors) {
    if new != old {
        invalid_value(new, IMMUTABLE, path, errs);
    }
}

const LABEL: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";

/// Returns the validation errors of an RFC 1123 label.
pub(crate) fn label_problems(name: &str) -> Vec<String> {
    let mut problems = too_long(name, 63);
    if !is_label(name) {
        problems.push(if name.split('.').all(is_label) { "must not contain dots" } else { LABEL }.to_owned());
    }
    problems
}

pub(crate) fn too_long(name: &str, max: usize) -> Vec<String> {
    if name.len() > max { vec![format!("must be no more than {max} characters")] } else { Vec::new() }
}

pub(crate) fn is_label(name: &str) -> bool {
    let inner = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-';
    !name.is_empty() && name.chars().all(inner) && !name.starts_with('-') && !name.ends_with('-')
}
