//! `backoffLimitPerIndex`: which indexes have failed, and when the others are retried.
//!
//! An index's failure count is an annotation on its newest pod, so the last failed pod keeps its finalizer until a
//! replacement carries the count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corten_api::api::batch::v1::JobSpec;
use corten_base::Timestamp;

use super::backoff::Backoff;
use super::indexes::Indexes;
use super::members::{Member, finished_at};
use super::policy::{FailureAction, match_failure_policy};
use super::template::Identity;

pub(super) struct IndexRetries<'a> {
    /// Indexes that have failed permanently.
    pub(super) failed: Indexes,
    /// The last failure of each index that will be retried.
    last: BTreeMap<i32, Failure<'a>>,
}

struct Failure<'a> {
    uid: &'a str,
    /// Counted and ignored failures of the index, including this one.
    failures: i32,
    ignored: i32,
    at: Timestamp,
}

impl<'a> IndexRetries<'a> {
    pub(super) fn new(spec: &JobSpec, limit: i32, before: Indexes, done: &Indexes, members: &[Member<'a>]) -> Self {
        let policy = spec.pod_failure_policy.as_ref();
        let mut exhausted = Vec::new();
        let mut failures = Vec::new();
        for member in members.iter().filter(|member| member.failed) {
            let Some(index) = member.index.filter(|index| !done.contains(*index)) else { continue };
            let action = match_failure_policy(policy, member.pod);
            let (failed, ignored) = member.failures_before();
            let counts = action != FailureAction::Ignore;
            if action == FailureAction::FailIndex || (counts && failed >= limit) {
                exhausted.push(index);
            }
            if member.tracked {
                let failures_now = failed.saturating_add(counts.into());
                let ignored = ignored.saturating_add((!counts).into());
                let failure = Failure { uid: member.uid, failures: failures_now, ignored, at: finished_at(member.pod) };
                failures.push((index, failure));
            }
        }
        let failed = before.with(exhausted);
        let active: BTreeSet<i32> =
            members.iter().filter(|member| member.active).filter_map(|member| member.index).collect();
        failures.retain(|(index, _)| !failed.contains(*index) && !active.contains(index));
        failures.sort_by_key(|(_, failure)| (failure.failures.saturating_add(failure.ignored), failure.at));
        Self { failed, last: failures.into_iter().collect() }
    }

    /// Whether the pod must be kept until a replacement carries its failure count.
    pub(super) fn awaits_replacement(&self, member: &Member<'_>) -> bool {
        member.index.and_then(|index| self.last.get(&index)).is_some_and(|last| last.uid == member.uid)
    }

    /// Returns the pods to create now for these indexes, and the time until the next one is due.
    pub(super) fn due(&self, indexes: Vec<i32>, now: Timestamp) -> (Vec<Identity>, Option<Duration>) {
        let (mut due, mut soonest) = (Vec::new(), None::<Duration>);
        for index in indexes {
            let last = self.last.get(&index);
            let wait = last.map_or(Duration::ZERO, |last| {
                let all = last.failures.saturating_add(last.ignored);
                Backoff::with_failures(all.unsigned_abs(), last.at).remaining(now)
            });
            if wait.is_zero() {
                let failures = last.map_or((0, 0), |last| (last.failures, last.ignored));
                due.push(Identity { index: Some(index), failures: Some(failures) });
            } else {
                soonest = Some(soonest.map_or(wait, |soonest| soonest.min(wait)));
            }
        }
        (due, soonest)
    }
}
