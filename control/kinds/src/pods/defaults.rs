//! Pod spec defaulting.
//!
//! Source: pkg/apis/core/v1/defaults.go of Kubernetes v1.36.

use corten_api::Typed;
use corten_api::api::core::v1::{
    Container, EphemeralContainer, HTTPGetAction, Lifecycle, LifecycleHandler, ObjectFieldSelector, PodSpec, Probe,
    ResourceRequirements, Volume,
};

use super::resources::{HUGE_PAGES_PREFIX, aggregate, is_pod_level};
use crate::text::default_if_empty;

/// Applies the defaults common to pods and pod templates.
pub(super) fn pod_spec(spec: &mut PodSpec) {
    default_if_empty(&mut spec.restart_policy, "Always");
    default_if_empty(&mut spec.dns_policy, "ClusterFirst");
    default_if_empty(&mut spec.scheduler_name, "default-scheduler");
    spec.termination_grace_period_seconds.get_or_insert(30);
    spec.security_context.get_or_insert_default();
    if spec.service_account.is_none() {
        spec.service_account = spec.service_account_name.clone();
    } else if spec.service_account_name.is_none() {
        spec.service_account_name = spec.service_account.clone();
    }
    spec.init_containers.iter_mut().flatten().chain(&mut spec.containers).for_each(container);
    for ephemeral in spec.ephemeral_containers.iter_mut().flatten() {
        let mut plain = as_container(ephemeral);
        container(&mut plain);
        copy_defaults(ephemeral, plain);
    }
    spec.volumes.iter_mut().flatten().for_each(volume);
}

/// Applies all pod defaults, including those that templates do not get.
pub(super) fn pod(spec: &mut PodSpec) {
    pod_spec(spec);
    // The deprecated alias loses if both are set.
    spec.service_account.clone_from(&spec.service_account_name);
    spec.termination_grace_period_seconds =
        spec.termination_grace_period_seconds.map(|seconds| if seconds < 0 { 1 } else { seconds });
    spec.enable_service_links.get_or_insert(true);
    let host_network = spec.host_network == Some(true);
    for container in spec.init_containers.iter_mut().flatten().chain(&mut spec.containers) {
        if let Some(resources) = &mut container.resources {
            self::resources(resources);
        }
        for port in container.ports.iter_mut().flatten().filter(|_| host_network) {
            port.host_port.get_or_insert(port.container_port);
        }
    }
    pod_resources(spec);
}

fn container(container: &mut Container) {
    let policy = image_pull_policy(container.image.as_deref().unwrap_or_default());
    default_if_empty(&mut container.image_pull_policy, policy);
    default_if_empty(&mut container.termination_message_path, "/dev/termination-log");
    default_if_empty(&mut container.termination_message_policy, "File");
    for port in container.ports.iter_mut().flatten() {
        default_if_empty(&mut port.protocol, "TCP");
    }
    for from in container.env.iter_mut().flatten().filter_map(|variable| variable.value_from.as_mut()) {
        from.field_ref.iter_mut().for_each(field_ref);
        if let Some(file) = &mut from.file_key_ref {
            file.optional.get_or_insert(false);
        }
    }
    let probes = [&mut container.readiness_probe, &mut container.liveness_probe, &mut container.startup_probe];
    probes.into_iter().flatten().for_each(probe);
    if let Some(Lifecycle { post_start, pre_stop, .. }) = &mut container.lifecycle {
        for LifecycleHandler { http_get, .. } in [post_start, pre_stop].into_iter().flatten() {
            http_get.iter_mut().for_each(self::http_get);
        }
    }
    container.resources.get_or_insert_default();
}

/// Converts an ephemeral container to a `Container`, to share defaulting and validation.
pub(super) fn as_container(ephemeral: &EphemeralContainer) -> Container {
    let EphemeralContainer { name, image, ports, env, env_from, .. } = ephemeral.clone();
    Container {
        name,
        image,
        ports,
        env,
        env_from,
        image_pull_policy: ephemeral.image_pull_policy.clone(),
        lifecycle: ephemeral.lifecycle.clone(),
        liveness_probe: ephemeral.liveness_probe.clone(),
        readiness_probe: ephemeral.readiness_probe.clone(),
        resize_policy: ephemeral.resize_policy.clone(),
        resources: ephemeral.resources.clone(),
        restart_policy: ephemeral.restart_policy.clone(),
        restart_policy_rules: ephemeral.restart_policy_rules.clone(),
        security_context: ephemeral.security_context.clone(),
        startup_probe: ephemeral.startup_probe.clone(),
        termination_message_path: ephemeral.termination_message_path.clone(),
        termination_message_policy: ephemeral.termination_message_policy.clone(),
        volume_devices: ephemeral.volume_devices.clone(),
        volume_mounts: ephemeral.volume_mounts.clone(),
        ..Container::default()
    }
}

/// Copies defaulted fields back to the ephemeral container.
fn copy_defaults(ephemeral: &mut EphemeralContainer, plain: Container) {
    ephemeral.image_pull_policy = plain.image_pull_policy;
    ephemeral.termination_message_path = plain.termination_message_path;
    ephemeral.termination_message_policy = plain.termination_message_policy;
    ephemeral.env = plain.env;
    // Fields forbidden in ephemeral containers are kept, so that validation can reject them.
    ephemeral.ports = plain.ports;
    ephemeral.resources = plain.resources;
}

/// Defaults missing requests to their limits.
fn resources(resources: &mut ResourceRequirements) {
    let Some(limits) = &resources.limits else { return };
    let requests = resources.requests.get_or_insert_default();
    for (name, amount) in limits {
        requests.entry(name.clone()).or_insert_with(|| amount.clone());
    }
}

/// Defaults pod-level huge page limits to those of the containers. If the pod has limits, defaults its requests to those
/// of the containers, or else to the limits.
fn pod_resources(spec: &mut PodSpec) {
    let Some(mut pod_level) = spec.resources.take_if(|resources| *resources != ResourceRequirements::default()) else {
        return;
    };
    for (name, amount) in aggregate(spec, |resources| resources.limits.as_ref()) {
        let is_requested = pod_level.requests.as_ref().is_some_and(|requests| requests.contains_key(&name));
        if name.starts_with(HUGE_PAGES_PREFIX) && !is_requested {
            pod_level.limits.get_or_insert_default().entry(name).or_insert_with(|| amount.into());
        }
    }
    if let Some(limits) = pod_level.limits.as_ref().filter(|limits| !limits.is_empty()) {
        let aggregated = aggregate(spec, |resources| resources.requests.as_ref()).into_iter();
        let aggregated = aggregated.filter(|(name, _)| !name.starts_with(HUGE_PAGES_PREFIX));
        let defaults = aggregated.map(|(name, amount)| (name, amount.into())).chain(limits.clone());
        for (name, amount) in defaults.filter(|(name, _)| is_pod_level(name)) {
            pod_level.requests.get_or_insert_default().entry(name).or_insert(amount);
        }
    }
    spec.resources = Some(pod_level);
}

/// `Always` for `latest` and for images without tag, else `IfNotPresent`.
fn image_pull_policy(image: &str) -> &'static str {
    let name = image.rsplit('/').next().unwrap_or_default();
    let (has_digest, name) = name.split_once('@').map_or((false, name), |(name, _)| (true, name));
    match name.split_once(':') {
        None if has_digest => "IfNotPresent",
        None | Some((_, "latest")) => "Always",
        Some(_) => "IfNotPresent",
    }
}

fn probe(probe: &mut Probe) {
    for (field, default) in [
        (&mut probe.timeout_seconds, 1),
        (&mut probe.period_seconds, 10),
        (&mut probe.success_threshold, 1),
        (&mut probe.failure_threshold, 3),
    ] {
        if field.is_none_or(|value| value == 0) {
            *field = Some(default);
        }
    }
    probe.http_get.iter_mut().for_each(http_get);
    if let Some(grpc) = &mut probe.grpc {
        grpc.service.get_or_insert_default();
    }
}

fn http_get(action: &mut HTTPGetAction) {
    default_if_empty(&mut action.path, "/");
    default_if_empty(&mut action.scheme, "HTTP");
}

fn field_ref(field: &mut ObjectFieldSelector) {
    default_if_empty(&mut field.api_version, "v1");
}

fn volume(volume: &mut Volume) {
    const MODE: i32 = 0o644;
    if let Some(source) = &mut volume.config_map {
        source.default_mode.get_or_insert(MODE);
    }
    if let Some(source) = &mut volume.secret {
        source.default_mode.get_or_insert(MODE);
    }
    if let Some(source) = &mut volume.host_path {
        source.type_.get_or_insert_default();
    }
    if let Some(source) = &mut volume.downward_api {
        source.default_mode.get_or_insert(MODE);
        source.items.iter_mut().flatten().filter_map(|item| item.field_ref.as_mut()).for_each(field_ref);
    }
    if let Some(source) = &mut volume.projected {
        source.default_mode.get_or_insert(MODE);
        for projection in source.sources.iter_mut().flatten() {
            if let Some(token) = &mut projection.service_account_token {
                token.expiration_seconds.get_or_insert(3600);
            }
            if let Some(certificate) = &mut projection.pod_certificate {
                certificate.max_expiration_seconds.get_or_insert(86_400);
            }
            if let Some(downward) = &mut projection.downward_api {
                downward.items.iter_mut().flatten().filter_map(|item| item.field_ref.as_mut()).for_each(field_ref);
            }
        }
    }
    if let Some(source) = &mut volume.iscsi {
        default_if_empty(&mut source.iscsi_interface, "default");
    }
    if let Some(source) = &mut volume.rbd {
        default_if_empty(&mut source.pool, "rbd");
        default_if_empty(&mut source.user, "admin");
        default_if_empty(&mut source.keyring, "/etc/ceph/keyring");
    }
    if let Some(source) = &mut volume.azure_disk {
        source.caching_mode.get_or_insert_with(|| "ReadWrite".to_owned());
        source.kind.get_or_insert_with(|| "Shared".to_owned());
        source.fs_type.get_or_insert_with(|| "ext4".to_owned());
        source.read_only.get_or_insert(false);
    }
    if let Some(source) = &mut volume.scale_io {
        default_if_empty(&mut source.storage_mode, "ThinProvisioned");
        default_if_empty(&mut source.fs_type, "xfs");
    }
    if let Some(template) = volume.ephemeral.as_mut().and_then(|source| source.volume_claim_template.as_mut()) {
        template.spec.volume_mode.get_or_insert_with(|| "Filesystem".to_owned());
    }
    if let Some(source) = &mut volume.image {
        let policy = source.reference.as_deref().map_or("IfNotPresent", image_pull_policy);
        default_if_empty(&mut source.pull_policy, policy);
    }
    let has_source = volume.to_value().is_ok_and(|value| value.as_object().is_some_and(|map| map.len() > 1));
    if !has_source {
        volume.empty_dir.get_or_insert_default();
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn pull_policy_defaults_by_tag() {
        for (image, policy) in [
            ("web", "Always"),
            ("web:latest", "Always"),
            ("web:1", "IfNotPresent"),
            ("localhost:5000/web", "Always"),
            ("localhost:5000/web:v1", "IfNotPresent"),
            ("web@sha256:00", "IfNotPresent"),
        ] {
            assert_eq!(super::image_pull_policy(image), policy, "{image}");
        }
    }
}
