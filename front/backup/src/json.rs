//! Accessors and edits for objects in JSON form.

use std::time::Duration;

use corten_api::generation::{self, HOLD_ANNOTATION, Hold};
use corten_api::json::condition;
pub(crate) use corten_api::json::{annotation, is_terminating, items, label, name, namespace, text};
use corten_api::local_volume::{
    self, DRIVER, REPORT_ANNOTATION, REQUESTS_ANNOTATION, RESERVE_PARAMETER, SIZE_ANNOTATION,
};
use corten_api::replication::{self, Replication};
use corten_api::well_known::{
    COMPOSE_MANAGER, HOSTNAME_LABEL, LOCAL_PATH, MANAGED_BY_LABEL, MOVING_FROM_ANNOTATION, PROVISIONED_BY_ANNOTATION,
    RETAIN_UNTIL_ANNOTATION, VOLUME_NODE_LABEL,
};
use corten_base::Timestamp;
use serde_json::{Value, json};

/// The time after a restore in which no controller deletes a volume's data.
pub(crate) const RETAIN_PERIOD: Duration = Duration::from_hours(24);

/// Removes fields from the object at a JSON pointer.
pub(crate) fn remove(object: &mut Value, pointer: &str, fields: &[&str]) {
    if let Some(map) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        map.retain(|field, _| !fields.contains(&field.as_str()));
    }
}

/// Returns the kind of an object's controller.
pub(crate) fn controller(object: &Value) -> Option<&str> {
    let mut owners = items(&object["metadata"]["ownerReferences"]).iter();
    owners.find(|owner| owner["controller"] == true).map(|owner| text(&owner["kind"]))
}

/// Returns the `NAMESPACE/NAME` of the claim that a volume refers to.
pub(crate) fn claim_of(volume: &Value) -> Option<String> {
    let reference = &volume["spec"]["claimRef"];
    reference.is_object().then(|| format!("{}/{}", text(&reference["namespace"]), text(&reference["name"])))
}

pub(crate) fn phase(object: &Value) -> &str {
    text(&object["status"]["phase"])
}

pub(crate) fn has_condition(object: &Value, name: &str) -> bool {
    condition(object, name).is_some()
}

pub(crate) fn is_finished(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
}

/// Whether the corten compose command manages an object.
pub(crate) fn is_compose(object: &Value) -> bool {
    label(object, MANAGED_BY_LABEL) == COMPOSE_MANAGER
}

/// Returns the value of a node's hostname label.
pub(crate) fn hostname(node: &Value) -> &str {
    Some(label(node, HOSTNAME_LABEL)).filter(|hostname| !hostname.is_empty()).unwrap_or(name(node))
}

/// Returns the name of the claim behind one of a pod's volumes.
pub(crate) fn claim_name(pod: &Value, volume: &Value) -> Option<String> {
    let ephemeral = volume["ephemeral"].is_object().then(|| format!("{}-{}", name(pod), text(&volume["name"])));
    volume["persistentVolumeClaim"]["claimName"].as_str().map(str::to_owned).or(ephemeral)
}

pub(crate) fn claim_names(pod: &Value) -> impl Iterator<Item = String> {
    items(&pod["spec"]["volumes"]).iter().filter_map(|volume| claim_name(pod, volume))
}

/// Whether a pod has the claim of a volume.
pub(crate) fn uses(pod: &Value, volume: &Value) -> bool {
    let claim = &volume["spec"]["claimRef"];
    volume["status"]["phase"] == "Bound"
        && claim["namespace"] == namespace(pod)
        && claim_names(pod).any(|name| claim["name"] == name)
}

/// Returns the node that has the data of a built-in volume; `None` for another volume.
pub(crate) fn data_node(volume: &Value) -> Option<&str> {
    let nodes = [annotation(volume, MOVING_FROM_ANNOTATION), label(volume, VOLUME_NODE_LABEL)];
    let is_local = [LOCAL_PATH, DRIVER].contains(&annotation(volume, PROVISIONED_BY_ANNOTATION));
    nodes.into_iter().find(|node| is_local && !node.is_empty())
}

/// Returns the size of a volume's image; `None` if it is not one.
pub(crate) fn image_bytes(volume: &Value) -> Option<u64> {
    let csi = Some(&volume["spec"]["csi"]).filter(|csi| csi["driver"] == DRIVER)?;
    let reserve = local_volume::reserve_percent(csi["volumeAttributes"][RESERVE_PARAMETER].as_str()).unwrap_or(0);
    Some(local_volume::image_bytes(capacity(volume), reserve))
}

pub(crate) fn capacity(volume: &Value) -> u64 {
    local_volume::bytes(text(&volume["spec"]["capacity"]["storage"]))
}

pub(crate) fn set_capacity(volume: &mut Value, bytes: u64) {
    volume["spec"]["capacity"]["storage"] = json!(format!("{}Mi", bytes.div_ceil(1 << 20)));
}

/// Returns when a volume's data was put in its place. Of two places, the later one has the current data.
pub(crate) fn generation(volume: &Value) -> Timestamp {
    let times = [annotation(volume, generation::ANNOTATION), text(&volume["metadata"]["creationTimestamp"])];
    times.into_iter().find_map(|time| time.parse().ok()).unwrap_or_default()
}

/// Records that a volume has got new data on its node.
pub(crate) fn start_generation(volume: &mut Value) {
    // Another server's clock may have been ahead.
    let next = generation(volume).saturating_add(Duration::from_micros(1)).unwrap_or_default().max(Timestamp::now());
    volume["metadata"]["annotations"][generation::ANNOTATION] = json!(next);
    remove(volume, "/metadata/annotations", &[HOLD_ANNOTATION]);
    forget_copies(volume);
}

pub(crate) fn hold(volume: &Value) -> Option<Hold> {
    Hold::parse(annotation(volume, HOLD_ANNOTATION))
}

/// Keeps a volume's data if its claim is deleted soon after a restore.
pub(crate) fn retain_after_restore(volume: &mut Value, now: Timestamp) {
    volume["metadata"]["annotations"][RETAIN_UNTIL_ANNOTATION] = json!(format!("{:.0}", now + RETAIN_PERIOD));
}

/// Removes what a volume records about its previous image.
pub(crate) fn forget_image(volume: &mut Value) {
    remove(volume, "/metadata/annotations", &[REPORT_ANNOTATION, REQUESTS_ANNOTATION, SIZE_ANNOTATION]);
}

pub(crate) fn replication(volume: &Value) -> Option<Replication> {
    Replication::parse(annotation(volume, replication::ANNOTATION))
}

/// Makes a replicated volume start anew from the image on its node. Its previous copies stay on their disks.
pub(crate) fn forget_copies(volume: &mut Value) {
    let Some(old) = replication(volume) else { return };
    let new = Replication { revision: old.revision, ..Replication::default() };
    volume["metadata"]["annotations"][replication::ANNOTATION] = json!(new.next());
    remove(volume, "/metadata/labels", &Vec::from_iter(old.labels().keys().map(String::as_str)));
}

/// Assigns a built-in volume to a node.
pub(crate) fn assign(volume: &mut Value, node: &str, hostname: &str) {
    volume["metadata"]["labels"][VOLUME_NODE_LABEL] = json!(node);
    let requirement = json!({"key": HOSTNAME_LABEL, "operator": "In", "values": [hostname]});
    volume["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [requirement]}]}});
    remove(volume, "/metadata/annotations", &[MOVING_FROM_ANNOTATION]);
    forget_image(volume);
}

/// Takes a pod of a snapshot off its node. Returns whether it must stay, because no controller would replace it.
pub(crate) fn unbind_pod(pod: &mut Value) -> bool {
    remove(pod, "/spec", &["nodeName"]);
    pod["status"] = json!({"phase": "Pending", "qosClass": pod["status"]["qosClass"]});
    controller(pod).is_none() && !is_terminating(pod)
}

/// Removes what the cluster has added to an object, so that it can be created again.
pub(crate) fn renew(object: &mut Value) {
    let kept = ["name", "namespace", "labels", "annotations"];
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|field, _| kept.contains(&field.as_str()));
    }
    remove(object, "", &["status"]);
    if object["kind"] == "Pod" {
        remove(object, "/spec", &["nodeName", "ephemeralContainers"]);
    }
}
