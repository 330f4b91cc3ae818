//! Readiness, liveness and startup probes.

use corten_api::IntOrString;
use corten_api::api::core::v1::{ContainerStateTerminated as Exit, Probe};

use super::containers::{Container, run_seconds};
use super::log_causes::Explanation;
use super::{Context, ports, text};
use crate::log::{Log, LogTail, has_any};
use crate::messages::Code;
use crate::messages::logs::Symptom;
use crate::messages::nodes::{self, ProbeFailure, ProbeKind};
use crate::object::{Event, Object};
use crate::optional::{OrEmpty, time};
use crate::report::{Cause, Finding, Source};

const CORRECT_PORT: &str = "Give the probe a port number, or a name from the container's ports";
const USE_OTHER_PROBE: &str =
    "Use an httpGet or tcpSocket probe, or a program of the image with each word as one element";

/// Reports a running container that is not ready after the time that its readiness probe allows.
pub(super) fn unready(cx: &Context<'_>, container: Container<'_>) -> Option<Finding> {
    let probe = container.spec.readiness_probe.as_ref()?;
    if container.status.ready || container.status.started == Some(false) {
        return None;
    }
    let seconds = container.running_seconds(cx);
    let attempts = threshold(probe) + i64::from(probe.success_threshold.unwrap_or(1)) - 1;
    if seconds < seconds_for(probe, attempts).max(super::SETTLE_SECONDS) {
        return None;
    }
    let event = failure(cx, container, ProbeKind::Readiness);
    // After a slow startup probe, the readiness probe may not have run yet.
    let startup = container.spec.startup_probe.as_ref();
    if event.is_none() && startup.is_some_and(|startup| seconds < seconds_for(startup, threshold(startup))) {
        return None;
    }
    let is_refused = event.is_some_and(|event| ProbeFailure::Refused.is_in(&event.message));
    // The program is still starting, or has opened the port since the last probe.
    let handler = Handler::of(probe).filter(|handler| handler.host.is_none());
    let port = handler.and_then(|handler| handler.number(container.pod));
    if is_refused
        && seconds < cx.listen_seconds()
        && let Some(listeners) = cx.listeners(container.pod, "TCP")
        && (listeners.0.is_empty() || port.is_some_and(|port| listeners.is_open(port)))
    {
        return None;
    }
    let finding = container.finding(Cause::ReadinessProbeFailed, "fails its readiness probe, so it gets no traffic");
    let finding = finding.with(Source::Status, format!("running for {} and not ready", text::duration(seconds)));
    Some(container.with_log(explain(cx, finding, container, "readinessProbe", probe, event), false))
}

/// The part of a probe that names a port. An exec probe has none.
struct Handler<'a> {
    /// The name of the field.
    kind: &'static str,
    host: Option<&'a str>,
    port: IntOrString,
}

impl<'a> Handler<'a> {
    fn of(probe: &'a Probe) -> Option<Self> {
        Some(match (&probe.http_get, &probe.tcp_socket, &probe.grpc) {
            (Some(http), ..) => Self { kind: "httpGet", host: http.host.as_deref(), port: http.port.clone() },
            (_, Some(tcp), _) => Self { kind: "tcpSocket", host: tcp.host.as_deref(), port: tcp.port.clone() },
            (.., grpc) => Self { kind: "grpc", host: None, port: IntOrString::Int(grpc.as_ref()?.port) },
        })
    }

    fn number(&self, pod: &Object) -> Option<i32> {
        ports::resolve(&self.port, "TCP", pod)
    }
}

/// Reports an exit that a liveness or startup probe caused.
pub(super) fn killed(cx: &Context<'_>, container: Container<'_>, exit: &Exit) -> Option<Finding> {
    let probes = [
        ("livenessProbe", &container.spec.liveness_probe, ProbeKind::Liveness, Cause::LivenessProbeFailed),
        ("startupProbe", &container.spec.startup_probe, ProbeKind::Startup, Cause::StartupProbeFailed),
    ];
    let failed = probes.into_iter().filter_map(|(field, probe, kind, cause)| {
        let probe = probe.as_ref()?;
        // A shorter run ended before the probe could fail often enough.
        if run_seconds(exit) < seconds_for(probe, threshold(probe) - 1) {
            return None;
        }
        let event = failure(cx, container, kind)?;
        // Repeated events are rate-limited, so an older one counts if the exit looks like a response to SIGTERM.
        let is_stopped = [0, 137, 143].contains(&exit.exit_code);
        // A startup probe also fails during a start that succeeds, so its last failure must be near the end.
        let slack = period(probe) + container.pod.as_pod().spec.termination_grace_period_seconds.unwrap_or(30);
        let is_timely = cx.since(event.time()) <= cx.since(time(&exit.finished_at)) + slack;
        let could_be_startup = run_seconds(exit) <= seconds_for(probe, threshold(probe)) + slack + 1;
        ((is_stopped || is_timely) && (kind == ProbeKind::Liveness || could_be_startup))
            .then_some((field, probe, cause, event))
    });
    let (field, probe, cause, event) = failed.min_by_key(|(.., event)| cx.since(event.time()))?;
    let finding =
        container.finding(cause, format!("is killed because it fails its {} probe", field.trim_end_matches("Probe")));
    Some(explain(cx, finding, container, field, probe, Some(event)))
}

/// Reports a probe that cannot be executed. That is not a failure, so the node never restarts the container.
pub(super) fn cannot_run(pod: &Object, event: &Event) -> Option<Finding> {
    let error = nodes::probe_error(&event.message).filter(|_| event.reason == "Unhealthy")?;
    let (problem, change) = match () {
        () if ProbeFailure::NoProgram.is_in(error) => ("its program is not in the image", USE_OTHER_PROBE),
        () if ProbeFailure::NoNamedPort.is_in(error) => ("its named port does not exist", CORRECT_PORT),
        () => return None,
    };
    let finding = match ProbeKind::parse(&event.message)? {
        ProbeKind::Liveness => {
            Finding::new(Cause::LivenessProbeFailed, pod, "The liveness probe cannot run.").warning()
        }
        ProbeKind::Startup => Finding::new(Cause::StartupProbeFailed, pod, "The startup probe cannot run."),
        ProbeKind::Readiness => return None,
    };
    Some(finding.because(problem).with_event(Some(event)).next(text::edit(pod, change)))
}

/// Returns how long a container's probes allow it to be unready after it starts.
pub(super) fn allowed_seconds(container: Container<'_>) -> i64 {
    let probes = container.spec.startup_probe.iter().chain(&container.spec.readiness_probe);
    probes.map(|probe| seconds_for(probe, threshold(probe))).fold(0, i64::saturating_add)
}

fn period(probe: &Probe) -> i64 {
    probe.period_seconds.unwrap_or(10).into()
}

fn threshold(probe: &Probe) -> i64 {
    probe.failure_threshold.unwrap_or(3).into()
}

fn seconds_for(probe: &Probe, attempts: i64) -> i64 {
    i64::from(probe.initial_delay_seconds.unwrap_or(0)) + period(probe).saturating_mul(attempts)
}

fn failure<'a>(cx: &Context<'a>, container: Container<'_>, kind: ProbeKind) -> Option<&'a Event> {
    let mut events = cx.warnings(container.pod).iter().filter(|event| event.reason == "Unhealthy");
    events.find(|event| ProbeKind::parse(&event.message) == Some(kind) && event.is_about_container(container.name))
}

/// Whether nothing suggests that a probe which kills the container has the wrong port.
fn is_slow_start(cx: &Context<'_>, container: Container<'_>, field: &str, port: Option<i32>) -> bool {
    let pod = container.pod;
    let has_listened = |log: &LogTail| log.recent().any(|line| Symptom::Listening.is_in(&line.to_lowercase()));
    cx.is_targeted
        && field != "readinessProbe"
        && (pod.pod.ports.is_empty() || pod.pod.ports.iter().any(|declared| Some(declared.container_port) == port))
        && (!container.is_running() || cx.listeners(pod, "TCP").is_some_and(|listeners| listeners.0.is_empty()))
        && cx
            .log(Log::new(pod, container.name, true))
            .is_some_and(|log| log.recent().next().is_some() && !has_listened(log))
}

fn explain(
    cx: &Context<'_>,
    finding: Finding,
    container: Container<'_>,
    field: &str,
    probe: &Probe,
    event: Option<&Event>,
) -> Finding {
    let (http, handler) = (probe.http_get.as_ref(), Handler::of(probe));
    let port = handler.as_ref().map(|handler| text::plain(&handler.port)).unwrap_or_default();
    let number = handler.as_ref().and_then(|handler| handler.number(container.pod));
    let program = probe.exec.as_ref().and_then(|exec| exec.command.as_ref()?.first());
    let action = match (http, &handler) {
        (Some(http), _) => format!("GET {} on port {port}", http.path.or_empty()),
        (_, Some(handler)) => format!("{} on port {port}", handler.kind),
        _ => format!("exec {}", program.map_or("", String::as_str)),
    };
    let (period, threshold) = (period(probe), threshold(probe));
    let message = event.map(|event| event.message.to_lowercase()).unwrap_or_default();
    let mut finding = finding
        .with_event(event)
        .with(Source::Spec, format!("{field}: {action}, every {period}s, failureThreshold {threshold}"));
    let edit = |change: &str| text::edit(container.pod, change);
    if matches!(handler, Some(Handler { host: Some("localhost" | "127.0.0.1"), .. }))
        && !container.pod.uses_host_network()
    {
        return Explanation::new("the probe's host is the node's loopback address", edit("Remove host")).apply(finding);
    }
    if let Some(Handler { port: IntOrString::String(name), .. }) = &handler
        && container.spec.ports.or_empty().iter().all(|port| port.name.or_empty() != name)
    {
        return Explanation::new(format!("it has no port named {name:?}"), edit(CORRECT_PORT)).apply(finding);
    }
    let is_refused = handler.is_some() && ProbeFailure::Refused.is_in(&message);
    if is_refused
        && container.is_running()
        && let Some(listeners) = cx.listeners(container.pod, "TCP")
    {
        finding = finding.with(Source::Probe, ports::describe(container.pod, "TCP", listeners));
        if let Some(socket) = number.and_then(|port| listeners.unreachable(port)) {
            return Explanation::new(format!("the program listens only on {socket}"), ports::LISTEN_ON_ALL)
                .apply(finding);
        }
    }
    let is_tls_port = port == "https" || port.ends_with("443");
    let is_https = http.is_some_and(|http| http.scheme.or_empty() == "HTTPS");
    let mut variables = container.env().iter();
    let limits_hosts = variables.any(|it| has_any(it.name.as_str(), &["ALLOWED_HOSTS", "TRUSTED_DOMAINS"]));
    let has = |failure: ProbeFailure| failure.is_in(&message);
    let (problem, change) = match () {
        () if is_refused && is_slow_start(cx, container, field, number) => (
            "its port is not open by then, so it is probably killed while it still starts",
            "Allow a slower start with a startupProbe that has a high failureThreshold; also check the probe's port",
        ),
        () if is_refused => (
            "its port is closed",
            "Correct the probe's port, listen on 0.0.0.0, or allow a slower start with a startupProbe",
        ),
        () if has(ProbeFailure::NoProgram) => ("the probe's program is not in the image", USE_OTHER_PROBE),
        () if is_https && has(ProbeFailure::NoTls) => {
            ("the probe uses HTTPS, and the server does not", "Set the probe's scheme to HTTP")
        }
        () if has(ProbeFailure::NotFound) => ("the server does not have the probe's path", "Correct the path"),
        () if has(ProbeFailure::Unauthorized) => {
            ("the probe's path requires authentication", "Probe a path that is open to all")
        }
        () if has(ProbeFailure::BadRequest) && is_tls_port && !is_https => {
            ("the server rejects plain HTTP on what seems to be its TLS port", "Set the probe's scheme to HTTPS")
        }
        () if has(ProbeFailure::BadRequest) && limits_hosts && http.is_none_or(|http| http.http_headers.is_none()) => (
            "the server allows only some hosts, and the probe's Host header is the pod's address",
            "Give the probe an allowed Host in httpHeaders",
        ),
        () if has(ProbeFailure::BadRequest) => {
            ("the server rejects the request", "Check the probe's scheme, or set a Host header that the server allows")
        }
        () if has(ProbeFailure::TimedOut) => {
            ("the response is too slow", "Fix the application, or raise timeoutSeconds")
        }
        () => return finding.next(edit("Fix what the probe checks, or correct the probe")),
    };
    Explanation::new(problem, edit(change)).apply(finding)
}
