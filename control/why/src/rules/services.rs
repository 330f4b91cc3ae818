//! Services: selectors, endpoints, external names and load balancer addresses.

use corten_api::well_known::COMPOSE_PROJECT_LABEL;

use super::finding::Diagnosis;
use super::text::{self, kubectl};

use super::{
    CRON_JOB, Context, DAEMON_SET, DEPLOYMENT, JOB, POD, SETTLE_SECONDS, STATEFUL_SET, STUCK_SECONDS, dependencies,
    ports,
};
use crate::object::{LabelMap, Object};
use crate::optional::OrEmpty;
use crate::report::{Cause, Finding, Source};
use crate::snapshot::{Lookup, has_labels, selector};

/// The most label sets that are compared with a selector that matches nothing.
const MAX_CANDIDATES: usize = 200;
/// The conditions in which the built-in load balancer reports its problems.
const PENDING: &str = "corten.dev/LoadBalancerPending";
const UNENFORCED: &str = "corten.dev/RestrictionNotEnforced";

pub(super) fn examine<'a>(cx: &Context<'a>, service: &'a Object) -> Diagnosis {
    // Each node answers on the address of the cluster's DNS Service itself.
    let is_dns = (service.namespace.as_str(), service.name.as_str()) == ("kube-system", "kube-dns")
        && service.as_service().spec.selector.is_none();
    if is_dns {
        return Diagnosis::default();
    }
    if service.as_service().is_type("ExternalName") {
        return external_name(cx, service);
    }
    let labels = service.as_service().selector();
    let mut diagnosis =
        if labels.is_empty() { manual_endpoints(cx, service) } else { selected_pods(cx, service, labels) };
    // With `externalTrafficPolicy: Local`, a missing address follows from missing endpoints.
    let lacks_endpoints = diagnosis.has_errors() || diagnosis.findings.iter().any(|it| it.object.kind != "Pod");

    if let Some(finding) = restriction(service) {
        diagnosis.findings.push(finding);
    } else if service.as_service().is_type("LoadBalancer") && !service.as_service().has_address && !lacks_endpoints {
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

/// Reports a restriction of a load balancer's clients that cannot be enforced.
fn restriction(service: &Object) -> Option<Finding> {
    let finding = if service.condition(PENDING).reason == "LoadBalancerRestricted" {
        let summary = "The Service gets no external address, because a restriction of its clients cannot be enforced.";
        Finding::new(Cause::LoadBalancerPending, service, summary).with_condition(service.condition(PENDING))
    } else if service.has_condition(UNENFORCED) {
        let summary = "The load balancer does not enforce a restriction of its clients.";
        Finding::new(Cause::SuspectSetting, service, summary).warning().with_condition(service.condition(UNENFORCED))
    } else {
        return None;
    };
    let spec = r#"{"spec":{"loadBalancerSourceRanges":["CIDR"]}}"#;
    let patch = kubectl(service, format!("patch {} -p '{spec}'", text::name(service)));
    Some(finding.next(format!("List the permitted clients: {patch}. To admit everyone, remove the annotation.")))
}

/// Examines the backend of a route, which needs no external address, and no port but its own.
pub(super) fn backend<'a>(cx: &Context<'a>, service: &'a Object, port: Option<i32>) -> Diagnosis {
    let mut diagnosis = cx.examine(service);
    let is_pending = diagnosis.findings.extract_if(.., |it| it.cause == Cause::LoadBalancerPending).count() > 0;
    diagnosis.findings.retain(|finding| port.is_none_or(|port| !ports::concerns_another(finding, port)));
    diagnosis.is_progressing &= !is_pending;
    diagnosis
}

fn external_name<'a>(cx: &Context<'a>, service: &'a Object) -> Diagnosis {
    let name = service.as_service().spec.external_name.or_empty();
    let finding = |problem: &str| {
        Finding::new(Cause::NoEndpoints, service, format!("The externalName {problem}."))
            .with(Source::Spec, format!("externalName: {name}"))
    };
    if name.parse::<std::net::IpAddr>().is_ok() {
        let step = "Use a host name, or a Service without a selector and an EndpointSlice with the address.";
        return finding("is an IP address, which DNS treats as a name and cannot resolve").next(step).into();
    }
    match name.contains(".svc.").then(|| dependencies::find_service(cx, &service.namespace, name)) {
        Some(Lookup::Found(target)) => cx.examine(target),
        Some(Lookup::Missing) if cx.since(service.created) < SETTLE_SECONDS => Diagnosis::progressing(),
        Some(Lookup::Missing) => {
            finding("names a Service that does not exist").next("Create it, or correct the name.").into()
        }
        // Nothing is known about a host outside the cluster.
        _ => Diagnosis { is_partial: true, ..Diagnosis::default() },
    }
}

/// Reports a port for which the EndpointSlices have none of the same name and protocol.
fn unmatched_port(service: &Object, slices: &[&Object]) -> Option<Finding> {
    let describe = |name: &Option<String>, protocol: &Option<String>| {
        format!("{:?} ({})", name.or_empty(), protocol.as_deref().unwrap_or("TCP"))
    };
    let offered = slices.iter().flat_map(|slice| slice.as_slice().ports.or_empty());
    let offered: Vec<String> = offered.map(|port| describe(&port.name, &port.protocol)).collect();
    let mut wanted = service.as_service().ports().iter().map(|port| describe(&port.name, &port.protocol));
    let wanted = wanted.find(|port| !offered.contains(port))?;
    (!service.as_service().is_headless() && !service.as_service().has_all_ports).then(|| {
        Finding::new(Cause::NoEndpoints, service, format!("No endpoint has a port named {wanted}."))
            .with(Source::Spec, format!("the ports of its endpoints: {}", text::list(&offered)))
            .next("Give the port the same name and protocol in the Service and in its Endpoints or EndpointSlice.")
    })
}

fn manual_endpoints(cx: &Context<'_>, service: &Object) -> Diagnosis {
    let labels = [("kubernetes.io/service-name".to_owned(), service.name.clone())].into();
    let Some(slices) = cx.select(("discovery.k8s.io", "EndpointSlice"), &service.namespace, &labels) else {
        return Diagnosis::default();
    };
    let mut endpoints = slices.iter().flat_map(|slice| slice.as_slice().endpoints.or_empty());
    if endpoints.any(|endpoint| endpoint.conditions.as_ref().is_none_or(|conditions| conditions.ready != Some(false))) {
        return unmatched_port(service, &slices).map(Diagnosis::from).unwrap_or_default();
    }
    // Such a Service may exist only to keep an Endpoints object, in which a program stores its state.
    if service.as_service().is_headless() && !cx.is_targeted {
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
    } else if cx.is_targeted {
        diagnosis.findings = cx.examine_all(ready.iter().copied()).map(Finding::warning).findings;
    }
    let ready = if diagnosis.has_errors() { &[][..] } else { &ready };
    // The listed port of a Service that forwards all ports may be a placeholder.
    for port in service.as_service().ports().iter().filter(|_| !service.as_service().has_all_ports) {
        diagnosis.merge(ports::examine(cx, service, port, &pods, ready));
    }
    diagnosis
}

fn no_pods<'a>(cx: &Context<'a>, service: &'a Object, labels: &LabelMap) -> Diagnosis {
    let kinds = [DEPLOYMENT, STATEFUL_SET, DAEMON_SET, JOB, CRON_JOB];
    let workloads: Vec<&Object> =
        kinds.into_iter().filter_map(|kind| cx.list(kind, &service.namespace)).flatten().collect();
    let intended: Vec<&Object> =
        workloads.iter().copied().filter(|workload| has_labels(workload.as_workload().pod_labels(), labels)).collect();
    if let Some(workload) = intended.first() {
        let diagnosis = cx.examine_all(intended.iter().copied());
        if diagnosis.has_findings() {
            return diagnosis;
        }
        let name = text::name(workload);
        let finding = |reason: &str| {
            let summary = format!("The Service has no endpoints, because {name} {reason}.");
            Finding::new(Cause::NoEndpoints, service, summary).warning()
        };
        if intended.iter().all(|workload| workload.as_workload().spec.replicas == Some(0)) {
            let step = format!("Scale it up: {}.", kubectl(service, format!("scale {name} --replicas=1")));
            return finding("is scaled to 0").with(Source::Spec, format!("{name} has replicas: 0")).next(step).into();
        }
        // These Services exist to name pods that are meant to end.
        let may_be_empty = service.labels.contains_key(COMPOSE_PROJECT_LABEL)
            || service.as_service().is_headless()
            || workload.kind() == CRON_JOB;
        if may_be_empty || diagnosis.is_progressing || diagnosis.is_partial {
            return diagnosis;
        }
        let step = format!("Select pods that keep running, or see {}.", text::describe(workload));
        return finding("runs no pods").with(Source::Spec, format!("selector: {}", selector(labels))).next(step).into();
    }
    if cx.since(service.created) < SETTLE_SECONDS {
        return Diagnosis::progressing();
    }
    let wanted = selector(labels);
    let finding = Finding::new(Cause::NoMatchingPods, service, format!("No pod matches the selector {wanted}."))
        .with(Source::Spec, format!("selector: {wanted}"));
    let bare = cx.list(POD, &service.namespace).unwrap_or_default().into_iter().filter(|pod| pod.owner.is_none());
    let candidates = workloads.iter().map(|workload| (*workload, workload.as_workload().pod_labels()));
    let candidates = candidates.chain(bare.map(|pod| (pod, &*pod.labels))).take(MAX_CANDIDATES);
    let scored = candidates.map(|(object, its)| (similarity(labels, its), object, its));
    match scored.max_by(|a, b| a.0.total_cmp(&b.0)).filter(|(score, ..)| *score >= 0.6) {
        Some((_, object, its)) => finding
            .with(Source::Spec, format!("the closest match is {}, with {}", text::name(object), selector(its)))
            .next(format!("If that is the one: {}.", set_selector(service, text::word(&selector(its))))),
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
