//! PodResizeValidator: rejects the resize of a pod that its node could not run even without other pods.
//!
//! Behaviour and wording: plugin/pkg/admission/podresize of Kubernetes v1.36.

use corten_api::json::text;
use corten_api::quantity::Quantity;
use corten_api::status::Status;
use corten_kinds::Subresource;
use serde_json::{Value, json};

use super::pod_resources::{amount, pod_total, with_overhead};
use super::{Attempt, Plugin};

pub(super) struct PodResizeValidator;

impl Plugin for PodResizeValidator {
    fn validate(&self, write: &Attempt<'_>, pod: &Value) -> Result<(), Status> {
        let name = text(&pod["spec"]["nodeName"]);
        if write.subresource != Some(Subresource::Resize) || name.is_empty() {
            return Ok(());
        }
        let Some(node) = write.find("minions", None, name)? else {
            return Err(write.forbidden(pod, &format!("node {name:?} not found")));
        };
        let os = node["metadata"]["labels"]["kubernetes.io/os"].as_str().unwrap_or("linux");
        let (reason, why) = match shortages(pod, &node).as_slice() {
            _ if os != "linux" => {
                ("UnsupportedPlatform", format!("pod resize is only supported on linux nodes, node {name:?} is {os:?}"))
            }
            [] => return Ok(()),
            all => ("NodeCapacity", format!("node didn't have enough allocatable resources: {}", all.join("; "))),
        };
        // Autoscalers tell by the cause that the pod must be recreated on another node.
        let mut status = write.forbidden(pod, &why);
        status.details.get_or_insert_default()["causes"] = json!([{"reason": reason}]);
        Err(status)
    }
}

/// Describes each resource of which the pod requests more than the node can allocate.
fn shortages(pod: &Value, node: &Value) -> Vec<String> {
    let requests = with_overhead(pod, "requests", pod_total(pod, "requests"));
    let shortage = |resource: &str, show: fn(Quantity) -> i64| {
        let allocatable = amount(&node["status"]["allocatable"][resource]);
        let requested = requests.get(resource).filter(|requested| **requested > allocatable)?;
        Some(format!("{resource}, requested: {}, allocatable: {}", show(*requested), show(allocatable)))
    };
    shortage("cpu", Quantity::millis).into_iter().chain(shortage("memory", Quantity::units)).collect()
}
