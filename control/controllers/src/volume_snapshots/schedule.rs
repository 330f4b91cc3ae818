//! Takes a claim's scheduled snapshots, and deletes those beyond its retention. Pure.
//!
//! Invariant: a snapshot that was taken is deleted only for newer ones that are ready.

use corten_api::api::core::v1::PersistentVolumeClaim;
use corten_api::cron;
use corten_api::json::{is_terminating, label, namespace, text};
use corten_api::local_volume::{self, CLASS, RETENTION_ANNOTATION, SCHEDULE_ANNOTATION};
use corten_base::Timestamp;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::api::{Change, Kind, Write};
use super::view::View;
use crate::persistent_volumes::accessors::annotation;

/// Marks the snapshots that a schedule has taken and may delete.
const LABEL: &str = "corten.dev/scheduled";
/// Leaves room for the time in a name of 253 characters.
const MAX_PREFIX: usize = 230;

#[derive(Default)]
pub(super) struct Plan {
    pub(super) writes: Vec<Write>,
    /// When the next snapshot is due.
    pub(super) next: Option<Timestamp>,
}

/// The error says why the claim's schedule has no effect.
pub(super) fn plan(view: &View<'_>, claim: &PersistentVolumeClaim) -> Result<Plan, String> {
    let [schedule, retention] = [SCHEDULE_ANNOTATION, RETENTION_ANNOTATION].map(|key| annotation(&claim.metadata, key));
    let Some((schedule, retention)) = local_volume::snapshot_schedule(schedule, retention)? else {
        return Ok(Plan::default());
    };
    let volume = view.volume_of(claim).filter(|_| claim.metadata.deletion_timestamp.is_none());
    let Some(volume) = volume else { return Ok(Plan::default()) };
    if !local_volume::is_image(volume) {
        return Err(format!("only claims of the class {CLASS} have snapshots: see `corten volume move --class`"));
    }
    let name = claim.name_any();
    let is_own = |snapshot: &&Value| {
        claim.metadata.namespace.as_deref() == Some(namespace(snapshot))
            && snapshot["spec"]["source"]["persistentVolumeClaimName"] == name
            && label(snapshot, LABEL) == "true"
    };
    let mut taken: Vec<&Value> = view.all(Kind::Snapshot).filter(is_own).collect();
    taken.sort_by_key(|snapshot| std::cmp::Reverse(created(snapshot)));
    let since = taken.first().and_then(|newest| created(newest)).max(claim.creation_timestamp().map(|time| time.0));
    let zone = cron::zone("UTC").ok_or("there is no time zone UTC")?;
    let due = since.and_then(|since| schedule.next(since, &zone));
    // While the node is down, one request waits for it.
    let is_waiting = taken.first().is_some_and(|newest| !is_ready(newest) && !has_failed(newest));
    let is_due = due.is_some_and(|due| due <= view.now) && !is_waiting;

    let mut plan = Plan { writes: Vec::new(), next: due.filter(|due| *due > view.now) };
    let mut ready = 0;
    for snapshot in taken.into_iter().filter(|snapshot| !is_terminating(snapshot)) {
        let is_superseded = is_due && has_failed(snapshot) && snapshot["status"]["creationTime"].is_null();
        if ready >= retention || is_superseded {
            plan.writes.push(Write::new(Kind::Snapshot, snapshot, Change::Delete));
        }
        ready += usize::from(is_ready(snapshot));
    }
    if is_due {
        let prefix = name[..name.len().min(MAX_PREFIX)].trim_end_matches(['.', '-']);
        let own_name = format!("{prefix}-{}", view.now.strftime("%Y%m%d-%H%M%S"));
        let metadata = json!({"name": own_name, "namespace": claim.metadata.namespace, "labels": {LABEL: "true"}});
        let spec = json!({"source": {"persistentVolumeClaimName": name}});
        plan.writes.push(Write::create(Kind::Snapshot, json!({"metadata": metadata, "spec": spec})));
    }
    Ok(plan)
}

fn created(snapshot: &Value) -> Option<Timestamp> {
    text(&snapshot["metadata"]["creationTimestamp"]).parse().ok()
}

fn is_ready(snapshot: &Value) -> bool {
    snapshot["status"]["readyToUse"] == true
}

fn has_failed(snapshot: &Value) -> bool {
    snapshot["status"]["error"].is_object()
}
