//! Accessors and edits for objects in JSON form.

use corten_api::json::condition;
pub(crate) use corten_api::json::{annotation, is_terminating, items, label, name, namespace, text};
use corten_api::well_known::{
    COMPOSE_MANAGER, HOSTNAME_LABEL, LOCAL_PATH, MANAGED_BY_LABEL, MOVING_FROM_ANNOTATION, VOLUME_NODE_LABEL,
};
use serde_json::{Value, json};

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

/// Returns the node that has the data of a local-path volume; `None` for another volume.
pub(crate) fn data_node(volume: &Value) -> Option<&str> {
    let nodes = [annotation(volume, MOVING_FROM_ANNOTATION), label(volume, VOLUME_NODE_LABEL)];
    let is_local = annotation(volume, "pv.kubernetes.io/provisioned-by") == LOCAL_PATH;
    nodes.into_iter().find(|node| is_local && !node.is_empty())
}

/// Assigns a local-path volume to a node.
pub(crate) fn assign(volume: &mut Value, node: &str, hostname: &str) {
    volume["metadata"]["labels"][VOLUME_NODE_LABEL] = json!(node);
    let requirement = json!({"key": HOSTNAME_LABEL, "operator": "In", "values": [hostname]});
    volume["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [requirement]}]}});
    remove(volume, "/metadata/annotations", &[MOVING_FROM_ANNOTATION]);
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
