//! Routes whose real requests keep failing, as the nodes' proxies report them.

use crate::messages::Code;
use crate::messages::ingress::{self as messages, RequestFailure};
use crate::object::{Event, Object};
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding, Source};
use crate::rules::finding::Diagnosis;
use crate::rules::text::{self, kubectl, word};
use crate::rules::{Context, INGRESS, NODE_WARNING_SECONDS};

pub(super) const REASONS: [&str; 4] = ["BackendProtocolMismatch", "RequestsFailing", "PathNotFound", "RecentFailures"];

/// Adds the failures, unless a deeper cause is known.
pub(super) fn add_failures(cx: &Context<'_>, route: &Object, diagnosis: &mut Diagnosis) {
    let is_explained =
        diagnosis.has_errors() || diagnosis.findings.iter().any(|finding| finding.cause == Cause::NoEndpoints);
    for event in cx.warnings(route).iter().filter(|event| cx.since(event.time()) < NODE_WARNING_SECONDS) {
        let (namespace, service) = messages::service(&event.message).unwrap_or((&route.namespace, ""));
        let finding = match event.reason.as_str() {
            "BackendProtocolMismatch" => wrong_protocol(route, event, service),
            "PathNotFound" => {
                // The backend logs the same requests as missing files.
                diagnosis.findings.retain(|finding| finding.cause != Cause::ErrorsLogged);
                not_found(route, service)
            }
            "RequestsFailing" if !is_explained => failing(route, event, namespace, service),
            "RecentFailures" if !is_explained && cx.is_targeted => failing(route, event, namespace, service).warning(),
            "RecentFailures" => {
                diagnosis.is_partial = true;
                continue;
            }
            _ => continue,
        };
        diagnosis.add(finding.with_event(Some(event)));
    }
}

fn wrong_protocol(route: &Object, event: &Event, service: &str) -> Finding {
    let sent = messages::backend_protocol(&event.message).unwrap_or("HTTP");
    let (likely, other) = match sent {
        "HTTP" => ("HTTPS", "GRPC"),
        "HTTPS" => ("HTTP", "GRPC"),
        "GRPC" => ("HTTP", "GRPCS"),
        _ => ("GRPC", "HTTP"),
    };
    let summary = format!("The backend-protocol is {sent}, but Service {service:?} probably expects {likely}.");
    let finding = Finding::new(Cause::BackendProtocolMismatch, route, summary);
    let caveat = format!("If that fails too, the backend may expect {other}, or crash on each request.");
    if has_several_backends(route) {
        let kind = &route.resource.kind;
        return finding
            .next(format!("Use a port that speaks {sent}, or move this backend to its own {kind}."))
            .next(format!("Give only that one the annotation ingress.corten.dev/backend-protocol: {likely}."))
            .next(caveat);
    }
    // Annotations with both prefixes must not disagree.
    let annotate = format!(
        "annotate {} --overwrite ingress.corten.dev/backend-protocol={likely} nginx.ingress.kubernetes.io/backend-protocol-",
        text::name(route)
    );
    finding
        .next(format!("Use a port that speaks {sent}, or change the protocol: {}.", kubectl(route, annotate)))
        .next(caveat)
}

/// An annotation applies to all backends of a route, and would break those that work.
fn has_several_backends(route: &Object) -> bool {
    fn differ<T: PartialEq>(mut backends: impl Iterator<Item = T>) -> bool {
        backends.next().is_some_and(|first| backends.any(|backend| backend != first))
    }

    let ingress = route.as_ingress();
    differ(ingress.paths().map(|path| &path.backend).chain(&ingress.spec.default_backend))
        || differ(route.as_route().spec.backends())
}

fn not_found(route: &Object, service: &str) -> Finding {
    let rewrite = if route.kind() == INGRESS {
        "use the path /PREFIX(/|$)(.*), of type ImplementationSpecific, and the annotation ingress.corten.dev/rewrite-target: /$2"
    } else {
        "add a URLRewrite filter with replacePrefixMatch: /"
    };
    let summary = format!("Service {service:?} responds to every request with 404; a rewrite is probably missing.");
    Finding::new(Cause::RequestsFailing, route, summary)
        .warning()
        .next(format!("Configure the application for the path's prefix. Or, to remove the prefix, {rewrite}."))
}

fn failing(route: &Object, event: &Event, namespace: &str, service: &str) -> Finding {
    let failure = RequestFailure::find(&event.message);
    let (problem, advice) = failure.map_or((None, "Look for the application's error."), interpret);
    // It names no Service, so that the finding stays the same if another one of the route fails too.
    let start =
        if event.reason == "RecentFailures" { "Recent requests have failed" } else { "Its requests keep failing" };
    let summary = problem.map_or_else(|| format!("{start}."), |problem| format!("{start}: {problem}."));
    let mut finding = Finding::new(Cause::RequestsFailing, route, summary).next(advice);
    if RequestFailure::NotFound.is_in(&event.message) {
        let paths =
            route.as_ingress().paths().map(|path| format!("path {} ({})", path.path.or_empty(), path.path_type));
        finding = finding.with(Source::Spec, text::list(paths));
    }
    let names = failure.map(related_annotations).unwrap_or_default();
    let is_related = |key: &str| key.split_once('/').is_some_and(|(_, name)| names.contains(&name));
    for (key, value) in route.as_ingress().annotations.iter().filter(|(key, _)| is_related(key)) {
        finding = finding.with(Source::Spec, format!("{key}: {value}"));
    }
    if service.is_empty() {
        return finding;
    }
    finding.next(format!(
        "If the backend is a pod, see `kubectl -n {} logs service/{}`.",
        word(namespace),
        word(service)
    ))
}

fn related_annotations(failure: RequestFailure) -> &'static [&'static str] {
    match failure {
        RequestFailure::RedirectLoop => &["rewrite-target", "app-root", "permanent-redirect"],
        RequestFailure::AddressDenied => &["allowlist-source-range", "whitelist-source-range"],
        RequestFailure::BodyOverRouteLimit => &["proxy-body-size"],
        RequestFailure::RateLimited => &["limit-rps", "limit-rpm", "limit-connections"],
        RequestFailure::NotFound => &["rewrite-target"],
        RequestFailure::Slow => &["proxy-read-timeout"],
        _ => &[],
    }
}

/// Returns the problem, if the event's message does not state it, and the advice.
fn interpret(failure: RequestFailure) -> (Option<&'static str>, &'static str) {
    use RequestFailure as F;

    let (problem, advice) = match failure {
        F::RedirectLoop => (
            "they end in a redirect loop",
            "The proxy terminates TLS, so make the application trust X-Forwarded-Proto instead of redirecting to HTTPS. Also check rewrite-target, app-root and permanent-redirect.",
        ),
        F::SessionLoop => (
            "they loop between two pages, as when a session is lost after signing in",
            "If each pod has its own sessions, share them, or set ingress.corten.dev/affinity to cookie. Also check the cookie's domain, path and Secure flag.",
        ),
        F::UntrustedProxy => (
            "a proxy in front terminates TLS, so the redirect to HTTPS loops",
            "Add its addresses to ingress-trusted-proxies, or have it connect with HTTPS.",
        ),
        F::InternalRedirect => (
            "the backend redirects to an address that clients cannot reach",
            "Configure the application's public URL, or relative redirects.",
        ),
        F::NoRule => (
            "they are for paths of its host that no rule covers",
            "The access log has the paths. If the application links or redirects to them, configure its base path. If they are meant to be public, add rules of type Prefix.",
        ),
        F::AddressDenied => (
            "the client's address is not allowed",
            "Compare allowlist-source-range or whitelist-source-range with the access log. Behind a proxy, set ingress-trusted-proxies.",
        ),
        F::BodyOverRouteLimit => ("their bodies exceed the route's limit", "Raise proxy-body-size."),
        F::BodyOverBackendLimit => ("their bodies exceed the backend's own limit", "Raise it in the application."),
        F::RateLimited => {
            ("they exceed a rate limit", "Raise limit-rps, limit-rpm or limit-connections, or the application's limit.")
        }
        F::NotFound => (
            "the backend does not know their paths",
            "Compare its paths with the route's, and with any rewrite-target.",
        ),
        F::Rejected => {
            ("the backend rejects them", "Check that it accepts the route's host name, and its access rules.")
        }
        F::Authentication => ("", "Check the route's authentication service or identity provider."),
        F::NoEndpoint => ("", "Check that the Service has ready endpoints for this port, with the same port name."),
        F::Refused => ("", "The program must listen on the Service's targetPort, and on 0.0.0.0, not on 127.0.0.1."),
        F::Handshake => ("", "Compare the backend's certificate with the route's TLS settings."),
        F::Unreachable => ("", "Check that network policies and firewalls admit the ingress proxy."),
        F::Slow => {
            ("", "Find out why the backend is slow. If it needs the time, raise ingress.corten.dev/proxy-read-timeout.")
        }
    };
    (Some(problem).filter(|problem| !problem.is_empty()), advice)
}
