//! `Config` and `HostConfig` of the API. Optional lists and maps keep the difference between null and empty.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::filters::Labels;

/// A set, which Go encodes as a map of empty objects.
pub(super) type Set = BTreeMap<String, Value>;

/// The settings that an image can provide defaults for.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Config {
    pub(super) hostname: String,
    pub(super) domainname: String,
    pub(super) user: String,
    pub(super) attach_stdin: bool,
    pub(super) attach_stdout: bool,
    pub(super) attach_stderr: bool,
    #[serde(skip_serializing_if = "Set::is_empty")]
    pub(super) exposed_ports: Set,
    pub(super) tty: bool,
    pub(super) open_stdin: bool,
    pub(super) stdin_once: bool,
    pub(super) env: Option<Vec<String>>,
    pub(super) cmd: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) healthcheck: Option<HealthConfig>,
    pub(super) image: String,
    pub(super) volumes: Option<Set>,
    pub(super) working_dir: String,
    pub(super) entrypoint: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) network_disabled: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) mac_address: String,
    pub(super) on_build: Option<Vec<String>>,
    pub(super) labels: Labels,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) stop_signal: String,
    /// Seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) stop_timeout: Option<i64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) shell: Vec<String>,
}

/// A health check. Times are in nanoseconds, and 0 selects the default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct HealthConfig {
    #[serde(skip_serializing_if = "is_default")]
    pub(super) test: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) interval: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) timeout: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) start_period: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) start_interval: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) retries: i64,
}

/// The settings that depend on the host. Fields of type `Value` are passed to the networks, or refused if set.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct HostConfig {
    pub(super) binds: Option<Vec<String>>,
    #[serde(rename = "ContainerIDFile")]
    container_id_file: String,
    pub(super) log_config: LogConfig,
    pub(super) network_mode: String,
    pub(super) port_bindings: Option<BTreeMap<String, Vec<PortBinding>>>,
    pub(super) restart_policy: RestartPolicy,
    pub(super) auto_remove: bool,
    pub(super) volume_driver: String,
    pub(super) volumes_from: Option<Vec<String>>,
    /// Rows and columns.
    pub(super) console_size: [u16; 2],
    #[serde(skip_serializing_if = "is_default")]
    pub(super) annotations: Labels,
    pub(super) cap_add: Option<Vec<String>>,
    pub(super) cap_drop: Option<Vec<String>>,
    pub(super) cgroupns_mode: String,
    dns: Value,
    dns_options: Value,
    dns_search: Value,
    extra_hosts: Value,
    pub(super) group_add: Option<Vec<String>>,
    pub(super) ipc_mode: String,
    cgroup: String,
    pub(super) links: Value,
    pub(super) oom_score_adj: i32,
    pub(super) pid_mode: String,
    pub(super) privileged: bool,
    pub(super) publish_all_ports: bool,
    pub(super) readonly_rootfs: bool,
    pub(super) security_opt: Option<Vec<String>>,
    #[serde(skip_serializing_if = "is_default")]
    storage_opt: Labels,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) tmpfs: Labels,
    #[serde(rename = "UTSMode")]
    pub(super) uts_mode: String,
    pub(super) userns_mode: String,
    pub(super) shm_size: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) sysctls: Labels,
    pub(super) runtime: String,
    pub(super) isolation: String,
    pub(super) cpu_shares: i64,
    pub(super) memory: i64,
    pub(super) nano_cpus: i64,
    pub(super) cgroup_parent: String,
    pub(super) blkio_weight: u16,
    blkio_weight_device: Value,
    pub(super) blkio_device_read_bps: Option<Vec<Throttle>>,
    pub(super) blkio_device_write_bps: Option<Vec<Throttle>>,
    #[serde(rename = "BlkioDeviceReadIOps")]
    pub(super) blkio_device_read_iops: Option<Vec<Throttle>>,
    #[serde(rename = "BlkioDeviceWriteIOps")]
    pub(super) blkio_device_write_iops: Option<Vec<Throttle>>,
    pub(super) cpu_period: i64,
    pub(super) cpu_quota: i64,
    cpu_realtime_period: i64,
    cpu_realtime_runtime: i64,
    pub(super) cpuset_cpus: String,
    pub(super) cpuset_mems: String,
    pub(super) devices: Option<Vec<DeviceMapping>>,
    pub(super) device_cgroup_rules: Option<Vec<String>>,
    device_requests: Value,
    #[serde(skip_serializing_if = "is_default")]
    kernel_memory: i64,
    #[serde(rename = "KernelMemoryTCP", skip_serializing_if = "is_default")]
    kernel_memory_tcp: i64,
    pub(super) memory_reservation: i64,
    pub(super) memory_swap: i64,
    pub(super) memory_swappiness: Option<i64>,
    pub(super) oom_kill_disable: Option<bool>,
    pub(super) pids_limit: Option<i64>,
    pub(super) ulimits: Option<Vec<Ulimit>>,
    cpu_count: i64,
    cpu_percent: i64,
    #[serde(rename = "IOMaximumIOps")]
    io_maximum_iops: u64,
    #[serde(rename = "IOMaximumBandwidth")]
    io_maximum_bandwidth: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) mounts: Vec<MountSpec>,
    pub(super) masked_paths: Option<Vec<String>>,
    pub(super) readonly_paths: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) init: Option<bool>,
}

/// The fields of [`HostConfig`] that must be unset.
pub(super) const UNSUPPORTED_FIELDS: [&str; 12] = [
    "BlkioWeightDevice",
    "Cgroup",
    "CpuCount",
    "CpuPercent",
    "CpuRealtimePeriod",
    "CpuRealtimeRuntime",
    "DeviceRequests",
    "IOMaximumBandwidth",
    "IOMaximumIOps",
    "KernelMemory",
    "KernelMemoryTCP",
    "StorageOpt",
];

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct LogConfig {
    #[serde(rename = "Type")]
    pub(super) driver: String,
    pub(super) config: Labels,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct PortBinding {
    host_ip: String,
    host_port: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct RestartPolicy {
    pub(super) name: String,
    pub(super) maximum_retry_count: i64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Throttle {
    pub(super) path: String,
    pub(super) rate: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct DeviceMapping {
    pub(super) path_on_host: String,
    pub(super) path_in_container: String,
    pub(super) cgroup_permissions: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Ulimit {
    pub(super) name: String,
    pub(super) hard: i64,
    pub(super) soft: i64,
}

/// An entry of `HostConfig.Mounts`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct MountSpec {
    #[serde(rename = "Type")]
    pub(super) kind: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) source: String,
    pub(super) target: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) read_only: bool,
    #[serde(skip_serializing_if = "is_default")]
    consistency: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) bind_options: Option<BindOptions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) volume_options: Option<VolumeOptions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tmpfs_options: Option<TmpfsOptions>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct BindOptions {
    #[serde(skip_serializing_if = "is_default")]
    pub(super) propagation: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) non_recursive: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) create_mountpoint: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) read_only_non_recursive: bool,
    #[serde(skip_serializing_if = "is_default")]
    read_only_force_recursive: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct VolumeOptions {
    #[serde(skip_serializing_if = "is_default")]
    pub(super) no_copy: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) labels: Option<Labels>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) subpath: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) driver_config: Option<DriverConfig>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct DriverConfig {
    #[serde(skip_serializing_if = "is_default")]
    pub(super) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) options: Option<Labels>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct TmpfsOptions {
    #[serde(skip_serializing_if = "is_default")]
    pub(super) size_bytes: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) mode: u32,
    /// Each is a flag, or a key and a value.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) options: Vec<Vec<String>>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Returns the items of an optional list.
pub(super) fn items<T>(list: &Option<Vec<T>>) -> &[T] {
    list.as_deref().unwrap_or_default()
}

/// Returns the name of an environment entry, `NAME=value` or `NAME`.
pub(super) fn variable_name(entry: &str) -> &str {
    entry.split_once('=').map_or(entry, |(name, _)| name)
}

impl Config {
    /// Fills in the image's defaults.
    pub(super) fn merge(&mut self, image: Self) {
        for (value, default) in [
            (&mut self.user, image.user),
            (&mut self.working_dir, image.working_dir),
            (&mut self.stop_signal, image.stop_signal),
        ] {
            if value.is_empty() {
                *value = default;
            }
        }
        if self.working_dir.starts_with('/') {
            self.working_dir = corten_runtime::normalize(&self.working_dir).to_string_lossy().into_owned();
        }
        for entry in image.env.unwrap_or_default() {
            if !items(&self.env).iter().any(|set| variable_name(set) == variable_name(&entry)) {
                self.env.get_or_insert_default().push(entry);
            }
        }
        for (key, value) in image.labels {
            self.labels.entry(key).or_insert(value);
        }
        let exposed = std::mem::take(&mut self.exposed_ports).into_keys().chain(image.exposed_ports.into_keys());
        let with_protocol = |port: String| if port.contains('/') { port } else { format!("{port}/tcp") };
        self.exposed_ports = exposed.map(|port| (with_protocol(port), json!({}))).collect();
        let volumes = [self.volumes.take(), image.volumes].into_iter().flatten().flat_map(Set::into_keys);
        self.volumes = Some(volumes.map(|path| (path, json!({}))).collect::<Set>()).filter(|set| !set.is_empty());
        if items(&self.entrypoint).is_empty() {
            if items(&self.cmd).is_empty() {
                self.cmd = image.cmd;
            }
            self.entrypoint = self.entrypoint.take().or(image.entrypoint);
        }
        // `--entrypoint ""` removes the image's entrypoint and command.
        if items(&self.entrypoint) == [""] {
            self.entrypoint = Some(Vec::new());
        }
        if self.shell.is_empty() {
            self.shell = image.shell;
        }
        if let Some(default) = image.healthcheck {
            self.healthcheck.get_or_insert_default().merge(default);
        }
    }

    /// Returns the program and its arguments.
    pub(super) fn command(&self) -> Vec<String> {
        [items(&self.entrypoint), items(&self.cmd)].concat()
    }
}

impl HealthConfig {
    fn merge(&mut self, image: Self) {
        if self.test.is_empty() {
            self.test = image.test;
        }
        for (value, default) in [
            (&mut self.interval, image.interval),
            (&mut self.timeout, image.timeout),
            (&mut self.start_period, image.start_period),
            (&mut self.start_interval, image.start_interval),
            (&mut self.retries, image.retries),
        ] {
            if *value == 0 {
                *value = default;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::go_json::from_value;

    #[test]
    fn the_command_combines_the_request_and_the_image() {
        let image = json!({"Entrypoint": ["init"], "Cmd": ["serve"]});
        for (request, expected) in [
            (json!({}), "init serve"),
            (json!({"Cmd": ["check"]}), "init check"),
            (json!({"Entrypoint": ["sh"]}), "sh"),
            (json!({"Entrypoint": []}), "serve"),
            (json!({"Entrypoint": [""]}), ""),
            (json!({"Entrypoint": "", "Cmd": "ls"}), "ls"),
        ] {
            let mut config: Config = from_value(request.clone()).unwrap();
            config.merge(from_value(image.clone()).unwrap());
            assert_eq!(config.command().join(" "), expected, "{request}");
        }
    }
}
