//! Finds the protections that older objects would turn off. Pure.

use corten_api::well_known::{CONFINED_LABEL, POD_SECURITY_LABEL};
use serde_json::Value;

use crate::json::{self, label, name, namespace};
use crate::objects::{NAMESPACES, Objects};

/// The resources whose objects restrict something.
const RESTRICTIONS: [&str; 5] = [
    "networkpolicies",
    "resourcequotas",
    "limitranges",
    "validatingwebhookconfigurations",
    "validatingadmissionpolicybindings",
];
/// The resources whose objects allow something.
const PERMISSIONS: [&str; 2] = ["clusterrolebindings", "rolebindings"];
/// The labels that restrict a namespace, each with its values from the least strict.
const LABELS: [(&str, &[&str]); 2] = [(POD_SECURITY_LABEL, &["baseline", "restricted"]), (CONFINED_LABEL, &["true"])];

/// Describes what protects the cluster in `current`, but not in `saved`.
pub(super) fn lost(saved: &Objects, current: &Objects) -> Vec<String> {
    let mut lost = Vec::new();
    for now in current.list(NAMESPACES) {
        let Some(then) = saved.get(NAMESPACES, name(&now)) else { continue };
        lost.extend(stricter_labels(&now, &then).map(|key| {
            format!("the restore removes the label {key}={} from the namespace {}", label(&now, key), name(&now))
        }));
    }
    lost.extend(only_in(current, saved, &RESTRICTIONS).map(|object| format!("the restore removes the {object}")));
    lost.extend(
        only_in(saved, current, &PERMISSIONS).map(|object| format!("the restore brings back the deleted {object}")),
    );
    for resource in RESTRICTIONS.into_iter().chain(PERMISSIONS) {
        let rules = |object: &Value| ["spec", "webhooks", "subjects"].map(|field| object[field].clone());
        let is_changed =
            |now: &Value| saved.get(resource, &full_name(now)).is_some_and(|then| rules(&then) != rules(now));
        let changed = current.list(resource).filter(is_changed);
        lost.extend(changed.map(|object| format!("the restore undoes a change of the {}", describe(&object))));
    }
    lost
}

/// Gives a namespace those labels of `other` that are stricter than its own.
pub(in crate::restore) fn tighten(namespace: &mut Value, other: &Value) {
    for key in Vec::from_iter(stricter_labels(other, namespace)) {
        json::set_label(namespace, key, label(other, key));
    }
}

fn stricter_labels<'a>(namespace: &'a Value, than: &'a Value) -> impl Iterator<Item = &'static str> + use<'a> {
    let rank = |object: &Value, key, values: &[&str]| values.iter().position(|value| *value == label(object, key));
    LABELS
        .into_iter()
        .filter(move |(key, values)| rank(namespace, key, values) > rank(than, key, values))
        .map(|it| it.0)
}

/// Describes the objects that `other` lacks, although it has their namespace.
fn only_in<'a>(
    objects: &'a Objects,
    other: &'a Objects,
    resources: &'a [&str],
) -> impl Iterator<Item = String> + use<'a> {
    resources.iter().flat_map(move |resource| {
        let is_absent = move |object: &Value| {
            other.get(resource, &full_name(object)).is_none()
                && (namespace(object).is_empty() || other.get(NAMESPACES, namespace(object)).is_some())
        };
        objects.list(resource).filter(is_absent).map(|object| describe(&object))
    })
}

fn full_name(object: &Value) -> String {
    format!("{}/{}", namespace(object), name(object)).trim_start_matches('/').to_owned()
}

fn describe(object: &Value) -> String {
    format!("{} {}", json::kind(object), full_name(object))
}
