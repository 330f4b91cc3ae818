//! Ingress strategy.
//!
//! Rules and wording: pkg/apis/networking/validation of Kubernetes v1.36.

use std::net::IpAddr;

use corten_api::api::networking::v1::{
    HTTPIngressPath, Ingress, IngressBackend, IngressLoadBalancerIngress, IngressSpec,
};
use corten_api::field::FieldErrors;
use corten_api::label;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{InitialStatus, Kind, names_of};
use crate::table::{AGE, NAME, column, join_truncated};
use crate::{ColumnHead, Subresource, net, text};

/// Legacy annotation that predates `ingressClassName`.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

pub(crate) struct Ingresses;

impl Kind for Ingresses {
    type Object = Ingress;

    const NAMES: Names<'static> = Names { short: &["ing"], ..names_of::<Ingress>("ingress") };
    const STORAGE: &'static str = "ingress";
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const INITIAL_STATUS: InitialStatus = InitialStatus::Absent;
    const COLUMNS: &'static [ColumnHead<'static>] =
        &[NAME, column("Class"), column("Hosts"), column("Address"), column("Ports"), AGE];
    const GENERATION: bool = true;

    fn cells(ingress: &Ingress, _now: Timestamp) -> Vec<Value> {
        let spec = ingress.spec.clone().unwrap_or_default();
        let hosts: Vec<String> =
            spec.rules.iter().flatten().filter_map(|rule| rule.host.clone()).filter(|host| !host.is_empty()).collect();
        let hosts = if hosts.is_empty() { "*".to_owned() } else { join_truncated(&hosts, 3) };
        let balancer = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
        let entries = balancer.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
        let mut addresses: Vec<String> = entries
            .iter()
            .filter_map(|entry| {
                let non_empty = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
                non_empty(&entry.ip).or_else(|| non_empty(&entry.hostname))
            })
            .collect();
        addresses.sort_unstable();
        addresses.dedup();
        let secure = spec.tls.as_ref().is_some_and(|tls| !tls.is_empty());
        vec![
            spec.ingress_class_name.unwrap_or_else(|| "<none>".to_owned()).into(),
            hosts.into(),
            addresses.join(",").into(),
            if secure { "80, 443" } else { "80" }.into(),
        ]
    }

    fn validate(ingress: &Ingress, old: Option<&Ingress>, errs: &mut FieldErrors) {
        let empty = IngressSpec::default();
        let spec = ingress.spec.as_ref().unwrap_or(&empty);
        let annotation = ingress.metadata.annotations.as_ref().and_then(|all| all.get(CLASS_ANNOTATION));
        self::validate_spec(spec, errs);
        if old.is_none()
            && let Some(value) = annotation
            && spec.ingress_class_name.as_ref().is_some_and(|class| class != value)
        {
            let path = format!("annotations.{CLASS_ANNOTATION}");
            errs.invalid(path, value, "must match `ingressClassName` when both are specified");
        }
    }

    fn validate_status(new: &Ingress, _old: &Ingress, errs: &mut FieldErrors) {
        let balancer = new.status.as_ref().and_then(|status| status.load_balancer.as_ref());
        for (index, entry) in balancer.iter().flat_map(|balancer| balancer.ingress.iter().flatten()).enumerate() {
            self::validate_load_balancer_ingress(entry, &format!("status.loadBalancer.ingress[{index}]"), errs);
        }
    }

    fn warnings(ingress: &Ingress, old: Option<&Ingress>) -> Vec<String> {
        let annotated = ingress.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(CLASS_ANNOTATION));
        let has_class = ingress.spec.as_ref().is_some_and(|spec| spec.ingress_class_name.is_some());
        if old.is_none() && annotated && !has_class {
            let why =
                "annotation \"kubernetes.io/ingress.class\" is deprecated, please use 'spec.ingressClassName' instead";
            return vec![why.to_owned()];
        }
        Vec::new()
    }
}

fn validate_spec(spec: &IngressSpec, errs: &mut FieldErrors) {
    let rules = spec.rules.as_deref().unwrap_or_default();
    match &spec.default_backend {
        Some(backend) => self::validate_backend(backend, "spec.defaultBackend", errs),
        None if rules.is_empty() => {
            text::invalid_value(&rules, "either `defaultBackend` or `rules` must be specified", "spec", errs);
        }
        None => {}
    }
    for (index, rule) in rules.iter().enumerate() {
        let path = format!("spec.rules[{index}]");
        if let Some(host) = rule.host.as_deref().filter(|host| !host.is_empty()) {
            self::validate_host(host, &format!("{path}.host"), errs);
        }
        let Some(http) = &rule.http else { continue };
        if http.paths.is_empty() {
            errs.required(format!("{path}.http.paths"), "");
        }
        for (at, http_path) in http.paths.iter().enumerate() {
            self::validate_http_path(http_path, &format!("{path}.http.paths[{at}]"), errs);
        }
    }
    for (index, tls) in spec.tls.iter().flatten().enumerate() {
        for (at, host) in tls.hosts.iter().flatten().enumerate() {
            let path = format!("spec.tls[{index}].hosts[{at}]");
            text::report(
                if host.contains('*') { net::wildcard_problems(host) } else { label::subdomain_problems(host) },
                host,
                &path,
                errs,
            );
        }
        if let Some(secret) = tls.secret_name.as_deref().filter(|name| !name.is_empty()) {
            let path = format!("spec.tls[{index}].secretName");
            text::subdomain(secret, &path, errs);
        }
    }
    if let Some(class) = &spec.ingress_class_name {
        text::subdomain(class, "spec.ingressClassName", errs);
    }
}

fn validate_host(host: &str, path: &str, errs: &mut FieldErrors) {
    if host.parse::<IpAddr>().is_ok() {
        errs.invalid(path, host, "must be a DNS name, not an IP address");
    }
    text::report(
        if host.contains('*') { net::wildcard_problems(host) } else { label::subdomain_problems(host) },
        host,
        path,
        errs,
    );
}

fn validate_http_path(http_path: &HTTPIngressPath, path: &str, errs: &mut FieldErrors) {
    let value = http_path.path.as_deref().unwrap_or_default();
    let field = format!("{path}.path");
    match http_path.path_type.as_str() {
        "" => errs.required(format!("{path}.pathType"), "pathType must be specified"),
        "Exact" | "Prefix" => {
            if !value.starts_with('/') {
                errs.invalid(&field, value, "must be an absolute path");
            }
            for bad in ["//", "/./", "/../", "%2f", "%2F"].iter().filter(|bad| value.contains(**bad)) {
                errs.invalid(&field, value, format!("must not contain '{bad}'"));
            }
            for bad in ["/..", "/."].iter().filter(|bad| value.ends_with(**bad)) {
                errs.invalid(&field, value, format!("cannot end with '{bad}'"));
            }
        }
        "ImplementationSpecific" => {
            if !value.is_empty() && !value.starts_with('/') {
                errs.invalid(&field, value, "must be an absolute path");
            }
        }
        other => {
            let known = ["Exact", "ImplementationSpecific", "Prefix"];
            errs.not_supported(format!("{path}.pathType"), other, &known);
        }
    }
    validate_backend(&http_path.backend, &format!("{path}.backend"), errs);
}

fn validate_backend(backend: &IngressBackend, path: &str, errs: &mut FieldErrors) {
    match (&backend.resource, &backend.service) {
        (Some(_), Some(_)) => errs.invalid(path, "", "cannot set both resource and service backends"),
        (None, None) => errs.invalid(path, "", "resource or service backend is required"),
        (Some(resource), None) => {
            let path = format!("{path}.resource");
            // Upstream refuses an empty group, but objects of earlier releases have it for the core group.
            if let Some(group) = resource.api_group.as_ref().filter(|group| !group.is_empty()) {
                text::subdomain(group, format_args!("{path}.apiGroup"), errs);
            }
            for (field, value) in [("kind", &resource.kind), ("name", &resource.name)] {
                text::required(value, format_args!("{path}.{field}"), errs);
                text::report(crate::meta::segment_problems(value), value, format_args!("{path}.{field}"), errs);
            }
        }
        (None, Some(service)) => {
            text::required_dns_label(&service.name, format_args!("{path}.service.name"), errs);
            let port = service.port.clone().unwrap_or_default();
            let (name, number) = (port.name.unwrap_or_default(), port.number.unwrap_or(0));
            match (name.is_empty(), number) {
                (true, 0) => errs.required(path, "port name or number is required"),
                (true, number) => net::validate_port_number(number, &format!("{path}.service.port.number"), errs),
                (false, 0) => {
                    let path = format!("{path}.service.port.name");
                    text::report(net::port_name_problems(&name), &name, &path, errs);
                }
                (false, _) => errs.invalid(path, "", "cannot set both port name & port number"),
            }
        }
    }
}

fn validate_load_balancer_ingress(ingress: &IngressLoadBalancerIngress, path: &str, errs: &mut FieldErrors) {
    if let Some(ip) = ingress.ip.as_deref().filter(|ip| !ip.is_empty()) {
        net::validate_ip(ip, &format!("{path}.ip"), errs);
    }
    if let Some(name) = ingress.hostname.as_deref().filter(|name| !name.is_empty()) {
        let path = format!("{path}.hostname");
        text::subdomain(name, &path, errs);
        if name.parse::<IpAddr>().is_ok() {
            errs.invalid(&path, name, "must be a DNS name, not an IP address");
        }
    }
}
