//! Helpers for `metadata` in untyped objects.

use std::collections::HashSet;

use corten_api::json::text;
use corten_base::{Random, Timestamp};
use serde_json::{Map, Value, json};

/// The metadata fields that an update takes from the stored object.
pub(crate) const SERVER_OWNED: [&str; 7] = [
    "namespace",
    "uid",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "generation",
    "resourceVersion",
];

/// Returns the metadata of an object, creating it if it is missing.
pub(crate) fn metadata(object: &mut Value) -> &mut Map<String, Value> {
    if !object.is_object() {
        *object = json!({});
    }
    if !object["metadata"].is_object() {
        object["metadata"] = json!({});
    }
    match &mut object["metadata"] {
        Value::Object(map) => map,
        // Set to an object just above.
        _ => unreachable!("metadata is an object"),
    }
}

/// Formats a timestamp for metadata, truncated to seconds.
pub(crate) fn time(at: Timestamp) -> Value {
    Timestamp::from_second(at.as_second()).unwrap_or(at).to_string().into()
}

/// Returns a name for `generateName`. It has at most 63 characters, five of which are random.
pub(crate) fn generate_name(prefix: &str, random: &Random) -> String {
    let stem: String = prefix.chars().take(58).collect();
    format!("{stem}{}", random.suffix(5))
}

/// Removes repeated owner references, and returns the warning about them, if any.
pub(crate) fn remove_duplicate_owners(object: &mut Value, is_mutated: bool) -> Vec<String> {
    const FIELDS: [&str; 6] = ["apiVersion", "kind", "name", "uid", "controller", "blockOwnerDeletion"];
    let owners = object.get_mut("metadata").and_then(|metadata| metadata.get_mut("ownerReferences")?.as_array_mut());
    let Some(owners) = owners.filter(|owners| owners.len() > 1) else { return Vec::new() };
    let mut seen = HashSet::new();
    let duplicates = owners.extract_if(.., |owner| !seen.insert(FIELDS.map(|field| owner.get(field).cloned())));
    let uids: Vec<String> = duplicates.map(|owner| text(&owner["uid"]).to_owned()).collect();
    if uids.is_empty() {
        return Vec::new();
    }
    let when = if is_mutated { " after mutating admission happens" } else { "" };
    vec![format!(
        ".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner references in 1.20+, and may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
        uids.join(", ")
    )]
}

/// Sets a field of `metadata`, or removes it if `value` is `None`.
pub(crate) fn set(metadata: &mut Map<String, Value>, field: &str, value: Option<Value>) {
    match value {
        Some(value) => metadata.insert(field.to_owned(), value),
        None => metadata.shift_remove(field),
    };
}

/// Appends to a list field, and creates the list if there is none.
pub(crate) fn append(object: &mut Value, field: &str, item: Value) {
    match &mut object[field] {
        Value::Array(list) => list.push(item),
        other => *other = json!([item]),
    }
}
