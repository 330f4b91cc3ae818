//! Turns a VolumeSnapshotContent into a request to its volume's node, and the node's report into its status. Pure.
//!
//! Invariant: a snapshot that was ready is never requested again, so it cannot be replaced by later data.

use corten_api::json::{is_terminating, text};
use corten_api::local_volume::{self, Request, Snapshot};
use corten_base::Timestamp;
use serde_json::{Value, json};

use super::api::{Change, Kind, Write, has_finalizer, is_content_of};
use super::view::View;

/// Upstream's finalizer, which its controller adds and a driver removes.
pub(super) const FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";

/// What a content needs.
pub(super) struct Plan {
    pub(super) volume: String,
    /// The snapshot's name in the volume.
    pub(super) name: String,
    pub(super) request: Option<Request>,
    pub(super) write: Option<Write>,
}

pub(super) fn plan(view: &View<'_>, content: &Value) -> Plan {
    let source = &content["spec"]["source"];
    let handle = content["status"]["snapshotHandle"].as_str().or(source["snapshotHandle"].as_str());
    let (volume, name) = match handle.map(|handle| handle.split_once('/').unwrap_or((handle, ""))) {
        Some((volume, name)) => (volume, name.to_owned()),
        None => {
            (text(&source["volumeHandle"]), format!("snapshot-{}", text(&content["spec"]["volumeSnapshotRef"]["uid"])))
        }
    };
    let mut plan = Plan { volume: volume.to_owned(), name, request: None, write: None };
    let is_held = has_finalizer(content, FINALIZER);
    if is_terminating(content) && !is_in_use(view, content) {
        let state = view.reports.get(volume).and_then(|report| report.snapshots.get(&plan.name));
        let is_reachable = view.image(volume).is_some() && !view.without_node.contains(volume);
        if is_held && is_reachable && content["spec"]["deletionPolicy"] == "Delete" && state != Some(&Snapshot::Deleted)
        {
            plan.request = Some(Request::Delete);
        } else {
            plan.write = is_held.then(|| Write::finalizer(Kind::Content, content, FINALIZER, false));
        }
    } else if !is_held && !is_terminating(content) {
        plan.write = Some(Write::finalizer(Kind::Content, content, FINALIZER, true));
    } else {
        plan.request = handle.is_none().then_some(Request::Create);
        let is_new = |status: &Value| {
            ["/readyToUse", "/error/message"]
                .iter()
                .any(|field| status.pointer(field) != content["status"].pointer(field))
        };
        let status = status(view, content, &plan).filter(is_new);
        plan.write = status.map(|status| Write::new(Kind::Content, content, Change::Status(status)));
    }
    plan
}

/// Whether the content's snapshot exists and is not being deleted.
fn is_in_use(view: &View<'_>, content: &Value) -> bool {
    let reference = &content["spec"]["volumeSnapshotRef"];
    let snapshot = view.get(Kind::Snapshot, text(&reference["namespace"]), text(&reference["name"]));
    snapshot.is_some_and(|snapshot| is_content_of(content, snapshot) && !is_terminating(snapshot))
}

/// Returns `None` while the node has not responded.
fn status(view: &View<'_>, content: &Value, plan: &Plan) -> Option<Value> {
    let Plan { volume, name, .. } = plan;
    let Some(image) = view.image(volume) else {
        return Some(failure(&format!("the volume {volume} has been deleted or converted"), view.now));
    };
    if view.without_node.contains(volume) {
        return Some(failure(&format!("the node of the volume {volume} has been deleted"), view.now));
    }
    let report = view.reports.get(volume)?;
    let why = match (report.snapshots.get(name), &report.error) {
        (_, Some(error)) if report.capacity == 0 => error.clone(),
        (Some(Snapshot::Created(time)), _) => {
            let size = content["status"]["restoreSize"].as_u64().unwrap_or_else(|| local_volume::capacity(image));
            return Some(json!({
                "snapshotHandle": format!("{volume}/{name}"), "creationTime": time, "restoreSize": size,
                "readyToUse": true, "error": null,
            }));
        }
        (Some(Snapshot::Failed(why)), _) => why.clone(),
        _ if plan.request.is_some() => return None,
        _ => format!("the volume {volume} does not have this snapshot; a restore or a move leaves snapshots behind"),
    };
    Some(failure(&why, view.now))
}

/// Returns the status of a snapshot or content that cannot be used.
pub(super) fn failure(message: &str, now: Timestamp) -> Value {
    json!({"readyToUse": false, "error": {"message": message, "time": format!("{now:.0}")}})
}
