//! Restrictions on pods: a node may create mirror pods, and may delete, evict or update the status of pods bound to it.

use corten_api::status::Status;
use corten_kinds::Subresource;
use serde_json::Value;

use super::super::list;
use super::NodeRequest;
use crate::admission::AdmissionOperation;
use crate::authz::{MIRROR_ANNOTATION, References};
use crate::http::route::subresource_name;

pub(super) fn check(request: &NodeRequest<'_>) -> Result<(), Status> {
    let node = request.node;
    let is_on_node = request.old()["spec"]["nodeName"] == *node;
    match (request.write.operation, request.write.subresource) {
        (AdmissionOperation::Create, None) => check_create(request),
        (AdmissionOperation::Delete, _) => {
            request.require(is_on_node, format!("node {node:?} can only delete pods with spec.nodeName set to itself"))
        }
        (_, Some(Subresource::Status)) => check_status_update(request, is_on_node),
        (_, Some(Subresource::Eviction)) => {
            request.require(is_on_node, format!("node {node} can only evict pods with spec.nodeName set to itself"))
        }
        (_, None) => request
            .deny(format!("unexpected operation \"UPDATE\", node {node:?} can only create and delete mirror pods")),
        (_, Some(subresource)) => request.deny(format!(
            "unexpected pod subresource {:?}, only 'status' and 'eviction' are allowed",
            subresource_name(subresource)
        )),
    }
}

/// A mirror pod must be bound to and owned by the node, and may not reference API objects. A node can read its pods'
/// Secrets, so it must not be able to gain access by creating pods.
fn check_create(request: &NodeRequest<'_>) -> Result<(), Status> {
    let (node, pod) = (request.node, request.new);
    let mirrors = pod["metadata"]["annotations"].get(MIRROR_ANNOTATION).is_some();
    request.require(
        mirrors,
        format!("pod does not have {MIRROR_ANNOTATION:?} annotation, node {node:?} can only create mirror pods"),
    )?;
    let is_on_node = pod["spec"]["nodeName"] == *node;
    request.require(is_on_node, format!("node {node:?} can only create pods with spec.nodeName set to itself"))?;
    check_owner_references(request, list(&pod["metadata"], "ownerReferences"))?;
    match References::kind_named_by(pod) {
        Some(what) => request.deny(format!("node {node:?} can not create pods that reference {what}")),
        None => Ok(()),
    }
}

fn check_owner_references(request: &NodeRequest<'_>, owners: &[Value]) -> Result<(), Status> {
    let node = request.node;
    let not_owned = format!("node {node:?} can only create pods with an owner reference set to itself");
    let owner = match owners {
        [owner] => owner,
        [] => return request.deny(not_owned),
        _ => {
            let why = format!("node {node:?} can only create pods with a single owner reference set to itself");
            return request.deny(why);
        }
    };
    let is_node = owner["apiVersion"] == "v1" && owner["kind"] == "Node" && owner["name"] == *node;
    request.require(is_node, not_owned)?;
    let why = format!("node {node:?} can only create pods with a controller owner reference set to itself");
    request.require(owner["controller"] == true, why)?;
    let why = format!("node {node:?} must not set blockOwnerDeletion on an owner reference");
    request.require(owner["blockOwnerDeletion"] != true, why)?;
    let Some(object) = request.write.find("minions", None, node)? else {
        return Err(Status::failure(404, "NotFound", format!("nodes {node:?} not found")));
    };
    let (given, actual) = (&owner["uid"], &object["metadata"]["uid"]);
    let show = |uid: &Value| uid.as_str().unwrap_or_default().to_owned();
    let why = format!("node {node} UID mismatch: expected {} got {}", show(given), show(actual));
    request.require(given == actual, why)
}

fn check_status_update(request: &NodeRequest<'_>, is_on_node: bool) -> Result<(), Status> {
    let (node, old, new) = (request.node, request.old(), request.new);
    request.require(
        is_on_node,
        format!("node {node:?} can only update pod status for pods with spec.nodeName set to itself"),
    )?;
    let labels = |pod: &Value| pod["metadata"]["labels"].as_object().cloned().unwrap_or_default();
    let why = format!("node {node:?} cannot update labels through pod status");
    request.require(labels(old) == labels(new), why)?;
    let claims = |pod: &Value| list(&pod["status"], "resourceClaimStatuses").to_vec();
    request.require(claims(old) == claims(new), format!("node {node:?} cannot update resource claim statues"))
}
