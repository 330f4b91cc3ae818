//! Separates what an object's author wrote from what its cluster added, so that it can be created in another one. Pure.

use corten_api::json::{condition, is_terminating, items, name, namespace, text};
use serde_json::Value;

/// Dependencies come first. Kinds that are not listed follow the empty name.
const ORDER: [&str; 22] = [
    "Namespace",
    "CustomResourceDefinition",
    "PriorityClass",
    "StorageClass",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "ServiceAccount",
    "Secret",
    "ConfigMap",
    "LimitRange",
    "ClusterRole",
    "ClusterRoleBinding",
    "Role",
    "RoleBinding",
    "NetworkPolicy",
    "Service",
    "",
    "ResourceQuota",
    "APIService",
    "MutatingWebhookConfiguration",
    "ValidatingWebhookConfiguration",
    "ValidatingAdmissionPolicyBinding",
];
/// The prefixes of the annotations with which controllers bind a claim.
const BINDING_ANNOTATIONS: [&str; 3] =
    ["pv.kubernetes.io/", "volume.kubernetes.io/", "volume.beta.kubernetes.io/storage-p"];

/// Returns the key by which objects are sorted for their creation.
#[must_use]
pub fn creation_order(object: &Value) -> Option<usize> {
    let position = |kind: &str| ORDER.iter().position(|listed| *listed == kind);
    position(kind(object)).or_else(|| position(""))
}

/// Whether the cluster creates an object by itself, or it must not run again. `all` are the objects beside it.
#[must_use]
pub fn is_derived(object: &Value, all: &[Value]) -> bool {
    let has_selector = |service: &Value| {
        (kind(service), namespace(service), name(service)) == ("Service", namespace(object), name(object))
            && service["spec"]["selector"].is_object()
    };
    let is_controlled = controller(object).is_some();
    is_terminating(object)
        || match kind(object) {
            "Event" | "Lease" => true,
            "Pod" => is_controlled || matches!(text(&object["status"]["phase"]), "Succeeded" | "Failed"),
            "ReplicaSet" | "ControllerRevision" | "EndpointSlice" => is_controlled,
            "Job" => is_controlled || ["Complete", "Failed"].iter().any(|it| condition(object, it).is_some()),
            "Endpoints" => all.iter().any(has_selector),
            "ConfigMap" => name(object) == "kube-root-ca.crt",
            _ => false,
        }
}

/// Removes the metadata and the status that the cluster has added, and a pod's node.
pub fn renew(object: &mut Value) {
    let kept = ["name", "namespace", "labels", "annotations"];
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|field, _| kept.contains(&field.as_str()));
    }
    remove(object, "", &["status"]);
    if kind(object) == "Pod" {
        remove(object, "/spec", &["nodeName", "ephemeralContainers"]);
    }
}

/// Removes what the cluster has allocated for an object: a cluster IP, a Job's selector or a claim's volume.
pub fn release(object: &mut Value) {
    remove(object, "/metadata/annotations", &["deployment.kubernetes.io/revision"]);
    match kind(object) {
        "Service" if object["spec"]["clusterIP"] != "None" => remove(object, "/spec", &["clusterIP", "clusterIPs"]),
        "Job" if object["spec"]["manualSelector"] != true => {
            remove(object, "/spec", &["selector"]);
            for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
                remove(object, labels, &["controller-uid", "batch.kubernetes.io/controller-uid"]);
            }
        }
        "PersistentVolumeClaim" => {
            remove(object, "/spec", &["volumeName", "dataSource", "dataSourceRef"]);
            if let Some(annotations) = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
                annotations.retain(|key, _| !BINDING_ANNOTATIONS.iter().any(|prefix| key.starts_with(prefix)));
            }
        }
        _ => {}
    }
}

/// Removes fields from the object at a JSON pointer.
pub fn remove(object: &mut Value, pointer: &str, fields: &[&str]) {
    if let Some(map) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        map.retain(|field, _| !fields.contains(&field.as_str()));
    }
}

pub(crate) fn kind(object: &Value) -> &str {
    text(&object["kind"])
}

/// Returns the reference to an object's controller.
pub(crate) fn controller(object: &Value) -> Option<&Value> {
    items(&object["metadata"]["ownerReferences"]).iter().find(|owner| owner["controller"] == true)
}
