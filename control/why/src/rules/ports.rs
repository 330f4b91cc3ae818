//! Whether the pods of a Service listen on its target ports.

use std::collections::{BTreeMap, BTreeSet};

use corten_api::IntOrString;
use corten_api::api::core::v1::ServicePort;

use super::finding::Diagnosis;
use super::text::{self, kubectl};
use super::{Context, SETTLE_SECONDS, STUCK_SECONDS, network_policies};
use crate::log::Log;
use crate::object::{Listeners, Object, Port};
use crate::optional::OrEmpty;
use crate::report::{Cause, Detail, Finding, Severity, Source};

pub(super) const LISTEN_ON_ALL: &str = "Configure the program to listen on 0.0.0.0.";
/// The most workloads behind one Service that are checked.
const MAX_OWNERS: usize = 4;

/// Examines a port of a Service. `ready` are those of its `pods` that receive traffic.
pub(super) fn examine(
    cx: &Context<'_>,
    service: &Object,
    port: &ServicePort,
    pods: &[&Object],
    ready: &[&Object],
) -> Diagnosis {
    let route = Route { service, port, pods };
    let is_first = service.as_service().ports().first() == Some(port);
    let protocol = protocol(port);
    // Charts list further ports for features that may be disabled, such as metrics and TLS.
    let is_optional = !cx.is_targeted && !is_first;
    if !is_optional && pods.iter().all(|pod| target_number(port, pod).is_none()) {
        return route.undeclared(&format!("but no selected pod has a {protocol} port of that name")).into();
    }
    let backends: Vec<(&Object, i32)> =
        ready.iter().filter_map(|pod| Some((*pod, target_number(port, pod)?))).collect();
    if !is_optional && let Some(finding) = network_policies::blocked_ingress(cx, &backends, protocol) {
        return finding.into();
    }
    let mut diagnosis = Diagnosis::default();
    let mut closed = None;
    let is_ipv6 = service.as_service().cluster_ip().contains(':');
    let mut is_served = false;
    for (pod, number) in representatives(backends) {
        if protocol == "TCP" && pod.pod.probed_ports.contains(&number) {
            is_served = true;
            continue;
        }
        let age = cx.since(pod.pod.ready_since);
        match cx.listeners(pod, protocol) {
            Some(listeners) if listeners.is_open(number) || is_ipv6 && listeners.is_open_to_ipv6(number) => {
                is_served = true;
            }
            _ if age < SETTLE_SECONDS => diagnosis.is_progressing = true,
            Some(listeners) if listeners.0.is_empty() && age < cx.listen_seconds() => diagnosis.is_progressing = true,
            Some(listeners) => closed = Some((pod, number, listeners)),
            None if !is_optional && route.is_suspect() => {
                diagnosis.add(route.undeclared(&format!("which no selected pod declares for {protocol}")).warning());
            }
            None => {}
        }
    }
    let Some((pod, number, listeners)) = closed else { return diagnosis };
    let finding = match listeners.unreachable(number) {
        Some(socket) => route.finding(&format!("but the program listens only on {socket}")).next(LISTEN_ON_ALL),
        None if is_optional => return diagnosis,
        // The clients of a headless Service choose the pod and the port, so its own port may be a placeholder.
        None if service.as_service().is_headless() && (is_served || !cx.is_targeted) => return diagnosis,
        None if is_served && cx.since(pod.pod.ready_since) < STUCK_SECONDS => return Diagnosis::progressing(),
        None if is_served => route.partly_closed(pod),
        None => route.closed(cx, pod, number, listeners),
    };
    let finding = finding.with(Source::Probe, describe(pod, protocol, listeners));
    let is_often_unused = port.port == 443 || port.name.or_empty().contains("metrics");
    if is_often_unused && finding.severity == Severity::Warning && !is_first {
        cx.add_risk(finding);
        return diagnosis;
    }
    finding.into()
}

/// Whether a finding of a Service is about another of its ports.
pub(super) fn concerns_another(finding: &Finding, port: i32) -> bool {
    finding.path.len() == 1 && matches!(finding.detail, Some(Detail::Port(other)) if other != port)
}

/// Returns the port of a pod to which a port of a Service is forwarded.
pub(super) fn target_number(port: &ServicePort, pod: &Object) -> Option<i32> {
    resolve(&target(port), protocol(port), pod)
}

/// Returns the number of a pod's port, which may be given by its name.
pub(super) fn resolve(port: &IntOrString, protocol: &str, pod: &Object) -> Option<i32> {
    match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(_) => Some(pod.pod.ports.iter().find(|it| is_port(port, protocol, it))?.container_port),
    }
}

/// Returns the `targetPort`, if it is a number.
pub(super) fn numeric_target(port: &ServicePort) -> Option<i32> {
    if let Some(IntOrString::Int(number)) = port.target_port { Some(number) } else { None }
}

pub(super) fn describe(pod: &Object, protocol: &str, listeners: Listeners<'_>) -> String {
    match text::list(listeners.0.iter().map(ToString::to_string)).as_str() {
        "" => format!("pod {} listens on no {protocol} port", pod.name),
        addresses => format!("pod {} listens on {addresses} ({protocol})", pod.name),
    }
}

pub(super) fn protocol(port: &ServicePort) -> &str {
    port.protocol.as_deref().unwrap_or("TCP")
}

fn target(port: &ServicePort) -> IntOrString {
    port.target_port.clone().unwrap_or(IntOrString::Int(port.port))
}

fn is_port(port: &IntOrString, protocol: &str, declared: &Port) -> bool {
    declared.protocol() == protocol
        && match port {
            IntOrString::Int(number) => *number == declared.container_port,
            IntOrString::String(name) => *name == declared.name,
        }
}

/// Returns the pod of each owner that has been ready longest.
fn representatives(backends: Vec<(&Object, i32)>) -> impl Iterator<Item = (&Object, i32)> {
    let mut by_owner = BTreeMap::new();
    for (pod, number) in backends {
        let oldest = by_owner.entry(pod.replica_key()).or_insert((pod, number));
        if pod.pod.ready_since < oldest.0.pod.ready_since {
            *oldest = (pod, number);
        }
    }
    by_owner.into_values().take(MAX_OWNERS)
}

/// A port of a Service, with the pods that the Service selects.
struct Route<'a> {
    service: &'a Object,
    port: &'a ServicePort,
    pods: &'a [&'a Object],
}

impl Route<'_> {
    fn declared(&self) -> impl Iterator<Item = &Port> {
        self.pods.iter().flat_map(|pod| &pod.pod.ports)
    }

    /// Whether the pods declare only other ports. Declaring ports is optional, so this proves nothing.
    fn is_suspect(&self) -> bool {
        self.declared().next().is_some()
            && !self.declared().any(|declared| is_port(&target(self.port), protocol(self.port), declared))
    }

    fn finding(&self, problem: &str) -> Finding {
        let (port, target) = (self.port.port, text::json(&target(self.port)));
        let summary = format!("Port {port} is forwarded to targetPort {target}, {problem}.");
        let declared = self.declared().map(|port| match port.name.as_str() {
            "" => format!("{}/{}", port.container_port, port.protocol()),
            name => format!("{}/{} ({name})", port.container_port, port.protocol()),
        });
        let declared = text::list(declared.collect::<BTreeSet<_>>());
        let evidence = format!("the pods declare {}", if declared.is_empty() { "no ports" } else { &declared });
        Finding::new(Cause::WrongTargetPort, self.service, summary)
            .with_detail(Detail::Port(port))
            .with(Source::Spec, evidence)
    }

    fn undeclared(&self, problem: &str) -> Finding {
        let candidates = self.declared().filter(|declared| declared.protocol() == protocol(self.port));
        self.finding(problem).next(self.retarget(&candidates.map(|declared| declared.container_port).collect()))
    }

    fn partly_closed(&self, pod: &Object) -> Finding {
        let workload = text::workload(pod);
        self.finding(&format!("but the selector also matches {workload}, which does not listen there"))
            .next(self.edit("Make those pods listen on the port, or narrow the selector"))
    }

    fn closed(&self, cx: &Context<'_>, pod: &Object, number: i32, listeners: Listeners<'_>) -> Finding {
        let ports = self.service.as_service().ports();
        let is_open = |protocol: &str, number| cx.listeners(pod, protocol).is_some_and(|its| its.is_open(number));
        if ports.iter().any(|port| target_number(port, pod).is_some_and(|number| is_open(protocol(port), number))) {
            let step = self.edit("Other ports of the Service work. Correct this one, or remove it");
            return self.finding("where nothing listens").warning().next(step);
        }
        let other = if protocol(self.port) == "TCP" { "UDP" } else { "TCP" };
        if is_open(other, number) {
            let finding = self.finding(&format!("where the program listens for {other}, not {}", protocol(self.port)));
            return finding.next(self.edit(&format!("Set the port's protocol to {other}")));
        }
        let finding = self.finding("where nothing listens");
        let open: BTreeSet<i32> = listeners.open_ports().collect();
        if open.is_empty() {
            let log = Log::new(pod, "", false);
            let command = kubectl(pod, format!("logs {}", text::word(&pod.name)));
            return Finding { log: Some(log), ..finding }
                .next(format!("See why the program does not serve: {command}."));
        }
        let declared: BTreeSet<i32> =
            self.declared().map(|port| port.container_port).filter(|port| open.contains(port)).collect();
        finding.next(self.retarget(if declared.is_empty() { &open } else { &declared }))
    }

    fn retarget(&self, candidates: &BTreeSet<i32>) -> String {
        // A patch finds the port by its number alone.
        let is_unique =
            self.service.as_service().ports().iter().filter(|port| port.port == self.port.port).count() == 1;
        let Some(number) = candidates.first().filter(|_| candidates.len() == 1 && is_unique) else {
            return self.edit("Set targetPort to the port of the program");
        };
        let patch = format!(r#"{{"spec":{{"ports":[{{"port":{},"targetPort":{number}}}]}}}}"#, self.port.port);
        format!(
            "Use the program's port: {}.",
            kubectl(self.service, format!("patch {} -p '{patch}'", text::name(self.service)))
        )
    }

    fn edit(&self, change: &str) -> String {
        text::edit_object(self.service, change)
    }
}
