//! The `binding` subresource: assigns a pod to a node.

use corten_api::json::{is_terminating, items};
use corten_api::names::Names;
use corten_api::status::Status;
use serde_json::{Value, json};

use super::{admit_create, success};
use crate::admission::topology_labels;
use crate::http::request::Request;
use crate::http::response::Response;
use crate::http::route::Target;
use crate::http::warnings::Warnings;
use crate::meta;
use crate::write::managed_fields::Tracking;
use crate::write::{DeleteOptions, Pipeline, Write, check_preconditions};

pub(super) static BINDING: Names = Names::new("", "v1", "Binding", "");

/// Binds a pod to a node.
pub(crate) async fn bind(
    pipeline: &Pipeline,
    request: &Request,
    target: &Target,
    mut binding: Value,
) -> Result<Response, Status> {
    let storage = pipeline.storage();
    admit_create(pipeline.admission(), request, target, None, &mut binding).await?;
    let name = target.name();

    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    if !["", name].contains(&&*text(&binding["metadata"]["name"])) {
        return Err(Status::bad_request("name in URL does not match name in Binding object"));
    }
    let (kind, node) = (text(&binding["target"]["kind"]), text(&binding["target"]["name"]));
    let mut errs = corten_api::field::FieldErrors::default();
    if !["", "Node"].contains(&&*kind) {
        errs.not_supported("target.kind", kind, &["Node", "<empty>"]);
    }
    if node.is_empty() {
        errs.required("target.name", "");
    }
    Status::check_fields(&BINDING, name, &errs)?;
    let expected = |field: &str| Some(text(&binding["metadata"][field])).filter(|value| !value.is_empty());
    let preconditions =
        DeleteOptions { uid: expected("uid"), version: expected("resourceVersion"), ..DeleteOptions::default() };
    let conflict = |why: &str| Status::conflict(target.kind.names(), name, &format!("pod {name} {why}"));
    let now = meta::time(storage.clock().now());
    let topology = topology_labels::for_node(&storage.snapshot(), &node);
    let change = |old: &Value| {
        check_preconditions(&preconditions, old, &*target.kind, name)?;
        if is_terminating(old) {
            return Err(conflict("is being deleted, cannot be assigned to a host"));
        }
        if let Some(taken) = old["spec"]["nodeName"].as_str().filter(|taken| !taken.is_empty()) {
            return Err(conflict(&format!("is already assigned to node \"{taken}\"")));
        }
        if !items(&old["spec"]["schedulingGates"]).is_empty() {
            return Err(conflict("has non-empty .spec.schedulingGates"));
        }
        let mut new = old.clone();
        new["spec"]["nodeName"] = node.clone().into();
        for (key, value) in binding["metadata"]["annotations"].as_object().into_iter().flatten() {
            new["metadata"]["annotations"][key] = value.clone();
        }
        for (key, value) in binding["metadata"]["labels"].as_object().into_iter().flatten() {
            new["metadata"]["labels"][key] = value.clone();
        }
        for (key, value) in &topology {
            new["metadata"]["labels"][*key] = value.clone();
        }
        if let Some(status) = new["status"].as_object_mut() {
            status.shift_remove("nominatedNodeName");
        }
        let condition = json!({"type": "PodScheduled", "status": "True", "lastTransitionTime": now});
        let conditions = new["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let others = conditions.into_iter().filter(|condition| condition["type"] != "PodScheduled");
        new["status"]["conditions"] = others.chain([condition]).collect::<Vec<_>>().into();
        Ok((new, Warnings::new()))
    };
    let write = Write::from_request(request, target, Tracking::Untracked).shows_managers(false);
    pipeline.update_internal(&write, &change).await?;
    Ok(success())
}
