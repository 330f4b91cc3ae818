//! Job status validation, which applies to any managing controller.
//!
//! Rules that an existing status may already violate are ratcheted: they apply only when the relevant fields change.

use std::collections::BTreeSet;

use corten_api::api::batch::v1::{Job, JobCondition, JobStatus};
use corten_api::field::FieldErrors;

use super::{indexes, is_condition_true, is_indexed};
use crate::{counts, text};

pub(super) fn validate(new: &Job, old: &Job, errs: &mut FieldErrors) {
    let (status, before) = (new.status.clone().unwrap_or_default(), old.status.clone().unwrap_or_default());
    validate_counts(&status, errs);
    validate_uncounted_pods(&status, errs);
    validate_finished(new, &status, &before, errs);
    validate_indexes(new, &status, &before, errs);
    validate_success_criteria(new, &status, errs);
    validate_transitions(new, &status, &before, errs);
}

fn has_condition(status: &JobStatus, condition: &str) -> bool {
    is_condition_true(status.conditions.as_deref(), condition)
}

fn is_finished(status: &JobStatus) -> bool {
    has_condition(status, "Complete") || has_condition(status, "Failed")
}

fn validate_counts(status: &JobStatus, errs: &mut FieldErrors) {
    let numbers = [
        ("active", status.active),
        ("succeeded", status.succeeded),
        ("failed", status.failed),
        ("ready", status.ready),
        ("terminating", status.terminating),
    ];
    counts::none_negative("status", &numbers.map(|(field, count)| (field, count.map(i64::from))), errs);
}

/// Validates `uncountedTerminatedPods`. The Job's finalizer holds each pod until it is counted, so a UID may appear
/// only once.
fn validate_uncounted_pods(status: &JobStatus, errs: &mut FieldErrors) {
    let Some(pods) = &status.uncounted_terminated_pods else { return };
    let mut seen = BTreeSet::new();
    for (field, uids) in [("succeeded", &pods.succeeded), ("failed", &pods.failed)] {
        for (index, uid) in uids.iter().flatten().enumerate() {
            let path = format!("status.uncountedTerminatedPods.{field}[{index}]");
            if uid.is_empty() {
                errs.invalid(path, uid, "must not be empty");
            } else if !seen.insert(uid) {
                errs.duplicate(path, uid);
            }
        }
    }
}

fn validate_finished(job: &Job, status: &JobStatus, before: &JobStatus, errs: &mut FieldErrors) {
    let changed = |condition: &str| has_condition(status, condition) != has_condition(before, condition);
    let (complete, failed, done) =
        (has_condition(status, "Complete"), has_condition(status, "Failed"), is_finished(status));
    let finished_changed = is_finished(before) != done;
    let start_changed = status.start_time != before.start_time;
    let completion_changed = status.completion_time != before.completion_time;
    if complete && failed && (changed("Complete") || changed("Failed")) {
        errs.invalid_omit_value("status.conditions", "cannot set Complete=True and Failed=true conditions");
    }
    if complete && has_condition(status, "FailureTarget") && (changed("Complete") || changed("FailureTarget")) {
        errs.invalid_omit_value("status.conditions", "cannot set Complete=True and FailureTarget=true conditions");
    }
    let path = "status.completionTime";
    if changed("Complete") || completion_changed {
        if status.completion_time.is_some() && !complete {
            let why = "cannot set completionTime when there is no Complete=True condition";
            text::invalid_value(&status.completion_time, why, path, errs);
        }
        if status.completion_time.is_none() && complete {
            errs.required(path, "completionTime is required for Complete jobs");
        }
    }
    if (start_changed || completion_changed)
        && let (Some(start), Some(end)) = (&status.start_time, &status.completion_time)
        && end < start
    {
        text::invalid_value(end, "must be equal to or after `startTime`", path, errs);
    }
    if failed && !has_condition(status, "FailureTarget") && (changed("Failed") || changed("FailureTarget")) {
        let why = "cannot set Failed=True condition without the FailureTarget=true condition";
        errs.invalid_omit_value("status.conditions", why);
    }
    if complete
        && !has_condition(status, "SuccessCriteriaMet")
        && (changed("Complete") || changed("SuccessCriteriaMet"))
    {
        let why = "cannot set Complete=True condition without the SuccessCriteriaMet=true condition";
        errs.invalid_omit_value("status.conditions", why);
    }
    let active = status.active.unwrap_or(0);
    if done && active > 0 && (finished_changed || status.active != before.active) {
        errs.invalid("status.active", active, "active>0 is invalid for finished job");
    }
    let suspended = job.spec.as_ref().is_some_and(|spec| spec.suspend == Some(true));
    // A suspended Job without completions finishes without having started.
    let never_starts = suspended && job.spec.as_ref().is_some_and(|spec| spec.completions == Some(0));
    if done && status.start_time.is_none() && !never_starts && (finished_changed || start_changed) {
        errs.required("status.startTime", "startTime is required for finished job");
    }
    let pods = &status.uncounted_terminated_pods;
    let has_uncounted =
        pods.as_ref().is_some_and(|pods| pods.failed.iter().chain(&pods.succeeded).any(|uids| !uids.is_empty()));
    if done && has_uncounted && (finished_changed || *pods != before.uncounted_terminated_pods) {
        let why = "must be empty for finished job";
        text::invalid_value(pods, why, "status.uncountedTerminatedPods", errs);
    }
    if let Some(count) = status.terminating.filter(|count| done && *count > 0)
        && (finished_changed || status.terminating != before.terminating)
    {
        errs.invalid("status.terminating", count, "terminating>0 is invalid for finished job");
    }
    if let Some(ready) = status.ready.filter(|ready| *ready > active)
        && (status.ready != before.ready || status.active != before.active)
    {
        errs.invalid("status.ready", ready, "cannot set more ready pods than active");
    }
    let is_resumed = |condition: &JobCondition| condition.type_ == "Suspended" && condition.status == "False";
    let resumes = has_condition(before, "Suspended") && status.conditions.iter().flatten().any(is_resumed);
    if before.start_time.is_some() && start_changed && !suspended && !resumes {
        let why = "field is immutable for unsuspended job once set";
        text::invalid_value(&status.start_time, why, "status.startTime", errs);
    }
}

fn validate_indexes(job: &Job, status: &JobStatus, before: &JobStatus, errs: &mut FieldErrors) {
    let spec = job.spec.clone().unwrap_or_default();
    let completed = status.completed_indexes.as_deref().unwrap_or_default();
    let completed_change = status.completed_indexes != before.completed_indexes;
    let failed_change = status.failed_indexes != before.failed_indexes;
    let (completed_path, failed_path) = ("status.completedIndexes", "status.failedIndexes");
    if completed_change {
        if let Some(Err(why)) = spec.completions.map(|count| indexes::count(completed, count)) {
            errs.invalid(completed_path, completed, format!("error parsing completedIndexes: {why}"));
        }
        if !completed.is_empty() && !is_indexed(&spec) {
            let why = "cannot set non-empty completedIndexes when non-indexed completion mode";
            errs.invalid(completed_path, completed, why);
        }
    }
    let Some(failed) = status.failed_indexes.as_deref() else { return };
    if failed_change {
        match (spec.completions, spec.backoff_limit_per_index) {
            (_, None) => {
                let why = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
                errs.invalid(failed_path, failed, why);
            }
            (Some(count), Some(_)) => {
                if let Err(why) = indexes::count(failed, count) {
                    errs.invalid(failed_path, failed, format!("error parsing failedIndexes: {why}"));
                }
            }
            (None, Some(_)) => {}
        }
    }
    let common = spec.completions.and_then(|count| indexes::first_common(completed, failed, count));
    if let Some(index) = common.filter(|_| completed_change || failed_change) {
        let why = format!("failedIndexes and completedIndexes overlap at index: {index}");
        errs.invalid(failed_path, failed, why);
    }
}

fn validate_success_criteria(job: &Job, status: &JobStatus, errs: &mut FieldErrors) {
    let path = "status.conditions";
    let met = has_condition(status, "SuccessCriteriaMet");
    if met && has_condition(status, "Failed") {
        errs.invalid_omit_value(path, "cannot set SuccessCriteriaMet=True and Failed=true conditions");
    }
    if met && has_condition(status, "FailureTarget") {
        errs.invalid_omit_value(path, "cannot set SuccessCriteriaMet=True and FailureTarget=true conditions");
    }
    let has_policy = job.spec.as_ref().is_some_and(|spec| spec.success_policy.is_some());
    if has_policy && !met && has_condition(status, "Complete") {
        errs.invalid_omit_value(
            path,
            "cannot set Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True",
        );
    }
}

/// Validates that terminal conditions are not removed and counters do not decrease.
fn validate_transitions(job: &Job, status: &JobStatus, before: &JobStatus, errs: &mut FieldErrors) {
    let path = "status.conditions";
    for condition in ["Failed", "Complete", "FailureTarget"] {
        if has_condition(before, condition) && !has_condition(status, condition) {
            errs.invalid_omit_value(path, format!("cannot disable the terminal {condition}=True condition"));
        }
    }
    if status.failed.unwrap_or(0) < before.failed.unwrap_or(0) {
        errs.invalid("status.failed", status.failed.unwrap_or(0), "cannot decrease the failed counter");
    }
    // An elastic Indexed Job (`completions` equals `parallelism`) can scale down.
    let spec = job.spec.clone().unwrap_or_default();
    let elastic = is_indexed(&spec) && spec.completions == spec.parallelism;
    if !elastic && status.succeeded.unwrap_or(0) < before.succeeded.unwrap_or(0) {
        errs.invalid("status.succeeded", status.succeeded.unwrap_or(0), "cannot decrease the succeeded counter");
    }
    let (new, old) = (&status.completion_time, &before.completion_time);
    if new.is_some() && old.is_some() && new != old {
        text::invalid_value(new, text::IMMUTABLE, "status.completionTime", errs);
    }
    if has_condition(before, "SuccessCriteriaMet") && !has_condition(status, "SuccessCriteriaMet") {
        errs.invalid_omit_value(path, "cannot disable the SuccessCriteriaMet=True condition");
    }
    if has_condition(before, "Complete")
        && !has_condition(before, "SuccessCriteriaMet")
        && has_condition(status, "SuccessCriteriaMet")
    {
        let why = "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions";
        errs.invalid_omit_value(path, why);
    }
}
