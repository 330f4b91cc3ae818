//! The previous releases of a project, to which `rollback` returns.
//!
//! `up` records the live objects before it changes any. The record is pending until that `up`, or a later one, has
//! succeeded, so the state that a failed `up` leaves never counts as a release. A record is a Secret, because it has
//! the services' variables. It refers to secrets and configs by their names, which change with their content.

use std::collections::BTreeSet;
use std::io::{Read, Write};

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use corten_api::api::core::v1::Secret;
use corten_base::{Clock, Timestamp};
use corten_client::status_code;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use kube::api::ListParams;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::live;
use super::up::revision;
use crate::cluster::{Cluster, RECHECK, refusals};
use crate::object::{Kind, Object, pods, text};

const TYPE: &str = "compose.corten.dev/release";
const PREFIX: &str = "compose-release-";
const KEY: &str = "release.json.gz";
const PENDING: &str = "compose.corten.dev/pending";
const VERSION: u32 = 1;
const MAX_RELEASES: usize = 3;
/// Limit for a record before compression. After it, the limit is the 1 MiB of a Secret.
const MAX_BYTES: u64 = 32 << 20;

#[derive(Serialize, Deserialize)]
pub(super) struct Release {
    version: u32,
    /// When `up` replaced it.
    pub(super) time: Timestamp,
    /// The workloads, Services, policies and Ingresses.
    pub(super) objects: Vec<Object>,
}

impl Release {
    pub(super) fn new(objects: Vec<Object>) -> Self {
        Self { version: VERSION, time: Clock::system().now(), objects }
    }
}

/// Returns whether a release has objects of this one's kind.
pub(super) fn is_recorded(object: &Object) -> bool {
    object.is_workload() || live::NETWORK_KINDS.contains(&object.kind())
}

pub(super) fn is_record(object: &Object) -> bool {
    object.typed::<Secret>().is_some_and(|secret| text(&secret.type_) == TYPE)
}

/// Records the project's current release, unless an `up` has failed since the last record. Returns the new record.
pub(super) async fn begin(cluster: &Cluster) -> anyhow::Result<Option<Object>> {
    let (records, objects) = tokio::try_join!(records(cluster), live::objects(cluster))?;
    if records.last().is_some_and(is_pending) {
        return Ok(None);
    }
    let objects = live::all_portable(&objects)?;
    if !objects.iter().any(Object::is_workload) {
        return Ok(None);
    }
    let name = format!("{}{}", cluster.scope.record(PREFIX), records.last().map_or(0, number).saturating_add(1));
    let refusal = match encode(&Release::new(objects)) {
        Ok(data) => {
            let body = json!({"metadata": {"annotations": {PENDING: "true"}}, "type": TYPE, "data": {KEY: data}});
            match store(cluster, &cluster.object(Kind::Secret, &name, body)?, records.first()).await {
                Err(error) if matches!(status_code(&error), Some(403 | 413 | 422)) => error,
                result => return result.map(Some),
            }
        }
        Err(error) => error,
    };
    eprintln!("warning: `rollback` will not be possible, because the current release cannot be stored: {refusal:#}");
    // It would skip this release otherwise.
    for record in &records {
        cluster.delete(record).await?;
    }
    Ok(None)
}

/// Writes a record, in place of the oldest one if a quota has no room for both.
async fn store(cluster: &Cluster, record: &Object, oldest: Option<&Object>) -> anyhow::Result<Object> {
    match (cluster.apply(record).await, oldest) {
        (Err(error), Some(oldest)) if refusals::is_over_quota(&format!("{error:#}")) => {
            cluster.delete(oldest).await?;
            // The quota's controller counts the deletion a moment later.
            tokio::time::sleep(RECHECK).await;
            cluster.apply(record).await
        }
        (result, _) => result,
    }
}

/// Returns whether the project is as a release has it.
pub(super) async fn is_current(cluster: &Cluster, release: &Release) -> anyhow::Result<bool> {
    let current = identity(cluster, &live::objects(cluster).await?)?;
    Ok(identity(cluster, &release.objects).is_ok_and(|old| old == current))
}

/// Ends what [`begin`] has started. The record is dropped if the release is still the same. Returns whether an older
/// one was deleted.
pub(super) async fn commit(cluster: &Cluster) -> anyhow::Result<bool> {
    let records = records(cluster).await?;
    let Some(record) = records.last().filter(|record| is_pending(record)) else { return Ok(false) };
    if let Ok(release) = decode(record)
        && is_current(cluster, &release).await?
    {
        return cluster.delete(record).await.map(|()| false);
    }
    cluster.merge(record, &json!({"metadata": {"annotations": {PENDING: null}}})).await?;
    let excess = &records[..records.len().saturating_sub(MAX_RELEASES)];
    for record in excess {
        cluster.delete(record).await?;
    }
    Ok(!excess.is_empty())
}

/// Returns the previous release, and its Secret.
pub(super) async fn previous(cluster: &Cluster) -> anyhow::Result<Option<(Release, Object)>> {
    records(cluster).await?.pop().map(|record| Ok((decode(&record)?, record))).transpose()
}

/// Returns the Secrets and ConfigMaps that the stored releases mount.
pub(super) async fn mounted(cluster: &Cluster) -> anyhow::Result<BTreeSet<(Kind, String)>> {
    let objects = objects_in(&records(cluster).await?);
    let files = objects.iter().flat_map(pods::files);
    Ok(files.map(|(kind, name)| (kind, name.to_owned())).collect())
}

/// Returns the objects in the stored releases of all projects in the namespace.
pub(super) async fn objects_in_namespace(cluster: &Cluster) -> anyhow::Result<Vec<Object>> {
    let params = ListParams::default().fields(&format!("type={TYPE}"));
    Ok(objects_in(&cluster.select(Kind::Secret, &params).await?))
}

fn objects_in(records: &[Object]) -> Vec<Object> {
    records.iter().filter_map(|record| decode(record).ok()).flat_map(|release| release.objects).collect()
}

/// Returns what distinguishes a release. Restarting or stopping a service does not change it.
pub(super) fn identity(cluster: &Cluster, objects: &[Object]) -> anyhow::Result<BTreeSet<String>> {
    let manifests = live::manifests(cluster, objects)?;
    let network = manifests.workloads.iter().flat_map(|workload| &workload.network).chain(&manifests.shared);
    let network = network.map(|object| json!([object.kind().name(), object.name(), object.spec_json()]));
    let workloads = manifests.workloads.iter().map(|workload| {
        json!([workload.object.kind().name(), workload.id, revision::hash(&workload.revision), workload.replicas])
    });
    Ok(network
        .chain(workloads)
        .map(|mut part| {
            part.sort_all_objects();
            part.to_string()
        })
        .collect())
}

/// Returns the records, oldest first.
async fn records(cluster: &Cluster) -> anyhow::Result<Vec<Object>> {
    let mut records = cluster.list(&[Kind::Secret]).await?;
    records.retain(is_record);
    records.sort_by_key(number);
    Ok(records)
}

fn number(record: &Object) -> u64 {
    record.name().rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or(0)
}

pub(super) fn is_pending(record: &Object) -> bool {
    !record.annotation(PENDING).is_empty()
}

fn encode(release: &Release) -> anyhow::Result<String> {
    let bytes = serde_json::to_vec(release)?;
    ensure!(bytes.len() as u64 <= MAX_BYTES, "it is larger than {} MiB", MAX_BYTES >> 20);
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&bytes)?;
    Ok(BASE64_STANDARD.encode(encoder.finish()?))
}

fn decode(record: &Object) -> anyhow::Result<Release> {
    #[derive(Deserialize)]
    struct Header {
        version: u32,
    }
    let read = || {
        let mut bytes = Vec::new();
        GzDecoder::new(record.secret_data(KEY)).take(MAX_BYTES).read_to_end(&mut bytes)?;
        let Header { version } = serde_json::from_slice(&bytes)?;
        ensure!(version == VERSION, "its format {version} needs a later corten");
        let release: Release = serde_json::from_slice(&bytes)?;
        ensure!(release.objects.iter().all(is_recorded), "it has an object of an unexpected kind");
        Ok(release)
    };
    read().with_context(|| format!("cannot read the release in Secret {}", record.name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_of_this_format_are_read() {
        let read = |version, kind: &str| {
            let objects = vec![Object::new(json!({"kind": kind})).unwrap()];
            let data = encode(&Release { version, time: Timestamp::UNIX_EPOCH, objects }).unwrap();
            let record = Object::new(json!({"kind": "Secret", "data": {KEY: data}})).unwrap();
            decode(&record).map(|release| release.objects.len()).map_err(|error| error.root_cause().to_string())
        };
        assert_eq!(read(1, "Job"), Ok(1));
        assert_eq!(read(2, "Job").unwrap_err(), "its format 2 needs a later corten");
        assert_eq!(read(1, "PersistentVolumeClaim").unwrap_err(), "it has an object of an unexpected kind");
    }
}
