//! Binds a VolumeSnapshot to its content. Pure.
//!
//! Upstream's snapshot controller may do the same at the same time. Both use its names and write the same status.

use corten_api::json::{annotation, is_terminating, name, namespace, text};
use corten_api::local_volume::{self, CLASS, DRIVER};
use corten_api::quantity::Quantity;
use corten_base::Timestamp;
use corten_client::Key;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::api::{Change, GROUP, Kind, Write, has_finalizer, is_content_of};
use super::contents;
use super::definitions::DEFAULT_CLASS_ANNOTATION;
use super::view::View;
use crate::persistent_volumes::accessors::{data_source, volume_of};

/// Holds a snapshot of this driver until its content is deleted.
const FINALIZER: &str = "corten.dev/local-volume";
/// Starts the errors of a snapshot without a content. Another controller's error is not overwritten.
const ERROR_PREFIX: &str = "cannot take the snapshot: ";

/// Returns the next write for a snapshot.
pub(super) fn plan(view: &View<'_>, snapshot: &Value) -> Option<Write> {
    let named = [
        &snapshot["status"]["boundVolumeSnapshotContentName"],
        &snapshot["spec"]["source"]["volumeSnapshotContentName"],
    ];
    let named = named.into_iter().find_map(Value::as_str);
    let own_name = format!("snapcontent-{}", text(&snapshot["metadata"]["uid"]));
    let content = view.get(Kind::Content, "", named.unwrap_or(&own_name));
    let is_held = has_finalizer(snapshot, FINALIZER);
    match content {
        _ if is_terminating(snapshot) => is_held.then(|| release(view, snapshot, content))?,
        Some(content) if content["spec"]["driver"] != DRIVER => None,
        Some(_) if !is_held => Some(Write::finalizer(Kind::Snapshot, snapshot, FINALIZER, true)),
        Some(content) => bind(view, snapshot, content),
        None if named.is_none() => create(view, snapshot, &own_name),
        None if is_held && snapshot["status"]["readyToUse"] == true => fail(view, snapshot, "its content is missing"),
        None => None,
    }
}

fn release(view: &View<'_>, snapshot: &Value, content: Option<&Value>) -> Option<Write> {
    let is_restoring = view.claims.iter().any(|(key, claim)| {
        let source = data_source(claim).filter(|source| source.api_group.as_deref() == Some(GROUP));
        key.namespace == namespace(snapshot)
            && source.is_some_and(|source| source.name == name(snapshot))
            && volume_of(claim).is_empty()
    });
    let owned =
        content.filter(|content| is_content_of(content, snapshot) && content["spec"]["deletionPolicy"] == "Delete");
    match owned {
        _ if is_restoring && snapshot["status"]["readyToUse"] == true => None,
        Some(content) => (!is_terminating(content)).then(|| Write::new(Kind::Content, content, Change::Delete)),
        None => Some(Write::finalizer(Kind::Snapshot, snapshot, FINALIZER, false)),
    }
}

fn bind(view: &View<'_>, snapshot: &Value, content: &Value) -> Option<Write> {
    if !is_content_of(content, snapshot) {
        let reference = &content["spec"]["volumeSnapshotRef"];
        let is_reserved = reference["name"] == name(snapshot) && reference["namespace"] == namespace(snapshot);
        if !is_reserved || !text(&reference["uid"]).is_empty() {
            return fail(view, snapshot, "its content belongs to another snapshot");
        }
        let patch = json!({"spec": {"volumeSnapshotRef": {"uid": snapshot["metadata"]["uid"]}}});
        return Some(Write::new(Kind::Content, content, Change::Patch(patch)));
    }
    let source = &content["status"];
    let time = source["creationTime"].as_i64().and_then(|nanos| Timestamp::from_second(nanos / 1_000_000_000).ok());
    let status = json!({
        "boundVolumeSnapshotContentName": name(content), "readyToUse": source["readyToUse"] == true,
        "creationTime": time, "error": source["error"],
        "restoreSize": source["restoreSize"].as_i64().map(|bytes| Quantity::from_bytes(bytes).to_string()),
    });
    let compared = ["/boundVolumeSnapshotContentName", "/readyToUse", "/error/message"];
    let differs = compared.iter().any(|field| status.pointer(field) != snapshot["status"].pointer(field));
    differs.then(|| Write::new(Kind::Snapshot, snapshot, Change::Status(status)))
}

fn create(view: &View<'_>, snapshot: &Value, content_name: &str) -> Option<Write> {
    let claim_name = text(&snapshot["spec"]["source"]["persistentVolumeClaimName"]);
    let claim = view.claims.get(&Key::new(namespace(snapshot), claim_name));
    let volume = claim.and_then(|claim| view.volume_of(claim));
    let image = volume.filter(|volume| local_volume::is_image(volume));
    let class_name = snapshot["spec"]["volumeSnapshotClassName"].as_str();
    let is_default =
        |class: &&Value| class["driver"] == DRIVER && annotation(class, DEFAULT_CLASS_ANNOTATION) == "true";
    let class =
        class_name.map_or_else(|| view.all(Kind::Class).find(is_default), |name| view.get(Kind::Class, "", name));
    let is_own = image.is_some()
        || match class_name {
            Some(_) => class.is_some_and(|class| class["driver"] == DRIVER),
            None => class.is_some() && view.all(Kind::Class).all(|class| class["driver"] == DRIVER),
        };
    let why = match (image, class) {
        _ if !is_own => return None,
        (Some(_), Some(class)) if class["driver"] != DRIVER => format!("its class is for another driver: use {CLASS}"),
        (Some(_), Some(class)) if class["parameters"].as_object().is_some_and(|all| !all.is_empty()) => {
            "its class has parameters, and the driver has none".to_owned()
        }
        (Some(image), Some(class)) => return Some(new_content(snapshot, content_name, &image.name_any(), class)),
        (Some(_), None) => format!("there is no VolumeSnapshotClass {:?}", class_name.unwrap_or("that is the default")),
        _ if claim.is_none() => format!("the claim {claim_name:?} does not exist"),
        _ if volume.is_none() => format!("the claim {claim_name:?} is not bound"),
        _ => format!("the claim {claim_name:?} is not of the class {CLASS}: see `corten volume move --class`"),
    };
    fail(view, snapshot, &why)
}

/// The snapshot gets its finalizer and class first.
fn new_content(snapshot: &Value, content_name: &str, volume: &str, class: &Value) -> Write {
    if !has_finalizer(snapshot, FINALIZER) {
        let mut write = Write::finalizer(Kind::Snapshot, snapshot, FINALIZER, true);
        if let Change::Patch(patch) = &mut write.change {
            patch["spec"] = json!({"volumeSnapshotClassName": name(class)});
        }
        return write;
    }
    let reference = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "VolumeSnapshot", "namespace": namespace(snapshot),
        "name": name(snapshot), "uid": snapshot["metadata"]["uid"],
    });
    let spec = json!({
        "driver": DRIVER, "deletionPolicy": class["deletionPolicy"], "volumeSnapshotClassName": name(class),
        "source": {"volumeHandle": volume}, "sourceVolumeMode": "Filesystem", "volumeSnapshotRef": reference,
    });
    let metadata = json!({"name": content_name, "finalizers": [contents::FINALIZER]});
    Write::create(Kind::Content, json!({"metadata": metadata, "spec": spec}))
}

fn fail(view: &View<'_>, snapshot: &Value, why: &str) -> Option<Write> {
    let message = format!("{ERROR_PREFIX}{why}");
    let current = snapshot["status"]["error"]["message"].as_str();
    let is_needed = current.is_none_or(|current| current.starts_with(ERROR_PREFIX) && current != message);
    is_needed.then(|| Write::new(Kind::Snapshot, snapshot, Change::Status(contents::failure(&message, view.now))))
}
