//! Scheduled snapshots and their retention.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::time::Duration;

use anyhow::{Context, ensure};
use corten_base::{Backoff, Clock, Timestamp};
use crc32c::Crc32cWriter;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use crate::client::S3Options;
use crate::destination::Destination;
use crate::location::Location;
use crate::name::{Owner, misdated_marker};

/// Time between the start of the process and the first look at the destination.
const INITIAL_DELAY: Duration = Duration::from_secs(5 * 60);
const MIN_RETRY_DELAY: Duration = Duration::from_secs(30);
const MAX_RETRY_DELAY: Duration = Duration::from_mins(30);
/// Timers stop while the machine is suspended, so long waits are split.
const MAX_SLEEP: Duration = Duration::from_secs(60 * 60);
/// A smaller correction of the clock does not make a snapshot misdated.
const MAX_CLOCK_STEP: Duration = Duration::from_secs(60);

/// When and where a server saves snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedule {
    /// Time between snapshots; zero disables them.
    pub interval: Duration,
    /// Number of snapshots to keep. The newest is always kept.
    pub retention: usize,
    /// The directory.
    pub location: Location,
    /// Access to the directory, if it is in S3.
    pub s3: S3Options,
}

/// The schedule's last result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleStatus {
    /// Time of the newest snapshot, once the destination has been listed.
    pub last_success: Option<Timestamp>,
    /// Why the last attempt failed, if it did.
    pub error: Option<String>,
}

impl Schedule {
    /// Returns the time until the first [`Self::step`], or `None` if the schedule is disabled.
    #[must_use]
    pub fn initial_delay(&self) -> Option<Duration> {
        Some(INITIAL_DELAY.min(self.interval)).filter(|delay| !delay.is_zero())
    }

    /// Returns the delays after failed steps.
    #[must_use]
    pub fn backoff(&self) -> Backoff {
        Backoff::new(MIN_RETRY_DELAY.min(self.interval), 2, MAX_RETRY_DELAY.min(self.interval))
    }

    /// Saves a snapshot if one is due, and returns the time until the next step. `take` captures the state and returns
    /// the function that writes it.
    pub async fn step<F, W>(
        &self,
        owner: &Owner,
        clock: &Clock,
        status: &watch::Sender<ScheduleStatus>,
        take: impl Fn() -> F,
    ) -> anyhow::Result<Duration>
    where
        F: Future<Output = anyhow::Result<W>>,
        W: Fn(&mut dyn Write) -> anyhow::Result<()> + Send + 'static,
    {
        let result = self.save_if_due(owner, clock, status, &take).await;
        let error = result.as_ref().err().map(|error| format!("{error:#}"));
        if let Some(error) = &error {
            tracing::error!(error, "the scheduled snapshot failed; retrying");
        }
        status.send_modify(|status| status.error = error);
        Ok(self.interval.saturating_sub(clock.since(result?)).min(MAX_SLEEP))
    }

    /// Saves a snapshot that counts as a scheduled one, and returns its location.
    pub async fn save(
        &self,
        owner: &Owner,
        now: Timestamp,
        write: impl Fn(&mut dyn Write) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<Location> {
        let name = owner.name(now);
        let location = self.location.join(&name);
        let size = self.with_destination(move |destination| save(destination, &name, write)).await?;
        tracing::info!(%location, size, "saved a scheduled snapshot");
        Ok(location)
    }

    /// Returns the time of the newest snapshot.
    async fn save_if_due<F, W>(
        &self,
        owner: &Owner,
        clock: &Clock,
        status: &watch::Sender<ScheduleStatus>,
        take: &impl Fn() -> F,
    ) -> anyhow::Result<Timestamp>
    where
        F: Future<Output = anyhow::Result<W>>,
        W: Fn(&mut dyn Write) -> anyhow::Result<()> + Send + 'static,
    {
        // Names have whole seconds.
        let now = Timestamp::from_second(clock.now().as_second())?;
        let existing = self.existing(owner, now).await?;
        let newest = newest(&existing, now);
        status.send_modify(|status| status.last_success = newest);
        if let Some(newest) = newest.filter(|newest| clock.since(*newest) < self.interval) {
            return Ok(newest);
        }
        self.save(owner, now, take().await?).await?;
        status.send_modify(|status| status.last_success = Some(now));
        let names: Vec<String> =
            expired(existing, now, self.retention).into_iter().map(|old| owner.name(old)).collect();
        let deleted =
            self.with_destination(move |destination| names.iter().try_for_each(|name| destination.delete(name)));
        if let Err(error) = deleted.await {
            tracing::warn!(error = format!("{error:#}"), "cannot delete old snapshots; retrying after the next one");
        }
        Ok(now)
    }

    /// Returns the times of the owner's snapshots. Those from the future are marked and left out for good: when their
    /// time came, they would pass for the newest, postpone the schedule and displace snapshots with later data.
    async fn existing(&self, owner: &Owner, now: Timestamp) -> anyhow::Result<Vec<Timestamp>> {
        let files = self.with_destination(Destination::list_with_hidden).await?;
        let names: BTreeSet<String> = files.into_iter().map(|file| file.name).collect();
        let unmarked = names.iter().filter(|name| !names.contains(&misdated_marker(name)));
        let (misdated, existing): (Vec<_>, Vec<_>) =
            unmarked.filter_map(|name| owner.time(name)).partition(|time| *time > now + MAX_CLOCK_STEP);
        for name in misdated.into_iter().map(|time| owner.name(time)) {
            tracing::warn!(name, "a snapshot is dated in the future; retention will neither count nor delete it");
            let note = |output: &mut dyn Write| Ok(output.write_all(b"Retention ignores this snapshot.\n")?);
            self.with_destination(move |destination| save(destination, &misdated_marker(&name), note)).await?;
        }
        Ok(existing)
    }

    /// Runs blocking work on its own thread, so that an unresponsive destination cannot delay a shutdown.
    async fn with_destination<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Destination) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let ((sender, receiver), location, s3) = (oneshot::channel(), self.location.clone(), self.s3.clone());
        std::thread::Builder::new().name("snapshot".to_owned()).spawn(move || {
            let _ =
                sender.send(Destination::open(&location, &s3).and_then(|opened| work(&opened.keeping_free_space())));
        })?;
        receiver.await.context("the snapshot thread panicked")?
    }
}

/// Times in the future come from a wrong clock, and must not postpone the schedule.
fn newest(existing: &[Timestamp], now: Timestamp) -> Option<Timestamp> {
    existing.iter().copied().filter(|time| *time <= now).max()
}

/// Returns the snapshots to delete once one was saved at `now`. Later ones are kept, as a clock was wrong.
fn expired(mut existing: Vec<Timestamp>, now: Timestamp, retention: usize) -> Vec<Timestamp> {
    existing.retain(|time| *time < now);
    existing.sort_unstable();
    existing.truncate(existing.len().saturating_sub(retention.saturating_sub(1)));
    existing
}

/// Compares checksums, because parsing the snapshot would need a second copy of the state in memory.
fn save(
    destination: &Destination,
    name: &str,
    write: impl Fn(&mut dyn Write) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let written = std::cell::Cell::new(0);
    let mut content = |output: &mut dyn Write| {
        let mut output = Crc32cWriter::new(output);
        write(&mut output).map(|()| written.set(output.crc32c()))
    };
    let verify = |input: &mut dyn Read| {
        let mut read = Crc32cWriter::new(io::sink());
        io::copy(input, &mut read)?;
        ensure!(read.crc32c() == written.get(), "it differs from what was written");
        Ok(())
    };
    destination.save(name, &mut content, &verify)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 60 * 60;

    #[tokio::test]
    async fn retention_deletes_only_own_snapshots_and_only_after_a_successful_save() {
        let dir = tempfile::tempdir().unwrap();
        let (owner, clock) = (Owner::new("a", "cluster1"), Clock::virtual_from(Timestamp::UNIX_EPOCH));
        let at = |hours: i64| Timestamp::from_second(hours * HOUR).unwrap();
        let others = [
            Owner::new("a", "cluster2").name(at(-9)),
            Owner::new("a-b", "cluster1").name(at(-9)),
            owner.in_epoch(7).name(at(-9)),
            owner.name(at(-9)) + ".copy",
            owner.name(at(9999)),
            misdated_marker(&owner.name(at(9999))),
            "manual.snapshot".to_owned(),
        ];
        others.iter().for_each(|name| std::fs::write(dir.path().join(name), "").unwrap());
        let location = Location::Local(dir.path().to_owned());
        let schedule =
            Schedule { interval: Duration::from_secs(2 * 3600), retention: 2, location, ..Schedule::default() };
        let status = watch::Sender::default();
        // Each row is an hour: whether writing works, whether the step succeeds, and the snapshots after it.
        for (works, succeeds, expected) in [
            (true, true, &[0][..]),
            (false, true, &[0]),
            (true, true, &[0, 2]),
            (true, true, &[0, 2]),
            (false, false, &[0, 2]),
            (true, true, &[2, 5]),
        ] {
            let write = move |output: &mut dyn Write| {
                output.write_all(b"content")?;
                ensure!(works, "failed");
                Ok(())
            };
            let result = schedule.save_if_due(&owner, &clock, &status, &|| async move { Ok(write) }).await;
            assert_eq!(result.is_ok(), succeeds, "{result:?}");
            let names = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string());
            let (kept, own): (Vec<_>, Vec<_>) = names.map(Result::unwrap).partition(|name| others.contains(name));
            let mut hours: Vec<i64> = own.iter().map(|name| owner.time(name).unwrap().as_second() / HOUR).collect();
            hours.sort_unstable();
            assert_eq!((kept.len(), &hours[..]), (others.len(), expected));
            assert_eq!(status.borrow().last_success.map(|time| time.as_second() / HOUR), hours.last().copied());
            clock.jump(HOUR);
        }
    }

    #[tokio::test]
    async fn future_dated_snapshots_displace_nothing_when_their_time_comes() {
        let dir = tempfile::tempdir().unwrap();
        let owner = Owner::new("a", "cluster");
        let clock = Clock::virtual_from(Timestamp::UNIX_EPOCH);
        for hours in [3, 5, 7] {
            std::fs::write(dir.path().join(owner.name(Timestamp::from_second(hours * HOUR).unwrap())), "old").unwrap();
        }
        let location = Location::Local(dir.path().to_owned());
        let schedule =
            Schedule { interval: Duration::from_secs(2 * 3600), retention: 3, location, ..Schedule::default() };
        let write = |output: &mut dyn Write| Ok(output.write_all(b"new")?);
        for _ in 0..10 {
            schedule
                .save_if_due(&owner, &clock, &watch::Sender::default(), &|| async move { Ok(write) })
                .await
                .unwrap();
            clock.jump(HOUR);
        }
        let files = schedule.with_destination(Destination::list).await.unwrap();
        let hours: BTreeSet<i64> =
            files.iter().map(|file| owner.time(&file.name).unwrap().as_second() / HOUR).collect();
        assert_eq!(hours, [3, 4, 5, 6, 7, 8].into());
    }
}
