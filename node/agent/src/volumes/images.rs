//! Makes the image of a `local-volume` volume what its PersistentVolume asks for. Blocks.
//!
//! Invariant: an image is created only while its volume is pending, and a snapshot is deleted only on request.

use std::collections::BTreeMap;

use corten_api::api::core::v1::PersistentVolume;
use corten_api::local_volume::{
    self, MAX_SNAPSHOTS, RESERVE_PARAMETER, Report, Request, SIZE_ANNOTATION, SOURCE_ATTRIBUTE, Snapshot,
};
use corten_base::chain;
use corten_volume::{Error, Images, Volume};
use kube::ResourceExt;

use crate::warnings::Warning;

/// Bounds a report, which has up to one error for each snapshot.
const MAX_ERROR_BYTES: usize = 400;

/// Returns the new report, and whether the image exists.
pub(super) fn reconcile(images: &Images, volume: &PersistentVolume) -> (Report, bool) {
    let name = volume.name_any();
    let previous = Report::of(volume).unwrap_or_default();
    if local_volume::is_pending(volume) && !images.exists(&name).unwrap_or(true) {
        // After a failure, the provisioner replaces the volume.
        if previous.error.is_some() {
            return (previous, false);
        }
        if let Err(error) = create(images, volume) {
            return (Report { error: Some(describe(&error)), ..Report::default() }, false);
        }
    }
    (update(images, volume).unwrap_or_else(|error| unavailable(volume, previous, &error)), true)
}

/// Returns the size of a volume's image for a capacity.
pub(super) fn image_bytes(volume: &PersistentVolume, capacity: u64) -> u64 {
    let reserve = local_volume::reserve_percent(local_volume::attribute(volume, RESERVE_PARAMETER));
    local_volume::image_bytes(capacity, reserve.unwrap_or(0))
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
    })
    .collect()
}

fn create(images: &Images, volume: &PersistentVolume) -> Result<(), Error> {
    let staged = images.stage(image_bytes(volume, local_volume::capacity(volume)))?;
    if let Some(source) = local_volume::attribute(volume, SOURCE_ATTRIBUTE) {
        match source.split_once('/') {
            Some((source, snapshot)) => staged.fill(&images.open(source)?.snapshot_path(snapshot)?)?,
            None => staged.fill(&images.open(source)?.temporary_snapshot()?.path)?,
        }
    }
    staged.commit(&volume.name_any())
}

fn update(images: &Images, volume: &PersistentVolume) -> Result<Report, Error> {
    let name = volume.name_any();
    let mounted = images.open(&name)?;
    mounted.remove_abandoned()?;
    let capacity = local_volume::capacity(volume);
    let requested = volume.annotations().get(SIZE_ANNOTATION).map_or(0, |size| local_volume::bytes(size)).max(capacity);
    let error = images.grow(&name, image_bytes(volume, requested)).err();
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
