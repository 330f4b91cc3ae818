//! The problems of the cluster's backups.

use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::backups::{self, Record};
use corten_admin_api::problem::Problem;
use corten_base::metrics::{Exposition, MetricType};
use corten_health::{HealthSource, gauge};
use corten_server::{ServerContext, object, objects};
use corten_store::Snapshot;
use corten_why::Facts;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The time that a new or restarted schedule has to start a backup, unless ten intervals are less.
const BACKUP_GRACE: Duration = Duration::from_mins(10);

pub(crate) struct Backups {
    pub(crate) cx: Arc<ServerContext>,
    /// Since when backups have been scheduled in this process.
    pub(crate) scheduled_since: Mutex<Option<Instant>>,
}

impl HealthSource for Backups {
    fn add_facts(&self, snapshot: &Snapshot, facts: &mut Facts) {
        facts.backups = self.problems(snapshot);
    }

    fn add_metrics(&self, snapshot: &Snapshot, out: &mut Exposition) {
        let time = record(snapshot).last_complete().map_or(0, |time| time.as_second());
        gauge(out, "corten_backup_last_success_timestamp_seconds", "Time of the newest complete backup, or 0.", time);
        out.family("corten_backup_problem", MetricType::Gauge, "The problems of the backups.");
        self.problems(snapshot).iter().for_each(|problem| out.count(&[("reason", &problem.reason)], 1));
    }

    fn on_heartbeat(&self) {
        let options = &self.cx.config.current().options;
        let is_scheduled = options.backup_repository.is_some() && !options.backup_interval.is_zero();
        let mut since = self.scheduled_since.lock();
        *since = since.or(Some(Instant::now())).filter(|_| is_scheduled);
    }
}

impl Backups {
    fn problems(&self, snapshot: &Snapshot) -> Vec<Problem> {
        if self.cx.started().options.passive {
            return vec![backups::passive_copy()];
        }
        let record = record(snapshot);
        let volumes = objects(snapshot, "/registry/persistentvolumes/").map(|(_, volume)| volume);
        let mut problems = record.problems(&volumes.filter_map(backups::local_claim).collect(), self.cx.clock.now());
        let interval = self.cx.config.current().options.backup_interval;
        let grace = BACKUP_GRACE.min(interval.saturating_mul(10));
        if !interval.is_zero() && self.scheduled_since.lock().is_some_and(|since| since.elapsed() > grace) {
            problems.extend(record.overdue(interval, self.cx.clock.now()));
        }
        if problems.is_empty() {
            problems.extend(record.missing());
        }
        problems
    }
}

fn record(snapshot: &Snapshot) -> Record {
    Record::of(object(snapshot, &format!("/registry/configmaps/{}/{}", backups::NAMESPACE, backups::NAME)).as_ref())
}
