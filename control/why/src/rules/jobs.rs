//! Jobs and CronJobs.

use super::finding::Diagnosis;
use super::text::{self, kubectl};
use super::{Context, JOB, POD, admission, workloads};
use crate::object::{LabelMap, Object, RECENT_SECONDS};
use crate::report::{Cause, Finding, Source};

/// How long the Job of a CronJob may run if no completed one shows what is usual.
const FIRST_RUN_SECONDS: i64 = 3600;

pub(super) fn job<'a>(cx: &Context<'a>, job: &'a Object) -> Diagnosis {
    let pods = cx.owned(POD, job, &workloads::match_labels(job)).unwrap_or_default();
    let (failed, others): (Vec<&Object>, Vec<&Object>) =
        pods.iter().partition(|pod| pod.pod.is_finished && pod.deleted.is_none());
    let mut diagnosis = cx.examine_all(others.iter().copied());
    if job.has_condition("Complete") || job.as_workload().spec.suspend {
        diagnosis.merge(cx.examine_all(failed.into_iter().filter(|pod| pod.phase() == "Succeeded")));
        return diagnosis;
    }
    let failure = ["Failed", "FailureTarget"].into_iter().find(|name| job.has_condition(name));
    if let Some(failure) = failure.map(|name| job.condition(name)) {
        let is_late = failure.reason == "DeadlineExceeded";
        if !is_late {
            diagnosis.merge(cx.examine_all(failed).map(|finding| finding.with_condition(failure)));
        }
        if !diagnosis.has_errors() {
            let (summary, change) = match is_late {
                true if job.as_workload().container_count() > 1 => (
                    "The Job did not finish within activeDeadlineSeconds. It has several containers, and all must exit.",
                    "Move a sidecar to initContainers with restartPolicy: Always, or raise activeDeadlineSeconds",
                ),
                true => ("The Job did not finish within activeDeadlineSeconds.", "Raise activeDeadlineSeconds"),
                false => (
                    "The Job failed, and its pods are gone.",
                    "To keep failed pods and their logs, set restartPolicy: Never",
                ),
            };
            diagnosis.add(
                Finding::new(Cause::JobFailed, job, summary).with_condition(failure).next(text::edit(job, change)),
            );
        }
        return diagnosis;
    }
    if cx.is_targeted && job.as_workload().spec.parallelism == Some(0) {
        diagnosis.add(
            Finding::new(Cause::NotProgressing, job, "The Job starts no pods, because its parallelism is 0.")
                .warning()
                .with(Source::Spec, "parallelism: 0")
                .next(text::edit_object(job, "Raise it")),
        );
    }
    // A long Job whose pods run is working.
    diagnosis.is_progressing |= others.is_empty() || cx.since(job.created) < RECENT_SECONDS;
    // The Job may still succeed with a retry.
    let recent = failed.into_iter().filter(|pod| cx.since(workloads::last_change(pod)) < RECENT_SECONDS);
    diagnosis.merge(cx.examine_all(recent).map(Finding::warning));
    let (spec, status) = (&job.as_workload().spec, &job.as_workload().status);
    let remaining = spec.completions.unwrap_or(i64::MAX).saturating_sub(status.succeeded);
    if status.active < spec.parallelism.unwrap_or(1).min(remaining) {
        diagnosis.findings.extend(admission::from_events(cx, job, &pods));
        if pods.is_empty() && status.start_time.is_none() && !diagnosis.has_findings() {
            diagnosis.findings.extend(workloads::stalled(cx, job, &[]));
        }
    }
    diagnosis
}

/// Examines the running Jobs and the latest finished one. Earlier failures are history.
pub(super) fn cron_job<'a>(cx: &Context<'a>, cron: &'a Object) -> Diagnosis {
    let (spec, status) = (&cron.as_workload().spec, &cron.as_workload().status);
    let jobs = cx.owned(JOB, cron, &LabelMap::new()).unwrap_or_default();
    let (finished, running): (Vec<&Object>, Vec<&Object>) =
        jobs.iter().partition(|job| job.has_condition("Complete") || job.has_condition("Failed"));
    // The history limit may have removed a later success.
    let latest = finished.into_iter().max_by_key(|job| job.created);
    let latest = latest.filter(|job| job.created > status.last_successful_time || job.has_condition("Complete"));
    // No later run would clear the failure of a suspended CronJob.
    let latest = latest.filter(|_| cx.is_targeted || !spec.suspend);
    let mut diagnosis = Diagnosis { is_progressing: false, ..cx.examine_all(running.iter().copied().chain(latest)) };
    if !diagnosis.has_findings() && spec.concurrency_policy == "Forbid" && !spec.suspend {
        diagnosis.findings.extend(running.first().and_then(|job| skipped_runs(cx, cron, job, &jobs)));
    }
    let is_scheduled = |time| status.last_schedule_time < time && !spec.suspend;
    let event = cx.warnings(cron).iter().find(|event| is_scheduled(event.time()));
    match event {
        Some(event) if event.reason == "FailedCreate" => {
            diagnosis.findings.extend(admission::from_events(cx, cron, &jobs));
        }
        Some(event) if ["UnknownTimeZone", "UnparseableSchedule"].contains(&event.reason.as_str()) => diagnosis.add(
            Finding::new(Cause::JobFailed, cron, "The schedule cannot be evaluated.")
                .with_event(Some(event))
                .next(text::edit_object(cron, "Correct it")),
        ),
        _ => {}
    }
    diagnosis
}

/// Reports a Job that keeps its CronJob from starting others. Some overlap is what `Forbid` is for.
fn skipped_runs(cx: &Context<'_>, cron: &Object, running: &Object, jobs: &[&Object]) -> Option<Finding> {
    let duration =
        |job: &&Object| Some(job.as_workload().status.completion_time?.duration_since(job.created?).as_secs());
    let allowed =
        jobs.iter().filter_map(duration).max().map_or(FIRST_RUN_SECONDS, |usual| RECENT_SECONDS.max(5 * usual));
    let seconds = cx.since(running.created);
    if seconds < allowed && !cx.is_targeted {
        return None;
    }
    let mut events = cx.normal_events(cron)?.iter();
    let event = events.find(|event| event.reason == "JobAlreadyActive" && event.time() > running.created)?;
    let name = text::name(running);
    Some(
        Finding::new(Cause::NotProgressing, cron, format!("Runs are skipped, because {name} has not finished."))
            .warning()
            .with_event(Some(event))
            .with(Source::Status, format!("running for {}", text::duration(seconds)))
            .next(format!("See whether it hangs: {}.", kubectl(cron, format!("logs {name}"))))
            .next(text::edit(cron, "To limit later Jobs, set activeDeadlineSeconds")),
    )
}
