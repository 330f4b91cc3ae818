//! Helpers for Kubernetes objects in JSON form.

pub(crate) use corten_api::json::{items, text};
use serde_json::Value;

/// Returns the pod template of a workload, to change it.
pub(crate) fn template_mut(workload: &mut Value) -> &mut Value {
    let is_scheduled = workload["kind"] == "CronJob";
    let spec = &mut workload["spec"];
    &mut (if is_scheduled { &mut spec["jobTemplate"]["spec"] } else { spec })["template"]
}

/// Returns the container of a pod or pod template, to change it.
pub(crate) fn container_mut(pod: &mut Value) -> &mut Value {
    &mut pod["spec"]["containers"][0]
}

/// Removes null fields, and fields that are or become empty arrays or objects.
pub(crate) fn clean(mut value: Value) -> Value {
    fn visit(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(visit),
            Value::Object(fields) => fields.retain(|_, field| {
                visit(field);
                match field {
                    Value::Null => false,
                    Value::Array(items) => !items.is_empty(),
                    Value::Object(fields) => !fields.is_empty(),
                    _ => true,
                }
            }),
            _ => {}
        }
    }
    visit(&mut value);
    value
}

/// Whether `live` has all fields of `wanted`. It may have more, such as defaults.
pub(crate) fn contains(live: &Value, wanted: &Value) -> bool {
    match (live, wanted) {
        (_, Value::Object(fields)) => fields.iter().all(|(key, field)| contains(&live[key], field)),
        (Value::Array(live), Value::Array(wanted)) => {
            live.len() == wanted.len() && live.iter().zip(wanted).all(|(live, wanted)| contains(live, wanted))
        }
        _ => live == wanted,
    }
}
