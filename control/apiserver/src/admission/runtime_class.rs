//! RuntimeClass: applies the class's overhead and scheduling constraints to new pods.

use corten_api::json::text;
use corten_api::names::Names;
use corten_api::status::Status;
use serde_json::Value;

use super::pod_resources::amounts;
use super::{Attempt, Plugin, append, is_pod, list};

pub(super) struct RuntimeClass;

impl Plugin for RuntimeClass {
    fn mutates(&self, names: &Names) -> bool {
        is_pod(names)
    }

    fn admit(&self, write: &Attempt<'_>, pod: &mut Value) -> Result<(), Status> {
        if write.old.is_some() {
            return Ok(());
        }
        let name = pod["spec"]["runtimeClassName"].as_str().filter(|name| !name.is_empty()).map(str::to_owned);
        let class = match &name {
            None => Value::Null,
            Some(name) => {
                let missing = || write.forbidden(pod, &format!("pod rejected: RuntimeClass \"{name}\" not found"));
                write.find("runtimeclasses", None, name)?.ok_or_else(missing)?
            }
        };
        apply_overhead(&class["overhead"]["podFixed"], &mut pod["spec"])
            .and_then(|()| apply_scheduling(&class["scheduling"], &mut pod["spec"]))
            .map_err(|why| write.forbidden(pod, &why))
    }
}

fn apply_overhead(pod_fixed: &Value, spec: &mut Value) -> Result<(), String> {
    let given = &spec["overhead"];
    let has_overhead = given.as_object().is_some_and(|given| !given.is_empty());
    if !pod_fixed.is_object() {
        let why = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
        return if has_overhead { Err(why.to_owned()) } else { Ok(()) };
    }
    if has_overhead && amounts(given) != amounts(pod_fixed) {
        return Err("pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead".to_owned());
    }
    spec["overhead"] = pod_fixed.clone();
    Ok(())
}

fn apply_scheduling(scheduling: &Value, spec: &mut Value) -> Result<(), String> {
    for (key, value) in scheduling["nodeSelector"].as_object().into_iter().flatten() {
        if let Some(existing) = spec["nodeSelector"].get(key).filter(|existing| *existing != value) {
            let (value, existing) = (value.as_str().unwrap_or_default(), existing.as_str().unwrap_or_default());
            return Err(format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; pod.spec.nodeSelector[{key}] = {existing}"
            ));
        }
        spec["nodeSelector"][key] = value.clone();
    }
    for toleration in list(scheduling, "tolerations") {
        if list(spec, "tolerations").iter().any(|existing| covers(existing, toleration)) {
            continue;
        }
        if let Some(Value::Array(tolerations)) = spec.get_mut("tolerations") {
            tolerations.retain(|existing| !covers(toleration, existing));
        }
        append(spec, "tolerations", toleration.clone());
    }
    Ok(())
}

/// Returns whether a toleration makes another one redundant: it tolerates the same taints for at least as long.
fn covers(wide: &Value, narrow: &Value) -> bool {
    let same = |field: &str| text(&wide[field]) == text(&narrow[field]);
    let is_open = |field: &str| text(&wide[field]).is_empty();
    let seconds = |toleration: &Value| toleration["tolerationSeconds"].as_i64().unwrap_or(i64::MAX);
    let covers_taints = if wide["operator"] == "Exists" {
        is_open("key") || same("key")
    } else {
        same("key") && same("value") && (same("operator") || is_open("operator") && narrow["operator"] == "Equal")
    };
    covers_taints && (is_open("effect") || same("effect")) && seconds(wide) >= seconds(narrow)
}
