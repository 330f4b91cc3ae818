//! Claims, volumes and storage classes.

use corten_api::json::{annotation, items, name, namespace, text};
use corten_api::well_known::{AWAIT_IMPORT_ANNOTATION, PROVISIONED_BY_ANNOTATION};
use serde_json::{Map, Value, json};

use super::Arguments;
use super::classes::replacement;
use super::notes::ObjectNotes;
use crate::portable::{kind, remove};

const BUILT_IN_CLASSES: [&str; 3] = ["local-path", "local-volume", "replicated"];
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
const PROVISIONER_ANNOTATIONS: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];

/// Whether a provisioner, and not an administrator, has created a volume.
pub(super) fn is_provisioned(volume: &Value) -> bool {
    !annotation(volume, PROVISIONED_BY_ANNOTATION).is_empty()
}

/// Edits a claim that has been released from its volume.
pub(super) fn claim(
    claim: &mut Value,
    original: &Value,
    export: &[Value],
    arguments: &Arguments,
    notes: &mut ObjectNotes<'_>,
) {
    let bound = text(&original["spec"]["volumeName"]);
    let volume = export.iter().find(|object| kind(object) == "PersistentVolume" && name(object) == bound);
    let has_provisioner = PROVISIONER_ANNOTATIONS.iter().any(|key| !annotation(original, key).is_empty());
    let Some(spec) = claim.get_mut("spec").and_then(Value::as_object_mut) else { return };
    if !bound.is_empty() && !volume.map_or(has_provisioner, is_provisioned) {
        spec.insert("volumeName".to_owned(), json!(bound));
        if volume.is_none() {
            notes.decide("The claim names a PersistentVolume that the export lacks. Export that too.");
        }
        return;
    }
    if let Some(class) = Some(annotation(original, CLASS_ANNOTATION)).filter(|class| !class.is_empty()) {
        spec.insert("storageClassName".to_owned(), json!(class));
    }
    replace_class(spec, arguments, notes);
    remove(claim, "/metadata/annotations", &[CLASS_ANNOTATION]);
    if !bound.is_empty() {
        remove(claim, "/metadata/annotations", &[AWAIT_IMPORT_ANNOTATION]);
        if !claim["metadata"]["annotations"].is_object() {
            claim["metadata"]["annotations"] = json!({});
        }
        claim["metadata"]["annotations"][AWAIT_IMPORT_ANNOTATION] = json!("true");
        notes.decide(format!(
            "The claim and its pods wait for `corten volume import NAMESPACE/CLAIM`. To start empty, remove its \
             annotation {AWAIT_IMPORT_ANNOTATION}."
        ));
    }
}

/// Edits a volume that an administrator has created. It stays reserved for a claim of the same name.
pub(super) fn volume(volume: &mut Value, notes: &mut ObjectNotes<'_>) {
    remove(volume, "/spec/claimRef", &["uid", "resourceVersion"]);
    remove(volume, "/metadata/annotations", &["pv.kubernetes.io/bound-by-controller"]);
    if volume["spec"]["persistentVolumeReclaimPolicy"].as_str().is_some_and(|policy| policy != "Retain") {
        volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Retain");
        notes.changed("Set the reclaim policy Retain, because the old cluster has the same storage.");
    }
    notes.decide(
        "Both clusters would use this storage. Check that the nodes can reach it, and stop its old pods first.",
    );
}

/// Replaces the class of a claim's spec, or of a part of a custom resource that describes one.
pub(super) fn replace_class(spec: &mut Map<String, Value>, arguments: &Arguments, notes: &mut ObjectNotes<'_>) {
    for field in ["storageClassName", "storageClass"] {
        let Some(old) = spec.get(field).and_then(Value::as_str).filter(|old| !old.is_empty()).map(str::to_owned) else {
            continue;
        };
        let mappings = &arguments.storage_class;
        let built_in = BUILT_IN_CLASSES.into_iter().find(|class| *class == old);
        match replacement(mappings, Some(&old)).or_else(|| replacement(mappings, None)).or(built_in) {
            Some(new) if new == old => return,
            Some(new) => {
                notes.changed(format!("Replaced the storage class {old} by {new}."));
                spec.insert(field.to_owned(), json!(new));
            }
            None => {
                notes.decide(format!(
                    "The default class replaces the storage class {old}. With local-path, the data is on one node. \
                     --storage-class chooses another."
                ));
                spec.shift_remove(field);
            }
        }
        spec.shift_remove("volumeAttributesClassName");
    }
    let modes = spec.get("accessModes").map(items).unwrap_or_default();
    if modes.iter().any(|mode| text(mode).ends_with("Many")) || spec.get("volumeMode").is_some_and(|it| it == "Block") {
        notes.decide("The built-in classes have no shared or block volumes. Use ReadWriteOnce, NFS or a CSI driver.");
    }
}

/// Reports a StatefulSet that would create empty claims. `kubectl get all` includes none.
pub(super) fn check_claims_of(set: &Value, export: &[Value], notes: &mut ObjectNotes<'_>) {
    let is_exported = |template: &Value| {
        let prefix = format!("{}-{}-", name(template), name(set));
        let mut claims =
            export.iter().filter(|it| kind(it) == "PersistentVolumeClaim" && namespace(it) == namespace(set));
        claims.any(|claim| name(claim).starts_with(&prefix))
    };
    if !items(&set["spec"]["volumeClaimTemplates"]).iter().all(is_exported) {
        notes.decide("The export lacks their claims, so they would start on empty volumes. Export the claims too.");
    }
}
