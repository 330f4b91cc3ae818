//! CronJob strategy.

use corten_api::api::batch::v1::{CronJob, CronJobSpec};
use corten_api::cron::{self, Schedule};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::kind::{Kind, names_of};
use crate::pods::template;
use crate::table::{AGE, NAME, age, column, containers, number, selector, wide};
use crate::{ColumnHead, Subresource, counts, jobs, text};

/// Leaves room for the 11-character suffix of Job names.
const MAX_NAME_LENGTH: usize = 52;
const POLICIES: [&str; 3] = ["Allow", "Forbid", "Replace"];

pub(crate) struct CronJobs;

impl Kind for CronJobs {
    type Object = CronJob;

    const NAMES: Names<'static> = Names { short: &["cj"], categories: &["all"], ..names_of::<CronJob>("cronjob") };
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const COLUMNS: &'static [ColumnHead<'static>] = &[
        NAME,
        column("Schedule"),
        column("Timezone"),
        ColumnHead { title: "Suspend", kind: "boolean", format: "", description: "", priority: 0 },
        number("Active"),
        column("Last Schedule"),
        AGE,
        wide("Containers"),
        wide("Images"),
        wide("Selector"),
    ];
    const GENERATION: bool = true;

    fn cells(job: &CronJob, now: Timestamp) -> Vec<Value> {
        let spec = job.spec.clone();
        let status = job.status.clone().unwrap_or_default();
        let inner = spec.job_template.spec.unwrap_or_default();
        let (names, images) = containers(inner.template.spec.as_ref());
        let none = || "<none>".to_owned();
        // Upstream prints this boolean as a string.
        let suspend = spec.suspend.map_or("<unset>", |suspend| if suspend { "True" } else { "False" });
        vec![
            spec.schedule.into(),
            spec.time_zone.unwrap_or_else(none).into(),
            suspend.into(),
            json!(status.active.map_or(0, |active| active.len())),
            status.last_schedule_time.as_ref().map_or_else(none, |last| age(Some(last), now)).into(),
            names.into(),
            images.into(),
            inner.selector.as_ref().map_or_else(none, selector).into(),
        ]
    }

    fn default(job: &mut CronJob) {
        let spec = &mut job.spec;
        spec.concurrency_policy.get_or_insert_with(|| "Allow".to_owned());
        spec.suspend.get_or_insert(false);
        spec.successful_jobs_history_limit.get_or_insert(3);
        spec.failed_jobs_history_limit.get_or_insert(1);
        // The remaining Job defaults are applied when the Job is created.
        let inner = spec.job_template.spec.get_or_insert_default();
        template::default(&mut inner.template);
        jobs::default_conditions(inner);
    }

    fn validate(job: &CronJob, old: Option<&CronJob>, errs: &mut FieldErrors) {
        validate_spec(job, old.map(|old| &old.spec), errs);
        let name = job.metadata.name.as_deref().unwrap_or_default();
        if old.is_none() && name.len() > MAX_NAME_LENGTH {
            errs.invalid("metadata.name", name, format!("must be no more than {MAX_NAME_LENGTH} characters"));
        }
    }

    fn warnings(new: &CronJob, old: Option<&CronJob>) -> Vec<String> {
        let mut warnings = old.map_or_else(|| template::name_warnings(&new.metadata), |_| Vec::new());
        if new.spec.schedule.contains("TZ") {
            warnings.push("cannot use TZ or CRON_TZ in spec.spec.schedule, use timeZone instead, see https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details".to_owned());
        }
        if let Some(spec) = &new.spec.job_template.spec {
            let before = old.and_then(|old| old.spec.job_template.spec.as_ref()).map(|spec| &spec.template);
            warnings.extend(template::warnings(Some(&spec.template), before, "spec.jobTemplate.spec.template"));
        }
        warnings
    }
}

fn validate_spec(job: &CronJob, old: Option<&CronJobSpec>, errs: &mut FieldErrors) {
    let spec = &job.spec;
    if spec.schedule.is_empty() {
        errs.required("spec.schedule", "");
    } else {
        validate_schedule(spec, old, errs);
    }
    counts::not_negative(spec.starting_deadline_seconds, "spec.startingDeadlineSeconds", errs);
    if let Some(zone) = &spec.time_zone
        && old.is_none_or(|old| old.time_zone != spec.time_zone)
    {
        validate_time_zone(zone, errs);
    }
    text::required_one_of(spec.concurrency_policy.as_deref(), &POLICIES, "spec.concurrencyPolicy", errs);
    let inner = spec.job_template.spec.clone().unwrap_or_default();
    jobs::validate_spec(&inner, &job.metadata, "spec.jobTemplate.spec", errs);
    if let Some(selector) = &inner.selector {
        text::invalid_value(selector, "`selector` will be auto-generated", "spec.jobTemplate.spec.selector", errs);
    }
    if inner.manual_selector == Some(true) {
        counts::not_supported("spec.jobTemplate.spec.manualSelector", &true, &["nil", "false"], errs);
    }
    counts::not_negative(spec.successful_jobs_history_limit, "spec.successfulJobsHistoryLimit", errs);
    counts::not_negative(spec.failed_jobs_history_limit, "spec.failedJobsHistoryLimit", errs);
}

fn validate_schedule(spec: &CronJobSpec, old: Option<&CronJobSpec>, errs: &mut FieldErrors) {
    let (path, text) = ("spec.schedule", &spec.schedule);
    if let Err(why) = Schedule::parse(text) {
        errs.invalid(path, text, why);
    }
    // Ratcheting: a schedule that already had a time zone may keep one.
    let allowed = old.is_some_and(|old| old.schedule.contains("TZ"));
    if text.contains("TZ") && !allowed {
        errs.invalid(path, text, "cannot use TZ or CRON_TZ in schedule, use timeZone field instead");
    } else if text.contains("TZ") && spec.time_zone.is_some() {
        errs.invalid(path, text, "cannot use both timeZone field and TZ or CRON_TZ in schedule");
    }
}

fn validate_time_zone(zone: &str, errs: &mut FieldErrors) {
    let path = "spec.timeZone";
    if zone.is_empty() {
        return errs.invalid(path, zone, "timeZone must be nil or non-empty string");
    }
    if zone.eq_ignore_ascii_case("Local") {
        let why = "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
        errs.invalid(path, zone, why);
    }
    if zone != "Local" && cron::zone(zone).is_none() {
        errs.invalid(path, zone, format!("unknown time zone {zone}"));
    }
}
