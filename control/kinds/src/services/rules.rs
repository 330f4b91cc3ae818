//! Service spec defaulting and validation.
//!
//! Wording: pkg/apis/core/validation and pkg/registry/core/service of Kubernetes v1.36.

use std::collections::HashSet;
use std::net::IpAddr;

use corten_api::IntOrString;
use corten_api::api::core::v1::{ServicePort, ServiceSpec};
use corten_api::field::{FieldErrors, Problem};
use serde_json::json;

use super::families::family_of;
use super::node_ports::NODE_PORTS;
use crate::common_warnings::non_canonical_ip;
use crate::text::default_if_empty;
use crate::{net, text};

pub(super) const ONLY_LOAD_BALANCER: &str = "may only be used when `type` is 'LoadBalancer'";
const DEFAULT_AFFINITY_SECONDS: i32 = 10_800;
const MAX_AFFINITY_SECONDS: i32 = 86_400;
/// Every node has a rule for each port of each external IP.
const MAX_EXTERNAL_PORTS: usize = 16_384;

fn has_type(spec: &ServiceSpec, kind: &str) -> bool {
    spec.type_.as_deref() == Some(kind)
}

pub(super) fn is_headless(spec: &ServiceSpec) -> bool {
    spec.cluster_ip.as_deref() == Some("None")
}

/// Whether the Service has no selector, so that its endpoints are managed externally.
pub(super) fn is_selectorless(spec: &ServiceSpec) -> bool {
    spec.selector.as_ref().is_none_or(|selector| selector.is_empty())
}

/// Whether the Service is externally accessible: through a node port, a load balancer or an external IP.
fn is_externally_accessible(spec: &ServiceSpec) -> bool {
    let through_node = has_type(spec, "NodePort") || has_type(spec, "LoadBalancer");
    through_node || (has_type(spec, "ClusterIP") && spec.external_ips.as_ref().is_some_and(|ips| !ips.is_empty()))
}

pub(super) fn needs_health_check(spec: &ServiceSpec) -> bool {
    has_type(spec, "LoadBalancer") && spec.external_traffic_policy.as_deref() == Some("Local")
}

pub(super) fn default(spec: &mut ServiceSpec) {
    default_if_empty(&mut spec.session_affinity, "None");
    if spec.session_affinity.as_deref() == Some("ClientIP") {
        let client = spec.session_affinity_config.get_or_insert_default().client_ip.get_or_insert_default();
        client.timeout_seconds.get_or_insert(DEFAULT_AFFINITY_SECONDS);
    } else if spec.session_affinity.as_deref() == Some("None") {
        spec.session_affinity_config = None;
    }
    default_if_empty(&mut spec.type_, "ClusterIP");
    for port in spec.ports.iter_mut().flatten() {
        default_if_empty(&mut port.protocol, "TCP");
        let unset = match &port.target_port {
            None | Some(IntOrString::Int(0)) => true,
            Some(IntOrString::String(name)) => name.is_empty(),
            Some(IntOrString::Int(_)) => false,
        };
        if unset {
            port.target_port = Some(IntOrString::Int(port.port));
        }
    }
    if is_externally_accessible(spec) {
        default_if_empty(&mut spec.external_traffic_policy, "Cluster");
    }
    if !has_type(spec, "ExternalName") {
        spec.internal_traffic_policy.get_or_insert_with(|| "Cluster".to_owned());
    }
    if has_type(spec, "LoadBalancer") {
        spec.allocate_load_balancer_node_ports.get_or_insert(true);
    }
}

/// Clears fields that the old type used and the new type does not, unless the client changed them. Restores allocated
/// values that the client omitted.
pub(super) fn drop_type_dependent_fields(spec: &mut ServiceSpec, before: &ServiceSpec) {
    let needs_cluster_ip = |spec: &ServiceSpec| !has_type(spec, "ExternalName");
    if needs_cluster_ip(before) && !needs_cluster_ip(spec) {
        if spec.cluster_ip == before.cluster_ip {
            spec.cluster_ip = None;
        }
        if spec.cluster_ips == before.cluster_ips {
            spec.cluster_ips = None;
        }
        if spec.ip_families == before.ip_families {
            spec.ip_families = None;
        }
        if spec.ip_family_policy == before.ip_family_policy {
            spec.ip_family_policy = None;
        }
        if spec.internal_traffic_policy == before.internal_traffic_policy {
            spec.internal_traffic_policy = None;
        }
    }
    let needs_node_port = |spec: &ServiceSpec| has_type(spec, "NodePort") || has_type(spec, "LoadBalancer");
    if needs_node_port(before) && !needs_node_port(spec) {
        let number = |port: &ServicePort| (port.protocol.clone(), port.node_port.unwrap_or(0));
        let old_node_ports: HashSet<_> = before.ports.iter().flatten().map(number).collect();
        for port in spec.ports.iter_mut().flatten() {
            if old_node_ports.contains(&number(port)) {
                port.node_port = None;
            }
        }
    }
    if needs_health_check(before)
        && !needs_health_check(spec)
        && spec.health_check_node_port == before.health_check_node_port
    {
        spec.health_check_node_port = None;
    }
    if has_type(before, "LoadBalancer") && !has_type(spec, "LoadBalancer") {
        if spec.allocate_load_balancer_node_ports == before.allocate_load_balancer_node_ports {
            spec.allocate_load_balancer_node_ports = None;
        }
        if spec.load_balancer_class == before.load_balancer_class {
            spec.load_balancer_class = None;
        }
    }
    if is_externally_accessible(before)
        && !is_externally_accessible(spec)
        && spec.external_traffic_policy == before.external_traffic_policy
    {
        spec.external_traffic_policy = None;
    }
    // A client that resubmits its original manifest omits the values that the server allocated.
    if needs_cluster_ip(before) && needs_cluster_ip(spec) {
        if spec.cluster_ip.as_deref().is_none_or(str::is_empty) {
            spec.cluster_ip = before.cluster_ip.clone();
        }
        if spec.cluster_ips.as_ref().is_none_or(Vec::is_empty) && spec.cluster_ip == before.cluster_ip {
            spec.cluster_ips = before.cluster_ips.clone();
        }
        if spec.ip_families.as_ref().is_none_or(Vec::is_empty) {
            spec.ip_families = before.ip_families.clone();
        }
        if spec.ip_family_policy.is_none() {
            spec.ip_family_policy = before.ip_family_policy.clone();
        }
    }
    if needs_health_check(spec) && spec.health_check_node_port.is_none_or(|number| number == 0) {
        spec.health_check_node_port = before.health_check_node_port;
    }
}

/// Synchronizes `clusterIPs` with `clusterIP`.
pub(super) fn normalize_cluster_ips(spec: &mut ServiceSpec, before: Option<&ServiceSpec>) {
    if has_type(spec, "ExternalName") {
        return;
    }
    let first = |spec: &ServiceSpec| spec.cluster_ips.as_ref().and_then(|ips| ips.first().cloned());
    let single = spec.cluster_ip.clone().filter(|ip| !ip.is_empty());
    match (single, first(spec), before) {
        // An older client that knows only `clusterIP` changed it.
        (Some(ip), Some(listed), Some(before)) if ip != listed && first(before) == Some(listed.clone()) => {
            spec.cluster_ips = Some(vec![ip]);
        }
        (Some(ip), None, _) => spec.cluster_ips = Some(vec![ip]),
        _ => {}
    }
}

pub(super) fn validate(spec: &ServiceSpec, before: Option<&ServiceSpec>, errs: &mut FieldErrors) {
    let kind = spec.type_.as_deref().unwrap_or_default();
    let kinds = ["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
    match kind {
        "LoadBalancer" | "NodePort" if is_headless(spec) => {
            let field = "spec.clusterIPs[0]";
            errs.invalid(field, "None", format!("may not be set to 'None' for {kind} services"));
        }
        "ExternalName" => {
            if spec.cluster_ip.as_ref().is_some_and(|ip| !ip.is_empty()) {
                errs.forbidden("spec.clusterIPs", "may not be set for ExternalName services");
            }
            let name = spec.external_name.as_deref().unwrap_or_default();
            let name = name.strip_suffix('.').unwrap_or(name);
            text::required_subdomain(name, "spec.externalName", errs);
        }
        _ => {}
    }
    let ports = spec.ports.as_deref().unwrap_or_default();
    if ports.is_empty() && !is_headless(spec) && kind != "ExternalName" {
        errs.required("spec.ports", "");
    }
    self::validate_ports(ports, kind, errs);
    if external_ports(spec) > before.map_or(0, external_ports).max(MAX_EXTERNAL_PORTS) {
        let why = format!(
            "may not have more than {MAX_EXTERNAL_PORTS} combinations with spec.ports; remove addresses or ports"
        );
        errs.forbidden("spec.externalIPs", why);
    }
    crate::meta::validate_labels(spec.selector.iter().flatten(), "spec.selector", errs);
    validate_session_affinity(spec, errs);
    validate_cluster_ips(spec, errs);
    validate_ip_families(spec, errs);
    for (index, ip) in spec.external_ips.iter().flatten().enumerate() {
        let path = format!("spec.externalIPs[{index}]");
        if let Some(address) = net::validate_ip(ip, &path, errs) {
            validate_endpoint_ip(address, ip, &path, errs);
        }
    }
    text::required_one_of(Some(kind), &kinds, "spec.type", errs);
    validate_load_balancer(spec, before, errs);
    validate_traffic_policies(spec, errs);
    if let Some(before) = before {
        validate_cluster_ip_update(spec, before, errs);
        let health_checks = needs_health_check(before) && needs_health_check(spec);
        if health_checks && spec.health_check_node_port != before.health_check_node_port {
            errs.forbidden("spec.healthCheckNodePort", text::IMMUTABLE);
        }
    }
}

/// Whether the object belongs to the `default/kubernetes` Service, whose endpoint is a loopback address on a host
/// without a network.
pub(crate) fn is_api_server_service(meta: &corten_api::meta::ObjectMeta) -> bool {
    meta.name.as_deref() == Some("kubernetes") && meta.namespace.as_deref() == Some("default")
}

/// Rejects unspecified, loopback and link-local addresses as endpoints.
pub(crate) fn validate_endpoint_ip(address: IpAddr, text: &str, path: &str, errs: &mut FieldErrors) {
    let local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.segments()[0] & 0xffc0 == 0xfe80,
    };
    let link_multicast = match address {
        IpAddr::V4(address) => address.octets()[..3] == [224, 0, 0],
        IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
    };
    if address.is_unspecified() {
        errs.invalid(path, text, format!("may not be unspecified ({text})"));
    }
    if address.is_loopback() {
        errs.invalid(path, text, "may not be in the loopback range (127.0.0.0/8, ::1/128)");
    }
    if local {
        errs.invalid(path, text, "may not be in the link-local range (169.254.0.0/16, fe80::/10)");
    }
    if link_multicast {
        errs.invalid(path, text, "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)");
    }
}

fn external_ports(spec: &ServiceSpec) -> usize {
    spec.external_ips.as_ref().map_or(0, Vec::len) * spec.ports.as_ref().map_or(0, Vec::len)
}

fn validate_ports(ports: &[ServicePort], kind: &str, errs: &mut FieldErrors) {
    let (mut names, mut numbers, mut node_ports) = (HashSet::new(), HashSet::new(), HashSet::new());
    for (index, port) in ports.iter().enumerate() {
        let path = |field: &str| format!("spec.ports[{index}].{field}");
        match port.name.as_deref().unwrap_or_default() {
            "" if ports.len() > 1 => errs.required(path("name"), ""),
            "" => {}
            name => {
                text::dns_label(name, &path("name"), errs);
                if !names.insert(name) {
                    errs.duplicate(path("name"), name);
                }
            }
        }
        net::validate_port_number(port.port, &path("port"), errs);
        let protocol = port.protocol.as_deref().unwrap_or_default();
        text::required_one_of(Some(protocol), net::PROTOCOLS, format_args!("spec.ports[{index}].protocol"), errs);
        if let Some(target) = &port.target_port {
            net::validate_port_or_name(target, &path("targetPort"), errs);
        }
        if let Some(protocol) = port.app_protocol.as_deref() {
            text::qualified_name(protocol, &path("appProtocol"), errs);
        }
        let node_port = port.node_port.filter(|number| *number != 0);
        if let Some(number) = node_port {
            if kind == "ClusterIP" {
                errs.forbidden(path("nodePort"), "may not be used when `type` is 'ClusterIP'");
            } else if !NODE_PORTS.contains(&number) {
                let why = "provided port is not in the valid range. The range of valid ports is 30000-32767";
                errs.invalid(path("nodePort"), number, why);
            } else if !node_ports.insert((protocol, number)) {
                errs.duplicate(path("nodePort"), number);
            }
        }
        let key = (protocol, port.port);
        if !numbers.insert(key) {
            // Upstream prints the port with only its number and protocol set.
            let shown = json!({"Name": "", "Protocol": protocol, "AppProtocol": null, "Port": port.port,
                "TargetPort": 0, "NodePort": 0});
            errs.push(format!("spec.ports[{index}]"), Problem::Duplicate(shown.to_string()));
        }
    }
}

fn validate_session_affinity(spec: &ServiceSpec, errs: &mut FieldErrors) {
    let affinity = spec.session_affinity.as_deref().unwrap_or_default();
    let config = spec.session_affinity_config.as_ref();
    const PATH: &str = "spec.sessionAffinityConfig";
    match affinity {
        "" => errs.required("spec.sessionAffinity", ""),
        "ClientIP" => {
            let seconds = config.and_then(|config| config.client_ip.as_ref()).and_then(|client| client.timeout_seconds);
            match seconds {
                None => {
                    let why = format!("when session affinity type is {affinity}");
                    errs.required(format!("{PATH}.clientIP.timeoutSeconds"), why);
                }
                Some(seconds) if !(1..=MAX_AFFINITY_SECONDS).contains(&seconds) => {
                    let why = format!("must be greater than 0 and less than {MAX_AFFINITY_SECONDS}");
                    errs.invalid(format!("{PATH}.clientIP.timeoutSeconds"), seconds, why);
                }
                Some(_) => {}
            }
        }
        "None" => {
            if config.is_some() {
                let why = "must not be set when session affinity is None";
                errs.forbidden(PATH, why);
            }
        }
        other => errs.not_supported("spec.sessionAffinity", other, &["ClientIP", "None"]),
    }
}

/// Validates the requested cluster IPs.
fn validate_cluster_ips(spec: &ServiceSpec, errs: &mut FieldErrors) {
    const PATH: &str = "spec.clusterIPs";
    let ips = spec.cluster_ips.as_deref().unwrap_or_default();
    if has_type(spec, "ExternalName") {
        return;
    }
    let single = spec.cluster_ip.as_deref().unwrap_or_default();
    match ips.first() {
        None if !single.is_empty() => errs.required(PATH, ""),
        Some(_) if single.is_empty() => {
            return text::invalid_value(&ips, "must be empty when `clusterIP` is not specified", PATH, errs);
        }
        Some(first) if *first != single => {
            errs.invalid(PATH, ips, "first value must match `clusterIP`");
        }
        _ => {}
    }
    if ips.len() > 1 && ips.iter().any(|ip| ip == "None") {
        return text::invalid_value(&ips, "'None' must be the first and only value", PATH, errs);
    }
    let read = |(index, ip): (usize, &String)| net::validate_ip(ip, &format!("{PATH}[{index}]"), errs);
    let parsed: Vec<IpAddr> = ips.iter().enumerate().filter(|(_, ip)| *ip != "None").filter_map(read).collect();
    if ips.len() > 2 {
        return text::invalid_value(&ips, "may only hold up to 2 values", PATH, errs);
    }
    if let [first, second] = parsed[..]
        && first.is_ipv4() == second.is_ipv4()
    {
        return text::invalid_value(&ips, "may specify no more than one IP for each IP family", PATH, errs);
    }
    let families = spec.ip_families.iter().flatten();
    for (index, (ip, family)) in parsed.iter().zip(families).enumerate() {
        if ["IPv4", "IPv6"].contains(&family.as_str()) && family_of(*ip) != family {
            let why = format!("expected an {family} value as indicated by `ipFamilies[{index}]`");
            errs.invalid(format!("{PATH}[{index}]"), &ips[index], why);
        }
    }
}

/// Validates the IP family fields, independent of cluster configuration.
fn validate_ip_families(spec: &ServiceSpec, errs: &mut FieldErrors) {
    const PATH: &str = "spec.ipFamilies";
    let families = spec.ip_families.as_deref().unwrap_or_default();
    if has_type(spec, "ExternalName") {
        if !families.is_empty() {
            errs.forbidden(PATH, "may not be set for ExternalName services");
        }
        if spec.ip_family_policy.is_some() {
            errs.forbidden("spec.ipFamilyPolicy", "may not be set for ExternalName services");
        }
        return;
    }
    for (index, family) in families.iter().enumerate() {
        let path = format!("{PATH}[{index}]");
        if !["IPv4", "IPv6"].contains(&family.as_str()) {
            errs.not_supported(&path, family, &["IPv4", "IPv6"]);
        } else if families[..index].contains(family) {
            errs.duplicate(&path, family);
        }
    }
    let known = ["PreferDualStack", "RequireDualStack", "SingleStack"];
    text::one_of(spec.ip_family_policy.as_deref(), &known, "spec.ipFamilyPolicy", errs);
}

fn validate_load_balancer(spec: &ServiceSpec, before: Option<&ServiceSpec>, errs: &mut FieldErrors) {
    let is_load_balancer = has_type(spec, "LoadBalancer");
    // Upstream's error uses this capitalization.
    const RANGES: &str = "spec.LoadBalancerSourceRanges";
    let ranges = spec.load_balancer_source_ranges.as_deref().unwrap_or_default();
    if !ranges.is_empty() && !is_load_balancer {
        errs.forbidden(RANGES, ONLY_LOAD_BALANCER);
    }
    for (index, range) in ranges.iter().enumerate() {
        net::validate_cidr(range.trim(), &format!("{RANGES}[{index}]"), errs);
    }
    if spec.allocate_load_balancer_node_ports.is_some() && !is_load_balancer {
        errs.forbidden("spec.allocateLoadBalancerNodePorts", ONLY_LOAD_BALANCER);
    } else if spec.allocate_load_balancer_node_ports.is_none() && is_load_balancer {
        errs.required("spec.allocateLoadBalancerNodePorts", "when `type` is 'LoadBalancer'");
    }
    if let Some(class) = &spec.load_balancer_class {
        if !is_load_balancer {
            errs.forbidden("spec.loadBalancerClass", ONLY_LOAD_BALANCER);
        }
        text::qualified_name(class, "spec.loadBalancerClass", errs);
    }
    if let Some(before) = before.filter(|before| is_load_balancer && has_type(before, "LoadBalancer"))
        && before.load_balancer_class != spec.load_balancer_class
    {
        let class = spec.load_balancer_class.as_deref().unwrap_or("null");
        errs.invalid("spec.loadBalancerClass", class, "may not change once set");
    }
}

fn validate_traffic_policies(spec: &ServiceSpec, errs: &mut FieldErrors) {
    let known = ["Cluster", "Local"];
    const EXTERNAL: &str = "spec.externalTrafficPolicy";
    match spec.external_traffic_policy.as_deref().filter(|policy| !policy.is_empty()) {
        Some(policy) if !is_externally_accessible(spec) => {
            errs.invalid(EXTERNAL, policy, "may only be set for externally-accessible services");
        }
        None if is_externally_accessible(spec) => {
            errs.required(EXTERNAL, "must be specified for externally-accessible services");
        }
        Some(policy) if !known.contains(&policy) => errs.not_supported(EXTERNAL, policy, &known),
        _ => {}
    }
    let health = spec.health_check_node_port.unwrap_or(0);
    const HEALTH: &str = "spec.healthCheckNodePort";
    if !needs_health_check(spec) {
        if health != 0 {
            let why = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
            errs.invalid(HEALTH, health, why);
        }
    } else if health != 0 {
        net::validate_port_number(health, HEALTH, errs);
    }
    const INTERNAL: &str = "spec.internalTrafficPolicy";
    match spec.internal_traffic_policy.as_deref() {
        None if !has_type(spec, "ExternalName") => errs.required(INTERNAL, ""),
        Some(policy) if !known.contains(&policy) => errs.not_supported(INTERNAL, policy, &known),
        _ => {}
    }
    let known = ["PreferClose", "PreferSameNode", "PreferSameZone"];
    text::one_of(spec.traffic_distribution.as_deref(), &known, "spec.trafficDistribution", errs);
}

/// Validates that cluster IPs and families are unchanged, except that a secondary one may be added or removed. A
/// headless Service may change its families.
fn validate_cluster_ip_update(spec: &ServiceSpec, before: &ServiceSpec, errs: &mut FieldErrors) {
    let old_ips = before.cluster_ips.as_deref().unwrap_or_default();
    if has_type(before, "ExternalName")
        || has_type(spec, "ExternalName")
        || (is_headless(before) && is_headless(spec))
        || old_ips.first().is_none_or(String::is_empty)
    {
        return;
    }
    let new_ips = spec.cluster_ips.as_deref().unwrap_or_default();
    validate_unchanged(old_ips, new_ips, "spec.clusterIPs", errs);
    let old_families = before.ip_families.as_deref().unwrap_or_default();
    validate_unchanged(old_families, spec.ip_families.as_deref().unwrap_or_default(), "spec.ipFamilies", errs);
}

fn validate_unchanged(old_values: &[String], new_values: &[String], path: &str, errs: &mut FieldErrors) {
    for (index, (old, new)) in old_values.iter().zip(new_values).enumerate() {
        if old != new {
            errs.invalid(format!("{path}[{index}]"), new_values, "may not change once set");
        }
    }
    if new_values.is_empty() && !old_values.is_empty() {
        errs.invalid(format!("{path}[0]"), new_values, "may not change once set");
    }
}

pub(super) fn warnings(spec: &ServiceSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    let external = spec.external_ips.as_deref().unwrap_or_default();
    let balancer = spec.load_balancer_ip.as_deref().filter(|ip| !ip.is_empty());
    let is_external_name = has_type(spec, "ExternalName");
    for (index, ip) in spec.cluster_ips.iter().flatten().enumerate() {
        warnings.extend(non_canonical_ip(ip, &format!("spec.clusterIPs[{index}]")));
    }
    if is_headless(spec) {
        if balancer.is_some() {
            warnings.push("spec.loadBalancerIP is ignored for headless services".to_owned());
        }
        if !external.is_empty() {
            warnings.push("spec.externalIPs is ignored for headless services".to_owned());
        }
        if spec.session_affinity.as_deref().is_some_and(|affinity| affinity != "None") {
            warnings.push("spec.SessionAffinity is ignored for headless services".to_owned());
        }
    }
    for (index, ip) in external.iter().enumerate() {
        warnings.extend(non_canonical_ip(ip, &format!("spec.externalIPs[{index}]")));
    }
    warnings.extend(balancer.and_then(|ip| non_canonical_ip(ip, "spec.loadBalancerIP")));
    if !external.is_empty() && is_external_name {
        warnings.push("spec.externalIPs is ignored when spec.type is \"ExternalName\"".to_owned());
    } else if !external.is_empty() && !is_headless(spec) {
        warnings.push("spec.externalIPs is deprecated and may no longer be implemented in some clusters".to_owned());
    }
    if !is_external_name && spec.external_name.as_ref().is_some_and(|name| !name.is_empty()) {
        warnings.push("spec.externalName is ignored when spec.type is not \"ExternalName\"".to_owned());
    }
    if spec.traffic_distribution.as_deref() == Some("PreferClose") {
        warnings.push("spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"".to_owned());
    }
    warnings
}
