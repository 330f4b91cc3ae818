//! Routes whose real requests keep failing, as the nodes' proxies report them.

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
        let service = text::between(&event.message, "to Service ", ":").and_then(|key| key.split_once('/'));
        let (namespace, service) = service.unwrap_or((&route.namespace, ""));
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
    let sent = text::between(&event.message, "backend-protocol ", ",").unwrap_or("HTTP");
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
    let (problem, advice) = interpret(&event.message);
    // It names no Service, so that the finding stays the same if another one of the route fails too.
    let start =
        if event.reason == "RecentFailures" { "Recent requests have failed" } else { "Its requests keep failing" };
    let summary = problem.map_or_else(|| format!("{start}."), |problem| format!("{start}: {problem}."));
    let mut finding = Finding::new(Cause::RequestsFailing, route, summary).next(advice);
    if event.message.contains("status 404") {
        let paths =
            route.as_ingress().paths().map(|path| format!("path {} ({})", path.path.or_empty(), path.path_type));
        finding = finding.with(Source::Spec, text::list(paths));
    }
    let annotations = route.as_ingress().annotations.iter();
    for (key, value) in annotations
        .filter(|(key, _)| key.split_once('/').is_some_and(|(_, name)| advice.contains(name) && name.contains('-')))
    {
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

/// Returns the problem that the message of an event shows, if the message does not state it, and the advice.
fn interpret(message: &str) -> (Option<&'static str>, &'static str) {
    let has = |part: &str| message.contains(part);
    let (problem, advice) = match () {
        () if has("leads back") => (
            "they end in a redirect loop",
            "The proxy terminates TLS, so make the application trust X-Forwarded-Proto instead of redirecting to HTTPS. Also check rewrite-target, app-root and permanent-redirect.",
        ),
        () if has("redirect to each other") => (
            "they loop between two pages, as when a session is lost after signing in",
            "If each pod has its own sessions, share them, or set ingress.corten.dev/affinity to cookie. Also check the cookie's domain, path and Secure flag.",
        ),
        () if has("untrusted proxy") => (
            "a proxy in front terminates TLS, so the redirect to HTTPS loops",
            "Add its addresses to ingress-trusted-proxies, or have it connect with HTTPS.",
        ),
        () if has("internal host") => (
            "the backend redirects to an address that clients cannot reach",
            "Configure the application's public URL, or relative redirects.",
        ),
        () if has("no route matches") => (
            "they are for paths of its host that no rule covers",
            "The access log has the paths. If the application links or redirects to them, configure its base path. If they are meant to be public, add rules of type Prefix.",
        ),
        () if has("your address") => (
            "the client's address is not allowed",
            "Compare allowlist-source-range or whitelist-source-range with the access log. Behind a proxy, set ingress-trusted-proxies.",
        ),
        () if has("proxy-body-size") => ("their bodies exceed the route's limit", "Raise proxy-body-size."),
        () if has("status 413") => ("their bodies exceed the backend's own limit", "Raise it in the application."),
        () if has("status 429") => {
            ("they exceed a rate limit", "Raise limit-rps, limit-rpm or limit-connections, or the application's limit.")
        }
        () if has("status 404") => (
            "the backend does not know their paths",
            "Compare its paths with the route's, and with any rewrite-target.",
        ),
        () if has("status 40") && has("the backend sent") => {
            ("the backend rejects them", "Check that it accepts the route's host name, and its access rules.")
        }
        () => return (None, general_advice(message)),
    };
    (Some(problem), advice)
}

fn general_advice(message: &str) -> &'static str {
    let has = |part: &str| message.contains(part);
    if has("authentication service") || has("identity provider") {
        "Check the route's authentication service or identity provider."
    } else if has("no ready endpoint") {
        "Check that the Service has ready endpoints for this port, with the same port name."
    } else if has("Connection refused") {
        "The program must listen on the Service's targetPort, and on 0.0.0.0, not on 127.0.0.1."
    } else if has("TLS handshake") {
        "Compare the backend's certificate with the route's TLS settings."
    } else if has("cannot connect") {
        "Check that network policies and firewalls admit the ingress proxy."
    } else if has("status 504") || has("status 499") {
        "Find out why the backend is slow. If it needs the time, raise ingress.corten.dev/proxy-read-timeout."
    } else {
        "Look for the application's error."
    }
}
