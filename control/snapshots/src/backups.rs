//! Starts scheduled backups, each in a child process. Of the servers that have the repository, the one that first
//! changes the cluster's record runs it.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use corten_admin_api::backups::{Attempt, NAME, NAMESPACE, Record, ScheduledRun};
use corten_api::Typed;
use corten_api::api::core::v1::ConfigMap;
use corten_apiserver::Identity;
use corten_backup::Location;
use corten_base::{Backoff, Program, THIS_BINARY, Timestamp};
use corten_client::Api;
use corten_config::Configuration;
use corten_jobs::{Job, Next, async_trait};
use corten_server::ServerContext;
use futures::FutureExt;
use kube::api::PostParams;
use tokio::io::{AsyncBufReadExt, BufReader};

/// Time for the nodes to come up after a start, and between two looks for a missing repository.
const START_DELAY: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_secs(60 * 60);
/// Time by which other servers let the previous one go first.
const HEAD_START: Duration = Duration::from_secs(5 * 60);
/// The file that every restic repository has.
const REPOSITORY_CONFIG: &str = "config";

pub(crate) struct Schedule {
    cx: Arc<ServerContext>,
    api: Api<ConfigMap>,
    /// The [`settings`] of the last pass.
    settings: Option<(Location, Duration)>,
}

/// Returns the repository and the interval, unless there are no scheduled backups.
fn settings(config: &Configuration) -> Option<(Location, Duration)> {
    let options = &config.options;
    Some((options.backup_repository.clone()?, options.backup_interval))
        .filter(|(_, interval)| !interval.is_zero() && !options.passive)
}

#[async_trait]
impl Job for Schedule {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        let previous = std::mem::replace(&mut self.settings, settings(&self.cx.config.current()));
        Ok(match &self.settings {
            None => Next::OnChange,
            Some((_, interval)) if previous != self.settings => Next::After(START_DELAY.min(*interval)),
            Some((repository, interval)) => Next::After(self.step(repository, *interval).await?),
        })
    }

    async fn changed(&mut self) {
        self.cx.config.matches(|config| settings(config) != self.settings).await;
    }

    /// The record decides when a failed backup is repeated.
    fn backoff(&self) -> Backoff {
        let delay = self.settings.as_ref().map_or(START_DELAY, |(_, interval)| START_DELAY.min(*interval));
        Backoff::new(delay, 1, delay)
    }
}

impl Schedule {
    pub(crate) fn new(cx: &Arc<ServerContext>) -> anyhow::Result<Self> {
        let api = Api::namespaced(cx.client(Identity::controller_manager())?, NAMESPACE);
        Ok(Self { cx: Arc::clone(cx), api, settings: None })
    }

    /// Runs a backup if one is due. Returns the time until the next look.
    #[tracing::instrument(name = "backup", skip_all, fields(%repository))]
    async fn step(&self, repository: &Location, interval: Duration) -> anyhow::Result<Duration> {
        let server = &self.cx.started().node().name;
        let object = self.api.get_opt(NAME).await?;
        let record = Record::of(object.as_ref());
        if let Location::Local(dir) = repository {
            let required = required_path(dir, &record, server);
            if !corten_base::blocking(move || required.exists()).await? {
                tracing::debug!("this server does not have the repository of backups");
                return Ok(START_DELAY.min(interval));
            }
        }
        let wait = time_until_due(&record, server, interval, self.cx.clock.now());
        if !wait.is_zero() {
            tracing::debug!(?wait, "no backup is due");
            return Ok(wait.min(RETRY_AFTER));
        }
        let started = self.cx.clock.now();
        let claim = |record: &mut Record| {
            let (time, server) = (self.cx.clock.now(), server.clone());
            record.schedule = Some(ScheduledRun { time, server, interval_seconds: interval.as_secs() });
        };
        self.write(object, claim).await?;
        tracing::debug!("starting a scheduled backup");
        let mut child = self.run_child().boxed();
        // No other server starts one while this one takes longer than the interval.
        let result = loop {
            match tokio::time::timeout(interval, &mut child).await {
                Ok(result) => break result,
                Err(_) => drop(async { self.write(self.api.get_opt(NAME).await?, claim).await }.await),
            }
        };
        match result {
            Ok(()) => tracing::info!("created a scheduled backup"),
            Err(error) => {
                let error = format!("{error:#}");
                tracing::warn!(error, "a scheduled backup failed");
                // The process records its result, unless it is killed.
                let failed = |record: &mut Record| {
                    let own = record.last_backup.take().filter(|attempt| attempt.time >= started);
                    record.last_backup =
                        own.or(Some(Attempt { time: self.cx.clock.now(), error: Some(error.clone()) }));
                };
                self.write(self.api.get_opt(NAME).await?, failed).await?;
                anyhow::bail!(error);
            }
        }
        Ok(Duration::ZERO)
    }

    async fn write(&self, previous: Option<ConfigMap>, change: impl FnOnce(&mut Record)) -> anyhow::Result<()> {
        let mut record = Record::of(previous.as_ref());
        change(&mut record);
        let object = ConfigMap::from_value(record.to_object(previous.as_ref()))?;
        match previous {
            Some(_) => self.api.replace(NAME, &PostParams::default(), &object).await?,
            None => self.api.create(&PostParams::default(), &object).await?,
        };
        Ok(())
    }

    async fn run_child(&self) -> anyhow::Result<()> {
        let mut command = tokio::process::Command::from(Program::CORTEN.command(THIS_BINARY));
        command.args(["backup", "create", "--scheduled", "--data-dir"]).arg(&self.cx.started().paths().data_dir);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
        let mut child = command.spawn().context("cannot start a process")?;
        let mut lines = BufReader::new(child.stdout.take().context("the process has no output")?).split(b'\n');
        let mut last = Vec::new();
        while let Some(line) = lines.next_segment().await? {
            last = line;
        }
        let status = child.wait().await?;
        // The last line is the outcome, unless the process was killed.
        let error = serde_json::from_slice(&last).ok().and_then(|attempt: Attempt| attempt.error);
        ensure!(status.success(), error.unwrap_or_else(|| format!("its process ended with {status}")));
        Ok(())
    }
}

/// Returns what must exist on a server that takes part. Once the repository has backups, a directory of its name is not
/// enough, except on the server that wrote them, which reports that they are gone.
fn required_path(dir: &Path, record: &Record, server: &str) -> PathBuf {
    let is_elsewhere = Path::new(&record.repository) == dir && record.server != server;
    if is_elsewhere { dir.join(REPOSITORY_CONFIG) } else { dir.to_owned() }
}

fn time_until_due(record: &Record, server: &str, interval: Duration, now: Timestamp) -> Duration {
    if record.suspended {
        return START_DELAY.min(interval);
    }
    let Some(last) = &record.schedule else { return Duration::ZERO };
    let result = record.last_backup.as_ref().filter(|attempt| attempt.time >= last.time);
    // Another server's backup may still run. A restart has ended this server's.
    let has_failed = result.map_or(last.server == server, |attempt| attempt.error.is_some());
    let period = if has_failed { interval.min(RETRY_AFTER) } else { interval };
    let head_start = if last.server == server { Duration::ZERO } else { HEAD_START.min(interval) };
    // A time in the future is from a clock that was wrong.
    period.saturating_add(head_start).saturating_sub(now.duration_since(last.time).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_directory_does_not_take_over_from_the_server_with_the_repository() {
        let record = Record { repository: "/backup".to_owned(), server: "a".to_owned(), ..Record::default() };
        let required = [("/backup", "a"), ("/backup", "b"), ("/new", "b")]
            .map(|(dir, server)| required_path(Path::new(dir), &record, server));
        assert_eq!(required, ["/backup", "/backup/config", "/new"].map(PathBuf::from));
    }

    #[test]
    fn the_previous_server_goes_first_and_a_failure_is_retried() {
        let at = |minutes: i64| Timestamp::from_second(minutes * 60).expect("a time");
        let minutes_left = |server, ended: Option<(i64, Option<&str>)>, now| {
            let record = Record {
                schedule: Some(ScheduledRun { time: at(1000), server: "a".to_owned(), interval_seconds: 0 }),
                last_backup: ended.map(|(time, error)| Attempt { time: at(time), error: error.map(str::to_owned) }),
                ..Record::default()
            };
            time_until_due(&record, server, Duration::from_secs(600 * 60), at(now)).as_secs() / 60
        };
        assert_eq!(minutes_left("a", Some((1001, None)), 1010), 590);
        assert_eq!(minutes_left("b", Some((1001, None)), 1010), 595);
        assert_eq!(minutes_left("a", Some((1001, Some("failed"))), 1010), 50);
        assert_eq!(minutes_left("b", Some((400, Some("failed"))), 1100), 505, "it still runs");
        assert_eq!(minutes_left("a", Some((400, None)), 1010), 50, "it was interrupted");
        assert_eq!(minutes_left("a", None, 0), 0);
    }
}
