//! Gateways and their routes.

use super::{controller, requests};
use crate::object::{Object, RouteReference};
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding, Source};
use crate::rules::finding::Diagnosis;
use crate::rules::text;
use crate::rules::{Context, SERVICE, SETTLE_SECONDS, conditions, services};
use crate::snapshot::Lookup;

pub(in crate::rules) const GROUP: &str = "gateway.networking.k8s.io";

pub(in crate::rules) fn gateway<'a>(cx: &Context<'a>, gateway: &'a Object) -> Diagnosis {
    let mut diagnosis = conditions::examine(cx, gateway);
    controller::add_problems(cx, gateway, &mut diagnosis);
    diagnosis.is_partial |= !gateway.has_condition("Programmed") && !diagnosis.is_progressing;
    diagnosis
}

pub(in crate::rules) fn route<'a>(cx: &Context<'a>, route: &'a Object) -> Diagnosis {
    if cx.since(route.created) < SETTLE_SECONDS {
        return Diagnosis::progressing();
    }
    let (spec, status) = (&route.as_route().spec, &route.as_route().status);
    let services = spec.backends().filter(|backend| is_kind(backend, "Service") && backend.weight != Some(0));
    let mut diagnosis = Diagnosis::default();
    for backend in services {
        if let Lookup::Found(service) = cx.get(SERVICE, namespace(backend, route), &backend.name) {
            diagnosis.merge(services::backend(cx, service, backend.port));
        }
    }
    let parents = status.parents.or_empty();
    for condition in parents.iter().flat_map(|parent| parent.conditions.or_empty()) {
        let (cause, summary) = match (condition.type_.as_str(), condition.status.as_str()) {
            ("Accepted", "False") => (Cause::IngressNotServed, "A Gateway does not accept the route."),
            ("PartiallyInvalid", "True") => (Cause::IngressNotServed, "Some of its rules are not served."),
            ("ResolvedRefs", "False") => (Cause::IngressBackendMissing, "The Gateway cannot use a backend."),
            _ => continue,
        };
        diagnosis.add(
            Finding::new(cause, route, summary)
                .with_condition(condition)
                .next(text::edit_object(route, "Remove the cause that the condition names, or change the route")),
        );
    }
    let has_status = |reference: &RouteReference| parents.iter().any(|parent| parent.parent_ref.name == reference.name);
    for reference in spec.parent_refs.iter().filter(|it| is_kind(it, "Gateway") && !has_status(it)) {
        let (namespace, name) = (namespace(reference, route), &reference.name);
        if let Lookup::Missing = cx.get((GROUP, "Gateway"), namespace, name) {
            diagnosis.add(
                Finding::new(Cause::IngressNotServed, route, format!("Gateway {namespace}/{name} does not exist."))
                    .with(Source::Spec, format!("parentRefs: {name}"))
                    .next(text::edit_object(route, "Create it, or correct the name or namespace in parentRefs")),
            );
        }
    }
    diagnosis.is_partial |= parents.is_empty();
    controller::add_problems(cx, route, &mut diagnosis);
    requests::add_failures(cx, route, &mut diagnosis);
    diagnosis
}

/// `kind` is also the default of the reference.
fn is_kind(reference: &RouteReference, kind: &str) -> bool {
    reference.kind.as_deref().is_none_or(|named| named == kind)
}

fn namespace<'a>(reference: &'a RouteReference, route: &'a Object) -> &'a str {
    reference.namespace.as_deref().unwrap_or(&route.namespace)
}
