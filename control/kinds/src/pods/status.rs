//! Preparation and validation of pod status updates.
//!
//! Behaviour and wording: ValidatePodStatusUpdate of pkg/apis/core/validation and podStatusStrategy of
//! pkg/registry/core/pod of Kubernetes v1.36.

use corten_api::api::core::v1::{ContainerStatus, PodIP, PodSpec, PodStatus};
use corten_api::field::FieldErrors;

use crate::{net, text};

/// Preserves fields that the writer omitted, since it may not know fields that other components set. Also synchronizes
/// `podIP` and `podIPs`.
pub(super) fn prepare(status: &mut PodStatus, before: &PodStatus) {
    status.qos_class = status.qos_class.take().or_else(|| before.qos_class.clone());
    status.observed_generation = status.observed_generation.or(before.observed_generation);
    for condition in status.conditions.iter_mut().flatten().filter(|condition| condition.observed_generation.is_none())
    {
        let previous = before.conditions.iter().flatten().find(|existing| existing.type_ == condition.type_);
        condition.observed_generation = previous.and_then(|previous| previous.observed_generation);
    }
    if status.resource_claim_statuses.is_none() {
        status.resource_claim_statuses = before.resource_claim_statuses.clone();
    }
    let first = status.pod_ips.iter().flatten().next().map(|entry| entry.ip.clone());
    match status.pod_ip.clone().filter(|ip| !ip.is_empty()) {
        // Some kubelets set only `podIP`.
        Some(ip) if first.as_ref() != Some(&ip) => status.pod_ips = Some(vec![PodIP { ip }]),
        Some(_) => {}
        None => status.pod_ip = first,
    }
}

/// Validates a status update.
pub(super) fn validate(status: &PodStatus, before: &PodStatus, spec: &PodSpec, errs: &mut FieldErrors) {
    for (index, condition) in status.conditions.iter().flatten().enumerate() {
        // The capital letter is upstream's.
        text::qualified_name(&condition.type_, format_args!("status.conditions[{index}].Type"), errs);
    }
    let nominated = status.nominated_node_name.as_deref().unwrap_or_default();
    if !nominated.is_empty() && status.nominated_node_name != before.nominated_node_name {
        text::subdomain(nominated, "status.nominatedNodeName", errs);
    }
    text::unchanged(&status.qos_class, &before.qos_class, "status.qosClass", errs);
    // Init containers are exempt: they rerun if the node has lost their results.
    let containers = (&status.container_statuses, &before.container_statuses);
    if !has_container_restart_policies(spec) {
        validate_state_transitions(containers, spec.restart_policy.as_deref(), "status.containerStatuses", errs);
    }
    let ephemeral = (&status.ephemeral_container_statuses, &before.ephemeral_container_statuses);
    validate_state_transitions(ephemeral, Some("Never"), "status.ephemeralContainerStatuses", errs);
    let ips: Vec<&str> = status.pod_ips.iter().flatten().map(|entry| &*entry.ip).collect();
    validate_ips(&ips, "status.podIPs", errs);
    let ips: Vec<&str> = status.host_ips.iter().flatten().map(|entry| &*entry.ip).collect();
    validate_ips(&ips, "status.hostIPs", errs);
}

/// Whether any container overrides the pod's restart policy.
fn has_container_restart_policies(spec: &PodSpec) -> bool {
    spec.containers.iter().any(|container| container.restart_policy.is_some())
        || spec.init_containers.iter().flatten().any(|container| container.restart_policy_rules.is_some())
}

type Statuses<'a> = &'a Option<Vec<ContainerStatus>>;

/// Validates that a terminated container restarts only if the restart policy allows it.
fn validate_state_transitions(
    (new, old): (Statuses<'_>, Statuses<'_>),
    policy: Option<&str>,
    path: &str,
    errs: &mut FieldErrors,
) {
    let exit_code =
        |status: &ContainerStatus| status.state.as_ref()?.terminated.as_ref().map(|exit_code| exit_code.exit_code);
    for (index, before) in old.iter().flatten().enumerate() {
        let is_final = match (policy, exit_code(before)) {
            (Some("Never"), Some(_)) => true,
            (Some("OnFailure"), Some(code)) => code == 0,
            _ => false,
        };
        if is_final && new.iter().flatten().any(|status| status.name == before.name && exit_code(status).is_none()) {
            errs.forbidden(format!("{path}[{index}].state"), "may not be transitioned to non-terminated state");
        }
    }
}

/// Validates an IP list: at most one address per family.
fn validate_ips(ips: &[&str], path: &str, errs: &mut FieldErrors) {
    let parse = |(index, ip): (usize, &&str)| net::validate_ip(ip, &format!("{path}[{index}]"), errs);
    let families: Vec<bool> = ips.iter().enumerate().filter_map(parse).map(|ip| ip.is_ipv4()).collect();
    if families.iter().enumerate().any(|(index, family)| families[..index].contains(family)) {
        errs.invalid(path, ips, "may specify no more than one IP for each IP family");
    }
}
