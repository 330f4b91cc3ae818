//! Accessors for objects in JSON form. A missing field is empty.

use serde_json::Value;

/// Returns a string, or `""` for any other value.
#[must_use]
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns an integer, or 0 for any other value.
#[must_use]
pub fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

/// Returns the elements of an array, or none for any other value.
#[must_use]
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns an object's name.
#[must_use]
pub fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// Returns an object's namespace.
#[must_use]
pub fn namespace(object: &Value) -> &str {
    text(&object["metadata"]["namespace"])
}

/// Returns the value of a label.
#[must_use]
pub fn label<'a>(object: &'a Value, key: &str) -> &'a str {
    text(&object["metadata"]["labels"][key])
}

/// Returns the value of an annotation.
#[must_use]
pub fn annotation<'a>(object: &'a Value, key: &str) -> &'a str {
    text(&object["metadata"]["annotations"][key])
}

/// Whether an object is being deleted.
#[must_use]
pub fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

/// Returns the status condition of this type, if it is true.
#[must_use]
pub fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    items(&object["status"]["conditions"]).iter().find(|found| found["type"] == kind && found["status"] == "True")
}
