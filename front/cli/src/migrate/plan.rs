//! Chooses the objects that move, and edits each. Pure.

use std::collections::{BTreeSet, HashSet};

use corten_api::json::{annotation, items, label, name, namespace, text};
use serde_json::{Value, json};

use super::classes::replacement;
use super::notes::{Notes, ObjectNotes, Section};
use super::{Arguments, network, pods, provider, storage};
use crate::portable::{self, controller, kind, remove};

const TOKEN_TYPE: &str = "kubernetes.io/service-account-token";
/// Kinds that describe the machines, the storage or the state of one cluster.
const LOCAL_KINDS: [&str; 13] = [
    "CSIDriver",
    "CSINode",
    "CSIStorageCapacity",
    "CertificateSigningRequest",
    "ComponentStatus",
    "IPAddress",
    "Node",
    "NodeMetrics",
    "PodMetrics",
    "ServiceCIDR",
    "VolumeAttachment",
    "VolumeSnapshot",
    "VolumeSnapshotContent",
];
/// Annotations in which clients and controllers of the old cluster keep their state.
const STATE_ANNOTATIONS: [&str; 13] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "deprecated.daemonset.template.generation",
    "cloud.google.com/neg",
    "cloud.google.com/neg-status",
    "ingress.kubernetes.io/backends",
    "ingress.kubernetes.io/forwarding-rule",
    "ingress.kubernetes.io/https-forwarding-rule",
    "ingress.kubernetes.io/https-target-proxy",
    "ingress.kubernetes.io/ssl-cert",
    "ingress.kubernetes.io/static-ip",
    "ingress.kubernetes.io/target-proxy",
    "ingress.kubernetes.io/url-map",
    "kubernetes.digitalocean.com/load-balancer-id",
];

/// Returns the manifests in the order of their creation, and the report.
pub(super) fn plan(export: &[Value], arguments: &Arguments) -> (Vec<Value>, Notes) {
    let (mut manifests, mut notes, mut seen) = (Vec::new(), Notes::default(), HashSet::new());
    let uids: HashSet<&str> = export.iter().map(|object| text(&object["metadata"]["uid"])).collect();
    // Several exports may have the same object.
    for object in export.iter().filter(|it| seen.insert((group(it), kind(it), namespace(it), name(it)))) {
        let mut notes = notes.about(object);
        let owner = controller(object);
        // An operator would generate other passwords, and empty volumes.
        let has_data = matches!(kind(object), "Secret" | "ConfigMap" | "PersistentVolumeClaim");
        let is_recreated = match owner {
            Some(owner) if has_data => kind(object) == "PersistentVolumeClaim" && kind(owner) == "Pod",
            Some(owner) => uids.contains(text(&owner["uid"])),
            None => false,
        };
        if is_recreated || is_generated_token(object) || portable::is_derived(object, export) {
            notes.add(Section::Recreated, kind(object));
        } else if let Some(why) = reason_to_leave(object, arguments) {
            notes.add(Section::LeftOut, why);
        } else {
            manifests.push(edit(object, export, arguments, &mut notes));
        }
    }
    let needed: BTreeSet<&str> = manifests.iter().map(namespace).filter(|it| !["", "default"].contains(it)).collect();
    for missing in needed.into_iter().filter(|name| !seen.contains(&("", "Namespace", "", *name))) {
        let note = "The export lacks the namespace and its labels. Export it too, or create it first.";
        notes.about(&json!({"kind": "Namespace", "metadata": {"name": missing}})).decide(note);
    }
    manifests.sort_by_key(portable::creation_order);
    (manifests, notes)
}

fn group(object: &Value) -> &str {
    text(&object["apiVersion"]).split_once('/').map_or("", |(group, _)| group)
}

/// Whether a Secret is the token that Kubernetes before 1.24 created for each service account.
fn is_generated_token(object: &Value) -> bool {
    let suffix = name(object).strip_prefix(annotation(object, "kubernetes.io/service-account.name"));
    object["type"] == TOKEN_TYPE && suffix.and_then(|rest| rest.strip_prefix("-token-")).is_some_and(|it| it.len() == 5)
}

fn reason_to_leave(object: &Value, arguments: &Arguments) -> Option<&'static str> {
    let (kind, name) = (kind(object), name(object));
    let is_built_in = group(object).is_empty() || group(object).ends_with(".k8s.io");
    let own_namespace = if kind == "Namespace" { name } else { namespace(object) };
    let is_system = ["kube-system", "kube-public", "kube-node-lease"].contains(&own_namespace)
        || (namespace(object), name) == ("default", "kubernetes")
        || namespace(object).is_empty() && ["system:", "system-", "eks:"].iter().any(|it| name.starts_with(it))
        || [
            "kubernetes.io/bootstrapping",
            "addonmanager.kubernetes.io/mode",
            "kube-aggregator.kubernetes.io/automanaged",
        ]
        .iter()
        .any(|key| !label(object, key).is_empty())
        || !annotation(object, "apf.kubernetes.io/autoupdate-spec").is_empty();
    let is_kept = |mappings| replacement(mappings, Some(name)) == Some(name);
    match kind {
        _ if is_system || is_built_in && LOCAL_KINDS.contains(&kind) => Some("These belong to the old cluster itself."),
        "PersistentVolume" if storage::is_provisioned(object) => Some("Their claims get new volumes."),
        "StorageClass" if !is_kept(&arguments.storage_class) => Some("These classes are replaced."),
        "IngressClass" if !is_kept(&arguments.ingress_class) => Some("These classes are replaced."),
        _ => None,
    }
}

fn edit(original: &Value, export: &[Value], arguments: &Arguments, notes: &mut ObjectNotes<'_>) -> Value {
    let mut object = original.clone();
    portable::renew(&mut object);
    portable::release(&mut object);
    remove(&mut object, "/metadata/annotations", &STATE_ANNOTATIONS);
    report_removed(original, &object, notes);
    let released = object.clone();
    match (group(original), kind(original)) {
        ("", "PersistentVolumeClaim") => storage::claim(&mut object, original, export, arguments, notes),
        ("", "PersistentVolume") => storage::volume(&mut object, notes),
        ("", "Service") => network::service(&mut object, notes),
        ("", "ServiceAccount") => forget_tokens(&mut object, notes),
        ("", "Secret") if original["type"] == TOKEN_TYPE => {
            remove(&mut object, "", &["data"]);
            remove(&mut object, "/metadata/annotations", &["kubernetes.io/service-account.uid"]);
            notes.decide("The cluster issues a new token. Give it to the clients of the old one.");
        }
        // Its schema has the names of the fields that are edited.
        (_, "CustomResourceDefinition") => {}
        (_, kind) => {
            if kind == "Ingress" {
                network::ingress(&mut object, arguments, notes);
            } else if kind == "StatefulSet" {
                storage::check_claims_of(original, export, notes);
            } else if matches!(kind, "Job" | "CronJob") && original["spec"]["suspend"] != true {
                notes.decide("These run in both clusters. Suspend them in one, if they must not.");
            }
            object.get_mut("spec").into_iter().for_each(|spec| edit_fields(spec, arguments, notes));
        }
    }
    let annotations = object["metadata"]["annotations"].as_object().into_iter().flatten();
    for (key, _) in annotations.filter(|(key, _)| provider::owns(key)) {
        notes.decide(format!(
            "Only a cloud provider implements the annotation {key}. Replace what it does, and remove it."
        ));
    }
    if object["spec"] != released["spec"] && !annotation(original, "meta.helm.sh/release-name").is_empty() {
        notes.decide("Helm would undo the changes. Make them in the release's values before its next upgrade.");
    }
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|_, value| *value != json!({}));
    }
    object
}

fn report_removed(original: &Value, object: &Value, notes: &mut ObjectNotes<'_>) {
    for (pointer, what) in [
        ("/metadata/ownerReferences", "the owner references, whose UIDs would make the garbage collector delete them"),
        ("/spec/clusterIP", "the cluster IP"),
        ("/spec/selector", "the generated selector"),
        ("/spec/nodeName", "the node name"),
    ] {
        if original.pointer(pointer).is_some() && object.pointer(pointer).is_none() {
            notes.changed(format!("Removed {what}."));
        }
    }
    let finalizers = items(&original["metadata"]["finalizers"]).iter().map(text);
    for finalizer in finalizers.filter(|it| !it.starts_with("kubernetes.io/")) {
        notes.changed(format!("Removed the finalizer {finalizer}. A controller that needs it adds it again."));
    }
}

/// Edits the classes and the pod specs at any depth, since custom resources have them in places of their own.
fn edit_fields(value: &mut Value, arguments: &Arguments, notes: &mut ObjectNotes<'_>) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| edit_fields(item, arguments, notes)),
        Value::Object(fields) => {
            storage::replace_class(fields, arguments, notes);
            pods::edit(fields, notes);
            fields.values_mut().for_each(|field| edit_fields(field, arguments, notes));
        }
        _ => {}
    }
}

fn forget_tokens(account: &mut Value, notes: &mut ObjectNotes<'_>) {
    let prefix = format!("{}-token-", name(account));
    let Some(secrets) = account.get_mut("secrets").and_then(Value::as_array_mut) else { return };
    if secrets.extract_if(.., |secret| text(&secret["name"]).starts_with(&prefix)).count() > 0 {
        notes.changed("Removed the references to generated tokens.");
    }
}
