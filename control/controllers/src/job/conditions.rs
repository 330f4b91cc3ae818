//! Job conditions.

use corten_api::api::batch::v1::{Job, JobCondition, JobStatus};
use corten_api::meta::Time;
use corten_base::Timestamp;

pub(crate) const COMPLETE: &str = "Complete";
pub(crate) const FAILED: &str = "Failed";
pub(super) const SUSPENDED: &str = "Suspended";
/// The Job fails once its pods have terminated.
pub(super) const FAILURE_TARGET: &str = "FailureTarget";
/// The Job completes once its pods have terminated.
pub(super) const SUCCESS_CRITERIA_MET: &str = "SuccessCriteriaMet";

/// Returns the condition of this type if its status is `True`.
pub(super) fn find_true<'a>(status: &'a JobStatus, kind: &str) -> Option<&'a JobCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == kind && condition.status == "True")
}

/// Returns the `Complete` or `Failed` condition of a finished Job.
pub(crate) fn finished_condition(job: &Job) -> Option<&JobCondition> {
    let status = job.status.as_ref()?;
    find_true(status, COMPLETE).or_else(|| find_true(status, FAILED))
}

/// Sets a condition and returns whether it changed. An absent condition is not added as `False`.
pub(super) fn set(
    status: &mut JobStatus,
    (kind, value): (&str, bool),
    (reason, message): (&str, &str),
    now: Timestamp,
) -> bool {
    let text = if value { "True" } else { "False" };
    let new = || JobCondition {
        type_: kind.to_owned(),
        status: text.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_probe_time: Some(Time(now)),
        last_transition_time: Some(Time(now)),
    };
    let existing = status.conditions.iter_mut().flatten().find(|condition| condition.type_ == kind);
    match existing {
        Some(condition) if condition.status == text => false,
        Some(condition) => {
            *condition = new();
            true
        }
        None if !value => false,
        None => {
            status.conditions.get_or_insert_default().push(new());
            true
        }
    }
}
