//! Applies a pod's [`PodOptions`] to the runtime's specs. Pure.

use std::path::PathBuf;

use corten_api::pod_options::{DeviceRule, PodOptions};
use serde_json::json;

use crate::ports::{ContainerExtensions, ContainerSpec, Device, PodSpec, Resources};

/// Applies the settings of the sandbox, except for its network.
pub(crate) fn apply_to_pod(options: &PodOptions, spec: &mut PodSpec) {
    spec.extensions.host_uts = options.host_uts == Some(true);
    spec.extensions.domain_name = options.domain_name.clone().unwrap_or_default();
    // Pods compete through their own cgroups.
    spec.resources.cpu_shares = options.cpu_shares.map(u64::from).or(spec.resources.cpu_shares);
}

/// Applies the settings of a container.
pub(crate) fn apply_to_container(options: &PodOptions, spec: &mut ContainerSpec) {
    spec.devices.extend(options.devices.iter().map(|device| Device {
        source: PathBuf::from(&device.source),
        target: PathBuf::from(&device.target),
        access: device.access.clone(),
    }));
    if let Some(user) = &options.user {
        spec.user.name.clone_from(user);
    }
    spec.oom_score_adj = options.oom_score_adj.unwrap_or(spec.oom_score_adj);
    apply_to_resources(options, &mut spec.resources);
    let limits = options.ulimits.iter();
    let extensions = ContainerExtensions {
        // -1 becomes the largest number, which is no limit.
        rlimits: limits.map(|(name, it)| (name.clone(), it.soft.cast_unsigned(), it.hard.cast_unsigned())).collect(),
        tmpfs: options.tmpfs.iter().map(|(path, options)| (PathBuf::from(path), options.clone())).collect(),
        fill: options.fill.iter().map(PathBuf::from).collect(),
        host_cgroup_namespace: options.host_cgroup == Some(true),
        oci_resources: oci_resources(options),
    };
    spec.extensions = (extensions != ContainerExtensions::default()).then(|| Box::new(extensions));
}

/// Applies the cgroup limits of a container.
pub(crate) fn apply_to_resources(options: &PodOptions, resources: &mut Resources) {
    resources.cpu_shares = options.cpu_shares.map(u64::from).or(resources.cpu_shares);
    resources.pids_limit = options.pids_limit.map(i64::from).or(resources.pids_limit);
    resources.cpuset = options.cpuset.clone().or(resources.cpuset.take());
}

/// With any such object, the OOM killer ends single processes.
fn oci_resources(options: &PodOptions) -> Option<String> {
    if options.device_rules.is_empty() {
        return (options.single_process_oom == Some(true)).then(|| "{}".to_owned());
    }
    let allowed = options.device_rules.iter().filter_map(|rule| DeviceRule::parse(rule)).map(
        |rule| json!({"allow": true, "type": rule.kind, "major": rule.major, "minor": rule.minor, "access": rule.access}),
    );
    let rules: Vec<_> = [json!({"allow": false, "access": "rwm"})].into_iter().chain(allowed).collect();
    Some(json!({"devices": rules}).to_string())
}
