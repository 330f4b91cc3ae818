//! Helpers for `metadata` in untyped objects.

use corten_base::Timestamp;
use serde_json::{Map, Value, json};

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
