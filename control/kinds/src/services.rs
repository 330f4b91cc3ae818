//! Service strategy, including cluster IP and node port allocation.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use corten_api::api::core::v1::{LoadBalancerIngress, LoadBalancerStatus, Service, ServiceSpec, ServiceStatus};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::networks;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::kind::{Kind, names_of};
use crate::meta::NameRule;
use crate::ratchet::drop_stored_errors;
use crate::table::{AGE, NAME, column, labels, or_none, wide};
use crate::{ColumnHead, ProxyTarget, Subresource, WriteContext, net, text};

mod cluster_ips;
mod families;
mod node_ports;
mod rules;

pub(crate) use rules::{is_api_server_service, validate_endpoint_ip};

const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";
const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";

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
    // The service controller of cloud providers adds and removes its finalizer with a patch of the status.
    const STATUS_SETS_FINALIZERS: bool = true;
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
        if spec.type_.as_deref() != Some("LoadBalancer") {
            new.status.get_or_insert_default().load_balancer = Some(LoadBalancerStatus::default());
        }
        rules::normalize_cluster_ips(spec, before);
        // Skip allocation for an invalid spec; `validate` reports these errors with the others.
        let mut errs = FieldErrors::default();
        rules::validate(spec, before, &mut errs);
        if let Some(before) = before {
            drop_stored_errors(&mut errs, |errs| rules::validate(before, Some(before), errs));
        }
        if !errs.is_empty() {
            return Ok(());
        }
        if spec.type_.as_deref() == Some("ExternalName") {
            spec.internal_traffic_policy = None;
        } else {
            families::init_ip_families(spec, before, cx.claims.service_families(), &mut errs);
            Status::check_fields(&Self::NAMES, &name, &errs)?;
            cluster_ips::allocate(spec, before, &name, cx.claims)?;
        }
        node_ports::allocate(spec, before, cx.claims).ok_or_else(|| exhausted(&name, "node port"))?;
        node_ports::allocate_health_check(spec, cx.claims).ok_or_else(|| exhausted(&name, "health check node port"))
    }

    fn prepare_status(new: &mut Service, _old: &Service, _cx: &WriteContext<'_>) -> Result<(), Status> {
        let balancer = new.status.get_or_insert_default().load_balancer.get_or_insert_default();
        for entry in balancer.ingress.iter_mut().flatten().filter(|entry| entry.ip.is_some()) {
            entry.ip_mode.get_or_insert_with(|| "VIP".to_owned());
        }
        Ok(())
    }

    fn validate(service: &Service, old: Option<&Service>, errs: &mut FieldErrors) {
        let Some(spec) = &service.spec else { return };
        rules::validate(spec, old.and_then(|old| old.spec.as_ref()), errs);
        if let Some(annotations) = &service.metadata.annotations {
            validate_annotations(annotations, spec, errs);
        }
    }

    fn validate_status(new: &Service, _old: &Service, errs: &mut FieldErrors) {
        let balancer = new.status.as_ref().and_then(|status| status.load_balancer.as_ref());
        let entries = balancer.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
        let balanced = new.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("LoadBalancer"));
        if !balanced && !entries.is_empty() {
            return errs
                .forbidden("status.loadBalancer.ingress", "may only be used when `spec.type` is 'LoadBalancer'");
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
                if name.parse::<IpAddr>().is_ok() {
                    errs.invalid(format!("{path}.hostname"), name, "must be a DNS name, not an IP address");
                }
            }
        }
    }

    fn warnings(service: &Service, _old: Option<&Service>) -> Vec<String> {
        let hinted = service.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(TOPOLOGY_HINTS));
        let text = format!("annotation {TOPOLOGY_HINTS} is deprecated, please use {TOPOLOGY_MODE} instead");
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

fn validate_annotations(annotations: &BTreeMap<String, String>, spec: &ServiceSpec, errs: &mut FieldErrors) {
    let path = |key: &str| format!("metadata.annotations[{key}]");
    if let Some(text) = annotations.get(networks::ANNOTATION)
        && let Err(why) = networks::parse(text)
    {
        errs.invalid(path(networks::ANNOTATION), text, why);
    }
    if let (Some(mode), Some(hints)) = (annotations.get(TOPOLOGY_MODE), annotations.get(TOPOLOGY_HINTS))
        && mode != hints
    {
        let why = format!("must match annotations[{TOPOLOGY_HINTS}] when both are specified");
        errs.invalid(path(TOPOLOGY_MODE), mode, why);
    }
    // The field takes precedence over the annotation.
    if let Some(ranges) = annotations.get(SOURCE_RANGES)
        && spec.load_balancer_source_ranges.as_ref().is_none_or(Vec::is_empty)
    {
        if spec.type_.as_deref() != Some("LoadBalancer") {
            errs.forbidden(path(SOURCE_RANGES), rules::ONLY_LOAD_BALANCER);
        }
        for range in ranges.split(',').filter(|_| !ranges.trim().is_empty()) {
            net::validate_cidr(range.trim(), &path(SOURCE_RANGES), errs);
        }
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
