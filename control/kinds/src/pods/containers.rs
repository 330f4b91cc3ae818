//! Validation of regular, init and ephemeral containers, including their ports and mounts.
//!
//! Wording: pkg/apis/core/validation of Kubernetes v1.36.

use std::collections::{BTreeMap, HashSet};

use corten_api::api::core::v1::{Container, ContainerPort, PodSpec, Volume, VolumeDevice, VolumeMount};
use corten_api::field::FieldErrors;

use super::{defaults, env, paths, probes, resources, security};
use crate::counts::max_items;
use crate::{net, text};

const EPHEMERAL: &str = "cannot be set for an Ephemeral Container";
const NO_SIDECAR: &str = "may not be set for init containers without restartPolicy=Always";

/// The parts of a pod that its containers may reference.
pub(super) struct PodContext<'a> {
    pub(super) spec: &'a PodSpec,
    pub(super) volumes: &'a BTreeMap<&'a str, &'a Volume>,
    pub(super) claims: &'a HashSet<&'a str>,
}

pub(super) fn validate(pod: &PodContext<'_>, path: &str, errs: &mut FieldErrors) {
    let mut names = HashSet::new();
    if pod.spec.containers.is_empty() {
        errs.required(format!("{path}.containers"), "");
    }
    let mut host_ports = HashSet::new();
    for (index, container) in pod.spec.containers.iter().enumerate() {
        let path = format!("{path}.containers[{index}]");
        validate_common(container, pod, &path, errs);
        validate_unique_name(&container.name, &mut names, &path, errs);
        validate_restart_policy(container, &["Always", "Never", "OnFailure"], &path, errs);
        if let Some(lifecycle) = &container.lifecycle {
            validate_hooks(lifecycle, pod, &path, errs);
        }
        probes::validate_probes(container, &path, errs);
        validate_unique_host_ports(container, &mut host_ports, &path, errs);
    }
    for (index, container) in pod.spec.init_containers.iter().flatten().enumerate() {
        let path = format!("{path}.initContainers[{index}]");
        validate_common(container, pod, &path, errs);
        validate_unique_name(&container.name, &mut names, &path, errs);
        validate_restart_policy(container, &["Always", "Never", "OnFailure"], &path, errs);
        if is_sidecar(container) {
            if let Some(lifecycle) = &container.lifecycle {
                validate_hooks(lifecycle, pod, &path, errs);
            }
            probes::validate_probes(container, &path, errs);
            validate_unique_host_ports(container, &mut HashSet::new(), &path, errs);
            continue;
        }
        for (field, present) in [
            ("lifecycle", container.lifecycle.is_some()),
            ("livenessProbe", container.liveness_probe.is_some()),
            ("readinessProbe", container.readiness_probe.is_some()),
            ("startupProbe", container.startup_probe.is_some()),
        ] {
            if present {
                errs.forbidden(format!("{path}.{field}"), NO_SIDECAR);
            }
        }
    }
    validate_ephemeral_containers(pod, &mut names, path, errs);
}

fn validate_hooks(
    lifecycle: &corten_api::api::core::v1::Lifecycle,
    pod: &PodContext<'_>,
    path: &str,
    errs: &mut FieldErrors,
) {
    let os = pod.spec.os.as_ref().map(|os| os.name.as_str());
    probes::validate_lifecycle(
        lifecycle,
        pod.spec.termination_grace_period_seconds,
        os,
        &format!("{path}.lifecycle"),
        errs,
    );
}

fn validate_unique_name<'a>(name: &'a str, names: &mut HashSet<&'a str>, path: &str, errs: &mut FieldErrors) {
    if !name.is_empty() && !names.insert(name) {
        errs.duplicate(format!("{path}.name"), name);
    }
}

/// Validates the ephemeral containers.
fn validate_ephemeral_containers<'a>(
    pod: &PodContext<'a>,
    names: &mut HashSet<&'a str>,
    path: &str,
    errs: &mut FieldErrors,
) {
    let targets: HashSet<&str> = {
        let inits = pod.spec.init_containers.iter().flatten();
        pod.spec.containers.iter().chain(inits).map(|container| container.name.as_str()).collect()
    };
    for (index, ephemeral) in pod.spec.ephemeral_containers.iter().flatten().enumerate() {
        let path = format!("{path}.ephemeralContainers[{index}]");
        validate_common(&defaults::as_container(ephemeral), pod, &path, errs);
        validate_unique_name(&ephemeral.name, names, &path, errs);
        if let Some(target) = ephemeral.target_container_name.as_deref().filter(|target| !target.is_empty())
            && !targets.contains(target)
        {
            errs.not_found(format!("{path}.targetContainerName"), target);
        }
        let filled = |resources: &corten_api::api::core::v1::ResourceRequirements| *resources != Default::default();
        for (field, present) in [
            ("ports", ephemeral.ports.as_ref().is_some_and(|ports| !ports.is_empty())),
            ("resizePolicy", ephemeral.resize_policy.as_ref().is_some_and(|policies| !policies.is_empty())),
            ("lifecycle", ephemeral.lifecycle.is_some()),
            ("livenessProbe", ephemeral.liveness_probe.is_some()),
            ("readinessProbe", ephemeral.readiness_probe.is_some()),
            ("startupProbe", ephemeral.startup_probe.is_some()),
            ("resources", ephemeral.resources.as_ref().is_some_and(filled)),
            ("restartPolicy", ephemeral.restart_policy.is_some()),
        ] {
            if present {
                errs.forbidden(format!("{path}.{field}"), EPHEMERAL);
            }
        }
        for (at, mount) in ephemeral.volume_mounts.iter().flatten().enumerate() {
            for (field, value) in [("subPath", &mount.sub_path), ("subPathExpr", &mount.sub_path_expr)] {
                if value.as_ref().is_some_and(|value| !value.is_empty()) {
                    errs.forbidden(format!("{path}.volumeMounts[{at}].{field}"), EPHEMERAL);
                }
            }
        }
    }
}

fn validate_common(container: &Container, pod: &PodContext<'_>, path: &str, errs: &mut FieldErrors) {
    let at = |field: &str| format!("{path}.{field}");
    text::required_dns_label(&container.name, &at("name"), errs);
    text::required(container.image.as_deref().unwrap_or_default(), format_args!("{path}.image"), errs);
    text::required_one_of(
        container.termination_message_policy.as_deref(),
        &["File", "FallbackToLogsOnError"],
        &at("terminationMessagePolicy"),
        errs,
    );
    validate_ports(container.ports.as_deref().unwrap_or_default(), &at("ports"), errs);
    let file_volume = |name: &str| pod.volumes.contains_key(name);
    env::validate_env(container.env.as_deref().unwrap_or_default(), &file_volume, &at("env"), errs);
    env::validate_env_from(container.env_from.as_deref().unwrap_or_default(), &at("envFrom"), errs);
    let mounts = container.volume_mounts.as_deref().unwrap_or_default();
    let devices = container.volume_devices.as_deref().unwrap_or_default();
    let privileged = container.security_context.as_ref().and_then(|context| context.privileged) == Some(true);
    self::validate_mounts(mounts, devices, privileged, pod, path, errs);
    self::validate_devices(devices, mounts, pod, path, errs);
    text::required_one_of(
        container.image_pull_policy.as_deref(),
        &["Always", "IfNotPresent", "Never"],
        &at("imagePullPolicy"),
        errs,
    );
    if let Some(resources) = &container.resources {
        resources::validate_container(resources, pod.claims, &at("resources"), errs);
    }
    let policies = container.resize_policy.as_deref().unwrap_or_default();
    resources::validate_resize_policies(policies, pod.spec.restart_policy.as_deref(), &at("resizePolicy"), errs);
    if let Some(context) = &container.security_context {
        security::validate_container(context, pod.spec.host_users, &at("securityContext"), errs);
    }
}

fn validate_restart_policy(container: &Container, supported: &[&str], path: &str, errs: &mut FieldErrors) {
    text::one_of(container.restart_policy.as_deref(), supported, format_args!("{path}.restartPolicy"), errs);
    let rules = container.restart_policy_rules.as_deref().unwrap_or_default();
    let rules_path = format!("{path}.restartPolicyRules");
    if !rules.is_empty() && container.restart_policy.is_none() {
        errs.required(format!("{path}.restartPolicy"), "must specify restartPolicy when restart rules are used");
    }
    max_items(rules.len(), 20, &rules_path, errs);
    for (index, rule) in rules.iter().enumerate() {
        let path = format!("{rules_path}[{index}]");
        text::required_one_of(
            Some(&rule.action),
            &["Restart", "RestartAllContainers"],
            &format!("{path}.action"),
            errs,
        );
        let Some(codes) = &rule.exit_codes else {
            errs.required(format!("{path}.exitCodes"), "must be specified");
            continue;
        };
        text::required_one_of(Some(&codes.operator), &["In", "NotIn"], &format!("{path}.exitCodes.operator"), errs);
        max_items(codes.values.as_ref().map_or(0, Vec::len), 255, format_args!("{path}.exitCodes.values"), errs);
    }
}

fn validate_ports(ports: &[ContainerPort], path: &str, errs: &mut FieldErrors) {
    let mut names = HashSet::new();
    for (index, port) in ports.iter().enumerate() {
        let path = format!("{path}[{index}]");
        if let Some(name) = port.name.as_deref().filter(|name| !name.is_empty()) {
            let problems = net::port_name_problems(name);
            if problems.is_empty() && !names.insert(name) {
                errs.duplicate(format!("{path}.name"), name);
            }
            text::report(problems, name, format_args!("{path}.name"), errs);
        }
        match port.container_port {
            0 => errs.required(format!("{path}.containerPort"), ""),
            number => net::validate_port_number(number, &format!("{path}.containerPort"), errs),
        }
        if let Some(number) = port.host_port.filter(|number| *number != 0) {
            net::validate_port_number(number, &format!("{path}.hostPort"), errs);
        }
        text::required_one_of(port.protocol.as_deref(), net::PROTOCOLS, &format!("{path}.protocol"), errs);
        if let Some(ip) = port.host_ip.as_deref().filter(|ip| !ip.is_empty()) {
            net::validate_ip(ip, &format!("{path}.hostIP"), errs);
        }
    }
}

fn validate_unique_host_ports(container: &Container, seen: &mut HashSet<String>, path: &str, errs: &mut FieldErrors) {
    for (index, port) in container.ports.iter().flatten().enumerate() {
        let Some(number) = port.host_port.filter(|number| *number != 0) else { continue };
        let (protocol, ip) =
            (port.protocol.as_deref().unwrap_or_default(), port.host_ip.as_deref().unwrap_or_default());
        let text = format!("{protocol}/{ip}/{number}");
        if seen.contains(&text) {
            errs.duplicate(format!("{path}.ports[{index}].hostPort"), &text);
        }
        seen.insert(text);
    }
}

fn validate_mounts(
    mounts: &[VolumeMount],
    devices: &[VolumeDevice],
    privileged: bool,
    pod: &PodContext<'_>,
    path: &str,
    errs: &mut FieldErrors,
) {
    let mut targets = HashSet::new();
    for (index, mount) in mounts.iter().enumerate() {
        let path = format!("{path}.volumeMounts[{index}]");
        text::required(&mount.name, format_args!("{path}.name"), errs);
        if !pod.volumes.contains_key(mount.name.as_str()) {
            errs.not_found(format!("{path}.name"), &mount.name);
        }
        if mount.mount_path.is_empty() {
            errs.required(format!("{path}.mountPath"), "");
        } else if !targets.insert(&mount.mount_path) {
            errs.invalid(format!("{path}.mountPath"), &mount.mount_path, "must be unique");
        }
        if devices.iter().any(|device| device.name == mount.name) {
            errs.invalid(format!("{path}.name"), &mount.name, "must not already exist in volumeDevices");
        }
        if devices.iter().any(|device| device.device_path == mount.mount_path) {
            let why = "must not already exist as a path in volumeDevices";
            errs.invalid(format!("{path}.mountPath"), &mount.mount_path, why);
        }
        paths::validate_sub_path(mount, &path, errs);
        let propagation = mount.mount_propagation.as_deref();
        if let Some(mode) = propagation {
            let known = ["Bidirectional", "HostToContainer", "None"];
            if !known.contains(&mode) {
                errs.not_supported(format!("{path}.mountPropagation"), mode, &known);
            } else if mode == "Bidirectional" && !privileged {
                let why = "Bidirectional mount propagation is available only to privileged containers";
                errs.forbidden(format!("{path}.mountPropagation"), why);
            }
        }
        let path = format!("{path}.recursiveReadOnly");
        match mount.recursive_read_only.as_deref() {
            None | Some("Disabled") => {}
            Some("Enabled" | "IfPossible") => {
                if mount.read_only != Some(true) {
                    errs.forbidden(&path, "may only be specified when readOnly is true");
                }
                if !matches!(propagation, None | Some("None")) {
                    errs.forbidden(path, "may only be specified when mountPropagation is None or not specified");
                }
            }
            Some(other) => errs.not_supported(path, other, &["Disabled", "Enabled", "IfPossible"]),
        }
    }
}

fn validate_devices(
    devices: &[VolumeDevice],
    mounts: &[VolumeMount],
    pod: &PodContext<'_>,
    path: &str,
    errs: &mut FieldErrors,
) {
    for (index, device) in devices.iter().enumerate() {
        let path = format!("{path}.volumeDevices[{index}]");
        let (name, target) = (device.name.as_str(), device.device_path.as_str());
        text::required(name, format_args!("{path}.name"), errs);
        if devices[..index].iter().any(|before| before.name == name) {
            errs.invalid(format!("{path}.name"), name, "must be unique");
        }
        match pod.volumes.get(name) {
            None => errs.not_found(format!("{path}.name"), name),
            Some(volume) if volume.persistent_volume_claim.is_none() && volume.ephemeral.is_none() => {
                let why = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                errs.invalid(format!("{path}.name"), name, why);
            }
            Some(_) => {}
        }
        text::required(target, format_args!("{path}.devicePath"), errs);
        if devices[..index].iter().any(|before| before.device_path == target) {
            errs.invalid(format!("{path}.devicePath"), target, "must be unique");
        }
        if target.split('/').any(|part| part == "..") {
            errs.invalid(format!("{path}.devicePath"), target, "can not contain backsteps ('..')");
        }
        if mounts.iter().any(|mount| mount.mount_path == target) {
            errs.invalid(format!("{path}.devicePath"), target, "must not already exist as a path in volumeMounts");
        }
        if mounts.iter().any(|mount| mount.name == name) {
            errs.invalid(format!("{path}.name"), name, "must not already exist in volumeMounts");
        }
    }
}

/// Whether an init container runs beside the regular containers.
pub(super) fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}
