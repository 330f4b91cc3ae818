//! LimitRanger: applies the default resources of a namespace's LimitRanges to containers, and enforces their
//! constraints.
//!
//! Wording: plugin/pkg/admission/limitranger of Kubernetes v1.36.

use std::collections::BTreeMap;

use corten_api::json::is_terminating;
use corten_api::names::Names;
use corten_api::quantity::Quantity;
use corten_api::status::Status;
use serde_json::{Map, Value};

use super::pod_resources::{Amounts, amounts, pod_total};
use super::{Attempt, Plugin, is_pod, list};

const ANNOTATION: &str = "kubernetes.io/limit-ranger";

pub(super) struct LimitRanger;

impl Plugin for LimitRanger {
    fn mutates(&self, names: &Names) -> bool {
        is_pod(names)
    }

    fn admit(&self, write: &Attempt<'_>, pod: &mut Value) -> Result<(), Status> {
        if write.old.is_some() {
            return Ok(());
        }
        for range in write.all("limitranges", write.namespace) {
            apply_defaults(&range, pod);
        }
        Ok(())
    }

    fn validate(&self, write: &Attempt<'_>, object: &Value) -> Result<(), Status> {
        let claim = write.is("", "PersistentVolumeClaim");
        // An existing pod is revalidated only when it is resized.
        let pod = write.is("", "Pod") && write.old.is_none_or(|old| !same_resources(old, object));
        // A LimitRange that is newer than an object must not block the removal of its finalizers.
        if !claim && !pod || write.old.is_some_and(is_terminating) {
            return Ok(());
        }
        for range in write.all("limitranges", write.namespace) {
            let mut problems = Vec::new();
            for limit in list(&range["spec"], "limits") {
                match limit["type"].as_str().unwrap_or_default() {
                    "PersistentVolumeClaim" if claim => {
                        let requirements =
                            Requirements { requests: amounts(&object["spec"]["resources"]["requests"]), limits: None };
                        requirements.validate(limit, &mut problems);
                    }
                    "Container" if pod => {
                        for container in each_container(object) {
                            let resources = &container["resources"];
                            let limits = Some(amounts(&resources["limits"]));
                            Requirements { requests: amounts(&resources["requests"]), limits }
                                .validate(limit, &mut problems);
                        }
                    }
                    "Pod" if pod => {
                        let limits = Some(pod_total(object, "limits"));
                        Requirements { requests: pod_total(object, "requests"), limits }.validate(limit, &mut problems);
                    }
                    _ => {}
                }
            }
            match problems.as_slice() {
                [] => {}
                [one] => return Err(write.forbidden(object, one)),
                several => return Err(write.forbidden(object, &format!("[{}]", several.join(", ")))),
            }
        }
        Ok(())
    }
}

fn each_container(pod: &Value) -> impl Iterator<Item = &Value> {
    list(&pod["spec"], "containers").iter().chain(list(&pod["spec"], "initContainers"))
}

fn same_resources(old: &Value, new: &Value) -> bool {
    let pod_level = |pod: &'_ Value| pod["spec"]["resources"].clone();
    let per_container =
        |pod: &'_ Value| each_container(pod).map(|container| container["resources"].clone()).collect::<Vec<_>>();
    pod_level(old) == pod_level(new) && per_container(old) == per_container(new)
}

/// Sets the LimitRange's default requests and limits on containers that omit them.
fn apply_defaults(range: &Value, pod: &mut Value) {
    let (mut limits, mut requests) = (Map::new(), Map::new());
    for limit in list(&range["spec"], "limits").iter().filter(|limit| limit["type"] == "Container") {
        limits.extend(limit["default"].as_object().cloned().unwrap_or_default());
        requests.extend(limit["defaultRequest"].as_object().cloned().unwrap_or_default());
    }
    let mut notes = Vec::new();
    for (lists, word) in [("containers", "container"), ("initContainers", "init container")] {
        for container in pod["spec"][lists].as_array_mut().into_iter().flatten() {
            let name = container["name"].as_str().unwrap_or_default().to_owned();
            for (field, defaults, what) in [("requests", &requests, "request"), ("limits", &limits, "limit")] {
                let mut set: Vec<&str> = Vec::new();
                for (resource, value) in defaults {
                    let current = &mut container["resources"][field];
                    if current.get(resource).is_none() {
                        current[resource] = value.clone();
                        set.push(resource);
                    }
                }
                if !set.is_empty() {
                    set.sort_unstable();
                    notes.push(format!("{} {what} for {word} {name}", set.join(", ")));
                }
            }
        }
    }
    if !notes.is_empty() {
        pod["metadata"]["annotations"][ANNOTATION] = format!("LimitRanger plugin set: {}", notes.join("; ")).into();
    }
}

/// Requests and limits of a pod, container or PVC. `limits` is `None` for a PVC.
struct Requirements {
    requests: Amounts,
    limits: Option<Amounts>,
}

impl Requirements {
    fn validate(&self, limit: &Value, problems: &mut Vec<String>) {
        let kind = limit["type"].as_str().unwrap_or_default();
        let none = BTreeMap::new();
        let limits = self.limits.as_ref().unwrap_or(&none);
        for (name, min) in amounts(&limit["min"]) {
            let prefix = format!("minimum {name} usage per {kind} is {min}");
            match (self.requests.get(&name), limits.get(&name)) {
                (None, _) => problems.push(format!("{prefix}.  No request is specified")),
                (Some(request), _) if *request < min => problems.push(format!("{prefix}, but request is {request}")),
                (_, Some(actual_limit)) if *actual_limit < min => {
                    problems.push(format!("{prefix}, but limit is {actual_limit}"));
                }
                _ => {}
            }
        }
        for (name, max) in amounts(&limit["max"]) {
            let prefix = format!("maximum {name} usage per {kind} is {max}");
            let request = self.requests.get(&name);
            match (&self.limits, request, limits.get(&name)) {
                (None, None, _) => problems.push(format!("{prefix}.  No request is specified")),
                (Some(_), _, None) => problems.push(format!("{prefix}.  No limit is specified")),
                (_, _, Some(actual_limit)) if *actual_limit > max => {
                    problems.push(format!("{prefix}, but limit is {actual_limit}"));
                }
                (_, Some(request), _) if *request > max => problems.push(format!("{prefix}, but request is {request}")),
                _ => {}
            }
        }
        for (name, max_ratio) in amounts(&limit["maxLimitRequestRatio"]) {
            let prefix = format!("{name} max limit to request ratio per {kind} is {max_ratio}");
            let given = |amounts: &Amounts| amounts.get(&name).copied().filter(|amount| !amount.is_zero());
            match (given(&self.requests), given(limits)) {
                (None, _) => problems.push(format!("{prefix}, but no request is specified or request is 0")),
                (_, None) => problems.push(format!("{prefix}, but no limit is specified or limit is 0")),
                (Some(request), Some(actual_limit)) => {
                    let ratio = ratio(actual_limit, request);
                    if ratio * 1000.0 > ratio_millis(max_ratio) {
                        problems.push(format!("{prefix}, but provided ratio is {ratio:.6}"));
                    }
                }
            }
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "as upstream, ratios are approximate")]
fn ratio(limit: Quantity, request: Quantity) -> f64 {
    limit.millis() as f64 / request.millis() as f64
}

#[expect(clippy::cast_precision_loss, reason = "as upstream, ratios are approximate")]
fn ratio_millis(max_ratio: Quantity) -> f64 {
    max_ratio.millis() as f64
}
