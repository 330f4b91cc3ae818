//! Service strategy, including cluster IP and node port allocation.

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;

use corten_api::api::core::v1::{
    LoadBalancerIngress, LoadBalancerStatus, Service, ServicePort, ServiceSpec, ServiceStatus,
};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::networks;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::kind::{Kind, names_of};
use crate::meta::NameRule;
use crate::table::{AGE, NAME, column, labels, or_none, wide};
use crate::{Claims, ColumnHead, ProxyTarget, Subresource, WriteContext, net, text};

mod cluster_ips;
mod families;
mod rules;

pub(crate) use rules::{is_api_server_service, validate_endpoint_ip};

/// The node port range.
const NODE_PORTS: std::ops::RangeInclusive<i32> = 30_000..=32_767;

pub(crate) struct Services;

impl Kind for Services {
    type Object = Service;

    const NAMES: Names<'static> = Names { short: &["svc"], categories: &["all"], ..names_of::<Service>("service") };
    const STORAGE: &'static str = "services/specs";
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status, Subresource::Proxy];
    const PROXY_TARGET: Option<ProxyTarget> = Some(ProxyTarget::Service);
    const CREATE_ON_UPDATE: bool = true;
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] =
        &[NAME, column("Type"), column("Cluster-IP"), column("External-IP"), column("Port(s)"), AGE, wide("Selector")];
    const NAME_RULE: NameRule = NameRule::Label;
    const FIELDS: &'static [&'static str] = &["spec.clusterIP", "spec.type"];

    fn cells(service: &Service, _now: Timestamp) -> Vec<Value> {
        let spec = service.spec.clone().unwrap_or_default();
        let ports: Vec<String> = spec
            .ports
            .iter()
            .flatten()
            .map(|port| {
                let protocol = port.protocol.as_deref().unwrap_or("TCP");
                match port.node_port.filter(|&port| port > 0) {
                    Some(node_port) => format!("{}:{node_port}/{protocol}", port.port),
                    None => format!("{}/{protocol}", port.port),
                }
            })
            .collect();
        vec![
            json!(spec.type_),
            or_none(spec.cluster_ip.clone().unwrap_or_default()).into(),
            external_ip_cell(service, &spec).into(),
            or_none(ports.join(",")).into(),
            labels(spec.selector.as_ref()).into(),
        ]
    }

    fn default(service: &mut Service) {
        rules::default(service.spec.get_or_insert_default());
    }

    fn prepare(new: &mut Service, old: Option<&Service>, cx: &WriteContext<'_>) -> Result<(), Status> {
        if old.is_none() {
            new.status = Some(ServiceStatus { load_balancer: Some(LoadBalancerStatus::default()), conditions: None });
        }
        let before = old.and_then(|old| old.spec.as_ref());
        let name = new.metadata.name.clone().unwrap_or_default();
        let Some(spec) = new.spec.as_mut() else { return Ok(()) };
        if let Some(before) = before {
            rules::drop_type_dependent_fields(spec, before);
        }
        rules::normalize_cluster_ips(spec, before);
        // Skip allocation for an invalid spec; `validate` reports these errors with the others.
        let mut errs = FieldErrors::default();
        rules::validate(spec, before, &mut errs);
        if let Some(before) = before {
            net::ratchet(&mut errs, |errs| rules::validate(before, None, errs));
        }
        if !errs.is_empty() {
            return Ok(());
        }
        if spec.type_.as_deref() != Some("ExternalName") {
            families::init_ip_families(spec, before, cx.claims.service_families(), &mut errs);
            Status::check_fields(&Self::NAMES, &name, &errs)?;
            cluster_ips::allocate(spec, before, &name, cx.claims)?;
        }
        allocate_node_ports(spec, before, cx.claims).ok_or_else(|| exhausted(&name, "node port"))?;
        allocate_health_check_node_port(spec, before, cx.claims)
            .ok_or_else(|| exhausted(&name, "health check node port"))
    }

    fn validate(service: &Service, old: Option<&Service>, errs: &mut FieldErrors) {
        let Some(spec) = &service.spec else { return };
        rules::validate(spec, old.and_then(|old| old.spec.as_ref()), errs);
        if let Some(text) = service.metadata.annotations.as_ref().and_then(|all| all.get(networks::ANNOTATION))
            && let Err(why) = networks::parse(text)
        {
            errs.invalid(format!("metadata.annotations[{}]", networks::ANNOTATION), text, why);
        }
    }

    fn validate_status(new: &Service, _old: &Service, errs: &mut FieldErrors) {
        let balancer = new.status.as_ref().and_then(|status| status.load_balancer.as_ref());
        let entries = balancer.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
        let balanced = new.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer"));
        if !balanced && !entries.is_empty() {
            errs.forbidden("status.loadBalancer.ingress", "may only be used when `spec.type` is LoadBalancer");
        }
        for (index, entry) in entries.iter().enumerate() {
            let path = format!("status.loadBalancer.ingress[{index}]");
            let ip = entry.ip.as_deref().filter(|ip| !ip.is_empty());
            if let Some(ip) = ip {
                net::validate_ip(ip, &format!("{path}.ip"), errs);
            }
            match entry.ip_mode.as_deref() {
                Some(_) if ip.is_none() => {
                    errs.forbidden(format!("{path}.ipMode"), "may not be specified when `ip` is not set");
                }
                Some(mode) if !["Proxy", "VIP"].contains(&mode) => {
                    errs.not_supported(format!("{path}.ipMode"), mode, &["Proxy", "VIP"]);
                }
                _ => {}
            }
            if let Some(name) = entry.hostname.as_deref().filter(|name| !name.is_empty()) {
                text::subdomain(name, format_args!("{path}.hostname"), errs);
            }
        }
    }

    fn warnings(service: &Service, _old: Option<&Service>) -> Vec<String> {
        let old = "service.kubernetes.io/topology-aware-hints";
        let hinted = service.metadata.annotations.as_ref().is_some_and(|annotations| annotations.contains_key(old));
        let text = format!("annotation {old} is deprecated, please use service.kubernetes.io/topology-mode instead");
        let texts = hinted.then_some(text).into_iter();
        texts.chain(service.spec.iter().flat_map(rules::warnings)).collect()
    }

    fn claims(object: &Value) -> Vec<String> {
        let spec = &object["spec"];
        // A Service stored by an older version may have only `clusterIP`.
        let listed = spec["clusterIPs"].as_array().into_iter().flatten().chain([&spec["clusterIP"]]);
        let ips = listed.filter_map(|ip| ip.as_str()?.parse::<IpAddr>().ok()).map(|ip| format!("clusterip/{ip}"));
        let ports = spec["ports"].as_array().into_iter().flatten().filter_map(|port| {
            let number = port["nodePort"].as_i64().filter(|&number| number > 0)?;
            Some(format!("nodeport/{}/{number}", port["protocol"].as_str().unwrap_or("TCP")))
        });
        let health = spec["healthCheckNodePort"].as_i64().filter(|&number| number > 0);
        let claims = ips.chain(ports).chain(health.map(|number| format!("nodeport/TCP/{number}")));
        claims.collect::<BTreeSet<String>>().into_iter().collect()
    }
}

fn external_ip_cell(service: &Service, spec: &ServiceSpec) -> String {
    let ips = spec.external_ips.iter().flatten().cloned();
    match spec.type_.as_deref() {
        Some("ExternalName") => spec.external_name.clone().unwrap_or_default(),
        Some("LoadBalancer") => {
            let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
            let ingress = balancer.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
            let address = |ingress: &LoadBalancerIngress| {
                let named = [&ingress.ip, &ingress.hostname].into_iter().flatten();
                named.into_iter().find(|name| !name.is_empty()).cloned()
            };
            // Sorted and deduplicated, as in upstream.
            let given: BTreeSet<String> = ingress.iter().filter_map(address).collect();
            let all: Vec<String> = given.into_iter().chain(ips).collect();
            if all.is_empty() { "<pending>".to_owned() } else { all.join(",") }
        }
        _ => or_none(ips.collect::<Vec<_>>().join(",")),
    }
}

fn exhausted(name: &str, what: &str) -> Status {
    Status::internal(format!("failed to allocate a {what} for service {name:?}: the range is full"))
}

/// Allocates a node port for each service port that needs one. Returns `None` if the range is exhausted.
fn allocate_node_ports(spec: &mut ServiceSpec, before: Option<&ServiceSpec>, claims: &dyn Claims) -> Option<()> {
    let kind = spec.type_.as_deref().unwrap_or_default();
    let needs_node_ports =
        kind == "NodePort" || (kind == "LoadBalancer" && spec.allocate_load_balancer_node_ports != Some(false));
    let mut taken: HashSet<i32> = spec.ports.iter().flatten().filter_map(|port| port.node_port).collect();
    for port in spec.ports.iter_mut().flatten() {
        if !needs_node_ports || port.node_port.is_some_and(|number| number != 0) {
            continue;
        }
        let same = |old: &&ServicePort| old.port == port.port && old.protocol == port.protocol;
        let previous = before.and_then(|before| before.ports.iter().flatten().find(same)).and_then(|old| old.node_port);
        let protocol = port.protocol.clone().unwrap_or_default();
        let number =
            previous.filter(|number| !taken.contains(number)).or_else(|| free_port(&protocol, &taken, claims))?;
        taken.insert(number);
        port.node_port = Some(number);
    }
    Some(())
}

/// Allocates `healthCheckNodePort`, on which a load balancer with the `Local` traffic policy probes each node for local
/// endpoints.
fn allocate_health_check_node_port(
    spec: &mut ServiceSpec,
    before: Option<&ServiceSpec>,
    claims: &dyn Claims,
) -> Option<()> {
    if !rules::needs_health_check(spec) {
        return Some(());
    }
    let set = |spec: &ServiceSpec| spec.health_check_node_port.filter(|number| *number != 0);
    if let Some(number) = set(spec).or_else(|| before.and_then(set)) {
        spec.health_check_node_port = Some(number);
        return Some(());
    }
    let taken = spec.ports.iter().flatten().filter_map(|port| port.node_port).collect();
    spec.health_check_node_port = Some(free_port("TCP", &taken, claims)?);
    Some(())
}

fn free_port(protocol: &str, taken: &HashSet<i32>, claims: &dyn Claims) -> Option<i32> {
    let count = NODE_PORTS.end() - NODE_PORTS.start() + 1;
    let start = i32::try_from(claims.random(usize::try_from(count).ok()?)).ok()?;
    (0..count)
        .map(|step| NODE_PORTS.start() + (start + step) % count)
        .find(|number| !taken.contains(number) && claims.is_free(&format!("nodeport/{protocol}/{number}")))
}
