//! Pod-level totals of resource requests and limits.
//!
//! Behaviour: k8s.io/component-helpers/resource of Kubernetes v1.36.

use std::collections::{BTreeMap, HashMap};

use corten_api::json::text;
use corten_api::quantity::Quantity;
use serde_json::Value;

use super::list;

/// Quantities by resource name.
pub(super) type Amounts = BTreeMap<String, Quantity>;

/// Parses a JSON quantity; zero if it is absent or invalid.
pub(super) fn amount(value: &Value) -> Quantity {
    match value {
        Value::String(text) => text.parse().unwrap_or_default(),
        Value::Number(number) => number.to_string().parse().unwrap_or_default(),
        _ => Quantity::ZERO,
    }
}

/// Parses a JSON map of quantities.
pub(super) fn amounts(map: &Value) -> Amounts {
    map.as_object().into_iter().flatten().map(|(name, value)| (name.clone(), amount(value))).collect()
}

/// Returns a pod's effective `requests` or `limits` (`field`): the larger of the sum over app and sidecar containers
/// and the peak during initialization.
pub(super) fn pod_total(pod: &Value, field: &str) -> Amounts {
    total_of(pod, field, |container| amounts(&container["resources"][field]))
}

/// Like [`pod_total`], but a container that is being resized counts with the most that it has or is about to get.
pub(super) fn held_total(pod: &Value, field: &str) -> Amounts {
    let is_infeasible = list(&pod["status"], "conditions")
        .iter()
        .any(|condition| condition["type"] == "PodResizePending" && condition["reason"] == "Infeasible");
    let statuses = ["containerStatuses", "initContainerStatuses"].into_iter().flat_map(|of| list(&pod["status"], of));
    let statuses = statuses.filter(|status| status["resources"].is_object());
    let mut statuses: HashMap<&str, &Value> = statuses.map(|status| (text(&status["name"]), status)).collect();
    for container in list(&pod["spec"], "initContainers").iter().filter(|it| it["restartPolicy"] != "Always") {
        statuses.remove(text(&container["name"]));
    }
    total_of(pod, field, |container| {
        let desired = amounts(&container["resources"][field]);
        let Some(status) = statuses.get(text(&container["name"])) else { return desired };
        let mut held = amounts(&status["resources"][field]);
        if field == "requests" {
            merge_max(&mut held, &amounts(&status["allocatedResources"]));
        }
        if !is_infeasible {
            merge_max(&mut held, &desired);
        }
        held
    })
}

fn total_of(pod: &Value, field: &str, container_amounts: impl Fn(&Value) -> Amounts) -> Amounts {
    let spec = &pod["spec"];
    let mut total = Amounts::new();
    for container in list(spec, "containers") {
        add(&mut total, &container_amounts(container));
    }
    let (mut sidecars, mut steps) = (Amounts::new(), Amounts::new());
    for container in list(spec, "initContainers") {
        let mut step = container_amounts(container);
        if container["restartPolicy"] == "Always" {
            add(&mut total, &step);
            add(&mut sidecars, &step);
            step.clone_from(&sidecars);
        } else {
            add(&mut step, &sidecars);
        }
        merge_max(&mut steps, &step);
    }
    merge_max(&mut total, &steps);
    // Pod-level resources override the container totals.
    total.extend(amounts(&spec["resources"][field]));
    total
}

/// Adds the pod overhead to a total. Overhead is added only to limits that are set.
pub(super) fn with_overhead(pod: &Value, field: &str, mut total: Amounts) -> Amounts {
    for (name, value) in amounts(&pod["spec"]["overhead"]) {
        if field == "requests" || total.contains_key(&name) {
            *total.entry(name).or_default() += value;
        }
    }
    total
}

fn add(to: &mut Amounts, more: &Amounts) {
    for (name, value) in more {
        *to.entry(name.clone()).or_default() += *value;
    }
}

fn merge_max(target: &mut Amounts, other: &Amounts) {
    for (name, value) in other {
        let current = target.entry(name.clone()).or_default();
        *current = (*current).max(*value);
    }
}
