//! Services: selectors, endpoints, target ports and load balancer addresses.

use std::collections::BTreeSet;

use serde_json::Value;

use super::finding::Diagnosis;
use super::text::{self, kubectl};
use super::{
    CRON_JOB, Context, DAEMON_SET, DEPLOYMENT, JOB, POD, SETTLE_SECONDS, STATEFUL_SET, STUCK_SECONDS, network_policies,
};
use crate::json::Json;
use crate::object::{LabelMap, Object, Port};
use crate::report::{Cause, Finding, Source};
use crate::snapshot::{has_labels, selector};

/// The most label sets that are compared with a selector that matches nothing.
const MAX_CANDIDATES: usize = 200;

pub(super) fn examine<'a>(cx: &Context<'a>, service: &'a Object) -> Diagnosis {
    // Each node answers on the address of the cluster's DNS Service itself.
    let is_dns = (service.namespace.as_str(), service.name.as_str()) == ("kube-system", "kube-dns")
        && service.spec["selector"].is_null();
    if is_dns || service.spec["type"] == "ExternalName" {
        return Diagnosis::default();
    }
    let labels = text::labels(&service.spec["selector"]);
    let mut diagnosis =
        if labels.is_empty() { manual_endpoints(cx, service) } else { selected_pods(cx, service, &labels) };
    // With `externalTrafficPolicy: Local`, a missing address follows from missing endpoints.
    let has_address = !service.status["loadBalancer"]["ingress"].items().is_empty();
    if service.spec["type"] == "LoadBalancer" && !has_address && !diagnosis.has_findings() {
        diagnosis.is_progressing = true;
        diagnosis.findings.extend((cx.since(service.created) >= STUCK_SECONDS).then(|| {
            Finding::new(Cause::LoadBalancerPending, service, "The Service has no external address.")
                .with_event(cx.warnings(service).first())
                .with(Source::Status, "status.loadBalancer is empty")
                .next("Use a port that is free on the nodes, or extend `--load-balancer-pool`. With a loadBalancerClass, check its controller.")
        }));
    }
    diagnosis
}

fn manual_endpoints(cx: &Context<'_>, service: &Object) -> Diagnosis {
    let labels = [("kubernetes.io/service-name".to_owned(), service.name.clone())].into();
    let Some(slices) = cx.select(("discovery.k8s.io", "EndpointSlice"), &service.namespace, &labels) else {
        return Diagnosis::default();
    };
    let mut endpoints = slices.iter().flat_map(|slice| slice.spec["endpoints"].items());
    if endpoints.any(|endpoint| endpoint["conditions"]["ready"] != false) {
        return Diagnosis::default();
    }
    if cx.since(service.created) < STUCK_SECONDS {
        return Diagnosis::progressing();
    }
    Finding::new(Cause::NoEndpoints, service, "The Service has no selector, and no EndpointSlice with a ready address.")
        .with(Source::Status, format!("EndpointSlices with the label {}: {}", selector(&labels), slices.len()))
        .next(format!("Create an EndpointSlice, or select pods: {}.", set_selector(service, "KEY=VALUE")))
        .into()
}

fn selected_pods<'a>(cx: &Context<'a>, service: &'a Object, labels: &LabelMap) -> Diagnosis {
    let Some(mut pods) = cx.select(POD, &service.namespace, labels) else { return Diagnosis::default() };
    pods.retain(|pod| !pod.pod.is_finished && pod.deleted.is_none());
    if pods.is_empty() {
        return no_pods(cx, service, labels);
    }
    let ready: Vec<&Object> = pods.iter().copied().filter(|pod| pod.pod.ready_since.is_some()).collect();
    let mut diagnosis = Diagnosis::default();
    // A pod without a readiness probe is ready for a moment between its crashes.
    if ready.iter().all(|pod| cx.examine(pod).has_errors()) {
        diagnosis = Diagnosis { is_progressing: true, ..cx.examine_all(pods.iter().copied()) };
    }
    let ready = if diagnosis.has_errors() { &[][..] } else { &ready };
    // The listed port of a Service that forwards all ports may be a placeholder.
    for port in service.spec["ports"].items().iter().filter(|_| service.spec["allPorts"] != true) {
        diagnosis.findings.extend(examine_port(cx, service, port, &pods, ready));
    }
    diagnosis
}

fn no_pods<'a>(cx: &Context<'a>, service: &'a Object, labels: &LabelMap) -> Diagnosis {
    let kinds = [DEPLOYMENT, STATEFUL_SET, DAEMON_SET, JOB, CRON_JOB];
    let workloads: Vec<&Object> =
        kinds.into_iter().filter_map(|kind| cx.list(kind, &service.namespace)).flatten().collect();
    let template = |workload: &Object| {
        let spec = if workload.kind() == CRON_JOB { &workload.spec["jobTemplate"] } else { &workload.spec };
        text::labels(&spec["template"]["labels"])
    };
    let intended: Vec<&Object> =
        workloads.iter().copied().filter(|workload| has_labels(&template(workload), labels)).collect();
    if let Some(workload) = intended.first() {
        let diagnosis = cx.examine_all(intended.iter().copied());
        if diagnosis.has_findings() || !intended.iter().all(|workload| workload.spec["replicas"] == 0) {
            return diagnosis;
        }
        let name = text::name(workload);
        return Finding::new(
            Cause::NoEndpoints,
            service,
            format!("The Service has no endpoints, because {name} is scaled to 0."),
        )
        .warning()
        .with(Source::Spec, format!("{name} has replicas: 0"))
        .next(format!("Scale it up: {}.", kubectl(service, format!("scale {name} --replicas=1"))))
        .into();
    }
    if cx.since(service.created) < SETTLE_SECONDS {
        return Diagnosis::progressing();
    }
    let wanted = selector(labels);
    let finding = Finding::new(Cause::NoMatchingPods, service, format!("No pod matches the selector {wanted}."))
        .with(Source::Spec, format!("selector: {wanted}"));
    let bare = cx.list(POD, &service.namespace).unwrap_or_default().into_iter().filter(|pod| pod.owner.is_none());
    let candidates = workloads.iter().map(|workload| (*workload, template(workload)));
    let candidates = candidates.chain(bare.map(|pod| (pod, (*pod.labels).clone()))).take(MAX_CANDIDATES);
    let scored = candidates.map(|(object, its)| (similarity(labels, &its), object, its));
    match scored.max_by(|a, b| a.0.total_cmp(&b.0)).filter(|(score, ..)| *score >= 0.6) {
        Some((_, object, its)) => finding
            .with(Source::Spec, format!("the closest match is {}, with {}", text::name(object), selector(&its)))
            .next(format!("If that is the one: {}.", set_selector(service, text::word(&selector(&its))))),
        None => {
            finding.next(format!("Deploy its pods, or compare it with {}.", kubectl(service, "get pods --show-labels")))
        }
    }
    .into()
}

/// Returns how close labels come to a selector, from 0 to 1.
fn similarity(selector: &LabelMap, labels: &LabelMap) -> f64 {
    let ratio = strsim::normalized_damerau_levenshtein;
    let best = |(key, value): (&String, &String)| {
        let scores = labels
            .iter()
            .map(|(k, v)| if v == value { ratio(k, key).max(0.7) } else { ratio(k, key) * ratio(v, value) });
        scores.fold(0.0, f64::max)
    };
    selector.iter().map(best).sum::<f64>() / selector.len() as f64
}

fn set_selector(service: &Object, labels: &str) -> String {
    kubectl(service, format!("set selector {} {labels}", text::name(service)))
}

fn examine_port(
    cx: &Context<'_>,
    service: &Object,
    port: &Value,
    pods: &[&Object],
    ready: &[&Object],
) -> Option<Finding> {
    let protocol = port["protocol"].as_str().unwrap_or("TCP");
    let target = port.get("targetPort").unwrap_or(&port["port"]);
    let is_target = |declared: &Port| {
        declared.protocol() == protocol && (*target == declared.name.as_str() || *target == declared.container_port)
    };
    let number = |pod: &Object| {
        target.as_i64().or_else(|| Some(pod.pod.ports.iter().find(|port| is_target(port))?.container_port))
    };
    let wrong = |problem: &str| {
        let summary = format!("Port {} is forwarded to targetPort {target}, {problem}.", port["port"]);
        wrong_port(Finding::new(Cause::WrongTargetPort, service, summary), service, port, pods)
    };
    if pods.iter().all(|pod| number(pod).is_none()) {
        return Some(wrong(&format!("but no selected pod has a {protocol} port of that name")));
    }
    let backends: Vec<(&Object, i64)> = ready.iter().filter_map(|pod| Some((*pod, number(pod)?))).collect();
    if let Some(finding) = network_policies::blocked_ingress(cx, &backends, protocol) {
        return Some(finding);
    }
    // Declaring ports is optional, so only a refused connection proves a number wrong.
    let is_declared = pods.iter().any(|pod| pod.pod.ports.iter().any(is_target));
    let is_suspect = !is_declared && pods.iter().any(|pod| !pod.pod.ports.is_empty());
    let (pod, number) = backends.into_iter().find(|(pod, _)| cx.since(pod.pod.ready_since) >= SETTLE_SECONDS)?;
    let is_tested = protocol == "TCP" && (is_suspect || cx.is_targeted);
    match is_tested.then(|| cx.is_refused(pod, number)).flatten() {
        Some(true) => Some(
            wrong("where nothing listens")
                .with(Source::Probe, format!("pod {} refused a connection to port {number}", pod.name)),
        ),
        None if is_suspect => Some(wrong(&format!("which no selected pod declares for {protocol}")).warning()),
        _ => None,
    }
}

fn wrong_port(finding: Finding, service: &Object, port: &Value, pods: &[&Object]) -> Finding {
    let declared: BTreeSet<(i64, &str, &str)> = pods
        .iter()
        .flat_map(|pod| &pod.pod.ports)
        .map(|port| (port.container_port, port.protocol(), &*port.name))
        .collect();
    let shown = text::list(declared.iter().map(|(number, protocol, name)| match *name {
        "" => format!("{number}/{protocol}"),
        name => format!("{number}/{protocol} ({name})"),
    }));
    let finding =
        finding.with(Source::Spec, format!("the pods declare {}", if shown.is_empty() { "no ports" } else { &shown }));
    let protocol = port["protocol"].as_str().unwrap_or("TCP");
    let mut others = declared
        .iter()
        .filter(|(number, its, name)| *its == protocol && port["targetPort"] != *number && port["targetPort"] != *name);
    match (others.next(), others.next()) {
        (Some((number, ..)), None) if protocol == "TCP" => {
            let patch = format!(r#"{{"spec":{{"ports":[{{"port":{},"targetPort":{number}}}]}}}}"#, port["port"]);
            finding.next(format!(
                "Use the declared port: {}.",
                kubectl(service, format!("patch {} -p '{patch}'", text::name(service)))
            ))
        }
        _ => finding
            .next(format!(
                "Set targetPort to the port of the program: {}.",
                kubectl(service, format!("edit {}", text::name(service)))
            ))
            .next("The program must listen on 0.0.0.0, not on 127.0.0.1."),
    }
}
