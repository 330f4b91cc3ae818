//! The previous releases of a project, to which `rollback` returns.
//!
//! `up` records the live objects before it changes any. The record is pending until that `up`, or a later one, has
//! succeeded, so the state that a failed `up` leaves never counts as a release. A record is a Secret, because it has
//! the services' variables. It refers to secrets and configs by their names, which change with their content.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use corten_api::api::core::v1::Secret;
use corten_base::{Clock, Timestamp};
use corten_client::status_code;
use kube::api::ListParams;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::application::{Application, history};
use super::live;
use super::packed;
use super::up::revision;
use crate::cluster::{Cluster, RECHECK, refusals};
use crate::object::{Kind, Object, pods, text};

const TYPE: &str = "compose.corten.dev/release";
const PREFIX: &str = "compose-release-";
const KEY: &str = "release.json.gz";
const PENDING: &str = "compose.corten.dev/pending";
const VERSION: u32 = 1;
const MAX_RELEASES: usize = 5;

#[derive(Serialize, Deserialize)]
pub(super) struct Release {
    version: u32,
    /// When `up` replaced it.
    pub(super) time: Timestamp,
    /// The workloads, Services, policies and Ingresses.
    pub(super) objects: Vec<Object>,
    /// The record that the project had as an application.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) application: Option<Application>,
}

impl Release {
    pub(super) fn new(objects: Vec<Object>) -> Self {
        Self { version: VERSION, time: Clock::system().now(), objects, application: None }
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
    let (records, objects, application) =
        tokio::try_join!(records(cluster), live::objects(cluster), Application::read(cluster))?;
    if records.last().is_some_and(is_pending) {
        return Ok(None);
    }
    let objects = live::all_portable(&objects)?;
    if !objects.iter().any(Object::is_workload) {
        return Ok(None);
    }
    let name = format!("{}{}", cluster.scope.record(PREFIX), records.last().map_or(0, number).saturating_add(1));
    let mut release = Release { application, ..Release::new(objects) };
    if packed::encode(&release).is_err() {
        // A rollback needs only the objects and the settings.
        release.application.iter_mut().for_each(|application| application.definition = None);
    }
    let refusal = match packed::encode(&release) {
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

/// Ends what [`begin`] has started, and stores the `application`. The record is dropped if the release is still the
/// same. Returns whether an older one was deleted.
pub(super) async fn commit(cluster: &Cluster, application: Option<Application>, change: &str) -> anyhow::Result<bool> {
    let records = records(cluster).await?;
    let pending = records.last().filter(|record| is_pending(record));
    let before = pending.and_then(|record| decode(record).ok());
    // After an update of some services, the record is the earlier one, and only gets a new number.
    let application = match application {
        None if before.as_ref().is_some_and(|it| it.application.is_some()) => Application::read(cluster).await?,
        application => application,
    };
    if let Some((record, before)) = pending.zip(before)
        && before.application.as_ref().map(|it| &it.settings) == application.as_ref().map(|it| &it.settings)
        && is_current(cluster, &before).await?
    {
        if let Some(application) = application {
            application.write(cluster).await?;
        }
        return cluster.delete(record).await.map(|()| false);
    }
    let (excess, kept) = records.split_at(records.len().saturating_sub(MAX_RELEASES));
    if let Some(application) = application {
        announce(cluster, application, change, kept).await?;
    }
    if let Some(record) = pending {
        cluster.merge(record, &json!({"metadata": {"annotations": {PENDING: null}}})).await?;
    }
    for record in excess {
        cluster.delete(record).await?;
    }
    Ok(!excess.is_empty())
}

/// Stores an application with the next number, and adds that release to the history. `records` are those that remain.
pub(super) async fn announce(
    cluster: &Cluster,
    mut application: Application,
    change: &str,
    records: &[Object],
) -> anyhow::Result<()> {
    application.number += 1;
    match application.write(cluster).await {
        // Deployments worked without it.
        Err(error) if application.resource_version.is_none() && refusals::is_over_quota(&format!("{error:#}")) => {
            eprintln!("warning: the next deployment needs the options again: {error:#}");
            return Ok(());
        }
        result => result?,
    }
    let (number, time, author) = (application.number, Clock::system().now(), cluster.user().await.to_owned());
    let entry = history::Entry { number, time, author, change: change.to_owned(), restorable: false };
    let restorable = records.iter().filter_map(|record| Some(decode(record).ok()?.application?.number)).collect();
    if let Err(error) = history::update(cluster, Some(entry), &restorable).await {
        eprintln!("warning: cannot add release {number} to the history: {error:#}");
    }
    Ok(())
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

pub(super) fn objects_in(records: &[Object]) -> Vec<Object> {
    records.iter().filter_map(|record| decode(record).ok()).flat_map(|release| release.objects).collect()
}

/// Returns what distinguishes a release. Restarting or stopping a service does not change it.
pub(super) fn identity(cluster: &Cluster, objects: &[Object]) -> anyhow::Result<BTreeSet<String>> {
    let manifests = live::manifests(cluster, objects)?;
    let network = manifests.workloads.iter().flat_map(|workload| &workload.network).chain(&manifests.shared);
    let network = network.map(|object| json!([object.kind().name(), object.name(), object.spec_json()]));
    let workloads = manifests.workloads.iter().map(|workload| {
        let schedule = workload.object.schedule().map(|spec| (&spec.schedule, &spec.time_zone));
        json!([
            workload.object.kind().name(),
            workload.id,
            revision::hash(&workload.revision),
            workload.replicas,
            schedule
        ])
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
pub(super) async fn records(cluster: &Cluster) -> anyhow::Result<Vec<Object>> {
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

pub(super) fn decode(record: &Object) -> anyhow::Result<Release> {
    let read = || {
        let release: Release = packed::decode(record.secret_data(KEY), VERSION)?;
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
            let data = packed::encode(&Release { version, ..Release::new(objects) }).unwrap();
            let record = Object::new(json!({"kind": "Secret", "data": {KEY: data}})).unwrap();
            decode(&record).map(|release| release.objects.len()).map_err(|error| error.root_cause().to_string())
        };
        assert_eq!(read(1, "Job"), Ok(1));
        assert_eq!(read(2, "Job").unwrap_err(), "its format 2 needs a later corten");
        assert_eq!(read(1, "PersistentVolumeClaim").unwrap_err(), "it has an object of an unexpected kind");
    }
}
