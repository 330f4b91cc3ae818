//! The problems that the ingress controller reports about an Ingress, a Gateway or a route.

use corten_api::well_known::INGRESS_CLASS;

use crate::messages::ingress as messages;
use crate::object::{Event, Object};
use crate::report::{Cause, Finding};
use crate::rules::finding::Diagnosis;
use crate::rules::text::{self, kubectl, word};
use crate::rules::{Context, STUCK_SECONDS};

pub(super) const SELECTOR: &str = "source=ingress-controller";
/// The ingress controller repeats a warning at least this often while its cause lasts.
const REPEAT_SECONDS: i64 = 40 * 60;
const ORDER_REASONS: [&str; 2] = ["CertificateFailed", "CertificateIssued"];

pub(super) fn add_problems(cx: &Context<'_>, object: &Object, diagnosis: &mut Diagnosis) {
    let events = current_events(cx, object);
    let failed_order = events.iter().copied().find(|event| event.reason == "CertificateFailed");
    let change = format!("Remove the cause that the event names, or change the {}", object.resource.kind);
    let refusal = |cause, summary: &str| Finding::new(cause, object, summary).next(text::edit_object(object, &change));
    let lacks_backend = diagnosis.findings.iter().any(|finding| finding.cause == Cause::IngressBackendMissing);
    for event in events.iter().copied().filter(|event| !is_order(event)) {
        let finding = match event.reason.as_str() {
            "AnnotationIgnored" => continue,
            "BackendNotFound" if lacks_backend => continue,
            "BackendNotFound" => refusal(Cause::IngressBackendMissing, "The ingress proxy cannot use a backend."),
            "NoIngressClass" => without_class(object, event),
            "UnsupportedPassword" => refusal(Cause::IngressNotServed, "Some users cannot sign in.").warning(),
            "RestrictionNotEnforced" => {
                refusal(Cause::SuspectSetting, "It is open to everyone, although an annotation restricts it.").warning()
            }
            "CertificateExpiring" => expiring(object, event).with_event(Some(event)).with_event(failed_order),
            "CertificateExpired" | "CertificateMismatch" | "InvalidCertificateRef" => {
                // A certificate may still be being issued.
                if cx.since(object.created) < STUCK_SECONDS {
                    diagnosis.is_progressing = true;
                    continue;
                }
                let describe = text::describe(object);
                Finding::new(Cause::IngressCertificateInvalid, object, "It has no valid certificate, so HTTPS fails.")
                    .with_event(Some(event))
                    .with_event(failed_order)
                    .next(format!("Correct its Secret, or the cause of the failed order: {describe}."))
            }
            reason => {
                refusal(Cause::IngressNotServed, &format!("The ingress proxy does not serve it as written: {reason}."))
            }
        };
        diagnosis.add(finding.with_event(Some(event)));
    }
}

fn without_class(ingress: &Object, event: &Event) -> Finding {
    let summary = match messages::missing_class(&event.message) {
        Some(class) => format!("IngressClass {class:?} does not exist."),
        None => "It has no class, so no controller serves it.".to_owned(),
    };
    let patch = format!(r#"patch {} -p '{{"spec":{{"ingressClassName":"{INGRESS_CLASS}"}}}}'"#, text::name(ingress));
    Finding::new(Cause::IngressNotServed, ingress, summary).next(format!(
        "If it is meant for another controller, set that up. To expose it through the built-in proxy: {}.",
        kubectl(ingress, patch)
    ))
}

fn expiring(object: &Object, event: &Event) -> Finding {
    let (key, is_overdue) = messages::expiring_secret(&event.message);
    let finding =
        Finding::new(Cause::CertificateExpiring, object, format!("The certificate in Secret {key} expires soon."))
            .warning();
    if is_overdue {
        let describe = text::describe(object);
        return finding
            .next(format!("Remove the cause of the failed renewal; see {describe}, or the log of its issuer."));
    }
    let (namespace, name) = key.split_once('/').unwrap_or_default();
    finding.next(format!(
        "Install a new one: `kubectl -n {} create secret tls {} --cert=CERT_FILE --key=KEY_FILE --dry-run=client -o yaml \
         | kubectl apply --server-side --force-conflicts -f -`.",
        word(namespace),
        word(name)
    ))
}

fn is_order(event: &Event) -> bool {
    ORDER_REASONS.contains(&event.reason.as_str())
}

/// Returns the ingress controller's latest report, and the ACME orders since the last problem was resolved.
pub(in crate::rules) fn current_events<'a>(cx: &Context<'a>, object: &Object) -> Vec<&'a Event> {
    let open = cx.events(object, SELECTOR).iter().take_while(|event| event.reason != "Resolved");
    // All problems of an object are reported together whenever one changes.
    let newest = open.clone().find(|event| !is_order(event)).map_or(0, |event| cx.since(event.time()));
    open.filter(|event| is_order(event) || cx.since(event.time()) <= REPEAT_SECONDS.min(newest + 1)).collect()
}
