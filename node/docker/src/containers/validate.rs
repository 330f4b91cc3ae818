//! Checks the settings of a container, and fills in their defaults.

use corten_runtime::{MASKED_PATHS, READ_ONLY_PATHS};
use serde_json::{Value, json};

use super::config::{Config, HostConfig, RestartPolicy, UNSUPPORTED_FIELDS, items, variable_name};
use super::{log_options, resources, spec};
use crate::error::{Error, Result};

pub(super) const DEFAULT_SHM_BYTES: i64 = 64 << 20;
const MIN_MEMORY_BYTES: i64 = 6 << 20;
const MAX_HOSTNAME_BYTES: usize = 64;
/// buildx sets this for its builders without being asked to. Any other parent is a request for its limits.
const BUILDX_CGROUP_PARENT: &str = "/docker/buildx";
/// The least time in a health check, in nanoseconds.
const MIN_HEALTH_TIME: i64 = 1_000_000;

fn require(condition: bool, message: impl Into<String>) -> Result<()> {
    if condition { Ok(()) } else { Err(Error::bad_request(message)) }
}

/// Checks a `Config` that has the image's defaults.
pub(super) fn config(config: &Config) -> Result<()> {
    require(!config.command().is_empty(), "no command specified")?;
    let Config { working_dir, hostname, .. } = config;
    require(
        working_dir.is_empty() || working_dir.starts_with('/'),
        format!("the working directory '{working_dir}' is invalid, it needs to be an absolute path"),
    )?;
    require(
        hostname.len() <= MAX_HOSTNAME_BYTES && !hostname.contains(char::is_whitespace),
        format!("invalid hostname {hostname:?}: it may have at most {MAX_HOSTNAME_BYTES} bytes, and no spaces"),
    )?;
    environment(items(&config.env))?;
    user(&config.user)?;
    spec::stop_signal(config)?;
    let Some(check) = &config.healthcheck else { return Ok(()) };
    for (name, time) in [
        ("Interval", check.interval),
        ("Timeout", check.timeout),
        ("StartPeriod", check.start_period),
        ("StartInterval", check.start_interval),
    ] {
        require(time == 0 || time >= MIN_HEALTH_TIME, format!("{name} in Healthcheck cannot be less than 1ms"))?;
    }
    require(check.retries >= 0, "Retries in Healthcheck cannot be negative")?;
    let kind = check.test.first().map_or("NONE", String::as_str);
    require(
        ["NONE", "CMD", "CMD-SHELL"].contains(&kind),
        format!("invalid health check type {kind:?}: use CMD, CMD-SHELL or NONE"),
    )
}

/// Checks the numbers in `USER[:GROUP]`.
pub(super) fn user(text: &str) -> Result<()> {
    let mut numbers = text.split(':').filter_map(|part| part.parse::<i128>().ok());
    require(
        numbers.all(|id| (0..=i32::MAX.into()).contains(&id)),
        format!("invalid user {text:?}: uids and gids must be in range 0-{}", i32::MAX),
    )
}

pub(super) fn environment(entries: &[String]) -> Result<()> {
    entries.iter().try_for_each(|entry| {
        require(
            !variable_name(entry).is_empty() && !entry.contains('\0'),
            format!("invalid environment variable: {entry}"),
        )
    })
}

/// Fills in the defaults of a `HostConfig`, checks it, and returns warnings. Mounts and networks are checked by their
/// modules.
pub(super) fn host_config(host: &mut HostConfig, has_cgroup_v2: bool) -> Result<Vec<String>> {
    for (name, value, allowed) in [
        ("cgroup namespace mode", &mut host.cgroupns_mode, &["private", "host"][..]),
        ("IPC mode", &mut host.ipc_mode, &["private", "shareable", "host", "none", "container:"]),
        ("PID mode", &mut host.pid_mode, &["", "host", "container:"]),
        ("UTS mode", &mut host.uts_mode, &["", "host"]),
        ("USER mode", &mut host.userns_mode, &["", "host"]),
        ("runtime name", &mut host.runtime, &["runc", "io.containerd.runc.v2"]),
        ("isolation", &mut host.isolation, &["", "default"]),
    ] {
        if value.is_empty() {
            allowed[0].clone_into(value);
        }
        let kind = value.split_inclusive(':').next().unwrap_or_default();
        require(allowed.contains(&kind) && !value.ends_with(':'), format!("invalid {name}: {value}"))?;
    }
    if ["", "default"].contains(&host.network_mode.as_str()) {
        "bridge".clone_into(&mut host.network_mode);
    }
    require(
        !host.annotations.contains_key(""),
        "invalid Annotations: the empty string is not permitted as an annotation key",
    )?;
    let mut warnings = log_options::check(&mut host.log_config)?;
    if host.cgroup_parent == BUILDX_CGROUP_PARENT {
        warnings.push(format!(
            "The cgroup parent {BUILDX_CGROUP_PARENT} is not used: containers stay below Corten's --cgroup-root."
        ));
    }
    if host.memory_swap > 0 && !resources::has_swap_accounting() {
        warnings.push("Your kernel does not support swap limit capabilities. Memory limited without swap.".to_owned());
    }
    let publishes = host.publish_all_ports || host.port_bindings.iter().any(|ports| !ports.is_empty());
    if host.network_mode == "host" && publishes {
        warnings.push("Published ports are discarded when using host network mode".to_owned());
    }
    host.pids_limit = host.pids_limit.filter(|limit| *limit > 0);
    require(host.shm_size >= 0, "SHM size can not be less than 0")?;
    if host.shm_size == 0 {
        host.shm_size = DEFAULT_SHM_BYTES;
    }
    let score = host.oom_score_adj;
    require(
        (-1000..=1000).contains(&score),
        format!("Invalid value {score}, range for oom score adj is [-1000, 1000]."),
    )?;
    kernel_paths(host)?;
    sysctls(host)?;
    resources(host, has_cgroup_v2)?;
    if host.memory > 0 && host.memory_swap == 0 {
        host.memory_swap = host.memory.saturating_mul(2);
    }
    for names in [&mut host.cap_add, &mut host.cap_drop].into_iter().flatten() {
        for name in names {
            let upper = name.to_uppercase();
            *name = if upper == "ALL" || upper.starts_with("CAP_") { upper } else { format!("CAP_{upper}") };
        }
    }
    spec::check(host).map(|()| warnings)
}

/// Checks the fields that `docker update` can change, and refuses the unsupported ones.
pub(super) fn resources(host: &mut HostConfig, has_cgroup_v2: bool) -> Result<()> {
    let document = json!(host);
    if let Some(name) = UNSUPPORTED_FIELDS.into_iter().find(|name| is_set(&document[name])) {
        return Err(Error::unsupported(format_args!("HostConfig.{name} ({})", document[name])));
    }
    if !["", BUILDX_CGROUP_PARENT].contains(&host.cgroup_parent.as_str()) {
        return Err(Error::unsupported(format_args!("HostConfig.CgroupParent ({:?})", host.cgroup_parent)));
    }
    restart_policy(&mut host.restart_policy, host.auto_remove)?;
    host.memory_swappiness = host.memory_swappiness.filter(|value| *value != -1);
    host.pids_limit = host.pids_limit.map(|limit| limit.max(0));
    let shares = host.cpu_shares;
    require(shares >= 0, format!("invalid CPU shares ({shares}): value must be a positive integer"))?;
    resources::check_cpusets(host)?;
    let HostConfig { memory, memory_swap, memory_reservation, nano_cpus, cpu_period, cpu_quota, .. } = *host;
    for (is_valid, message) in [
        (memory == 0 || memory >= MIN_MEMORY_BYTES, "Minimum memory limit allowed is 6MB"),
        (
            memory_reservation == 0 || memory_reservation >= MIN_MEMORY_BYTES,
            "Minimum memory reservation allowed is 6MB",
        ),
        (
            memory_swap <= 0 || memory_swap >= memory,
            "Minimum memoryswap limit should be larger than memory limit, see usage",
        ),
        (
            memory_swap <= 0 || memory > 0,
            "You should always set the Memory limit when using Memoryswap limit, see usage",
        ),
        (
            memory == 0 || memory >= memory_reservation,
            "Minimum memory limit can not be less than memory reservation limit, see usage",
        ),
        (
            host.memory_swappiness.is_none_or(|value| (0..=100).contains(&value)),
            "valid memory swappiness range is 0-100",
        ),
        (nano_cpus == 0 || cpu_period == 0, "Conflicting options: Nano CPUs and CPU Period cannot both be set"),
        (nano_cpus == 0 || cpu_quota == 0, "Conflicting options: Nano CPUs and CPU Quota cannot both be set"),
        (nano_cpus == 0 || nano_cpus >= 10_000_000, "range of CPUs is from 0.01 to the number of CPUs available"),
        (
            cpu_period == 0 || (1000..=1_000_000).contains(&cpu_period),
            "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)",
        ),
        (cpu_quota <= 0 || cpu_quota >= 1000, "CPU cfs quota can not be less than 1ms (i.e. 1000)"),
        (
            host.blkio_weight == 0 || (10..=1000).contains(&host.blkio_weight),
            "Range of blkio weight is from 10 to 1000",
        ),
        (
            !has_cgroup_v2 || host.memory_swappiness.unwrap_or(0) == 0,
            "MemorySwappiness needs cgroup v1, and this host has v2",
        ),
        (!has_cgroup_v2 || host.oom_kill_disable != Some(true), "OomKillDisable needs cgroup v1, and this host has v2"),
    ] {
        require(is_valid, message)?;
    }
    if has_cgroup_v2 {
        // Some clients always send 0.
        host.memory_swappiness = None;
    }
    Ok(())
}

/// Whether a JSON value differs from Go's zero value.
pub(super) fn is_set(value: &Value) -> bool {
    ![json!(null), json!(false), json!(0), json!(""), json!([]), json!({})].contains(value)
}

fn restart_policy(policy: &mut RestartPolicy, auto_remove: bool) -> Result<()> {
    if policy.name.is_empty() {
        "no".clone_into(&mut policy.name);
    }
    let (name, retries) = (policy.name.as_str(), policy.maximum_retry_count);
    require(
        ["no", "always", "on-failure", "unless-stopped"].contains(&name),
        format!(
            "invalid restart policy: unknown policy '{name}'; use one of 'no', 'always', 'on-failure', or 'unless-stopped'"
        ),
    )?;
    require(
        retries == 0 || name == "on-failure",
        "invalid restart policy: maximum retry count can only be used with 'on-failure'",
    )?;
    require(retries >= 0, "invalid restart policy: maximum retry count cannot be negative")?;
    require(name == "no" || !auto_remove, "can't create 'AutoRemove' container with restart policy")
}

/// Fills in the default masked and read-only paths.
fn kernel_paths(host: &mut HostConfig) -> Result<()> {
    for (name, list, defaults) in [
        ("MaskedPaths", &mut host.masked_paths, &MASKED_PATHS[..]),
        ("ReadonlyPaths", &mut host.readonly_paths, &READ_ONLY_PATHS),
    ] {
        if let Some(path) = items(list).iter().find(|path| !path.starts_with('/')) {
            return Err(Error::bad_request(format!("invalid {name}: the path {path:?} must be absolute")));
        }
        if host.privileged {
            *list = None;
        } else {
            list.get_or_insert_with(|| defaults.iter().map(|&path| path.to_owned()).collect());
        }
    }
    Ok(())
}

/// Allows only the sysctls of namespaces that the container does not share.
fn sysctls(host: &HostConfig) -> Result<()> {
    let is_own = |mode: &str| mode != "host" && !mode.starts_with("container:");
    for name in host.sysctls.keys() {
        let is_ipc =
            ["kernel.msg", "kernel.sem", "kernel.shm", "fs.mqueue."].iter().any(|prefix| name.starts_with(prefix));
        let is_private = (name.starts_with("net.") && is_own(&host.network_mode)) || (is_ipc && is_own(&host.ipc_mode));
        require(
            is_private && !name.contains(['/', '\0']),
            format!("sysctl {name:?} is not allowed: it is not in a namespace of the container alone"),
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::go_json::from_value;

    #[test]
    fn invalid_and_unsupported_options_are_named() {
        for (host, expected) in [
            (
                json!({"DeviceRequests": [{"Count": -1}]}),
                "HostConfig.DeviceRequests ([{\"Count\":-1}]) is not supported",
            ),
            (json!({"cgroupParent": "x"}), "HostConfig.CgroupParent"),
            (json!({"IpcMode": "container:"}), "invalid IPC mode: container:"),
            (json!({"UTSMode": "container:db"}), "invalid UTS mode: container:db"),
            (json!({"DeviceCgroupRules": ["c 1:x r"]}), "invalid device cgroup rule format: 'c 1:x r'"),
            (json!({"CpusetCpus": "3-1"}), "Invalid value 3-1 for cpuset cpus"),
            (json!({"CpuShares": -1}), "invalid CPU shares (-1)"),
            (json!({"MaskedPaths": ["proc"]}), "must be absolute"),
            (json!({"Memory": 1024}), "Minimum memory limit"),
            (json!({"Sysctls": {"vm.swappiness": "1"}}), "sysctl \"vm.swappiness\""),
            (json!({"Sysctls": {"net.ipv4.ip_forward": "0"}, "NetworkMode": "host"}), "sysctl"),
            (json!({"SecurityOpt": ["label=type:x"]}), "label=type:x"),
            (json!({"CapAdd": ["FLY"]}), "unknown capability \"FLY\""),
            (json!({"Ulimits": [{"Name": "files"}]}), "invalid ulimit type: files"),
            (json!({"AutoRemove": true, "RestartPolicy": {"Name": "always"}}), "AutoRemove"),
        ] {
            let message = host_config(&mut from_value(host).unwrap(), true).unwrap_err().message;
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn the_cgroup_parent_of_buildx_causes_a_warning() {
        let warnings = host_config(&mut from_value(json!({"CgroupParent": "/docker/buildx"})).unwrap(), true).unwrap();
        std::assert_matches!(&warnings[..], [warning] if warning.contains("/docker/buildx is not used"));
    }

    #[test]
    fn zero_values_are_unset() {
        let host =
            json!({"DeviceRequests": [], "CgroupParent": "", "MemorySwappiness": -1, "StorageOpt": {}, "Dns": null});
        host_config(&mut from_value(host).unwrap(), true).unwrap();
    }
}
