//! NamespaceLifecycle: rejects creation in missing or terminating namespaces, and deletion of system namespaces.

use corten_api::names::{Names, Scope};
use corten_api::scan;
use corten_api::status::Status;
use serde_json::{Value, json};

use super::{AdmissionOperation, Attempt, is};
use crate::storage;

/// Namespaces that cannot be deleted.
const IMMORTAL_NAMESPACES: [&str; 3] = ["default", "kube-system", "kube-public"];

/// Rejects the deletion of an immortal namespace.
pub(super) fn check_delete(write: &Attempt<'_>, _new: Option<&Value>) -> Result<(), Status> {
    if write.operation == AdmissionOperation::Delete
        && is(write.names(), "", "Namespace")
        && IMMORTAL_NAMESPACES.contains(&write.name)
    {
        return Err(Status::forbidden(write.kind.names(), write.name, "this namespace may not be deleted"));
    }
    Ok(())
}

/// Rejects the creation of an object in a namespace that does not exist or is terminating.
pub(super) fn check_create(write: &Attempt<'_>, object: &Value) -> Result<(), Status> {
    if !write.creates_object() {
        return Ok(());
    }
    let (Scope::Namespaced, Some(namespace)) = (write.kind.scope(), write.namespace) else { return Ok(()) };
    let Some(entry) = write.snapshot.get(&storage::key("namespaces", None, namespace)) else {
        return Err(Status::not_found(&Names::new("", "v1", "Namespace", "namespaces"), namespace));
    };
    // This runs for every namespaced create, so scan the raw bytes first and decode only on a match.
    let maybe_terminating = scan::contains(&entry.value, "deletionTimestamp");
    if !maybe_terminating || storage::decode(entry)?["metadata"]["deletionTimestamp"].is_null() {
        return Ok(());
    }
    let why = format!("unable to create new content in namespace {namespace} because it is being terminated");
    let mut status = write.forbidden(object, &why);
    let cause = json!({
        "reason": "NamespaceTerminating", "message": format!("namespace {namespace} is being terminated"),
        "field": "metadata.namespace",
    });
    if let Some(details) = &mut status.details {
        details["causes"] = json!([cause]);
    }
    Err(status)
}
