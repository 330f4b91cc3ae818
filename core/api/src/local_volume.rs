//! The records of the class `local-volume`, whose volumes are file system images on one node.
//!
//! Controllers write requests in annotations of the PersistentVolume. Its node carries them out, and writes a [`Report`].

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::api::core::v1::{Node, PersistentVolume};
use crate::cron::Schedule;
use crate::meta::ObjectMeta;
use crate::quantity::Quantity;
use crate::well_known::LOCAL_PATH_STATE_ANNOTATION;

/// The name of the provisioner, and of the CSI driver in its volumes and snapshots.
pub const DRIVER: &str = "local-volume.corten.dev";
/// The name of the built-in StorageClass and VolumeSnapshotClass.
pub const CLASS: &str = "local-volume";
/// Annotation of a node: its [`Support`].
pub const SUPPORT_ANNOTATION: &str = "corten.dev/local-volume";
/// Annotation of a volume: the capacity to which its node expands it.
pub const SIZE_ANNOTATION: &str = "corten.dev/requested-size";
/// Annotation of a volume: a [`Request`] by snapshot name.
pub const REQUESTS_ANNOTATION: &str = "corten.dev/snapshot-requests";
/// Annotation of a volume: its [`Report`].
pub const REPORT_ANNOTATION: &str = "corten.dev/volume-report";
/// Annotation of a claim or volume that `corten volume move` has converted: its new class.
pub const CONVERTED_ANNOTATION: &str = "corten.dev/converted-to";
/// Annotation of a claim: when its snapshots are taken.
pub const SCHEDULE_ANNOTATION: &str = "corten.dev/snapshot-schedule";
/// Annotation of a claim: how many of its scheduled snapshots are kept.
pub const RETENTION_ANNOTATION: &str = "corten.dev/snapshot-retention";
/// Parameter of a class and attribute of a volume: the room for snapshots, in percent of the capacity.
pub const RESERVE_PARAMETER: &str = "reservePercent";
/// Attribute of a volume: what it started as a copy of, as `VOLUME` or `VOLUME/SNAPSHOT`.
pub const SOURCE_ATTRIBUTE: &str = "source";

/// The most snapshots of one volume. It bounds the size of a [`Report`].
pub const MAX_SNAPSHOTS: usize = 250;

const DEFAULT_RETENTION: usize = 7;
const MAX_RETENTION: usize = 200;
/// Enough to rewrite all data after a snapshot.
const DEFAULT_RESERVE_PERCENT: u64 = 100;
const MAX_RESERVE_PERCENT: u64 = 1000;
/// Room for the file system's own metadata.
const OVERHEAD_BYTES: u64 = 256 << 20;

/// Whether a node can create images.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Support {
    /// The bytes that new images may take.
    Available(u64),
    /// What is missing, and the remedy.
    Unsupported(String),
}

impl Support {
    /// Reads a node's annotation.
    #[must_use]
    pub fn of(node: &Node) -> Option<Self> {
        parse(&node.metadata, SUPPORT_ANNOTATION)
    }
}

/// What a node has found in a volume's image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The capacity for which the image is large enough; 0 if it cannot be opened.
    pub capacity: u64,
    /// Why the image cannot be created, opened or expanded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The snapshots in the image, and the results of requests.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub snapshots: BTreeMap<String, Snapshot>,
}

impl Report {
    /// Reads a volume's annotation.
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        parse(&volume.metadata, REPORT_ANNOTATION)
    }

    /// Returns the number of snapshots that exist.
    #[must_use]
    pub fn snapshot_count(&self) -> usize {
        self.snapshots.values().filter(|snapshot| matches!(snapshot, Snapshot::Created(_))).count()
    }
}

/// The state of a snapshot on its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Snapshot {
    /// With its time in nanoseconds since 1970.
    Created(i64),
    /// It could not be created. The node keeps trying.
    Failed(String),
    /// Confirms [`Request::Delete`].
    Deleted,
}

/// What a node is asked to do with a snapshot. One without a request is left alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    /// Create it, unless it exists.
    Create,
    /// Delete it, if it exists.
    Delete,
}

/// Returns a volume's requests by snapshot name.
#[must_use]
pub fn requests(volume: &PersistentVolume) -> BTreeMap<String, Request> {
    parse(&volume.metadata, REQUESTS_ANNOTATION).unwrap_or_default()
}

/// Parses the values of [`SCHEDULE_ANNOTATION`] and [`RETENTION_ANNOTATION`].
pub fn snapshot_schedule(schedule: Option<&str>, retention: Option<&str>) -> Result<Option<(Schedule, usize)>, String> {
    let Some(schedule) = schedule else {
        return retention.map_or(Ok(None), |_| Err(format!("{RETENTION_ANNOTATION} needs {SCHEDULE_ANNOTATION}")));
    };
    let schedule = Schedule::parse(schedule).map_err(|why| {
        format!(
            "{SCHEDULE_ANNOTATION} is {schedule:?}: {why}; use a cron schedule such as \"0 3 * * *\" or \"@hourly\""
        )
    })?;
    let Some(retention) = retention else { return Ok(Some((schedule, DEFAULT_RETENTION))) };
    match retention.parse() {
        Ok(count @ 1..=MAX_RETENTION) => Ok(Some((schedule, count))),
        _ => Err(format!("{RETENTION_ANNOTATION} is {retention:?}: use a number from 1 to {MAX_RETENTION}")),
    }
}

/// Whether a volume is an image.
#[must_use]
pub fn is_image(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().and_then(|spec| spec.csi.as_ref()).is_some_and(|csi| csi.driver == DRIVER)
}

/// Whether a volume is an image that its node has yet to create. Its claim is not bound until then.
#[must_use]
pub fn is_pending(volume: &PersistentVolume) -> bool {
    is_image(volume) && annotation(&volume.metadata, LOCAL_PATH_STATE_ANNOTATION) == Some("pending")
}

/// Whether an image may have snapshots that nobody has deleted. They outlive its claim.
#[must_use]
pub fn has_snapshots(volume: &PersistentVolume) -> bool {
    if !is_image(volume) || is_pending(volume) {
        return false;
    }
    let requests = requests(volume);
    let is_kept = |(name, state): (&String, &Snapshot)| {
        matches!(state, Snapshot::Created(_)) && requests.get(name) != Some(&Request::Delete)
    };
    requests.values().any(|request| *request == Request::Create)
        || Report::of(volume).is_none_or(|report| report.snapshots.iter().any(is_kept))
}

/// Returns an attribute of a volume.
#[must_use]
pub fn attribute<'a>(volume: &'a PersistentVolume, name: &str) -> Option<&'a str> {
    volume.spec.as_ref()?.csi.as_ref()?.volume_attributes.as_ref()?.get(name).map(String::as_str)
}

/// Parses the value of [`RESERVE_PARAMETER`].
pub fn reserve_percent(value: Option<&str>) -> Result<u64, String> {
    let Some(value) = value else { return Ok(DEFAULT_RESERVE_PERCENT) };
    let percent = value.parse().ok().filter(|percent| *percent <= MAX_RESERVE_PERCENT);
    percent.ok_or_else(|| format!("{RESERVE_PARAMETER} is {value:?}: use a number from 0 to {MAX_RESERVE_PERCENT}"))
}

/// Returns the size of the image for a capacity, in whole mebibytes.
#[must_use]
pub fn image_bytes(capacity: u64, reserve_percent: u64) -> u64 {
    let bytes = u128::from(capacity) * u128::from(100 + reserve_percent) / 100 + u128::from(OVERHEAD_BYTES);
    u64::try_from(bytes.next_multiple_of(1 << 20)).unwrap_or(u64::MAX)
}

/// Returns the capacity that files need which take `disk_bytes`, unless they fit into an image of this size. Files that
/// share blocks in one image do not share them in a copy.
#[must_use]
pub fn larger_capacity(disk_bytes: u64, image_bytes: u64) -> Option<u64> {
    let needed = disk_bytes.saturating_add(disk_bytes / 16);
    (needed > image_bytes.saturating_sub(OVERHEAD_BYTES / 2)).then(|| needed.div_ceil(1 << 20).saturating_mul(1 << 20))
}

/// Returns the size of a volume's image for a capacity.
#[must_use]
pub fn size_of_image(volume: &PersistentVolume, capacity: u64) -> u64 {
    image_bytes(capacity, reserve_percent(attribute(volume, RESERVE_PARAMETER)).unwrap_or(0))
}

/// Parses a quantity of storage; 0 if it is invalid.
#[must_use]
pub fn bytes(quantity: &str) -> u64 {
    quantity.parse::<Quantity>().ok().and_then(|quantity| quantity.units().try_into().ok()).unwrap_or(0)
}

/// Returns a volume's `spec.capacity` in bytes.
#[must_use]
pub fn capacity(volume: &PersistentVolume) -> u64 {
    let storage = volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()?.get("storage"));
    storage.map_or(0, |quantity| bytes(&quantity.0))
}

pub(crate) fn annotation<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

fn parse<T: DeserializeOwned>(metadata: &ObjectMeta, key: &str) -> Option<T> {
    serde_json::from_str(annotation(metadata, key)?).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_image_has_room_for_its_reserve_and_metadata() {
        let mebibytes = |(capacity, percent)| image_bytes(capacity, percent) >> 20;
        assert_eq!([(1, 0), (1 << 30, 100), (1 << 30, 25)].map(mebibytes), [257, 2304, 1536]);
        assert_eq!(image_bytes(u64::MAX, 1000), u64::MAX);
        assert_eq!([None, Some("0")].map(reserve_percent), [Ok(100), Ok(0)]);
        assert!(["-1", "50%", "1001", ""].iter().all(|value| reserve_percent(Some(value)).is_err()));
    }

    #[test]
    fn a_capacity_is_raised_only_for_files_that_exceed_the_reserve() {
        let raised = |mebibytes: u64| larger_capacity(mebibytes << 20, image_bytes(64 << 20, 100)).map(|it| it >> 20);
        assert_eq!([64, 200, 440].map(raised), [None, None, Some(468)]);
    }

    #[test]
    fn the_stored_form_is_stable() {
        let text = r#"{"capacity":5,"error":"e","snapshots":{"a":{"created":7},"b":{"failed":"why"},"c":"deleted"}}"#;
        let report: Report = serde_json::from_str(text).unwrap();
        assert_eq!((serde_json::to_string(&report).unwrap().as_str(), report.snapshot_count()), (text, 1));
        assert_eq!(json!([Request::Create, Support::Available(1)]), json!(["create", {"available": 1}]));
    }
}
