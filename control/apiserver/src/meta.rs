//! Helpers for `metadata` in untyped objects.

use corten_base::Timestamp;
use serde_json::{Map, Value, json};

/// The metadata of an object, made if it is missing.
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

/// A moment as metadata holds it: to the second.
pub(crate) fn time(at: Timestamp) -> Value {
    Timestamp::from_second(at.as_second()).unwrap_or(at).to_string().into()
}
