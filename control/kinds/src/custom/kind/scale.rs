//! The `scale` subresource of a custom resource. `paths` is `subresources.scale` of its version.

use corten_api::field::{FieldErrors, Problem};
use corten_api::json::text;
use serde_json::{Value, json};

fn segments(path: &Value) -> impl Iterator<Item = &str> {
    text(path).split('.').skip(1)
}

/// Returns the value at a path; null if there is none, or no path.
fn value_at<'a>(object: &'a Value, path: &Value) -> &'a Value {
    if path.is_string() { segments(path).fold(object, |value, segment| &value[segment]) } else { &Value::Null }
}

/// Returns the replicas in the spec, the replicas in the status, and the selector.
pub(super) fn read<'a>(paths: &Value, object: &'a Value) -> (Option<i64>, i64, &'a str) {
    let at = |path: &str| value_at(object, &paths[path]);
    (at("specReplicasPath").as_i64(), at("statusReplicasPath").as_i64().unwrap_or(0), text(at("labelSelectorPath")))
}

pub(super) fn write(paths: &Value, object: &mut Value, replicas: i64) {
    let field = segments(&paths["specReplicasPath"]).fold(object, |value, segment| {
        if !value.is_object() {
            *value = json!({});
        }
        &mut value[segment]
    });
    *field = replicas.into();
}

pub(super) fn validate(paths: &Value, object: &Value, status_only: bool, errs: &mut FieldErrors) {
    for path in ["specReplicasPath", "statusReplicasPath"].into_iter().skip(status_only.into()) {
        let value = value_at(object, &paths[path]);
        let why = match value.as_i64() {
            None if value.is_null() => continue,
            None => "should be an integer".to_owned(),
            Some(..0) => "should be a non-negative integer".to_owned(),
            Some(replicas) if replicas > i32::MAX.into() => format!("should be less than or equal to {}", i32::MAX),
            Some(_) => continue,
        };
        errs.push(text(&paths[path]), Problem::Invalid(value.to_string(), why));
    }
    let selector = value_at(object, &paths["labelSelectorPath"]);
    if !selector.is_null() && !selector.is_string() {
        let problem = Problem::Invalid(selector.to_string(), "should be a string".to_owned());
        errs.push(text(&paths["labelSelectorPath"]), problem);
    }
}
