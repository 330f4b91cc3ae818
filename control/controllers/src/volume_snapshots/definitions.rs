//! The definitions of the snapshot API, for a cluster that has none, and the built-in class.
//!
//! Spec: <https://kubernetes.io/docs/concepts/storage/volume-snapshots/>

use corten_api::local_volume::{CLASS, DRIVER};
use serde_json::{Value, json};

use super::api::{GROUP, Kind};

pub(super) const DEFAULT_CLASS_ANNOTATION: &str = "snapshot.storage.kubernetes.io/is-default-class";

pub(super) fn class() -> Value {
    json!({
        "metadata": {"name": CLASS, "annotations": {DEFAULT_CLASS_ANNOTATION: "true"}},
        "driver": DRIVER, "deletionPolicy": "Delete",
    })
}

pub(super) fn definition(kind: Kind) -> Value {
    let resource = kind.resource();
    let (short_names, mut schema) = match kind {
        Kind::Snapshot => (json!(["vs"]), snapshot_schema()),
        Kind::Content => (json!(["vsc", "vscs"]), content_schema()),
        Kind::Class => (json!(["vsclass", "vsclasses"]), class_schema()),
    };
    for (field, kind) in [("apiVersion", "string"), ("kind", "string"), ("metadata", "object")] {
        schema["properties"][field] = json!({"type": kind});
    }
    let subresources = if kind == Kind::Class { json!({}) } else { json!({"status": {}}) };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {
            "name": format!("{}.{GROUP}", resource.plural),
            "annotations": {"api-approved.kubernetes.io": "https://github.com/kubernetes-csi/external-snapshotter"},
        },
        "spec": {
            "group": GROUP, "scope": if kind == Kind::Snapshot { "Namespaced" } else { "Cluster" },
            "names": {"kind": resource.kind, "plural": resource.plural, "shortNames": short_names},
            "versions": [{
                "name": resource.version, "served": true, "storage": true, "subresources": subresources,
                "schema": {"openAPIV3Schema": schema}, "additionalPrinterColumns": columns(kind),
            }],
        },
    })
}

fn columns(kind: Kind) -> Vec<Value> {
    let own: &[(&str, &str, &str)] = match kind {
        Kind::Snapshot => &[
            ("ReadyToUse", "boolean", ".status.readyToUse"),
            ("SourcePVC", "string", ".spec.source.persistentVolumeClaimName"),
            ("RestoreSize", "string", ".status.restoreSize"),
            ("SnapshotClass", "string", ".spec.volumeSnapshotClassName"),
            ("CreationTime", "date", ".status.creationTime"),
        ],
        Kind::Content => &[
            ("ReadyToUse", "boolean", ".status.readyToUse"),
            ("DeletionPolicy", "string", ".spec.deletionPolicy"),
            ("Driver", "string", ".spec.driver"),
            ("VolumeSnapshot", "string", ".spec.volumeSnapshotRef.name"),
            ("VolumeSnapshotNamespace", "string", ".spec.volumeSnapshotRef.namespace"),
        ],
        Kind::Class => &[("Driver", "string", ".driver"), ("DeletionPolicy", "string", ".deletionPolicy")],
    };
    let all = own.iter().chain(&[("Age", "date", ".metadata.creationTimestamp")]);
    all.map(|(name, kind, path)| json!({"name": name, "type": kind, "jsonPath": path})).collect()
}

fn snapshot_schema() -> Value {
    let spec = json!({"source": source("persistentVolumeClaimName", "volumeSnapshotContentName")});
    let status = json!({
        "readyToUse": {"type": "boolean"}, "creationTime": {"type": "string", "format": "date-time"},
        "restoreSize": {"type": "string"}, "error": error(),
    });
    let properties = json!({
        "spec": object(&["source"], &["volumeSnapshotClassName"], spec),
        "status": object(&[], &["boundVolumeSnapshotContentName", "volumeGroupSnapshotName"], status),
    });
    object(&["spec"], &[], properties)
}

fn content_schema() -> Value {
    let reference = ["apiVersion", "fieldPath", "kind", "name", "namespace", "resourceVersion", "uid"];
    let spec = json!({
        "source": source("volumeHandle", "snapshotHandle"), "deletionPolicy": deletion_policy(),
        "volumeSnapshotRef": object(&["name", "namespace"], &reference, json!({})),
    });
    let integer = json!({"type": "integer", "format": "int64"});
    let status =
        json!({"readyToUse": {"type": "boolean"}, "creationTime": integer, "restoreSize": integer, "error": error()});
    let required = ["deletionPolicy", "driver", "source", "volumeSnapshotRef"];
    let properties = json!({
        "spec": object(&required, &["driver", "sourceVolumeMode", "volumeSnapshotClassName"], spec),
        "status": object(&[], &["snapshotHandle", "volumeGroupSnapshotHandle"], status),
    });
    object(&["spec"], &[], properties)
}

fn class_schema() -> Value {
    let parameters = json!({"type": "object", "additionalProperties": {"type": "string"}});
    let properties = json!({"deletionPolicy": deletion_policy(), "parameters": parameters});
    object(&["deletionPolicy", "driver"], &["driver"], properties)
}

/// Has exactly one of two fields, and does not change.
fn source(first: &str, second: &str) -> Value {
    let mut schema = object(&[], &[first, second], json!({}));
    schema["x-kubernetes-validations"] = json!([
        {"rule": format!("has(self.{first}) != has(self.{second})"), "message": format!("set either {first} or {second}")},
        {"rule": "self == oldSelf", "message": "the source is immutable"},
    ]);
    schema
}

fn deletion_policy() -> Value {
    json!({"type": "string", "enum": ["Delete", "Retain"]})
}

fn error() -> Value {
    object(&[], &["message"], json!({"time": {"type": "string", "format": "date-time"}}))
}

/// Returns the schema of an object with these properties, and these further ones of type string.
fn object(required: &[&str], strings: &[&str], mut properties: Value) -> Value {
    strings.iter().for_each(|name| properties[name] = json!({"type": "string"}));
    json!({"type": "object", "required": required, "properties": properties})
}
