//! Quota usage evaluators.
//!
//! Behaviour: pkg/quota/v1/evaluator/core of Kubernetes v1.36.

use corten_api::names::Names;
use corten_api::quantity::Quantity;
use serde_json::Value;

use super::super::pod_resources::{Amounts, amount, held_total, with_overhead};
use super::super::{default_class, is, list};

/// Core kinds that are also counted under their legacy resource names, without the `count/` prefix.
const LEGACY_COUNTED_KINDS: [&str; 7] =
    ["ConfigMap", "PersistentVolumeClaim", "Pod", "ReplicationController", "ResourceQuota", "Secret", "Service"];
const CLASS_SUFFIX: &str = ".storageclass.storage.k8s.io/";
const DEVICES_SUFFIX: &str = ".deviceclass.resource.k8s.io/devices";

/// Returns whether objects of the kind count against quota. Events do not, since they expire on their own.
pub(super) fn is_counted(names: &Names) -> bool {
    !is(names, "", "Event") && !is(names, "events.k8s.io", "Event")
}

/// Whether objects of this kind may use the resource.
pub(super) fn may_use(names: &Names, resource: &str) -> bool {
    match resource.strip_prefix("count/") {
        Some(counted) => counted == names.qualified_resource(),
        None if is(names, "resource.k8s.io", "ResourceClaim") => resource.ends_with(DEVICES_SUFFIX),
        None => names.group.is_empty() && LEGACY_COUNTED_KINDS.contains(&names.kind),
    }
}

/// Returns an object's usage by resource name.
pub(super) fn evaluate(names: &Names, object: &Value) -> Amounts {
    let one = Quantity::from_units(1);
    let mut used = Amounts::from([(format!("count/{}", names.qualified_resource()), one)]);
    if is(names, "resource.k8s.io", "ResourceClaim") {
        add_device_usage(object, &mut used);
    }
    if !names.group.is_empty() || !LEGACY_COUNTED_KINDS.contains(&names.kind) {
        return used;
    }
    // A terminal pod counts only as an object.
    let ended = ["Failed", "Succeeded"].contains(&object["status"]["phase"].as_str().unwrap_or_default());
    if names.kind == "Pod" && ended {
        return used;
    }
    used.insert(names.plural.to_owned(), one);
    match names.kind {
        "Pod" => add_pod_usage(object, &mut used),
        "Service" => add_service_usage(object, &mut used),
        "PersistentVolumeClaim" => add_claim_usage(object, &mut used),
        _ => {}
    }
    used
}

fn add_pod_usage(pod: &Value, used: &mut Amounts) {
    let total = |field| with_overhead(pod, field, held_total(pod, field));
    for (name, value) in total("requests") {
        let standard =
            ["cpu", "memory", "ephemeral-storage"].contains(&name.as_str()) || name.starts_with("hugepages-");
        used.insert(format!("requests.{name}"), value);
        if standard {
            used.insert(name, value);
        }
    }
    for (name, value) in total("limits") {
        if ["cpu", "memory", "ephemeral-storage"].contains(&name.as_str()) {
            used.insert(format!("limits.{name}"), value);
        }
    }
}

fn add_service_usage(service: &Value, used: &mut Amounts) {
    let spec = &service["spec"];
    let ports = list(spec, "ports");
    let numbered = |port: &&Value| port["nodePort"].as_i64().unwrap_or(0) != 0;
    let count = match spec["type"].as_str().unwrap_or_default() {
        "NodePort" => ports.len(),
        "LoadBalancer" => {
            used.insert("services.loadbalancers".to_owned(), Quantity::from_units(1));
            if spec["allocateLoadBalancerNodePorts"] == false {
                ports.iter().filter(numbered).count()
            } else {
                ports.len()
            }
        }
        _ => 0,
    };
    let count = Quantity::from_units(i64::try_from(count).unwrap_or(i64::MAX));
    used.insert("services.nodeports".to_owned(), count);
}

fn add_claim_usage(claim: &Value, used: &mut Amounts) {
    let requested = amount(&claim["spec"]["resources"]["requests"]["storage"]);
    // After a failed expansion the request may be lowered, but the allocated size still counts.
    let size = requested.max(amount(&claim["status"]["allocatedResources"]["storage"]));
    let class = default_class::STORAGE.named_by(claim);
    used.extend(storage_resources(class).map(|name| (name, size)));
    used.extend(class.map(|class| (format!("{class}{CLASS_SUFFIX}persistentvolumeclaims"), Quantity::from_units(1))));
}

/// Returns the resources that storage of a class counts against.
pub(super) fn storage_resources(class: Option<&str>) -> impl Iterator<Item = String> {
    let of_class = class.map(|class| format!("{class}{CLASS_SUFFIX}requests.storage"));
    of_class.into_iter().chain(["requests.storage".to_owned()])
}

/// Adds the maximum number of devices that a ResourceClaim can be allocated.
fn add_device_usage(claim: &Value, used: &mut Amounts) {
    for request in list(&claim["spec"]["devices"], "requests") {
        let exact = Some(&request["exactly"]).filter(|exactly| exactly.is_object()).into_iter();
        let mut max_by_class = Amounts::new();
        for alternative in exact.chain(list(request, "firstAvailable")) {
            let class = alternative["deviceClassName"].as_str().unwrap_or_default();
            // `All` counts as the per-claim device limit.
            let count =
                if alternative["allocationMode"] == "All" { 32 } else { alternative["count"].as_i64().unwrap_or(1) };
            let current = max_by_class.entry(format!("{class}{DEVICES_SUFFIX}")).or_default();
            *current = (*current).max(Quantity::from_units(count));
        }
        for (name, count) in max_by_class {
            *used.entry(name).or_default() += count;
        }
    }
}
