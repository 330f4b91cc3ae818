//! `corten backup create`.

mod copy;
mod hooks;
mod plan;

use std::time::Duration;

use anyhow::bail;
use corten_admin_api::backups::{MAX_VOLUMES, Summary};
use corten_backup::Location;
use corten_base::Timestamp;
use corten_cli::{format_size, printable};
use corten_store::Backup;
use corten_transfer::Place;

use crate::cluster::Cluster;
use crate::maintain::record_backups;
use crate::manifest::{self, Manifest, Part};
use crate::objects::Objects;
use crate::repository::{Reader, Repository, Stored, Writer};
use copy::Copier;

/// `f_type` of NFS, SMB in two versions, Ceph and FUSE.
const NETWORK_FILE_SYSTEMS: [u32; 5] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400, 0x6573_5546];
const MAX_NAMED: usize = 5;

/// Backs up a snapshot of the store and the data that it refers to. Fails also if the backup is partial.
pub fn create(
    cluster: &Cluster,
    cluster_id: &str,
    repository: &Repository,
    snapshot: Backup,
    max_pause: Duration,
    pinned: bool,
) -> anyhow::Result<()> {
    let _lock = repository.lock(false)?;
    let time = Timestamp::now();
    let mut plan = plan::plan(&Objects::of(&snapshot));
    let (mut store, epoch) = (Vec::new(), snapshot.epoch());
    snapshot.write(&mut store, None)?;
    drop(snapshot);
    if let (Location::Local(dir), Some(parts)) = (repository.location(), plan.nodes.get_mut(&cluster.node)) {
        let has_repository = |part: &mut Part| matches!(&part.place, Place::Bind(path) if dir.starts_with(path));
        plan.omitted
            .extend(parts.extract_if(.., has_repository).map(|part| format!("{part}: the repository is in it")));
    }
    let mut backups = repository.backups()?;
    backups.retain(|backup| backup.summary.cluster == cluster_id);
    let mut copier = Copier {
        cluster,
        previous: previous(repository, &backups),
        writer: Writer::new(repository),
        max_pause,
        optional: plan.optional,
        omitted: plan.omitted,
        copies: Vec::new(),
        parts: Vec::new(),
        errors: Vec::new(),
    };
    plan.nodes.into_iter().try_for_each(|(node, parts)| copier.copy_node(&node, parts))?;

    let Copier { writer, copies, parts, omitted, errors, .. } = copier;
    let manifest = Manifest { version: manifest::VERSION, parts, omitted: omitted.into_iter().collect(), errors };
    let mut failures = manifest.failures();
    let complete = failures.is_empty();
    let summary = Summary { time, cluster: cluster_id.to_owned(), complete, pinned, ..Summary::default() };
    let summary = writer.finish(copies, (store.into(), epoch), &manifest, summary, backups.first())?;
    if pinned {
        repository.set_pinned(&summary.id, true)?;
    }
    manifest.omitted.iter().for_each(|note| say!("Left out: {}", printable(note)));
    failures.iter().for_each(|failure| eprintln!("Failed: {}", printable(failure)));
    let (id, size, added) = (summary.id[..8].to_owned(), format_size(summary.bytes), format_size(summary.added_bytes));
    say!("Created the backup {id} in {}: {size}, which added {added}.", repository.location());

    let summaries = [summary].into_iter().chain(backups.into_iter().map(|backup| backup.summary)).collect();
    record_backups(cluster, repository, summaries)?;
    record_volumes(cluster, repository.location(), &manifest, time)?;
    cluster.record(|record| record.excluded = plan.excluded.iter().take(MAX_VOLUMES).cloned().collect())?;
    if !complete {
        let more = if failures.len() > MAX_NAMED { "; and more" } else { "" };
        failures.truncate(MAX_NAMED);
        bail!("the backup {id} is partial: {}{more}", printable(&failures.join("; ")));
    }
    Ok(())
}

/// A damaged backup must not prevent the next one.
fn previous(repository: &Repository, backups: &[Stored]) -> Option<(Stored, Manifest)> {
    let latest = backups.first()?;
    let manifest = Reader::new(repository).and_then(|reader| reader.manifest(latest));
    Some((latest.clone(), manifest.inspect_err(|error| eprintln!("warning: {error:#}")).ok()?))
}

fn record_volumes(cluster: &Cluster, location: &Location, manifest: &Manifest, time: Timestamp) -> anyhow::Result<()> {
    let is_remote = match location {
        Location::Local(dir) => {
            rustix::fs::statfs(dir).is_ok_and(|found| NETWORK_FILE_SYSTEMS.contains(&(found.f_type as u32)))
        }
        Location::S3 { .. } => true,
    };
    cluster.record(|record| {
        let earlier = std::mem::take(&mut record.off_machine);
        let latest = |part: &Part| {
            let Place::Volume(name) = &part.place else { return None };
            let is_safe = part.is_whole() && (is_remote || part.node != cluster.node);
            Some((name.clone(), if is_safe { time } else { *earlier.get(name)? }))
        };
        record.off_machine = manifest.parts.iter().filter_map(latest).take(MAX_VOLUMES).collect();
    })
}
