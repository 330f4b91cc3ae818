//! Validation of counts and percentages in specs and statuses.
//!
//! Wording: pkg/apis/apps/validation and pkg/apis/core/validation of Kubernetes v1.36.

use corten_api::IntOrString;
use corten_api::field::{FieldErrors, Problem};
use serde::Serialize;

use crate::text;
use crate::text::FieldPath;

const PERCENT: &str = "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')";

/// Validates that a number is not negative.
pub(crate) fn not_negative(value: Option<impl Into<i64>>, path: impl Into<String>, errs: &mut FieldErrors) {
    if let Some(value) = value.map(Into::into).filter(|value| *value < 0) {
        errs.invalid(path, value, "must be greater than or equal to 0");
    }
}

/// Validates that none of the fields under `path` is negative.
pub(crate) fn none_negative(path: &str, numbers: &[(&str, Option<i64>)], errs: &mut FieldErrors) {
    for (field, value) in numbers {
        not_negative(*value, format!("{path}.{field}"), errs);
    }
}

/// Validates that none of the fields under `path` exceeds `max`.
pub(crate) fn none_above(max: i64, why: &str, path: &str, numbers: &[(&str, Option<i32>)], errs: &mut FieldErrors) {
    for (field, value) in numbers {
        if let Some(value) = value.filter(|value| i64::from(*value) > max) {
            errs.invalid(format!("{path}.{field}"), value, why);
        }
    }
}

/// Validates that a collision count does not decrease.
pub(crate) fn not_decremented(new: Option<i32>, old: Option<i32>, path: &str, errs: &mut FieldErrors) {
    if old.is_some_and(|old| new.is_none_or(|new| new < old)) {
        errs.invalid(path, new.unwrap_or(0), "cannot be decremented");
    }
}

/// Validates a non-negative integer or a percentage.
pub(crate) fn validate_int_or_percent(value: &IntOrString, path: &str, errs: &mut FieldErrors) {
    match value {
        IntOrString::Int(number) => not_negative(Some(*number), path, errs),
        IntOrString::String(text) if percent(value).is_none() => errs.invalid(path, text, PERCENT),
        IntOrString::String(_) => {}
    }
}

/// Validates that a percentage does not exceed 100%.
pub(crate) fn at_most_100_percent(value: &IntOrString, path: &str, errs: &mut FieldErrors) {
    if percent(value).is_some_and(|percent| percent > 100) {
        text::invalid_value(value, "must not be greater than 100%", path, errs);
    }
}

/// Parses a percentage such as `25%`.
pub(crate) fn percent(value: &IntOrString) -> Option<i64> {
    let IntOrString::String(text) = value else { return None };
    let digits = text.strip_suffix('%')?;
    let is_number = !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(i64::MAX))
}

/// Returns the integer or the percentage value; 0 if it is neither.
pub(crate) fn int_or_percent_value(value: &IntOrString) -> i64 {
    match value {
        IntOrString::Int(number) => i64::from(*number),
        IntOrString::String(text) => percent(value).or_else(|| text.parse().ok()).unwrap_or(0),
    }
}

/// Formats an integer or percentage without quotes.
pub(crate) fn format_int_or_string(value: &IntOrString) -> String {
    match value {
        IntOrString::Int(number) => number.to_string(),
        IntOrString::String(text) => text.clone(),
    }
}

/// Adds a NotSupported error with the value formatted as JSON.
pub(crate) fn not_supported(path: &str, value: &impl Serialize, supported: &[&str], errs: &mut FieldErrors) {
    let supported = supported.iter().map(|&value| value.to_owned()).collect();
    errs.push(path, Problem::NotSupported(serde_json::to_string(value).unwrap_or_default(), supported));
}

/// Validates the length of a list.
pub(crate) fn max_items(length: usize, max: usize, path: impl FieldPath, errs: &mut FieldErrors) {
    if length > max {
        errs.push(path.to_string(), Problem::TooMany(length, max));
    }
}
