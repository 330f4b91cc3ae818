//! Pod spec validation.
//!
//! Wording and order: pkg/apis/core/validation/validation.go of Kubernetes v1.36.

use std::collections::HashSet;

use corten_api::api::core::v1::{PodDNSConfig, PodResourceClaim, PodSpec};
use corten_api::field::{FieldErrors, Problem};
use corten_api::label;

use super::{containers, resources, scheduling, security, volumes};
use crate::{net, text};

/// Validates the spec of a pod or pod template.
pub(crate) fn pod_spec(spec: &PodSpec, path: &str, errs: &mut FieldErrors) {
    let at = |field: &str| format!("{path}.{field}");
    let volumes = volumes::validate(spec.volumes.as_deref().unwrap_or_default(), &at("volumes"), errs);
    let claims =
        validate_resource_claims(spec.resource_claims.as_deref().unwrap_or_default(), &at("resourceClaims"), errs);
    let pod = containers::PodContext { spec, volumes: &volumes, claims: &claims };
    containers::validate(&pod, path, errs);
    resources::validate_pod_level(spec, path, errs);
    security::validate_host_ports(spec, path, errs);
    validate_policies(spec, path, errs);
    validate_names(spec, path, errs);
    crate::meta::validate_labels(spec.node_selector.iter().flatten(), &at("nodeSelector"), errs);
    security::validate_pod(spec, path, errs);
    scheduling::validate(spec, path, errs);
    validate_dns_config(spec.dns_config.as_ref(), spec.dns_policy.as_deref(), &at("dnsConfig"), errs);
    validate_gates(spec, path, errs);
    for (index, alias) in spec.host_aliases.iter().flatten().enumerate() {
        net::validate_ip(&alias.ip, &at(&format!("hostAliases[{index}].ip")), errs);
        for (host_index, host) in alias.hostnames.iter().flatten().enumerate() {
            let path = at(&format!("hostAliases[{index}].hostnames[{host_index}]"));
            text::subdomain(host, &path, errs);
        }
    }
    if let Some(seconds) = spec.active_deadline_seconds.filter(|seconds| !(1..=i64::from(i32::MAX)).contains(seconds)) {
        errs.invalid(at("activeDeadlineSeconds"), seconds, "must be between 1 and 2147483647, inclusive");
    }
    resources::validate_overhead(spec.overhead.as_ref(), &at("overhead"), errs);
    security::validate_os(spec, path, errs);
}

/// Validates the spec of a pod. Unlike a template, which a controller or a webhook may complete, it needs usable images.
pub(super) fn pod(spec: &PodSpec, errs: &mut FieldErrors) {
    pod_spec(spec, "spec", errs);
    let inits = spec.init_containers.iter().flatten().map(|container| &container.image);
    let ephemerals = spec.ephemeral_containers.iter().flatten().map(|container| &container.image);
    validate_images("containers", spec.containers.iter().map(|container| &container.image), errs);
    validate_images("initContainers", inits, errs);
    validate_images("ephemeralContainers", ephemerals, errs);
    for (index, volume) in spec.volumes.iter().flatten().enumerate() {
        if let Some(image) = &volume.image {
            let reference = image.reference.as_deref().unwrap_or_default();
            text::required(reference, format_args!("spec.volumes[{index}].image.reference"), errs);
        }
    }
}

fn validate_images<'a>(list: &str, images: impl Iterator<Item = &'a Option<String>>, errs: &mut FieldErrors) {
    for (index, image) in images.map(|image| image.as_deref().unwrap_or_default()).enumerate() {
        if image != image.trim() {
            errs.invalid(format!("spec.{list}[{index}].image"), image, "must not have leading or trailing whitespace");
        }
    }
}

/// Validates rules that apply only when a pod is created.
pub(super) fn new_pod(spec: &PodSpec, errs: &mut FieldErrors) {
    if spec.ephemeral_containers.as_ref().is_some_and(|list| !list.is_empty()) {
        errs.forbidden("spec.ephemeralContainers", "cannot be set on create");
    }
    let gated = spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty());
    if gated && spec.node_name.as_ref().is_some_and(|name| !name.is_empty()) {
        errs.forbidden("spec.nodeName", "cannot be set until all schedulingGates have been cleared");
    }
}

fn validate_policies(spec: &PodSpec, path: &str, errs: &mut FieldErrors) {
    text::required_one_of(
        spec.restart_policy.as_deref(),
        &["Always", "OnFailure", "Never"],
        &format!("{path}.restartPolicy"),
        errs,
    );
    let dns = ["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
    text::required_one_of(spec.dns_policy.as_deref(), &dns, &format!("{path}.dnsPolicy"), errs);
    if let Some(policy) = &spec.preemption_policy {
        let known = ["Never", "PreemptLowerPriority"];
        text::required_one_of(Some(policy), &known, &format!("{path}.preemptionPolicy"), errs);
    }
}

fn validate_names(spec: &PodSpec, path: &str, errs: &mut FieldErrors) {
    for (field, value) in [
        ("serviceAccountName", &spec.service_account_name),
        ("nodeName", &spec.node_name),
        ("priorityClassName", &spec.priority_class_name),
        ("runtimeClassName", &spec.runtime_class_name),
    ] {
        if let Some(name) = value.as_deref().filter(|name| !name.is_empty()) {
            text::subdomain(name, format_args!("{path}.{field}"), errs);
        }
    }
    for (field, value) in [("hostname", &spec.hostname), ("subdomain", &spec.subdomain)] {
        if let Some(name) = value.as_deref().filter(|name| !name.is_empty()) {
            text::dns_label(name, format_args!("{path}.{field}"), errs);
        }
    }
    if let Some(name) = &spec.hostname_override {
        let path = format!("{path}.hostnameOverride");
        if name.len() > 64 {
            errs.push(&path, Problem::TooLong(64));
        }
        text::subdomain(name, &path, errs);
        if spec.set_hostname_as_fqdn == Some(true) {
            errs.forbidden(&path, "may not be specified when setHostnameAsFQDN is true");
        }
        if spec.host_network == Some(true) {
            errs.forbidden(path, "may not be specified when hostNetwork is true");
        }
    }
}

fn validate_resource_claims<'a>(
    claims: &'a [PodResourceClaim],
    path: &str,
    errs: &mut FieldErrors,
) -> HashSet<&'a str> {
    let mut names = HashSet::new();
    for (index, claim) in claims.iter().enumerate() {
        let path = format!("{path}[{index}]");
        if claim.name.is_empty() {
            errs.required(format!("{path}.name"), "");
        } else if !names.insert(claim.name.as_str()) {
            errs.duplicate(format!("{path}.name"), &claim.name);
        } else {
            text::dns_label(&claim.name, format_args!("{path}.name"), errs);
        }
        match (&claim.resource_claim_name, &claim.resource_claim_template_name) {
            (Some(_), Some(_)) => {
                let why = "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified";
                text::invalid_value(claim, why, &path, errs);
            }
            (None, None) => {
                let why = "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`";
                text::invalid_value(claim, why, &path, errs);
            }
            _ => {}
        }
        for (field, name) in [
            ("resourceClaimName", &claim.resource_claim_name),
            ("resourceClaimTemplateName", &claim.resource_claim_template_name),
        ] {
            if let Some(name) = name {
                text::subdomain(name, format_args!("{path}.{field}"), errs);
            }
        }
    }
    names
}

fn validate_gates(spec: &PodSpec, path: &str, errs: &mut FieldErrors) {
    for (index, gate) in spec.readiness_gates.iter().flatten().enumerate() {
        let path = format!("{path}.readinessGates[{index}].conditionType");
        text::qualified_name(&gate.condition_type, &path, errs);
    }
    let mut names = HashSet::new();
    for (index, gate) in spec.scheduling_gates.iter().flatten().enumerate() {
        let path = format!("{path}.schedulingGates[{index}]");
        text::qualified_name(&gate.name, &path, errs);
        if !names.insert(&gate.name) {
            errs.duplicate(path, &gate.name);
        }
    }
}

fn validate_dns_config(config: Option<&PodDNSConfig>, policy: Option<&str>, path: &str, errs: &mut FieldErrors) {
    const MAX_NAMESERVERS: usize = 3;
    const MAX_SEARCH_PATHS: usize = 32;
    const MAX_SEARCH_LIST_CHARS: usize = 2048;
    let none = policy == Some("None");
    let Some(config) = config else {
        if none {
            errs.required(path, "must provide `dnsConfig` when `dnsPolicy` is None");
        }
        return;
    };
    let servers = config.nameservers.as_deref().unwrap_or_default();
    if none && servers.is_empty() {
        errs.required(
            format!("{path}.nameservers"),
            "must provide at least one DNS nameserver when `dnsPolicy` is None",
        );
    }
    if servers.len() > MAX_NAMESERVERS {
        let why = format!("must not have more than {MAX_NAMESERVERS} nameservers");
        text::invalid_value(&servers, &why, format_args!("{path}.nameservers"), errs);
    }
    for (index, server) in servers.iter().enumerate() {
        net::validate_ip(server, &format!("{path}.nameservers[{index}]"), errs);
    }
    let searches = config.searches.as_deref().unwrap_or_default();
    if searches.len() > MAX_SEARCH_PATHS {
        let why = format!("must not have more than {MAX_SEARCH_PATHS} search paths");
        text::invalid_value(&searches, &why, format_args!("{path}.searches"), errs);
    }
    if searches.join(" ").len() > MAX_SEARCH_LIST_CHARS {
        let why =
            format!("must not have more than {MAX_SEARCH_LIST_CHARS} characters (including spaces) in the search list");
        text::invalid_value(&searches, &why, format_args!("{path}.searches"), errs);
    }
    for (index, search) in searches.iter().enumerate().filter(|(_, search)| *search != ".") {
        // Allow underscores, also at the start of a label, and the trailing dot of a fully qualified name.
        let labels = search.strip_suffix('.').unwrap_or(search).split('.');
        let labels: Vec<_> = labels.map(|label| label.trim_start_matches('_').replace('_', "-")).collect();
        let path = format!("{path}.searches[{index}]");
        text::report(label::subdomain_problems(&labels.join(".")), search, &path, errs);
    }
    for (index, option) in config.options.iter().flatten().enumerate() {
        if option.name.as_deref().is_none_or(str::is_empty) {
            errs.required(format!("{path}.options[{index}]"), "must not be empty");
        }
    }
}
