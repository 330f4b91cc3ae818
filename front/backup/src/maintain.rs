//! `corten backup list`, `verify`, `pin` and `prune`, and a scheduled run.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use corten_admin_api::backups::{Attempt, MAX_BACKUPS, Summary};
use corten_base::Timestamp;
use corten_cli::{Output, format_size, printable};
use corten_transfer::Place;
use serde_json::json;

use crate::cluster::Cluster;
use crate::manifest::{Manifest, Part, State};
use crate::objects::{Objects, VOLUMES};
use crate::progress::Progress;
use crate::repository::{Locked, Reader, Repository, Stored};
use crate::restore::choose;
use crate::retention::Retention;
use crate::space;

const MAX_ERROR_CHARS: usize = 2000;
const MAX_PRINTED: usize = 20;

/// Prints all backups, or what one of them has.
pub fn list(repository: &Repository, id: Option<&str>, cluster_id: Option<&str>, output: Output) -> anyhow::Result<()> {
    let backups = repository.backups()?;
    if let Some(id) = id {
        let backup = &choose(&backups, id, cluster_id)?[0];
        return describe(backup, &Reader::new(repository)?.manifest(backup)?, output);
    }
    let summaries: Vec<&Summary> = backups.iter().rev().map(|backup| &backup.summary).collect();
    if output == Output::Json {
        say!("{}", serde_json::to_string_pretty(&summaries)?);
    } else if summaries.is_empty() {
        eprintln!("There are no backups in {}.", repository.location());
    } else {
        say!("{:8}  {:20}  {:8}  {:>12}  {:>12}  CLUSTER", "ID", "CREATED", "STATE", "SIZE", "ADDED");
        for Summary { id, time, cluster, complete, bytes, added_bytes, pinned } in summaries {
            let state = if *complete { "complete" } else { "partial" };
            let pin = if *pinned { "  pinned" } else { "" };
            let [size, added] = [*bytes, *added_bytes].map(format_size);
            say!("{id:.8}  {time:.0}  {state:8}  {size:>12}  {added:>12}  {}{pin}", printable(cluster));
        }
    }
    Ok(())
}

fn describe(backup: &Stored, manifest: &Manifest, output: Output) -> anyhow::Result<()> {
    if output == Output::Json {
        #[derive(serde::Serialize)]
        struct Description<'a> {
            #[serde(flatten)]
            summary: &'a Summary,
            parts: &'a [Part],
            omitted: &'a [String],
            errors: &'a [String],
        }

        let Manifest { parts, omitted, errors, .. } = manifest;
        let document = Description { summary: &backup.summary, parts, omitted, errors };
        say!("{}", serde_json::to_string_pretty(&document)?);
        return Ok(());
    }
    say!("{:10}  {:>12}  CONTENT", "STATE", "SIZE");
    for part in &manifest.parts {
        let state = crate::json::text(&json!(part.state)).to_owned();
        say!("{state:10}  {:>12}  {}", format_size(part.bytes), printable(&part.to_string()));
    }
    manifest.omitted.iter().for_each(|note| say!("Left out: {}", printable(note)));
    manifest.failures().iter().for_each(|failure| say!("Failed: {}", printable(failure)));
    Ok(())
}

/// Reads and checks all data. With a cluster, records the result there.
pub fn verify(repository: &Repository, cluster: Option<&Cluster>) -> anyhow::Result<()> {
    let _lock = repository.lock_for_reading()?;
    let result = check(repository);
    if let Some(cluster) = cluster {
        let attempt = attempt(&result);
        cluster.record(|record| {
            if record.repository == repository.location().to_string() {
                record.last_verification = Some(attempt.clone());
            }
        })?;
    }
    result
}

fn check(repository: &Repository) -> anyhow::Result<()> {
    let damage = repository.check(&Progress::start("reading all data", 0))?;
    damage.iter().take(MAX_PRINTED).for_each(|line| eprintln!("Damaged: {}", printable(line)));
    ensure!(damage.is_empty(), "{} is damaged: {}", repository.location(), printable(&damage[0]));
    let backups = repository.backups()?;
    let reader = Reader::new(repository)?;
    for backup in &backups {
        for part in reader.manifest(backup)?.parts.iter().filter(|part| part.has_files()) {
            reader
                .find(backup, &part.path)
                .with_context(|| format!("the backup {} lacks {part}", backup.short_id()))?;
        }
    }
    backups.first().map(|latest| check_space(&reader, latest)).transpose()?;
    say!("Verified {} backups in {}: all their data is intact.", backups.len(), repository.location());
    Ok(())
}

/// Checks that a restore can size each volume of a backup, and names those that need more than their capacity.
fn check_space(reader: &Reader, backup: &Stored) -> anyhow::Result<()> {
    let objects = Objects::of(&reader.store(backup)?);
    for part in reader.manifest(backup)?.parts.iter().filter(|part| part.has_files()) {
        let Place::Volume(name) = &part.place else { continue };
        let volume = objects.get(VOLUMES, name);
        let volume = volume.with_context(|| format!("the backup {} lacks the object of {part}", backup.short_id()))?;
        if let Some(needed) = space::needed_capacity(&volume, reader.disk_bytes(backup, &part.path)?) {
            say!(
                "A restore enlarges {} to {}, which its files need.",
                printable(&part.to_string()),
                format_size(needed)
            );
        }
    }
    Ok(())
}

/// Exempts a backup from the retention, or ends that.
pub fn pin(repository: &Repository, id: &str, cluster_id: Option<&str>, is_pinned: bool) -> anyhow::Result<()> {
    let _lock = repository.lock(false)?;
    let backup = &choose(&repository.backups()?, id, cluster_id)?[0];
    repository.set_pinned(&backup.summary.id, is_pinned)?;
    let effect = if is_pinned { "is kept until you unpin it" } else { "is subject to the retention" };
    say!("The backup {} of {:.0} {effect}.", backup.short_id(), backup.summary.time);
    Ok(())
}

/// Deletes the backups of a cluster that the retention does not keep, and the data that nothing uses.
pub fn prune(
    repository: &Repository,
    cluster: Option<&Cluster>,
    cluster_id: &str,
    retention: Retention,
    dry_run: bool,
) -> anyhow::Result<()> {
    let _lock = (!dry_run).then(|| repository.lock(true)).transpose()?;
    let (kept, expired) = select(repository, cluster_id, retention)?;
    for backup in &expired {
        say!(
            "{} {} of {:.0}",
            if dry_run { "Would delete" } else { "Deleting" },
            backup.short_id(),
            backup.summary.time
        );
    }
    if dry_run {
        say!("{} backups would stay.", kept.len());
        return Ok(());
    }
    let freed = repository.remove(&expired.iter().collect::<Vec<_>>())?;
    say!("Deleted {} backups, which freed {}, and kept {}.", expired.len(), format_size(freed), kept.len());
    let is_recorded = |cluster: &&Cluster| {
        cluster.backups().is_ok_and(|record| record.repository == repository.location().to_string())
    };
    let summaries = kept.into_iter().map(|backup| backup.summary).collect();
    cluster.filter(is_recorded).map_or(Ok(()), |cluster| record_backups(cluster, repository, summaries))
}

/// Returns the backups to keep, and the others.
fn select(
    repository: &Repository,
    cluster_id: &str,
    retention: Retention,
) -> anyhow::Result<(Vec<Stored>, Vec<Stored>)> {
    let mut backups = repository.backups()?;
    backups.retain(|backup| backup.summary.cluster == cluster_id);
    let mut kept = retention.keep(&backups.iter().map(|backup| backup.summary.clone()).collect::<Vec<_>>());
    // Those of a restored copy are not for the cluster that it has replaced to delete.
    kept.extend((0..backups.len()).filter(|index| backups[*index].epoch > backups[0].epoch));
    if let Some(latest) = backups.first().filter(|latest| !latest.summary.complete) {
        // The last complete copy of everything that the latest backup lacks, and else the last one with any files.
        let reader = Reader::new(repository)?;
        let lacking = reader.manifest(latest)?.parts.into_iter().filter(|part| !part.is_whole());
        let mut without_complete: BTreeSet<String> = lacking.map(|part| part.path).collect();
        let mut without_files = without_complete.clone();
        for (index, backup) in backups.iter().enumerate() {
            if without_complete.is_empty() {
                break;
            }
            for part in reader.manifest(backup)?.parts.iter().filter(|part| part.has_files()) {
                if without_files.remove(&part.path)
                    | (part.state == State::Complete && without_complete.remove(&part.path))
                {
                    kept.insert(index);
                }
            }
        }
    }
    let (kept, expired): (Vec<_>, Vec<_>) =
        backups.into_iter().enumerate().partition(|(index, _)| kept.contains(index));
    Ok((kept.into_iter().map(|(_, backup)| backup).collect(), expired.into_iter().map(|(_, backup)| backup).collect()))
}

/// Runs `create`, applies the retention, and verifies the repository if that is due.
pub fn run_scheduled(
    repository: &Repository,
    cluster: &Cluster,
    cluster_id: &str,
    retention: Retention,
    verify_interval: Duration,
    create: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let created = create();
    // Also after a failure, which may be a full disk.
    let has_expired = select(repository, cluster_id, retention).map(|(_, expired)| !expired.is_empty());
    let pruned = match has_expired
        .and_then(|any| any.then(|| prune(repository, Some(cluster), cluster_id, retention, false)).transpose())
    {
        Err(error) if !error.is::<Locked>() => Err(error.context("cannot apply the retention")),
        _ => Ok(()),
    };
    let last = cluster.backups()?.last_verification;
    let is_due = last.is_none_or(|last| Timestamp::now().duration_since(last.time).unsigned_abs() >= verify_interval);
    if is_due
        && !verify_interval.is_zero()
        && let Err(error) = verify(repository, Some(cluster))
    {
        eprintln!("warning: {error:#}");
    }
    created.and(pruned)
}

/// Records the outcome of an attempt to create a backup, and returns it.
pub fn record_attempt(cluster: &Cluster, result: anyhow::Result<()>) -> anyhow::Result<()> {
    let attempt = attempt(&result);
    result.and(cluster.record(|record| {
        record.last_backup = Some(attempt.clone());
        record.suspended = false;
    }))
}

/// Prints the outcome of a scheduled run as an [`Attempt`] in JSON, and returns it. The server that has started the run
/// reads the last line of the standard output.
pub fn report_attempt(result: anyhow::Result<()>) -> anyhow::Result<()> {
    say!("{}", json!(attempt(&result)));
    result
}

pub(crate) fn record_backups(
    cluster: &Cluster,
    repository: &Repository,
    mut backups: Vec<Summary>,
) -> anyhow::Result<()> {
    backups.truncate(MAX_BACKUPS);
    let location = repository.location().to_string();
    cluster.record(|record| {
        record.last_verification.take_if(|_| record.repository != location);
        record.repository.clone_from(&location);
        record.server.clone_from(&cluster.node);
        record.backups.clone_from(&backups);
    })
}

fn attempt(result: &anyhow::Result<()>) -> Attempt {
    let error = result.as_ref().err().map(|error| format!("{error:#}").chars().take(MAX_ERROR_CHARS).collect());
    Attempt { time: Timestamp::now(), error }
}
