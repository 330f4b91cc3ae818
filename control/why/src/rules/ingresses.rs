//! Ingresses: their backends and certificates, and the problems that the built-in proxy reports.

pub(super) mod controller;
pub(super) mod gateways;
mod requests;

use corten_api::IntOrString;
use corten_api::api::core::v1::ServicePort;
use corten_api::api::networking::v1::{IngressServiceBackend, ServiceBackendPort};

use super::finding::Diagnosis;
use super::text::{self, kubectl, word};
use super::{Context, SERVICE, SETTLE_SECONDS, STUCK_SECONDS, services};
use crate::object::{Object, RECENT_SECONDS};
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding, Source};
use crate::snapshot::Lookup;

pub(super) fn examine<'a>(cx: &Context<'a>, ingress: &'a Object) -> Diagnosis {
    let age = cx.since(ingress.created);
    if age < SETTLE_SECONDS {
        return Diagnosis::progressing();
    }
    let spec = &ingress.as_ingress().spec;
    let routes = spec.rules.or_empty().iter().flat_map(|rule| {
        let paths = rule.http.or_empty().paths.iter();
        paths.map(|path| (format!("{}{}", rule.host.or_empty(), path.path.or_empty()), &path.backend))
    });
    let default = spec.default_backend.iter().map(|backend| ("the default backend".to_owned(), backend));
    let mut diagnosis = Diagnosis::default();
    for (route, backend) in routes.chain(default).filter(|_| !ingress.as_ingress().only_redirects) {
        let Some(IngressServiceBackend { name, port }) = &backend.service else { continue };
        let ServiceBackendPort { name: port_name, number } = port.or_empty();
        let port = &port_name.clone().map_or(IntOrString::Int(number.unwrap_or(0)), IntOrString::String);
        let missing = |summary: String| {
            Finding::new(Cause::IngressBackendMissing, ingress, summary)
                .with(Source::Spec, format!("{route} is routed to {name}:{}", text::plain(port)))
        };
        match cx.get(SERVICE, &ingress.namespace, name) {
            Lookup::Missing => diagnosis.add(
                missing(format!("Service {name:?} does not exist."))
                    .lacking("Service", name)
                    .next(text::edit_object(ingress, "Create it, or correct the backend")),
            ),
            Lookup::Found(service) => {
                let ports = service.as_service().ports();
                let is_named = |its: &&ServicePort| {
                    if port_name.is_some() { its.name == *port_name } else { Some(its.port) == *number }
                };
                let number = ports.iter().find(is_named).map(|its| its.port);
                if service.as_service().is_type("ExternalName") || number.is_some() {
                    diagnosis.merge(services::backend(cx, service, number));
                    continue;
                }
                let offered = text::list(
                    ports.iter().map(|its| format!("{} {}", its.port, its.name.or_empty()).trim().to_owned()),
                );
                diagnosis.add(
                    missing(format!("Service {name:?} has no port {}.", text::json(port)))
                        .with(Source::Spec, format!("its ports: {offered}"))
                        .next(text::edit_object(ingress, "Use one of its ports")),
                );
            }
            Lookup::Unknown => {}
        }
    }
    // A certificate may still be being issued.
    let secrets = spec.tls.or_empty().iter().filter_map(|tls| tls.secret_name.as_deref());
    for name in secrets.filter(|name| !name.is_empty() && age >= STUCK_SECONDS) {
        if let Lookup::Missing = cx.get(("", "Secret"), &ingress.namespace, name) {
            let create = kubectl(ingress, format!("create secret tls {} --cert=FILE --key=FILE", word(name)));
            diagnosis.add(
                Finding::new(Cause::MissingSecret, ingress, format!("TLS Secret {name:?} does not exist."))
                    .lacking("Secret", name)
                    .warning()
                    .with(Source::Spec, format!("tls.secretName: {name}"))
                    .next(format!("Check its issuer, or create it: {create}.")),
            );
        }
    }
    controller::add_problems(cx, ingress, &mut diagnosis);
    requests::add_failures(cx, ingress, &mut diagnosis);
    // A controller publishes an address once it serves the Ingress.
    diagnosis.is_partial |= !ingress.as_ingress().has_address;
    if !diagnosis.has_findings() {
        diagnosis.findings.extend(foreign_warning(cx, ingress));
    }
    diagnosis
}

/// Returns a recent warning of another controller, which does not say when its cause has ended.
fn foreign_warning(cx: &Context<'_>, ingress: &Object) -> Option<Finding> {
    let own = cx.events(ingress, controller::SELECTOR);
    let is_own = |reason: &str| requests::REASONS.contains(&reason) || own.iter().any(|event| event.reason == reason);
    let event = cx.warnings(ingress).iter().find(|event| !is_own(&event.reason))?;
    (cx.since(event.time()) < RECENT_SECONDS).then(|| {
        Finding::new(Cause::IngressNotServed, ingress, format!("A controller reports {}.", event.reason))
            .warning()
            .with_event(Some(event))
            .next(format!("See {} and the log of that controller.", text::describe(ingress)))
    })
}
