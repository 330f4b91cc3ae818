//! Admission checks that depend on both the user and the object, which RBAC alone cannot express.

use corten_api::status::Status;
use serde_json::Value;

use super::dynamic::param_access;
use super::{AdmissionOperation, Attempt, certificate_signers, images, namespace_lifecycle, node_restriction};
use crate::authz::escalation;
use crate::identity::Identity;

/// A write to a ConfigMap or a Secret in `kube-system`.
pub struct SystemWrite<'a> {
    /// `ConfigMap` or `Secret`.
    pub kind: &'a str,
    /// The object's name.
    pub name: &'a str,
    /// `None` for a creation.
    pub old: Option<&'a Value>,
    /// `None` for a deletion.
    pub new: Option<&'a Value>,
    /// The user.
    pub user: &'a Identity,
}

/// The check of a component that keeps its state in such objects.
pub(crate) type SystemGuard = Box<dyn Fn(&SystemWrite<'_>) -> Result<(), Status> + Send + Sync>;

/// A check. The object is the new or posted one; `None` for deletions.
type Guard = fn(&Attempt<'_>, Option<&Value>) -> Result<(), Status>;

static GUARDS: &[Guard] = &[
    node_restriction::check,
    namespace_lifecycle::check_delete,
    rbac_escalation,
    signer_permission,
    param_access::check,
    images::check_inheritance,
    system_object,
];

/// Runs all guards.
pub(super) fn check(write: &Attempt<'_>, new: Option<&Value>) -> Result<(), Status> {
    GUARDS.iter().try_for_each(|guard| guard(write, new))
}

fn system_object(write: &Attempt<'_>, new: Option<&Value>) -> Result<(), Status> {
    let kind = ["ConfigMap", "Secret"].into_iter().find(|kind| write.is("", kind));
    let (Some(kind), Some("kube-system")) = (kind, write.namespace) else { return Ok(()) };
    let new = new.filter(|_| write.operation != AdmissionOperation::Delete);
    let guard = write.admission.system_guard.read();
    guard
        .iter()
        .try_for_each(|check| check(&SystemWrite { kind, name: write.name, old: write.old, new, user: write.user }))
}

/// Users cannot grant permissions that they do not hold.
fn rbac_escalation(write: &Attempt<'_>, new: Option<&Value>) -> Result<(), Status> {
    let Some(new) = new else { return Ok(()) };
    escalation::check(&write.admission.authorizer, write.user, write.names(), write.path_name, write.old, new)
}

/// Approving or signing a CertificateSigningRequest requires that verb on its signer.
fn signer_permission(write: &Attempt<'_>, new: Option<&Value>) -> Result<(), Status> {
    let (AdmissionOperation::Update, Some(old), Some(new)) = (write.operation, write.old, new) else { return Ok(()) };
    certificate_signers::check(&write.admission.authorizer, write.user, write.names(), write.subresource, (old, new))
}
