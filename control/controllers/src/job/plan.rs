//! Pure planning for a Job.
//!
//! Each finished pod is counted once, in three steps: its UID (or index, for an indexed Job) is recorded in the status;
//! its finalizer is removed; then the UID is replaced by an increment of the counter.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::batch::v1::{Job, JobSpec, JobStatus, UncountedTerminatedPods};
use corten_api::api::core::v1::Pod;
use corten_api::meta::Time;
use corten_base::Timestamp;

use super::backoff::Backoff;
use super::conditions::{self, COMPLETE, FAILED, FAILURE_TARGET, SUCCESS_CRITERIA_MET, SUSPENDED, find_true};
use super::indexes::Indexes;
use super::members::{Member, finished_at, is_indexed, is_managed_externally, replaces_only_failed};
use super::policy::{FailureAction, match_failure_policy, match_success_policy};
use super::retries::IndexRetries;
use super::template::Identity;
use crate::event::Event;

/// Maximum pods created or deleted per reconcile.
const BURST: usize = 500;
/// Maximum uncounted UIDs in the status, to bound its size.
const MAX_UNCOUNTED: usize = 500;

/// Changes to make for a Job, in execution order.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) delete: Vec<Arc<Pod>>,
    /// Whether to remove their finalizers before deleting them, so that they do not count as failed.
    pub(super) untrack_before_delete: bool,
    pub(super) create: Vec<Identity>,
    /// The status after the deletions and creations, if it changes.
    pub(super) status: Option<JobStatus>,
    /// Events to record after the status update.
    pub(super) events: Vec<Event>,
    /// Pods whose finalizer is removed after the status update.
    pub(super) untrack: Vec<Arc<Pod>>,
    /// The backoff record after the status update.
    pub(super) backoff: Backoff,
    /// Time until the next deadline or backoff expiry.
    pub(super) requeue_after: Option<Duration>,
}

impl Plan {
    fn requeue_within(&mut self, after: Duration) {
        self.requeue_after = Some(self.requeue_after.map_or(after, |earliest| earliest.min(after)));
    }
}

/// The final result of a Job, with its reason.
#[derive(Clone, Debug)]
struct Outcome {
    success: bool,
    reason: String,
    message: String,
}

impl Outcome {
    fn success(reason: &str, message: impl Into<String>) -> Self {
        Self { success: true, reason: reason.to_owned(), message: message.into() }
    }

    fn failure(reason: &str, message: impl Into<String>) -> Self {
        Self { success: false, reason: reason.to_owned(), message: message.into() }
    }
}

/// Working state of a Job during planning.
struct View<'a> {
    job: &'a Job,
    spec: &'a JobSpec,
    members: Vec<Member<'a>>,
    now: Timestamp,
    /// Numbers of active, ready and terminating pods.
    active: i32,
    ready: i32,
    terminating: i32,
    /// Number of succeeded pods, including uncounted ones.
    succeeded: i32,
    /// Completed indexes, according to the status and including newly succeeded pods.
    done_before: Indexes,
    done: Indexes,
    retries: Option<IndexRetries<'a>>,
}

pub(super) fn count(number: usize) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

/// Plans for a Job and its pods. `backoff` is the record from the previous plan, if any.
pub(super) fn plan(job: &Job, pods: &[Arc<Pod>], backoff: Option<&Backoff>, now: Timestamp) -> Plan {
    let mut plan = Plan { backoff: backoff.cloned().unwrap_or_default(), ..Plan::default() };
    let Some(spec) =
        job.spec.as_ref().filter(|_| !is_managed_externally(job) && conditions::finished_condition(job).is_none())
    else {
        return plan;
    };
    // API timestamps have second precision; truncate so that written and read values compare equal.
    let now = Timestamp::from_second(now.as_second()).unwrap_or(now);
    let mut members: Vec<Member<'_>> = pods.iter().map(|pod| Member::new(spec, pod)).collect();
    members.sort_by(|left, right| (left.index, left.uid).cmp(&(right.index, right.uid)));
    let mut status = job.status.clone().unwrap_or_default();
    flush_uncounted(&mut status, &members);
    let uncounted = status.uncounted_terminated_pods.clone().unwrap_or_default();
    let is_new = |member: &&Member<'_>| {
        member.tracked
            && (member.index.is_some() || !is_indexed(spec))
            && !contains_uid(&uncounted.succeeded, member.uid)
            && !contains_uid(&uncounted.failed, member.uid)
    };
    let newly_succeeded: Vec<&Member<'_>> = members.iter().filter(is_new).filter(|member| member.succeeded).collect();
    let newly_failed: Vec<&Member<'_>> = members.iter().filter(is_new).filter(|member| member.failed).collect();
    let failed = status.failed.unwrap_or(0)
        + count(uncounted.failed.iter().flatten().count())
        + count(newly_failed.iter().filter(|member| failure_counts(spec, member.pod)).count());
    plan.backoff = next_backoff(backoff, &members, &newly_succeeded, &newly_failed);

    if status.start_time.is_none() && spec.suspend != Some(true) {
        status.start_time = Some(Time(now));
    }
    let completions = spec.completions.unwrap_or(0);
    let done_before = Indexes::parse(status.completed_indexes.as_deref().unwrap_or_default(), completions);
    let failed_before = status.failed_indexes.as_deref().map(|text| Indexes::parse(text, completions));
    let is_failed_index = |index: i32| failed_before.as_ref().is_some_and(|failed| failed.contains(index));
    let fresh = newly_succeeded.iter().filter_map(|member| member.index).filter(|index| !is_failed_index(*index));
    let done = done_before.with(fresh);
    let succeeded = if is_indexed(spec) {
        done.total()
    } else {
        status.succeeded.unwrap_or(0)
            + count(uncounted.succeeded.iter().flatten().count())
            + count(newly_succeeded.len())
    };
    let limit = spec.backoff_limit_per_index.filter(|_| is_indexed(spec));
    let retries = limit.map(|limit| IndexRetries::new(spec, limit, failed_before.unwrap_or_default(), &done, &members));
    let number = |filter: fn(&Member<'_>) -> bool| count(members.iter().filter(|member| filter(member)).count());
    let (active, terminating) = (number(|member| member.active), number(|member| member.terminating));
    let ready = number(|member| member.active && member.ready());
    let mut view = View { job, spec, members, now, active, ready, terminating, succeeded, done_before, done, retries };

    let mut outcome = job_outcome(&view, &status, failed);
    let deadline = deadline(&view, &status);
    if let Some(remaining) = deadline.filter(|_| outcome.is_none()) {
        if remaining.is_zero() {
            outcome = Some(Outcome::failure("DeadlineExceeded", "Job was active longer than specified deadline"));
        } else {
            plan.requeue_within(remaining);
        }
    }
    outcome = outcome.or_else(|| index_outcome(&view));
    if outcome.is_some() {
        delete(&mut view, &mut plan, usize::MAX);
    } else if job.metadata.deletion_timestamp.is_none() {
        manage(&mut view, &mut plan);
        let required = spec.completions.unwrap_or(1);
        if view.succeeded >= required && view.active == 0 {
            outcome = Some(Outcome::success("CompletionsReached", "Reached expected number of succeeded pods"));
        } else {
            update_suspended(&view, &mut status, &mut plan);
        }
    }
    track(&mut view, &mut status, &mut plan, outcome.as_ref());
    status.active = Some(view.active).filter(|active| *active > 0);
    status.ready = Some(view.ready);
    status.terminating = Some(view.terminating);
    if let Some(outcome) = &outcome {
        finish(&view, &mut status, &mut plan, outcome);
    }
    plan.status = (job.status.as_ref() != Some(&status)).then_some(status);
    plan
}

fn contains_uid(uids: &Option<Vec<String>>, uid: &str) -> bool {
    uids.iter().flatten().any(|entry| entry == uid)
}

/// Whether a pod's failure counts towards the backoff limit.
fn failure_counts(spec: &JobSpec, pod: &Pod) -> bool {
    match_failure_policy(spec.pod_failure_policy.as_ref(), pod) != FailureAction::Ignore
}

/// Moves uncounted pods whose finalizer has been removed into the counters.
fn flush_uncounted(status: &mut JobStatus, members: &[Member<'_>]) {
    let tracked: BTreeSet<&str> = members.iter().filter(|member| member.tracked).map(|member| member.uid).collect();
    let uncounted = status.uncounted_terminated_pods.get_or_insert_default();
    let folds = [(&mut uncounted.succeeded, &mut status.succeeded), (&mut uncounted.failed, &mut status.failed)];
    for (uids, total) in folds {
        let all = uids.take().unwrap_or_default();
        let before = all.len();
        let rest: Vec<String> = all.into_iter().filter(|uid| tracked.contains(uid.as_str())).collect();
        if before > rest.len() {
            *total = Some(total.unwrap_or(0) + count(before - rest.len()));
        }
        *uids = Some(rest).filter(|rest| !rest.is_empty());
    }
}

fn next_backoff(
    before: Option<&Backoff>,
    members: &[Member<'_>],
    newly_succeeded: &[&Member<'_>],
    newly_failed: &[&Member<'_>],
) -> Backoff {
    let times = |pods: &[&Member<'_>]| pods.iter().map(|member| finished_at(member.pod)).collect::<Vec<_>>();
    let before = before.cloned().unwrap_or_else(|| {
        // After a restart, rebuild the record from the counted pods that still exist.
        let counted = |filter: fn(&Member<'_>) -> bool| {
            let pods: Vec<&Member<'_>> = members.iter().filter(|member| !member.tracked && filter(member)).collect();
            times(&pods)
        };
        Backoff::default().next(&counted(|member| member.succeeded), &counted(|member| member.failed))
    });
    before.next(&times(newly_succeeded), &times(newly_failed))
}

/// Returns the outcome decided by the conditions, the pod failure policy or the backoff limit, if any.
fn job_outcome(view: &View<'_>, status: &JobStatus, failed: i32) -> Option<Outcome> {
    let spec = view.spec;
    for (kind, success) in [(SUCCESS_CRITERIA_MET, true), (FAILURE_TARGET, false)] {
        if let Some(condition) = find_true(status, kind) {
            let text = |value: &Option<String>| value.clone().unwrap_or_default();
            return Some(Outcome { success, reason: text(&condition.reason), message: text(&condition.message) });
        }
    }
    let policy = spec.pod_failure_policy.as_ref();
    let fatal = view.members.iter().filter(|member| member.failed && policy.is_some());
    for action in fatal.map(|member| match_failure_policy(policy, member.pod)) {
        if let FailureAction::FailJob(message) = action {
            return Some(Outcome::failure("PodFailurePolicy", message));
        }
    }
    let limit = spec.backoff_limit.unwrap_or(6);
    let too_many = failed > limit || (restarts_in_place(spec) && too_many_restarts(view, limit));
    too_many.then(|| Outcome::failure("BackoffLimitExceeded", "Job has reached the specified backoff limit"))
}

fn restarts_in_place(spec: &JobSpec) -> bool {
    spec.template.spec.as_ref().and_then(|pod| pod.restart_policy.as_deref()) == Some("OnFailure")
}

/// Whether container restarts have reached the backoff limit.
fn too_many_restarts(view: &View<'_>, limit: i32) -> bool {
    let alive = view.members.iter().filter(|member| !member.succeeded && crate::pods::phase(member.pod) != "Failed");
    let statuses = alive
        .filter_map(|member| member.pod.status.as_ref())
        .flat_map(|status| status.container_statuses.iter().chain(&status.init_container_statuses).flatten());
    let restarts: i32 = statuses.map(|container| container.restart_count).sum();
    if limit == 0 { restarts > 0 } else { restarts >= limit }
}

/// Returns the time left until `activeDeadlineSeconds`.
fn deadline(view: &View<'_>, status: &JobStatus) -> Option<Duration> {
    let seconds = view.spec.active_deadline_seconds.filter(|_| view.spec.suspend != Some(true))?;
    let start = status.start_time.as_ref()?;
    let ran = Duration::try_from(view.now.duration_since(start.0)).unwrap_or_default();
    Some(Duration::from_secs(seconds.max(0).unsigned_abs()).saturating_sub(ran))
}

/// Returns the outcome decided by failed indexes or the success policy, if any.
fn index_outcome(view: &View<'_>) -> Option<Outcome> {
    let completions = view.spec.completions.filter(|_| is_indexed(view.spec))?;
    if let Some(retries) = &view.retries {
        let failed = retries.failed.total();
        if view.spec.max_failed_indexes.is_some_and(|limit| failed > limit) {
            let message = "Job has exceeded the specified maximal number of failed indexes";
            return Some(Outcome::failure("MaxFailedIndexesExceeded", message));
        }
        if failed > 0 && failed + view.done.total() >= completions {
            return Some(Outcome::failure("FailedIndexes", "Job has failed indexes"));
        }
    }
    let policy = view.spec.success_policy.as_ref()?;
    Some(Outcome::success("SuccessPolicy", match_success_policy(policy, &view.done, completions)?))
}

/// Plans to delete at least `at_least` active pods, and all with a duplicate or invalid index.
fn delete(view: &mut View<'_>, plan: &mut Plan, at_least: usize) {
    let mut active: Vec<&Member<'_>> = view.members.iter().filter(|member| member.active).collect();
    active.sort_by_cached_key(|member| member.deletion_rank());
    let (mut surplus, mut rest) = (Vec::new(), Vec::new());
    let mut taken = BTreeSet::new();
    // Of pods with the same index, keep the one ranked last for deletion.
    for member in active.into_iter().rev() {
        match member.index {
            Some(index) if taken.insert(index) => rest.push(member),
            None if !is_indexed(view.spec) => rest.push(member),
            _ => surplus.push(member),
        }
    }
    rest.reverse();
    let missing = at_least.saturating_sub(surplus.len());
    surplus.extend(rest.into_iter().take(missing));
    if at_least != usize::MAX {
        surplus.truncate(BURST);
    }
    view.active -= count(surplus.len());
    view.ready -= count(surplus.iter().filter(|member| member.ready()).count());
    view.terminating += count(surplus.len());
    plan.delete = surplus.into_iter().map(|member| Arc::clone(member.pod)).collect();
}

/// Plans creations or deletions to reach the desired number of active pods.
fn manage(view: &mut View<'_>, plan: &mut Plan) {
    plan.untrack_before_delete = true;
    if view.spec.suspend == Some(true) {
        return delete(view, plan, usize::MAX);
    }
    let parallelism = view.spec.parallelism.unwrap_or(1).max(0);
    let desired = match view.spec.completions {
        Some(completions) => parallelism.min(completions - view.succeeded).max(0),
        // Work queue Job: after the first success no pods are added, and the others run to completion.
        None if view.succeeded > 0 => view.active,
        None => parallelism,
    };
    delete(view, plan, usize::try_from(view.active - desired).unwrap_or(0));
    if !plan.delete.is_empty() {
        return;
    }
    let terminating = if replaces_only_failed(view.spec) { view.terminating } else { 0 };
    let missing = usize::try_from(desired - terminating - view.active).unwrap_or(0).min(BURST);
    if missing == 0 {
        return;
    }
    if let Some(retries) = &view.retries {
        let free = pending_indexes(view, missing);
        let (now, later) = retries.due(free, view.now);
        plan.create = now;
        later.into_iter().for_each(|wait| plan.requeue_within(wait));
    } else {
        let wait = plan.backoff.remaining(view.now);
        if !wait.is_zero() {
            return plan.requeue_within(wait);
        }
        plan.create = if is_indexed(view.spec) {
            let identity = |index| Identity { index: Some(index), failures: None };
            pending_indexes(view, missing).into_iter().map(identity).collect()
        } else {
            vec![Identity::default(); missing]
        };
    }
    view.active += count(plan.create.len());
}

/// Returns the first indexes that are not running, completed or failed.
fn pending_indexes(view: &View<'_>, limit: usize) -> Vec<i32> {
    let waits = replaces_only_failed(view.spec);
    let busy = view.members.iter().filter(|member| member.active || (member.terminating && waits));
    let mut taken = view.done.with(busy.filter_map(|member| member.index));
    if let Some(retries) = &view.retries {
        taken = taken.union(&retries.failed);
    }
    taken.missing(limit, view.spec.completions.unwrap_or(0))
}

fn update_suspended(view: &View<'_>, status: &mut JobStatus, plan: &mut Plan) {
    let suspended = view.spec.suspend == Some(true);
    let (reason, message, event) = if suspended {
        ("JobSuspended", "Job suspended", "Suspended")
    } else {
        ("JobResumed", "Job resumed", "Resumed")
    };
    if conditions::set(status, (SUSPENDED, suspended), (reason, message), view.now) {
        // The active deadline restarts on resume.
        status.start_time = (!suspended).then_some(Time(view.now));
        plan.events.push(Event::normal(event, message));
    }
}

/// Records finished pods in the status and plans the removal of their finalizers.
fn track(view: &mut View<'_>, status: &mut JobStatus, plan: &mut Plan, outcome: Option<&Outcome>) {
    let indexed = is_indexed(view.spec);
    let before = status.uncounted_terminated_pods.clone().unwrap_or_default();
    let mut succeeded = before.succeeded.clone().unwrap_or_default();
    let mut failed = before.failed.clone().unwrap_or_default();
    let mut indexes = Vec::new();
    let finishing = view.job.metadata.deletion_timestamp.is_some() || outcome.is_some();
    for member in view.members.iter().filter(|member| member.tracked) {
        let retained = view.retries.as_ref().is_some_and(|retries| retries.awaits_replacement(member));
        if !(finishing || member.succeeded || (member.failed && !retained)) {
            continue;
        }
        plan.untrack.push(Arc::clone(member.pod));
        let valid = member.index.is_some() || !indexed;
        if !valid || contains_uid(&before.failed, member.uid) || contains_uid(&before.succeeded, member.uid) {
            continue;
        }
        let uid = member.uid.to_owned();
        // When the Job fails, its running pods count as failed.
        let is_failed = member.failed || outcome.is_some_and(|outcome| !outcome.success);
        match member.index {
            Some(index) if member.succeeded => indexes.push(index),
            _ if member.succeeded => succeeded.push(uid),
            _ if is_failed && failure_counts(view.spec, member.pod) => failed.push(uid),
            _ => {}
        }
        if indexes.len() + succeeded.len() + failed.len() >= MAX_UNCOUNTED {
            break;
        }
    }
    let non_empty = |uids: Vec<String>| Some(uids).filter(|uids| !uids.is_empty());
    status.uncounted_terminated_pods =
        Some(UncountedTerminatedPods { succeeded: non_empty(succeeded), failed: non_empty(failed) });
    if indexed {
        view.done = view.done_before.with(indexes.into_iter().filter(|index| view.done.contains(*index)));
        status.completed_indexes = Some(view.done.to_string()).filter(|text| !text.is_empty());
        status.succeeded = Some(view.done.total()).filter(|total| *total > 0);
        status.failed_indexes = view.retries.as_ref().map(|retries| retries.failed.to_string());
    }
}

/// Sets the interim condition, and the final one once all pods are terminated and counted.
fn finish(view: &View<'_>, status: &mut JobStatus, plan: &mut Plan, outcome: &Outcome) {
    let cause = (outcome.reason.as_str(), outcome.message.as_str());
    let target = if outcome.success { SUCCESS_CRITERIA_MET } else { FAILURE_TARGET };
    conditions::set(status, (target, true), cause, view.now);
    let uncounted = status.uncounted_terminated_pods.clone().unwrap_or_default();
    let has_pending_pods = view.members.iter().any(|member| member.tracked)
        || uncounted.succeeded.is_some()
        || uncounted.failed.is_some()
        || view.active > 0
        || view.terminating > 0;
    if has_pending_pods {
        return;
    }
    status.start_time.get_or_insert(Time(view.now));
    if outcome.success {
        conditions::set(status, (COMPLETE, true), cause, view.now);
        status.completion_time = Some(Time(view.now));
        let exceeded = view.spec.completions.filter(|exceeded| status.succeeded.unwrap_or(0) > *exceeded);
        if exceeded.is_some() {
            let message = "Too many succeeded pods recorded after completion count reached";
            plan.events.push(Event::warning("TooManySucceededPods", message));
        }
        plan.events.push(Event::normal("Completed", "Job completed"));
    } else {
        conditions::set(status, (FAILED, true), cause, view.now);
        plan.events.push(Event::warning(&outcome.reason, &outcome.message));
    }
}
