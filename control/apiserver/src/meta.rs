//! Helpers for `metadata` in untyped objects.

use corten_base::{Random, Timestamp};
use serde_json::{Map, Value, json};

/// The metadata fields that an update takes from the stored object.
pub(crate) const SERVER_OWNED: [&str; 8] = [
    "namespace",
    "uid",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "generation",
    "generateName",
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
