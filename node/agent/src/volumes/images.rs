//! Makes the image of a `local-volume` volume what its PersistentVolume asks for. Blocks.
//!
//! Invariant: an image is created only while its volume is pending, and a snapshot is deleted only on request.

use std::collections::BTreeMap;

use corten_api::api::core::v1::PersistentVolume;
use corten_api::local_volume::{
    self, MAX_SNAPSHOTS, Report, Request, SIZE_ANNOTATION, SOURCE_ATTRIBUTE, Snapshot, size_of_image,
};
use corten_api::replication::{self, Replica, Replication};
use corten_base::{Random, chain};
use corten_volume::{Error, Images, Volume};
use kube::ResourceExt;

use crate::warnings::Warning;

/// Bounds a report, which has up to one error for each snapshot.
const MAX_ERROR_BYTES: usize = 400;

/// Returns the new report, and whether the image exists. A replicated volume has none until it is mounted here.
pub(super) fn reconcile(images: &Images, volume: &PersistentVolume) -> (Option<Report>, bool) {
    let name = volume.name_any();
    let previous = Report::of(volume).unwrap_or_default();
    if local_volume::is_pending(volume) && !images.exists(&name).unwrap_or(true) {
        // After a failure, the provisioner replaces the volume.
        if previous.error.is_some() {
            return (Some(previous), false);
        }
        if let Err(error) = create(images, volume) {
            return (Some(Report { error: Some(describe(&error)), ..Report::default() }), false);
        }
    }
    match update(images, volume) {
        Err(Error::NotPrimary) => (None, true),
        report => (Some(report.unwrap_or_else(|error| unavailable(volume, previous, &error))), true),
    }
}

/// Returns a volume's file system. That of an image is mounted if necessary.
pub(super) fn open(images: &Images, volume: &PersistentVolume) -> Result<Volume, Error> {
    let name = volume.name_any();
    if !replication::is_replicated(volume) {
        return images.open(&name);
    }
    // Otherwise what is mounted is about to be replaced.
    let has_copy = Replication::of(volume).is_some_and(|record| record.copies().any(|replica| replica.complete));
    images.replica_mount(&name)?.mounted().filter(|_| has_copy).ok_or(Error::NotPrimary)
}

/// Returns the record that makes the image of a replicated volume its first copy, unless it has one.
pub(super) fn first_record(
    images: &Images,
    volume: &PersistentVolume,
    node: &str,
) -> Result<Option<Replication>, String> {
    let mut record = Replication::of(volume).unwrap_or_default();
    if !replication::is_replicated(volume) || local_volume::is_pending(volume) || record.copies().next().is_some() {
        return Ok(None);
    }
    let name = volume.name_any();
    if !images.exists(&name).map_err(|error| describe(&error))? {
        return Err(describe(&Error::Missing(images.path(&name))));
    }
    corten_drbd::check_support().map_err(|why| {
        format!("{why}, or convert the claim with `corten volume move --class {}`", local_volume::CLASS)
    })?;
    let id = u32::from_le_bytes(std::array::from_fn(|index| Random::system().bytes16()[index]));
    record.replicas[0] = Some(Replica { current: true, ..Replica::new(node, id) });
    (record.holder, record.source) = (Some(0), Some(0));
    Ok(Some(record))
}

/// Returns the capacity that a volume is to have.
pub(super) fn requested_capacity(volume: &PersistentVolume) -> u64 {
    let requested = volume.annotations().get(SIZE_ANNOTATION).map_or(0, |size| local_volume::bytes(size));
    requested.max(local_volume::capacity(volume))
}

/// Returns the warnings of a volume's claim.
pub(super) fn warnings(volume: &PersistentVolume, node: &str) -> Vec<Warning> {
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let Some((claim, report)) = claim.zip(Report::of(volume)) else { return Vec::new() };
    let reason = if report.capacity == 0 { "VolumeUnavailable" } else { "VolumeResizeFailed" };
    let snapshot = report.snapshots.values().find_map(|state| match state {
        Snapshot::Failed(why) => Some(("SnapshotFailed", why)),
        Snapshot::Created(_) | Snapshot::Deleted => None,
    });
    let all = report.error.iter().map(|why| (reason, why)).chain(snapshot);
    all.map(|(reason, why)| Warning {
        object: claim.clone(),
        reason: reason.to_owned(),
        message: format!("on node {node}, {why}"),
        code: Some(corten_client::EventCode::VolumeFailedOnNode),
    })
    .collect()
}

fn create(images: &Images, volume: &PersistentVolume) -> Result<(), Error> {
    let staged = images.stage(size_of_image(volume, local_volume::capacity(volume)))?;
    if let Some(source) = local_volume::attribute(volume, SOURCE_ATTRIBUTE) {
        let open = |name| images.in_use(name).map_or_else(|| images.open(name), Ok);
        match source.split_once('/') {
            Some((source, snapshot)) => staged.fill(&open(source)?.snapshot_path(snapshot)?)?,
            None => staged.fill(&open(source)?.temporary_snapshot()?.path)?,
        }
    }
    staged.commit(&volume.name_any())
}

fn update(images: &Images, volume: &PersistentVolume) -> Result<Report, Error> {
    let name = volume.name_any();
    let mounted = open(images, volume)?;
    mounted.remove_abandoned()?;
    let (capacity, requested) = (local_volume::capacity(volume), requested_capacity(volume));
    let error = match size_of_image(volume, requested) {
        bytes if replication::is_replicated(volume) => images.replica_mount(&name)?.grow(bytes).err(),
        bytes => images.grow(&name, bytes).err(),
    };
    Ok(Report {
        capacity: if error.is_some() { capacity } else { requested },
        error: error.as_ref().map(describe),
        snapshots: update_snapshots(&mounted, local_volume::requests(volume))?,
    })
}

fn update_snapshots(volume: &Volume, requests: BTreeMap<String, Request>) -> Result<BTreeMap<String, Snapshot>, Error> {
    let existing = volume.snapshots()?;
    let mut count = existing.len();
    let mut results = BTreeMap::new();
    let mut requests = Vec::from_iter(requests);
    requests.sort_by_key(|(_, request)| *request == Request::Create);
    for (name, request) in requests {
        let result = match request {
            Request::Delete => match volume.delete_snapshot(&name) {
                Ok(()) | Err(Error::InvalidName(_)) => {
                    count -= usize::from(existing.contains_key(&name));
                    Snapshot::Deleted
                }
                Err(error) => Snapshot::Failed(describe(&error)),
            },
            Request::Create if existing.contains_key(&name) => continue,
            Request::Create if count >= MAX_SNAPSHOTS => {
                Snapshot::Failed(format!("the volume has {MAX_SNAPSHOTS} snapshots: delete some"))
            }
            Request::Create => match volume.create_snapshot(&name) {
                Ok(()) => {
                    count += 1;
                    continue;
                }
                Err(error) => Snapshot::Failed(describe(&error)),
            },
        };
        results.insert(name, result);
    }
    let created = volume.snapshots()?.into_iter().map(|(name, time)| (name, Snapshot::Created(time)));
    Ok(created.chain(results).collect())
}

/// Reports an image that cannot be opened. Its known snapshots stay listed, so that it is not deleted with its claim.
fn unavailable(volume: &PersistentVolume, previous: Report, error: &Error) -> Report {
    let mut snapshots = previous.snapshots;
    snapshots.retain(|_, state| matches!(state, Snapshot::Created(_)));
    if matches!(error, Error::Missing(_)) {
        let deleted = local_volume::requests(volume).into_iter().filter(|(_, request)| *request == Request::Delete);
        snapshots.extend(deleted.map(|(name, _)| (name, Snapshot::Deleted)));
    }
    Report { capacity: 0, error: Some(describe(error)), snapshots }
}

fn describe(error: &Error) -> String {
    let mut text = chain(error);
    text.truncate(text.floor_char_boundary(MAX_ERROR_BYTES));
    text
}
