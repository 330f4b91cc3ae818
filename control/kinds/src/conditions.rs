//! Validation of `metav1.Condition` lists.
//!
//! Wording: ValidateConditions of k8s.io/apimachinery/pkg/apis/meta/v1/validation.

use std::collections::BTreeSet;

use corten_api::field::{FieldErrors, Problem};
use corten_api::meta::Condition;

use crate::text;

/// Unix time of Go's zero `time.Time`.
pub(crate) const ZERO_TIME: i64 = -62_135_596_800;
const MAX_REASON_LENGTH: usize = 1024;
const MAX_MESSAGE_LENGTH: usize = 32 << 10;
const REASON: &str = "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName',  or 'ReasonA,ReasonB',  or 'ReasonA:ReasonB', regex used for validation is '[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?')";

/// Validates a list of conditions.
pub(crate) fn validate(conditions: &[Condition], path: &str, errs: &mut FieldErrors) {
    let mut seen = BTreeSet::new();
    for (index, condition) in conditions.iter().enumerate() {
        let path = format!("{path}[{index}]");
        if !seen.insert(&condition.type_) {
            errs.duplicate(format!("{path}.type"), &condition.type_);
        }
        text::qualified_name(&condition.type_, format_args!("{path}.type"), errs);
        let statuses = ["False", "True", "Unknown"];
        text::one_of(Some(&condition.status), &statuses, format_args!("{path}.status"), errs);
        if let Some(generation) = condition.observed_generation.filter(|generation| *generation < 0) {
            let why = "must be greater than or equal to zero";
            errs.invalid(format!("{path}.observedGeneration"), generation, why);
        }
        if condition.last_transition_time.0.as_second() == ZERO_TIME {
            errs.required(format!("{path}.lastTransitionTime"), "must be set");
        }
        validate_reason(&condition.reason, &format!("{path}.reason"), errs);
        if condition.message.len() > MAX_MESSAGE_LENGTH {
            errs.push(format!("{path}.message"), Problem::TooLong(MAX_MESSAGE_LENGTH));
        }
    }
}

fn validate_reason(reason: &str, path: &str, errs: &mut FieldErrors) {
    let inner = |letter: char| letter.is_ascii_alphanumeric() || "_,:".contains(letter);
    let last = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    if reason.is_empty() {
        errs.required(path, "");
    } else if reason.len() > MAX_REASON_LENGTH {
        errs.push(path, Problem::TooLong(MAX_REASON_LENGTH));
    } else if !(reason.starts_with(|first: char| first.is_ascii_alphabetic())
        && reason.chars().all(inner)
        && reason.ends_with(last))
    {
        errs.invalid(path, reason, REASON);
    }
}
