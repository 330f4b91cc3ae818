//! Default RBAC roles and bindings, reconciled at every startup.
//!
//! As upstream: missing objects are created. Existing ones gain missing rules and subjects and keep added ones, unless
//! their annotation `rbac.authorization.kubernetes.io/autoupdate` is `false`.

use corten_api::status::Status;
use corten_store::{Snapshot, Txn};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::authz::default_policy::{self, Entry, Preset, presets};
use crate::authz::rules::{Rule, uncovered_rules};
use crate::meta;
use crate::storage::{self, Storage};

const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
const VERSION: &str = "rbac.authorization.k8s.io/v1";

/// Writes all missing policy, if there is any.
pub(crate) async fn reconcile(storage: &Storage) -> Result<(), Status> {
    let presets = presets();
    super::commit_plan(storage, "reconcile the default RBAC policy", &|| plan(storage, &storage.snapshot(), &presets))
        .await
}

fn plan(storage: &Storage, snapshot: &Snapshot, presets: &[Preset]) -> Result<Txn, Status> {
    let mut txn = Txn::default();
    for preset in presets {
        let key = storage::key(&preset.storage(), preset.namespace.as_deref(), &preset.name);
        let (revision, object) = match snapshot.get(&key) {
            None => (0, Some(new_object(storage, preset, presets))),
            Some(entry) => (entry.mod_revision, reconcile_object(storage, preset, storage::decode(entry)?)),
        };
        let Some(object) = object else { continue };
        storage::put_at(&mut txn, key, revision, &object)?;
    }
    Ok(txn)
}

/// Builds a new object from a preset.
fn new_object(storage: &Storage, preset: &Preset, presets: &[Preset]) -> Value {
    let uid = storage.new_uid();
    let mut metadata = json!({
        "annotations": {AUTOUPDATE: "true"},
        "creationTimestamp": meta::time(storage.clock().now()),
        "labels": preset.labels(),
        "name": preset.name,
    });
    if let Some(namespace) = &preset.namespace {
        metadata["namespace"] = namespace.as_str().into();
    }
    metadata["uid"] = uid.into();
    let mut object = json!({"apiVersion": VERSION, "kind": preset.kind(), "metadata": metadata});
    match &preset.entry {
        Entry::Role { rules, from, .. } => {
            object["rules"] = json!(rules);
            if !from.is_empty() {
                object["aggregationRule"] = selectors(from);
                // Precompute the aggregated rules, so that they apply before the controller runs.
                object["rules"] = json!(aggregated_rules(from, presets));
            }
        }
        Entry::Binding { role, subjects } => {
            object["roleRef"] = json!(role);
            object["subjects"] = subjects.clone().into();
        }
    }
    object
}

fn selectors(from: &[String]) -> Value {
    let selectors: Vec<Value> =
        from.iter().map(|role| json!({"matchLabels": {default_policy::label(role): "true"}})).collect();
    json!({"clusterRoleSelectors": selectors})
}

/// The rules of all roles that are labelled for one of `from`, in the order of their names.
fn aggregated_rules(from: &[String], presets: &[Preset]) -> Vec<Rule> {
    let mut roles: Vec<(&str, Vec<Rule>)> = Vec::new();
    for preset in presets {
        if let Entry::Role { rules, to, from: sources } = &preset.entry
            && from.iter().any(|role| to.contains(role))
        {
            let rules = if sources.is_empty() { rules.clone() } else { aggregated_rules(sources, presets) };
            roles.push((&preset.name, rules));
        }
    }
    roles.sort_by_key(|(name, _)| *name);
    let mut all: Vec<Rule> = Vec::new();
    for rule in roles.into_iter().flat_map(|(_, rules)| rules) {
        if !all.contains(&rule) {
            all.push(rule);
        }
    }
    all
}

/// Adds the preset's missing content to an object; returns `None` if nothing changes.
fn reconcile_object(storage: &Storage, preset: &Preset, mut object: Value) -> Option<Value> {
    if object["metadata"]["annotations"][AUTOUPDATE] == "false" {
        return None;
    }
    let before = object.clone();
    for (key, value) in preset.labels() {
        insert_if_missing(&mut object["metadata"], "labels", &key, value);
    }
    insert_if_missing(&mut object["metadata"], "annotations", AUTOUPDATE, "true".into());
    match &preset.entry {
        Entry::Role { rules, from, .. } if from.is_empty() => {
            let existing: Vec<Rule> = Vec::deserialize(&object["rules"]).unwrap_or_default();
            for rule in uncovered_rules(&existing, rules) {
                meta::append(&mut object, "rules", json!(rule));
            }
        }
        Entry::Role { from, .. } => {
            if object["aggregationRule"].is_null() {
                object["aggregationRule"] = selectors(from);
            }
        }
        Entry::Binding { role, subjects } => {
            // `roleRef` is immutable, so the binding is recreated.
            if object["roleRef"] != json!(role) {
                return Some(new_object(storage, preset, &[]));
            }
            let mut existing = object["subjects"].as_array().cloned().unwrap_or_default();
            if let Some(withdrawn) = preset.obsolete_subject() {
                existing.retain(|subject| *subject != withdrawn);
                object["subjects"] = existing.clone().into();
            }
            for subject in subjects.iter().filter(|subject| !existing.contains(subject)) {
                meta::append(&mut object, "subjects", subject.clone());
            }
        }
    }
    (object != before).then_some(object)
}

fn insert_if_missing(metadata: &mut Value, field: &str, key: &str, value: Value) {
    if !metadata[field].is_object() {
        metadata[field] = Value::Object(Map::new());
    }
    if metadata[field].get(key).is_none() {
        metadata[field][key] = value;
    }
}
