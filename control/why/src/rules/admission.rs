//! Pods that a controller cannot create: quota, policies, webhooks and missing service accounts.

use super::Context;
use super::text::{self, kubectl, word};
use crate::messages::control_plane::Rejection;
use crate::object::Object;
use crate::report::{Cause, Finding, Source};

/// Explains the last `FailedCreate` event of a controller that lacks dependents, unless it has created one since.
pub(super) fn from_events(cx: &Context<'_>, owner: &Object, dependents: &[&Object]) -> Option<Finding> {
    let event = cx.warnings(owner).iter().find(|event| event.reason == "FailedCreate")?;
    let newest = dependents.iter().filter_map(|dependent| dependent.created).max();
    // The event of one reconciliation can precede the last pod that it created.
    let is_current = newest.is_none() || cx.since(event.time()) <= cx.since(newest) + 1;
    is_current.then(|| rejection(owner, &event.message).with(Source::Event, &event.message))
}

/// Classifies the API server's message.
pub(super) fn rejection(owner: &Object, message: &str) -> Finding {
    let finding = |cause: Cause, summary: String| Finding::new(cause, owner, summary);
    match Rejection::parse(message) {
        Some(Rejection::QuotaExceeded { quota, limited }) => {
            finding(Cause::QuotaExceeded, format!("ResourceQuota {quota:?} leaves no room: it allows {limited}.")).next(
                format!("Request less, or raise the quota: {}.", kubectl(owner, format!("edit quota/{}", word(quota)))),
            )
        }
        Some(Rejection::QuotaNeedsResources(quota)) => finding(
            Cause::QuotaExceeded,
            format!("ResourceQuota {quota:?} requires requests or limits that the pod lacks."),
        )
        .next(text::edit(owner, "Set the resources that the message names")),
        Some(Rejection::PodSecurity(level)) => {
            finding(Cause::PodSecurityDenied, format!("The pod violates the namespace's Pod Security level {level:?}."))
                .next(text::edit(owner, "Change the fields that the message names"))
        }
        Some(Rejection::Policy(policy)) => {
            finding(Cause::AdmissionPolicyDenied, format!("ValidatingAdmissionPolicy {policy:?} rejects the pod."))
                .next(format!("Read its rules with `kubectl get validatingadmissionpolicy {} -o yaml`.", word(policy)))
                .next(text::edit(owner, "Then make the pod comply"))
        }
        Some(Rejection::WebhookUnavailable(webhook)) => {
            let list = "`kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations`";
            let summary = format!("Admission webhook {webhook:?} cannot be called, which blocks new pods.");
            finding(Cause::WebhookUnavailable, summary)
                .next(format!("Repair its server, or delete its entry in {list}."))
        }
        Some(Rejection::Webhook(webhook)) => {
            finding(Cause::WebhookDenied, format!("Admission webhook {webhook:?} rejects the pod."))
                .next(text::edit(owner, "Change what its message asks for"))
        }
        Some(Rejection::MissingServiceAccount(account)) => {
            finding(Cause::MissingServiceAccount, format!("ServiceAccount {account:?} does not exist."))
                .next(format!("Create it: {}.", kubectl(owner, format!("create serviceaccount {}", word(account)))))
        }
        Some(Rejection::LimitRange) => {
            finding(Cause::LimitRangeViolated, "The pod's resources are outside the namespace's LimitRange.".to_owned())
                .next(format!("See the range with {}.", kubectl(owner, "describe limitrange")))
                .next(text::edit(owner, "Then change the resources"))
        }
        Some(Rejection::RequestAboveLimit) => {
            // The template was valid, so admission has added the limit.
            finding(
                Cause::LimitRangeViolated,
                "A request exceeds the default limit of the namespace's LimitRange.".to_owned(),
            )
            .next(text::edit(owner, "Set resources.limits too, or request less"))
        }
        None => finding(Cause::PodCreationFailed, "The API server rejects what the controller creates.".to_owned())
            .next(text::edit(owner, "Correct what the message names")),
    }
}
