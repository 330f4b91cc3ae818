//! Follows a failed connection in a container's log to the Service that it was meant for.

use std::net::{IpAddr, Ipv4Addr};

use corten_api::well_known::COMPOSE_PROJECT_LABEL;

use super::containers::Container;
use super::finding::Diagnosis;
use super::log_causes::Explanation;
use super::{Context, POD, SERVICE, STATEFUL_SET, hosts, network_policies, ports, text};
use crate::messages::connections::FailedConnection;
use crate::object::Object;
use crate::report::{Finding, Severity, Source};
use crate::snapshot::{Lookup, has_labels};

/// Explains `finding` by the connection that a line of its log reports as failed.
pub(super) fn explain<'a>(
    cx: &Context<'a>,
    container: Container<'a>,
    connection: &FailedConnection,
    line: &str,
    finding: &Finding,
) -> Option<Diagnosis> {
    let pod = container.pod;
    let explained = |explanation: Explanation| Diagnosis::from(explanation.apply(finding.clone()));
    let elsewhere = |cause: Finding| cause.with(Source::Status, &finding.summary).with(Source::Log, line);
    if let Some(explanation) = hosts::malformed(pod, connection, line) {
        return Some(explained(explanation));
    }
    if ["localhost", "127.0.0.1", "0.0.0.0"].contains(&connection.host.as_str()) {
        return loopback(cx, container, connection.port?).map(explained);
    }
    // A client may time out before its lookup does.
    let is_name = connection.port.is_some_and(|port| port >= 80) && connection.host.parse::<Ipv4Addr>().is_err();
    if (connection.is_lookup || is_name)
        && let Some(blocked) = network_policies::blocked_dns(cx, pod)
    {
        return Some(elsewhere(Finding { severity: Severity::Error, ..blocked }).into());
    }
    if connection.is_lookup
        && let Some(explanation) = pod_name(cx, &pod.namespace, &connection.host)
    {
        return Some(explained(explanation));
    }
    let confined = || {
        // A private address may be that of a pod or Service that the policy allows.
        let port = connection.port.filter(|_| !connection.host.parse().is_ok_and(|it: Ipv4Addr| it.is_private()))?;
        Some(elsewhere(network_policies::blocked_outside(cx, pod, port)?).into())
    };
    let service = match find_service(cx, &pod.namespace, &connection.host) {
        Lookup::Found(service) => service,
        Lookup::Missing if connection.is_lookup || is_name && !is_local_name(pod, &connection.host) => {
            return Some(explained(missing(cx, pod, &connection.host)));
        }
        Lookup::Unknown if !connection.is_lookup && !connection.host.contains(".svc") => {
            return hosts::vacant(cx, pod, &connection.host).map(explained).or_else(confined);
        }
        _ => return None,
    };
    let mistake = match connection.is_lookup {
        true => hosts::unresolved(pod, service, &connection.host, line),
        false => wrong_port(service, connection),
    };
    if let Some(explanation) = mistake {
        return Some(explained(explanation));
    }
    let selector = service.as_service().selector();
    if !selector.is_empty() && service.namespace == pod.namespace && has_labels(&pod.labels, selector) {
        return None;
    }
    let diagnosis = cx.examine_dependency(service, connection.port.filter(|port| has_port(service, *port)));
    if diagnosis.has_errors() {
        return Some(diagnosis.map(elsewhere));
    }
    if let Some(blocked) = blocked(cx, pod, service, connection.port) {
        return Some(elsewhere(blocked).into());
    }
    if selector.is_empty()
        && let Some(port) = service.as_service().ports().first().and_then(ports::numeric_target).or(connection.port)
        && let Some(blocked) = network_policies::blocked_outside(cx, pod, port)
    {
        return Some(elsewhere(blocked).into());
    }
    // A warning may be unrelated, so it does not replace the container's finding.
    let mut both = Diagnosis::from(finding.clone());
    diagnosis.has_findings().then(|| {
        both.merge(diagnosis);
        both
    })
}

/// Explains a stuck init container by the host that its command waits for. Such loops often discard their errors.
pub(super) fn awaited<'a>(cx: &Context<'a>, container: Container<'a>, finding: &Finding) -> Option<Diagnosis> {
    let mut connection = FailedConnection::awaited(&Vec::from_iter(container.command_line()).join(" "))?;
    connection.is_lookup |= matches!(find_service(cx, &container.pod.namespace, &connection.host), Lookup::Missing);
    let finding = finding.clone().with(Source::Spec, format!("its command waits for host {}", connection.host));
    explain(cx, container, &connection, "", &finding)
}

/// Finds the Service that a host name or an address means in a namespace. A host outside the cluster is unknown.
pub(super) fn find_service<'a>(cx: &Context<'a>, namespace: &str, host: &str) -> Lookup<'a> {
    if let Ok(address) = host.parse::<Ipv4Addr>() {
        let has_address = |service: &&Object| match service.as_service().cluster_ip() {
            "None" => cx
                .select(POD, namespace, service.as_service().selector())
                .is_some_and(|pods| pods.iter().any(|pod| pod.pod.address == Some(address))),
            cluster_ip => cluster_ip == host,
        };
        let mut services = cx.list(SERVICE, namespace).unwrap_or_default().into_iter();
        let anywhere = || {
            let all = cx.is_targeted.then(|| cx.optionally(|| cx.list(SERVICE, "")))??;
            all.into_iter().find(|service| service.as_service().cluster_ip() == host)
        };
        return services.find(has_address).or_else(anywhere).map_or(Lookup::Unknown, Lookup::Found);
    }
    let host = host.replace('_', "-");
    let labels: Vec<&str> = host.split('.').collect();
    let (name, its_namespace, is_internal) = match labels[..] {
        [name] => (name, namespace, true),
        [name, namespace, "svc", ..] | [_, name, namespace, "svc", ..] => (name, namespace, true),
        [name, its_namespace] => (name, its_namespace, its_namespace == namespace),
        _ => return Lookup::Unknown,
    };
    if its_namespace == namespace {
        return cx.get(SERVICE, namespace, name);
    }
    match cx.named(SERVICE, name).map(|all| all.into_iter().find(|service| service.namespace == its_namespace)) {
        Some(Some(service)) => Lookup::Found(service),
        Some(None) if is_internal => Lookup::Missing,
        _ => Lookup::Unknown,
    }
}

/// Explains why the name of a StatefulSet's pod, `POD.SERVICE`, does not resolve.
fn pod_name(cx: &Context<'_>, namespace: &str, host: &str) -> Option<Explanation> {
    let mut labels = host.split('.');
    let name = labels.next()?;
    let (set, _) = name.rsplit_once('-').filter(|(_, ordinal)| ordinal.parse::<u32>().is_ok())?;
    let subdomain = labels.next();
    if labels.next().is_some_and(|its| its != namespace) {
        return None;
    }
    let set = cx.get(STATEFUL_SET, namespace, set).found()?;
    let governing = set.as_workload().spec.service_name.as_str();
    let names_unready = |service: &Object| service.as_service().spec.publish_not_ready_addresses == Some(true);
    let is_unready = || cx.get(POD, namespace, name).found().is_some_and(|pod| pod.pod.ready_since.is_none());
    let (problem, step) = match cx.get(SERVICE, namespace, governing) {
        _ if subdomain != Some(governing) => (
            format!("whose pods have names only under its serviceName, {governing:?}"),
            "Use the host POD.SERVICE, where SERVICE is both that serviceName and a headless Service.",
        ),
        Lookup::Missing => (format!("whose Service {governing:?} does not exist"), "Create it, with clusterIP: None."),
        Lookup::Found(service) if !service.as_service().is_headless() => {
            (format!("whose Service {governing:?} is not headless"), "Recreate it with clusterIP: None.")
        }
        Lookup::Found(service) if !names_unready(service) && is_unready() => (
            "whose pods have no names until they are ready".to_owned(),
            "If they need each other to start, set publishNotReadyAddresses on its Service.",
        ),
        _ => return None,
    };
    Some(Explanation::new(format!("it cannot resolve a pod of {}, {problem}", text::name(set)), step))
}

fn loopback(cx: &Context<'_>, container: Container<'_>, port: i32) -> Option<Explanation> {
    let pod = container.pod;
    let is_own = pod.pod.ports.iter().any(|own| own.container_port == port);
    if container.is_init && !container.has_siblings() && !pod.uses_host_network() {
        return Some(Explanation::new(
            "it connects to localhost, but the pod's other containers start only after it has finished",
            text::edit(
                pod,
                "Use the name of a Service, or put the server before it in initContainers, with restartPolicy: Always",
            ),
        ));
    }
    if is_own || container.has_siblings() || pod.uses_host_network() {
        return None;
    }
    let services = cx.list(SERVICE, &pod.namespace).unwrap_or_default();
    let names = text::list(services.into_iter().filter(|service| has_port(service, port)).map(|service| &service.name));
    let candidates = if names.is_empty() { names } else { format!(" These have that port: {names}.") };
    Some(Explanation::new(
        "it connects to localhost, which is its own pod",
        format!("Configure the name of the server's Service as the host.{candidates}"),
    ))
}

fn missing(cx: &Context<'_>, pod: &Object, host: &str) -> Explanation {
    let name = host.split('.').next().unwrap_or_default();
    if let Some(Object { name, namespace, .. }) = cx.named(SERVICE, name).unwrap_or_default().first() {
        return Explanation::new(
            format!("it looks for Service {name:?} in the wrong namespace; there is one in namespace {namespace}"),
            format!("If that is the one, configure the host {name}.{namespace}."),
        );
    }
    Explanation::new(
        "it looks up a Service that does not exist",
        format!("Create the Service that it needs, or use one from {}.", text::kubectl(pod, "get services")),
    )
}

fn wrong_port(service: &Object, connection: &FailedConnection) -> Option<Explanation> {
    let name = &service.name;
    if service.as_service().is_headless() {
        let number = connection.port?;
        let port = service.as_service().ports().iter().find(|port| port.port == number)?;
        let target = ports::numeric_target(port).filter(|target| *target != number)?;
        return Some(Explanation::new(
            format!("Service {name:?} is headless, so it does not forward its port to targetPort {target}"),
            format!("Connect to port {target}, or use a Service that has a cluster IP."),
        ));
    }
    let maps_ports = service.as_service().cluster_ip().parse::<IpAddr>().is_ok() && !service.as_service().has_all_ports;
    (maps_ports && !has_port(service, connection.port?)).then(|| {
        let ports = text::list(service.as_service().ports().iter().map(|port| port.port.to_string()));
        Explanation::new(
            format!("it connects to a port that Service {name:?} does not have"),
            format!("Connect to its port ({ports}), not to the targetPort or nodePort."),
        )
    })
}

/// Whether a name may resolve without a Service.
pub(super) fn is_local_name(pod: &Object, host: &str) -> bool {
    let spec = &pod.as_pod().spec;
    host == pod.name
        || pod.labels.contains_key(COMPOSE_PROJECT_LABEL)
        || spec.host_aliases.is_some()
        || spec.hostname.is_some()
        || spec.dns_config.is_some()
}

fn has_port(service: &Object, number: i32) -> bool {
    service.as_service().ports().iter().any(|port| port.port == number)
}

fn blocked(cx: &Context<'_>, client: &Object, service: &Object, port: Option<i32>) -> Option<Finding> {
    let servers = cx.select(POD, &service.namespace, service.as_service().selector())?;
    let server = servers.into_iter().find(|pod| pod.pod.ready_since.is_some())?;
    let port = match service.as_service().ports() {
        [only] if port.is_none() => only,
        all => all.iter().find(|its| Some(its.port) == port)?,
    };
    network_policies::blocked_between(cx, client, server, ports::target_number(port, server)?)
}
