//! Takes snapshots of the control plane, on request and on schedule.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use corten_admin_api::problem::Problem;
use corten_backup::{Owner, ScheduleStatus};
use corten_base::Backoff;
use corten_base::metrics::Exposition;
use corten_config::options::BackupConfig;
use corten_health::{HealthSource, gauge};
use corten_jobs::{Job, Next, async_trait};
use corten_server::{ClusterFiles, ServerContext};
use corten_store::{Backup, Snapshot};
use tokio::sync::watch;

pub(crate) const STALE: &str =
    "no quorum confirmed that this server is current, so the snapshot may lack recent writes";

/// The source of snapshots.
pub struct Snapshots {
    pub(crate) cx: Arc<ServerContext>,
    files: anyhow::Result<ClusterFiles>,
    owner: Owner,
    pub(crate) status: watch::Sender<ScheduleStatus>,
}

impl Snapshots {
    pub(crate) fn new(cx: &Arc<ServerContext>, files: anyhow::Result<ClusterFiles>) -> Self {
        let cluster = corten_pki::cluster_fingerprint(&cx.started().paths().pki_dir()).unwrap_or_default();
        Self { cx: Arc::clone(cx), files, owner: Owner::new(cx.name(), &cluster), status: watch::Sender::default() }
    }

    /// Saves one where the schedule does, and returns its server and location.
    pub async fn save(&self) -> anyhow::Result<String> {
        let backup = self.cx.config.current().options.backup();
        let location = backup.schedule.save(&self.owner(), self.cx.clock.now(), self.writer(&backup).await?).await?;
        Ok(format!("{location} of {}", self.cx.name()))
    }

    fn owner(&self) -> Owner {
        self.owner.in_epoch(self.cx.store.snapshot().epoch())
    }

    /// Captures the state, and returns the function that writes it with the configured passphrase.
    async fn writer(
        &self,
        backup: &BackupConfig,
    ) -> anyhow::Result<impl Fn(&mut dyn Write) -> anyhow::Result<()> + Send + use<>> {
        let ((snapshot, _), backup) = (self.take().await?, backup.clone());
        Ok(move |output: &mut dyn Write| Ok(snapshot.write(output, backup.passphrase()?.as_deref())?))
    }

    /// Returns a snapshot, and whether it is known to be current.
    pub(crate) async fn take(&self) -> anyhow::Result<(Backup, bool)> {
        let files = self.files.as_ref().map_err(|error| anyhow!("cannot read the cluster's keys: {error:#}"))?;
        let (mut backup, is_current) = self.cx.store.backup().await.context("cannot read the store")?;
        if !is_current {
            tracing::warn!("{STALE}");
        }
        backup.files = self.cx.with_cluster_options(files.clone());
        Ok((backup, is_current))
    }
}

impl HealthSource for Snapshots {
    fn problem(&self, _: &Snapshot) -> Option<Problem> {
        self.status.borrow().error.as_deref().map(Problem::snapshot_failed)
    }

    fn add_metrics(&self, _: &Snapshot, out: &mut Exposition) {
        let status = self.status.borrow().clone();
        gauge(out, "corten_snapshot_failed", "Whether the last scheduled snapshot failed.", status.error.is_some());
        let time = status.last_success.map_or(0, |time| time.as_second());
        gauge(
            out,
            "corten_snapshot_last_success_timestamp_seconds",
            "Time of the newest scheduled snapshot, or 0.",
            time,
        );
    }
}

/// Saves snapshots on schedule, and starts over when the options change.
pub(crate) struct Scheduled {
    pub(crate) snapshots: Arc<Snapshots>,
    /// The options of the last pass; `None` before the schedule has begun.
    pub(crate) backup: Option<BackupConfig>,
}

#[async_trait]
impl Job for Scheduled {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        let Snapshots { cx, status, .. } = &*self.snapshots;
        // A new member learns the epoch with the cluster's data.
        if cx.store.epoch().is_none() {
            return Ok(Next::After(Duration::from_secs(1)));
        }
        let backup = cx.config.current().options.backup();
        if self.backup.replace(backup.clone()).as_ref() != Some(&backup) {
            // The first attempt is minutes away, and each server has its own environment.
            let error = backup.check_environment().err().map(|error| format!("{error:#}"));
            status.send_replace(ScheduleStatus { error, last_success: None });
            return Ok(backup.schedule.initial_delay().map_or(Next::OnChange, Next::After));
        }
        if backup.schedule.interval.is_zero() {
            return Ok(Next::OnChange);
        }
        let (owner, take) = (self.snapshots.owner(), || self.snapshots.writer(&backup));
        tokio::select! {
            delay = backup.schedule.step(&owner, &cx.clock, status, take) => delay.map(Next::After),
            () = self.options_changed() => Ok(Next::After(Duration::ZERO)),
        }
    }

    async fn changed(&mut self) {
        self.options_changed().await;
    }

    fn backoff(&self) -> Backoff {
        self.backup.clone().unwrap_or_default().schedule.backoff()
    }
}

impl Scheduled {
    async fn options_changed(&self) {
        let config = &self.snapshots.cx.config;
        config.matches(|config| self.backup.as_ref().is_some_and(|used| *used != config.options.backup())).await;
    }
}
