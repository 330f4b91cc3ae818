//! Readiness, liveness and startup probes.

use serde_json::Value;

use super::containers::{Container, run_seconds};
use super::{Context, text};
use crate::json::Json;
use crate::object::Event;
use crate::report::{Cause, Finding, Source};

/// Reports a running container that is not ready after the time that its readiness probe allows.
pub(super) fn unready(cx: &Context<'_>, container: Container<'_>) -> Option<Finding> {
    let probe = &container.spec["readinessProbe"];
    if container.status["ready"] == true || container.status["started"] == false || !probe.is_object() {
        return None;
    }
    let seconds = container.running_seconds(cx);
    let attempts = probe["failureThreshold"].int_or(3) + probe["successThreshold"].int_or(1) - 1;
    if seconds < seconds_for(probe, attempts).max(super::SETTLE_SECONDS) {
        return None;
    }
    let event = failure(cx, container, "Readiness");
    // After a slow startup probe, the readiness probe may not have run yet.
    let startup = &container.spec["startupProbe"];
    if event.is_none() && startup.is_object() && seconds < seconds_for(startup, startup["failureThreshold"].int_or(3)) {
        return None;
    }
    let finding = container.finding(Cause::ReadinessProbeFailed, "fails its readiness probe, so it gets no traffic");
    let finding = finding.with(Source::Status, format!("running for {} and not ready", text::duration(seconds)));
    Some(container.with_log(explain(finding, container, "readinessProbe", event), false))
}

/// Reports an exit that a liveness or startup probe caused.
pub(super) fn killed(cx: &Context<'_>, container: Container<'_>, exit: &Value) -> Option<Finding> {
    let probes = [
        ("livenessProbe", "Liveness", Cause::LivenessProbeFailed),
        ("startupProbe", "Startup", Cause::StartupProbeFailed),
    ];
    let failed = probes.into_iter().filter_map(|(field, name, cause)| {
        let probe = container.spec.get(field)?;
        // A shorter run ended before the probe could fail often enough.
        if run_seconds(exit) < seconds_for(probe, probe["failureThreshold"].int_or(3) - 1) {
            return None;
        }
        let event = failure(cx, container, name)?;
        // Repeated events are rate-limited, so an older one counts if the exit looks like a response to SIGTERM.
        let is_stopped = [0, 137, 143].contains(&exit["exitCode"].int_or(0));
        // A startup probe also fails during a start that succeeds, so its last failure must be near the end.
        let slack = probe["periodSeconds"].int_or(10) + container.pod.spec["terminationGracePeriodSeconds"].int_or(30);
        let is_timely = cx.since(event.time()) <= cx.since(exit["finishedAt"].time()) + slack;
        let could_be_startup = run_seconds(exit) <= seconds_for(probe, probe["failureThreshold"].int_or(3)) + slack + 1;
        ((is_stopped || is_timely) && (name == "Liveness" || could_be_startup)).then_some((field, name, cause, event))
    });
    let (field, name, cause, event) = failed.min_by_key(|(.., event)| cx.since(event.time()))?;
    let finding = container.finding(cause, format!("is killed because it fails its {} probe", name.to_lowercase()));
    Some(explain(finding, container, field, Some(event)))
}

fn seconds_for(probe: &Value, attempts: i64) -> i64 {
    probe["initialDelaySeconds"].int_or(0) + probe["periodSeconds"].int_or(10).saturating_mul(attempts)
}

fn failure<'a>(cx: &Context<'a>, container: Container<'_>, probe: &str) -> Option<&'a Event> {
    let mut events = cx.warnings(container.pod).iter().filter(|event| event.reason == "Unhealthy");
    events.find(|event| event.message.starts_with(probe) && event.is_about_container(container.name))
}

fn explain(finding: Finding, container: Container<'_>, field: &str, event: Option<&Event>) -> Finding {
    let probe = &container.spec[field];
    let (http, port) = (&probe["httpGet"], |handler: &str| text::plain(&probe[handler]["port"]));
    let action = match ["httpGet", "tcpSocket", "grpc"].into_iter().find(|handler| probe[handler].is_object()) {
        Some("httpGet") => format!("GET {} on port {}", http["path"].text(), port("httpGet")),
        Some(handler) => format!("{handler} on port {}", port(handler)),
        None => format!("exec {}", probe["exec"]["command"][0].text()),
    };
    let (period, threshold) = (probe["periodSeconds"].int_or(10), probe["failureThreshold"].int_or(3));
    let message = event.map(|event| event.message.to_lowercase()).unwrap_or_default();
    let change = match () {
        () if message.contains("refused") => {
            "Nothing listens on that port. Correct the probe's port, or allow a slower start"
        }
        () if message.contains("statuscode: 404") => "The server does not have that path. Correct the probe's path",
        () if message.contains("timed out") || message.contains("timeout") || message.contains("deadline") => {
            "The response is too slow. Fix the application, or raise timeoutSeconds"
        }
        () => "Fix what the probe checks, or correct the probe",
    };
    finding
        .with_event(event)
        .with(Source::Spec, format!("{field}: {action}, every {period}s, failureThreshold {threshold}"))
        .next(text::edit(container.pod, change))
}
