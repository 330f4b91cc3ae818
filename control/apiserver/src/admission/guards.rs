//! Admission checks that depend on both the user and the object, which RBAC alone cannot express.

use corten_api::status::Status;
use serde_json::Value;

use super::dynamic::param_access;
use super::{AdmissionOperation, Attempt, certificate_signers, namespace_lifecycle, node_restriction};
use crate::authz::escalation;

/// A check. The object is the new or posted one; `None` for deletions.
type Guard = fn(&Attempt<'_>, Option<&Value>) -> Result<(), Status>;

static GUARDS: &[Guard] = &[
    node_restriction::check,
    namespace_lifecycle::check_delete,
    rbac_escalation,
    signer_permission,
    param_access::check,
];

/// Runs all guards.
pub(super) fn check(write: &Attempt<'_>, new: Option<&Value>) -> Result<(), Status> {
    GUARDS.iter().try_for_each(|guard| guard(write, new))
}

/// Users cannot grant permissions that they do not hold.
fn rbac_escalation(write: &Attempt<'_>, new: Option<&Value>) -> Result<(), Status> {
    let Some(new) = new else { return Ok(()) };
    escalation::check(&write.admission.authorizer, write.user, write.names(), write.old, new)
}

/// Approving or signing a CertificateSigningRequest requires that verb on its signer.
fn signer_permission(write: &Attempt<'_>, new: Option<&Value>) -> Result<(), Status> {
    let (AdmissionOperation::Update, Some(old), Some(new)) = (write.operation, write.old, new) else { return Ok(()) };
    certificate_signers::check(&write.admission.authorizer, write.user, write.names(), write.subresource, (old, new))
}
