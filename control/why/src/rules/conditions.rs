//! Custom resources and other kinds without a rule of their own: what they own, and their conventional conditions.

use super::finding::Diagnosis;
use super::text;
use super::{Context, JOB, STUCK_SECONDS, scope};
use crate::object::{Condition, Object, RECENT_SECONDS, is_negative};
use crate::report::{Cause, Finding};

/// Conditions that are bad unless they are true.
pub(super) const POSITIVE: [&str; 8] =
    ["Ready", "Available", "Healthy", "Synced", "Accepted", "Programmed", "Established", "Succeeded"];

pub(super) fn examine<'a>(cx: &Context<'a>, object: &'a Object) -> Diagnosis {
    let conditions = &object.conditions;
    let is_one_of = |condition: &Condition, types: &[&str]| types.contains(&condition.type_.as_str());
    let is_bad = |condition: &&Condition| {
        is_one_of(condition, &POSITIVE) && condition.status != "True"
            || is_negative(&condition.type_) && condition.status == "True"
    };
    let bad: Vec<&Condition> = conditions.iter().filter(is_bad).collect();
    // An owner that reports itself as well has got over its failed Jobs and pods.
    let is_well = bad.is_empty() && conditions.iter().any(|condition| is_one_of(condition, &POSITIVE));
    let is_history = |dependent: &Object| {
        is_well && (dependent.kind() == JOB || dependent.pod.is_finished) && dependent.deleted.is_none()
    };
    let mut diagnosis =
        cx.examine_all(scope::dependents(cx, object).into_iter().filter(|dependent| !is_history(dependent)));
    let Some(first) = bad.first() else { return diagnosis };
    if diagnosis.has_errors() {
        return diagnosis.map(|finding| finding.with_condition(first));
    }
    let age = cx.since(first.last_transition_time.or(object.created));
    let is_outdated = first.observed_generation.is_some_and(|observed| observed < object.generation);
    let is_working = diagnosis.is_progressing
        || is_outdated
        || first.status == "Unknown"
        || object.has_condition("Reconciling")
        || object.has_condition("Progressing");
    let is_definite = !is_outdated && bad.iter().any(|condition| is_negative(&condition.type_));
    if !is_definite && age < if is_working { RECENT_SECONDS } else { STUCK_SECONDS } {
        diagnosis.is_progressing = true;
        return diagnosis;
    }
    diagnosis.add(bad.iter().copied().fold(finding(object, first), Finding::with_condition));
    diagnosis
}

/// Reports a bad condition as it is.
pub(super) fn finding(object: &Object, condition: &Condition) -> Finding {
    let reason = if condition.reason.is_empty() { String::new() } else { format!(": {}", condition.reason) };
    let summary = format!("Condition {} is {}{reason}.", condition.type_, condition.status);
    Finding::new(Cause::ConditionFailed, object, summary)
        .with_condition(condition)
        .next(format!("See {} and the log of its controller.", text::describe(object)))
}
