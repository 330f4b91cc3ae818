//! Priority: resolves a pod's PriorityClass to a priority value, and allows at most one global default class.

use corten_api::names::Names;
use corten_api::status::Status;
use corten_api::well_known::CONFINED_LABEL;
use corten_api::{json, scan};
use serde_json::Value;

use super::{Attempt, Plugin, is_pod};
use crate::storage;

const CLASSES: &str = "priorityclasses";
/// The pods of these classes preempt all others, and no node evicts them.
const SYSTEM_PREFIX: &str = "system-";
const PREEMPT: &str = "PreemptLowerPriority";

pub(super) struct Priority;

impl Plugin for Priority {
    fn mutates(&self, names: &Names) -> bool {
        is_pod(names)
    }

    fn admit(&self, write: &Attempt<'_>, pod: &mut Value) -> Result<(), Status> {
        match write.old {
            None => resolve_priority(write, pod),
            // An update may omit the fields that admission set on creation.
            Some(old) => {
                for field in ["priority", "preemptionPolicy"] {
                    if pod["spec"][field].is_null() && !old["spec"][field].is_null() {
                        pod["spec"][field] = old["spec"][field].clone();
                    }
                }
                Ok(())
            }
        }
    }

    fn validate(&self, write: &Attempt<'_>, object: &Value) -> Result<(), Status> {
        if !write.is("scheduling.k8s.io", "PriorityClass") || object["globalDefault"] != true {
            return Ok(());
        }
        let name = &object["metadata"]["name"];
        let other = global_default(write).filter(|other| other["metadata"]["name"] != *name);
        other.map_or(Ok(()), |other| {
            let other = other["metadata"]["name"].as_str().unwrap_or_default();
            let why = format!("PriorityClass {other} is already marked as default. Only one default can exist");
            Err(write.forbidden(object, &why))
        })
    }
}

/// Returns the global default class. If there are several, the lowest value wins, as upstream.
fn global_default(write: &Attempt<'_>) -> Option<Value> {
    let prefix = storage::prefix(CLASSES, None);
    let classes = write.snapshot.prefix(&prefix).filter(|(_, entry)| scan::contains(&entry.value, "globalDefault"));
    let defaults =
        classes.filter_map(|(_, entry)| storage::decode(entry).ok()).filter(|class| class["globalDefault"] == true);
    defaults.min_by_key(|class| class["value"].as_i64())
}

fn is_confined(write: &Attempt<'_>) -> Result<bool, Status> {
    let namespace = write.find("namespaces", None, write.namespace.unwrap_or_default())?;
    Ok(namespace.is_some_and(|namespace| json::label(&namespace, CONFINED_LABEL) == "true"))
}

fn resolve_priority(write: &Attempt<'_>, pod: &mut Value) -> Result<(), Status> {
    let named = pod["spec"]["priorityClassName"].as_str().filter(|name| !name.is_empty()).map(str::to_owned);
    let class = match &named {
        None => global_default(write),
        Some(name) => {
            let class = write.find(CLASSES, None, name)?;
            let missing = || write.forbidden(pod, &format!("no PriorityClass with name {name} was found"));
            if name.starts_with(SYSTEM_PREFIX) && is_confined(write)? {
                let why =
                    format!("the namespace has the label {CONFINED_LABEL}, so it cannot use the PriorityClass {name}");
                return Err(write.forbidden(pod, &why));
            }
            Some(class.ok_or_else(missing)?)
        }
    };
    let number = class.as_ref().and_then(|class| class["value"].as_i64()).unwrap_or(0);
    let policy = class.as_ref().and_then(|class| class["preemptionPolicy"].as_str()).unwrap_or(PREEMPT).to_owned();
    let given = &pod["spec"]["priority"];
    if !given.is_null() && *given != number {
        let why = format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller computed {number} from the given PriorityClass name"
        );
        return Err(write.forbidden(pod, &why));
    }
    if let Some(given) = pod["spec"]["preemptionPolicy"].as_str().filter(|given| *given != policy) {
        let why = format!(
            "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission controller computed {policy} from the given PriorityClass name"
        );
        return Err(write.forbidden(pod, &why));
    }
    if let Some(class) = class.filter(|_| named.is_none()) {
        pod["spec"]["priorityClassName"] = class["metadata"]["name"].clone();
    }
    pod["spec"]["priority"] = number.into();
    pod["spec"]["preemptionPolicy"] = policy.into();
    Ok(())
}
