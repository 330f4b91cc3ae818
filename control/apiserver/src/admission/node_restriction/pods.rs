//! Restrictions on pods: a node may create mirror pods, and may delete, evict or update the status of pods bound to it.

use corten_api::status::Status;
use corten_kinds::Subresource;
use serde_json::Value;

use super::super::list;
use super::Own;
use crate::admission::AdmissionOperation;
use crate::authz::{MIRROR, References};
use crate::http::route::subresource_name;

pub(super) fn check(own: &Own<'_>) -> Result<(), Status> {
    let node = own.node;
    let is_here = own.old()["spec"]["nodeName"] == *node;
    match (own.write.operation, own.write.subresource) {
        (AdmissionOperation::Create, None) => create(own),
        (AdmissionOperation::Delete, _) => {
            own.demand(is_here, format!("node {node:?} can only delete pods with spec.nodeName set to itself"))
        }
        (_, Some(Subresource::Status)) => status(own, is_here),
        (_, Some(Subresource::Eviction)) => {
            own.demand(is_here, format!("node {node} can only evict pods with spec.nodeName set to itself"))
        }
        (_, None) => {
            own.refuse(format!("unexpected operation \"UPDATE\", node {node:?} can only create and delete mirror pods"))
        }
        (_, Some(subresource)) => own.refuse(format!(
            "unexpected pod subresource {:?}, only 'status' and 'eviction' are allowed",
            subresource_name(subresource)
        )),
    }
}

/// A mirror pod must be bound to and owned by the node, and may not reference API objects. A node can read its pods'
/// Secrets, so it must not be able to gain access by creating pods.
fn create(own: &Own<'_>) -> Result<(), Status> {
    let (node, pod) = (own.node, own.new);
    let mirrors = pod["metadata"]["annotations"].get(MIRROR).is_some();
    own.demand(mirrors, format!("pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods"))?;
    let is_here = pod["spec"]["nodeName"] == *node;
    own.demand(is_here, format!("node {node:?} can only create pods with spec.nodeName set to itself"))?;
    owned(own, list(&pod["metadata"], "ownerReferences"))?;
    match References::kind_named_by(pod) {
        Some(what) => own.refuse(format!("node {node:?} can not create pods that reference {what}")),
        None => Ok(()),
    }
}

fn owned(own: &Own<'_>, owners: &[Value]) -> Result<(), Status> {
    let node = own.node;
    let owner = match owners {
        [owner] => owner,
        [] => {
            return own.refuse(format!("node {node:?} can only create pods with an owner reference set to itself"));
        }
        _ => {
            let why = format!("node {node:?} can only create pods with a single owner reference set to itself");
            return own.refuse(why);
        }
    };
    let is_node = owner["apiVersion"] == "v1" && owner["kind"] == "Node" && owner["name"] == *node;
    own.demand(is_node, format!("node {node:?} can only create pods with an owner reference set to itself"))?;
    let why = format!("node {node:?} can only create pods with a controller owner reference set to itself");
    own.demand(owner["controller"] == true, why)?;
    let why = format!("node {node:?} must not set blockOwnerDeletion on an owner reference");
    own.demand(owner["blockOwnerDeletion"] != true, why)?;
    let Some(object) = own.write.find("minions", None, node)? else {
        return Err(Status::failure(404, "NotFound", format!("nodes {node:?} not found")));
    };
    let (given, is) = (&owner["uid"], &object["metadata"]["uid"]);
    let show = |uid: &Value| uid.as_str().unwrap_or_default().to_owned();
    let why = format!("node {node} UID mismatch: expected {} got {}", show(given), show(is));
    own.demand(given == is, why)
}

fn status(own: &Own<'_>, is_here: bool) -> Result<(), Status> {
    let (node, old, new) = (own.node, own.old(), own.new);
    own.demand(is_here, format!("node {node:?} can only update pod status for pods with spec.nodeName set to itself"))?;
    let labels = |pod: &Value| pod["metadata"]["labels"].as_object().cloned().unwrap_or_default();
    let why = format!("node {node:?} cannot update labels through pod status");
    own.demand(labels(old) == labels(new), why)?;
    let claims = |pod: &Value| list(&pod["status"], "resourceClaimStatuses").to_vec();
    own.demand(claims(old) == claims(new), format!("node {node:?} cannot update resource claim statues"))
}
