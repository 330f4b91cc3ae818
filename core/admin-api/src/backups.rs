//! The record of a cluster's backups. It is JSON in a ConfigMap, so that reading it needs no access to the repository.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corten_api::api::core::v1::{ConfigMap, PersistentVolume};
use corten_api::well_known::VOLUME_NODE_LABEL;
use corten_base::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::problem::{Problem, Severity};

/// Namespace of the ConfigMap.
pub const NAMESPACE: &str = "kube-system";
/// Name of the ConfigMap.
pub const NAME: &str = "corten-backups";
const KEY: &str = "status";
/// The most backups that the record lists.
pub const MAX_BACKUPS: usize = 100;
/// The most volumes that it has a time for.
pub const MAX_VOLUMES: usize = 4000;
/// Age up to which a backup counts if there is no schedule.
const MAX_AGE: Duration = Duration::from_secs(7 * 24 * 3600);
const MAX_NAMED: usize = 3;
const RESUME: &str = "if this cluster replaces the original, run `corten backup create` to resume them";
const SET_UP: &str = "set backup-repository to a bucket or a network file system, and backup-password-file, with \
    `corten config set`; then run `corten backup create`";

/// The results of the latest commands and scheduled runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Record {
    /// The repository of the latest backup.
    pub repository: String,
    /// The server that wrote to it.
    pub server: String,
    /// The backups in it, newest first.
    pub backups: Vec<Summary>,
    /// The latest attempt to create a backup.
    pub last_backup: Option<Attempt>,
    /// The latest verification.
    pub last_verification: Option<Attempt>,
    /// The latest scheduled run.
    pub schedule: Option<ScheduledRun>,
    /// Set by the restore of a whole cluster, until a backup is created by hand. It may be a trial, whose schedule would
    /// add to the backups of the original and prune them.
    pub suspended: bool,
    /// By PersistentVolume, the time of its latest complete copy on another machine.
    pub off_machine: BTreeMap<String, Timestamp>,
    /// The PersistentVolumes that the latest backup was told to leave out.
    pub excluded: BTreeSet<String>,
}

/// One backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The ID of its restic snapshot.
    pub id: String,
    /// When it started.
    pub time: Timestamp,
    /// The start of the fingerprint of the cluster's CA.
    pub cluster: String,
    /// Whether it has everything that it should have.
    pub complete: bool,
    /// The size of its files.
    pub bytes: u64,
    /// The bytes that it added to the repository.
    pub added_bytes: u64,
    /// Whether it is exempt from the retention.
    #[serde(default)]
    pub pinned: bool,
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// When it ended.
    pub time: Timestamp,
    /// Why it failed.
    pub error: Option<String>,
}

/// A server writes this before it starts a scheduled backup, so that no other server starts one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScheduledRun {
    /// When it started.
    pub time: Timestamp,
    /// The server that ran it.
    pub server: String,
    /// The value of `backup-interval` then.
    pub interval_seconds: u64,
}

impl Record {
    /// Reads the record. A missing or damaged one says that there is no backup.
    #[must_use]
    pub fn of(object: Option<&ConfigMap>) -> Self {
        let text = object.and_then(|object| object.data.as_ref()?.get(KEY));
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Returns the ConfigMap that replaces `previous`, unless that has changed.
    #[must_use]
    pub fn to_object(&self, previous: Option<&ConfigMap>) -> Value {
        let version = previous.and_then(|object| object.metadata.resource_version.as_ref());
        json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": NAME, "namespace": NAMESPACE, "resourceVersion": version},
            "data": {KEY: json!(self).to_string()},
        })
    }

    /// Returns the problems of the backups. `claims` has the claim of each local volume in use.
    #[must_use]
    pub fn problems(&self, claims: &BTreeMap<String, String>, now: Timestamp) -> Vec<Problem> {
        let failed = |attempt: &Option<Attempt>, reason, what, remedy| {
            let message = format!("the last {what} failed: {}", attempt.as_ref()?.error.as_ref()?);
            Some(Problem::new(Severity::Warning, reason, message, remedy))
        };
        let verify = "run `corten backup verify`, and start a new repository if it is damaged";
        let failures = [
            failed(&self.last_backup, "BackupFailed", "backup", "run `corten backup create` to see the details"),
            failed(&self.last_verification, "BackupDamaged", "verification of the backups", verify),
        ];
        let suspended = self.suspended.then(|| {
            Problem::new(
                Severity::Warning,
                "BackupsSuspended",
                "scheduled backups are suspended since a restore",
                RESUME,
            )
        });
        failures.into_iter().flatten().chain(suspended).chain(self.unprotected(claims, now)).collect()
    }

    /// Returns the time of the newest complete backup.
    #[must_use]
    pub fn last_complete(&self) -> Option<Timestamp> {
        self.backups.iter().find(|backup| backup.complete).map(|backup| backup.time)
    }

    /// Returns a problem if there is no complete backup.
    #[must_use]
    pub fn missing(&self) -> Option<Problem> {
        let problem = || Problem::new(Severity::Warning, "BackupMissing", "no complete backup is recorded", SET_UP);
        self.last_complete().is_none().then(problem)
    }

    /// Returns a problem if a schedule with this interval produces no backups, although none has failed.
    #[must_use]
    pub fn overdue(&self, interval: Duration, now: Timestamp) -> Option<Problem> {
        let restored = self.last_backup.as_ref().filter(|_| self.suspended).map(|attempt| attempt.time);
        let newest = restored.or(self.last_complete());
        let latest = newest.or(self.schedule.as_ref().map(|run| run.time));
        let is_recent = latest.is_some_and(|time| now.duration_since(time).unsigned_abs() <= max_age(interval));
        let has_failed = self.last_backup.as_ref().is_some_and(|attempt| attempt.error.is_some());
        let message = match newest {
            Some(time) => format!("the newest complete backup is from {time:.0}"),
            None => "the schedule has completed no backup".to_owned(),
        };
        let remedy = if self.suspended { RESUME } else { "run `corten backup create`, which shows what prevents it" };
        (!is_recent && !has_failed).then(|| Problem::new(Severity::Warning, "BackupStale", message, remedy))
    }

    fn unprotected(&self, claims: &BTreeMap<String, String>, now: Timestamp) -> Option<Problem> {
        let scheduled = |run: &ScheduledRun| max_age(Duration::from_secs(run.interval_seconds));
        let max_age = self.schedule.as_ref().map_or(MAX_AGE, scheduled);
        let is_recent = |time: &Timestamp| now.duration_since(*time).unsigned_abs() <= max_age;
        let is_covered = |volume| self.excluded.contains(volume) || self.off_machine.get(volume).is_some_and(is_recent);
        let lacking = claims.iter().filter(|(volume, _)| !is_covered(*volume));
        let mut names: Vec<&str> = lacking.map(|(_, claim)| claim.as_str()).collect();
        names.sort_unstable();
        let subject = match names.len() {
            0 => return None,
            1 => "1 volume has no recent backup off its machine".to_owned(),
            count => format!("{count} volumes have no recent backup off their machine"),
        };
        let more = if names.len() > MAX_NAMED { ", …" } else { "" };
        names.truncate(MAX_NAMED);
        Some(Problem::new(
            Severity::Warning,
            "VolumesNotBackedUp",
            format!("{subject}: {}{more}", names.join(", ")),
            SET_UP,
        ))
    }
}

/// Returns the problem that takes the place of all others in a cluster with the option `passive`.
#[must_use]
pub fn passive_copy() -> Problem {
    let message = "this cluster is a passive copy: it announces no pool address, and sends no alerts, ACME requests, \
                   snapshots or backups";
    let remedy = "if it is to replace the original, stop that one, and run `corten config unset passive` here";
    Problem::new(Severity::Warning, "PassiveCopy", message, remedy)
}

/// Returns the name and the claim of a local volume that is in use.
#[must_use]
pub fn local_claim(volume: PersistentVolume) -> Option<(String, String)> {
    let is_used = volume.metadata.labels?.contains_key(VOLUME_NODE_LABEL) && volume.status?.phase? == "Bound";
    let claim = volume.spec?.claim_ref.filter(|_| is_used)?;
    Some((volume.metadata.name?, format!("{}/{}", claim.namespace?, claim.name?)))
}

/// One run may be missed, and the next one takes its time.
fn max_age(interval: Duration) -> Duration {
    interval.saturating_mul(2).max(Duration::from_hours(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_is_overdue_after_two_intervals_or_if_it_never_ran() {
        let at = |hours: i64| Timestamp::from_second(hours * 3600).expect("a time");
        let is_overdue = |record: &Record, hour| record.overdue(Duration::from_hours(24), at(hour)).is_some();
        let mut record = Record::default();
        assert!(is_overdue(&record, 1));
        record.schedule = Some(ScheduledRun { time: at(0), server: "a".to_owned(), interval_seconds: 0 });
        assert_eq!([48, 49].map(|hour| is_overdue(&record, hour)), [false, true]);
    }

    #[test]
    fn a_restored_cluster_counts_from_its_backup_and_a_trial_is_not_told_to_resume() {
        let at = |hours: i64| Timestamp::from_second(hours * 3600).expect("a time");
        let record =
            Record { suspended: true, last_backup: Some(Attempt { time: at(0), error: None }), ..Record::default() };
        let remedy = |hour| record.overdue(Duration::from_hours(24), at(hour)).map(|problem| problem.remedy);
        assert_eq!([48, 49].map(remedy), [None, Some(RESUME.to_owned())]);
    }

    #[test]
    fn a_volume_needs_a_copy_from_the_last_two_intervals() {
        let at = |hours: i64| Timestamp::from_second(hours * 3600).expect("a time");
        let claims = ["new", "old", "none"].map(|name| (format!("pv-{name}"), format!("demo/{name}"))).into();
        let mut record = Record {
            off_machine: [("pv-new".to_owned(), at(99)), ("pv-old".to_owned(), at(50))].into(),
            ..Record::default()
        };
        let messages = |record: &Record| -> Vec<String> {
            record.problems(&claims, at(100)).into_iter().map(|problem| problem.message).collect()
        };
        assert_eq!(messages(&record), ["1 volume has no recent backup off its machine: demo/none"]);
        record.schedule = Some(ScheduledRun { time: at(99), server: "a".to_owned(), interval_seconds: 24 * 3600 });
        record.last_backup = Some(Attempt { time: at(99), error: Some("b is down".to_owned()) });
        assert_eq!(
            messages(&record),
            [
                "the last backup failed: b is down",
                "2 volumes have no recent backup off their machine: demo/none, demo/old"
            ]
        );
        let object = serde_json::from_value(record.to_object(None)).expect("a ConfigMap");
        assert_eq!(Record::of(Some(&object)), record);
    }
}
