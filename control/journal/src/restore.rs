//! Turns a deleted object into one that can be created.

use serde_json::{Value, json};

use crate::diff::diff;
use crate::shape::{self, Root};

/// The labels that hold a Job's UID.
const JOB_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];
/// The annotations that record the binding of a claim.
const BINDING_ANNOTATIONS: [&str; 5] = [
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
];

/// Returns the object without its identity, its status and what the cluster assigned to it. It keeps the owner
/// references that `is_alive` accepts, and the cluster IPs and node ports that `is_free` accepts. That receives the
/// name of a claim, such as `clusterip/10.43.0.7` or `nodeport/TCP/30080`.
#[must_use]
pub fn restorable(old: &Value, is_alive: &dyn Fn(&Value) -> bool, is_free: &dyn Fn(&str) -> bool) -> Value {
    let mut object = json!({"apiVersion": old["apiVersion"], "kind": old["kind"]});
    if let (Some(object), Value::Object(spec)) = (object.as_object_mut(), shape::spec(old)) {
        object.extend(spec);
    }
    let (before, metadata) = (&old["metadata"], &mut object["metadata"]);
    for field in ["name", "namespace", "generateName"].into_iter().filter(|field| before[field].is_string()) {
        metadata[field] = before[field].clone();
    }
    let mut keep = |field: &str, is_kept: &dyn Fn(&Value) -> bool| {
        let items: Vec<Value> =
            before[field].as_array().into_iter().flatten().filter(|v| is_kept(v)).cloned().collect();
        if !items.is_empty() {
            metadata[field] = items.into();
        }
    };
    keep("ownerReferences", is_alive);
    keep("finalizers", &|finalizer| finalizer != "orphan" && finalizer != "foregroundDeletion");
    remove_assigned(&mut object, is_free);
    object
}

/// Returns the paths of the fields that changed after an object was created, except those that the cluster assigned.
#[must_use]
pub fn changed_since_creation(root: Root<'_>, created: &Value, current: &Value) -> Vec<String> {
    let [created, current] = [created, current].map(|object| restorable(object, &|_| false, &|_| true));
    diff(root, &created, &current).into_iter().map(|change| change.path).collect()
}

fn remove_assigned(object: &mut Value, is_free: &dyn Fn(&str) -> bool) {
    let text = |field: &str| object[field].as_str().unwrap_or_default().to_owned();
    match (text("apiVersion").as_str(), text("kind").as_str()) {
        ("v1", "Pod") => {
            remove(object, "/spec", &["nodeName", "ephemeralContainers", "priority", "preemptionPolicy", "overhead"]);
            remove(object, "/metadata/labels", &["topology.kubernetes.io/zone", "topology.kubernetes.io/region"]);
        }
        ("v1", "Service") => remove_taken(object, is_free),
        ("v1", "Node") => remove(object, "/spec", &["podCIDR", "podCIDRs"]),
        ("v1", "PersistentVolumeClaim") => {
            // A volume that the user chose stays.
            if object["metadata"]["annotations"].get(BINDING_ANNOTATIONS[1]).is_some() {
                remove(object, "/spec", &["volumeName"]);
            }
            remove(object, "/metadata/annotations", &BINDING_ANNOTATIONS);
        }
        ("v1", "PersistentVolume") => remove(object, "/spec/claimRef", &["uid", "resourceVersion"]),
        ("v1", "Secret") if object["type"] == "kubernetes.io/service-account-token" => {
            remove(object, "/data", &["token", "ca.crt", "namespace"]);
            remove(object, "/metadata/annotations", &["kubernetes.io/service-account.uid"]);
        }
        ("batch/v1", "Job") if object["spec"]["manualSelector"] != true => {
            remove(object, "/spec", &["selector"]);
            remove(object, "/spec/template/metadata/labels", &JOB_LABELS);
            remove(object, "/metadata/labels", &JOB_LABELS);
        }
        _ => {}
    }
}

/// Removes the cluster IPs and node ports that another Service has taken.
fn remove_taken(service: &mut Value, is_free: &dyn Fn(&str) -> bool) {
    let addresses = service["spec"]["clusterIPs"].as_array().into_iter().flatten().filter_map(Value::as_str);
    if addresses.filter(|address| *address != "None").any(|address| !is_free(&format!("clusterip/{address}"))) {
        remove(service, "/spec", &["clusterIP", "clusterIPs"]);
    }
    let is_taken = |protocol: &str, port: &Value| port.is_number() && !is_free(&format!("nodeport/{protocol}/{port}"));
    if is_taken("TCP", &service["spec"]["healthCheckNodePort"]) {
        remove(service, "/spec", &["healthCheckNodePort"]);
    }
    for port in service.pointer_mut("/spec/ports").and_then(Value::as_array_mut).into_iter().flatten() {
        if is_taken(port["protocol"].as_str().unwrap_or("TCP"), &port["nodePort"]) {
            remove(port, "", &["nodePort"]);
        }
    }
}

fn remove(value: &mut Value, pointer: &str, fields: &[&str]) {
    if let Some(Value::Object(map)) = value.pointer_mut(pointer) {
        map.retain(|name, _| !fields.contains(&name.as_str()));
    }
}
