//! Translates a container's settings into those of the runtime.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_runtime::{
    AppArmor, ContainerOptions, ContainerSpec, Device, Limit, LogLimits, PodOptions, PodSpec, Resources, Seccomp,
    Tmpfs, User, oci,
};
use serde_json::{Value, json};

use super::config::{Config, HostConfig, LogConfig, Throttle, items, variable_name};
use super::record::Record;
use super::validate::DEFAULT_SHM_BYTES;
use crate::error::{Error, Result};
use crate::networks::Mode;

const DEFAULT_STOP_TIMEOUT_SECONDS: i64 = 10;
const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The CFS period for `NanoCpus`, in microseconds.
const CPU_PERIOD: i64 = 100_000;

/// Checks the settings that are translated only at the start.
pub(super) fn check(host: &HostConfig) -> Result<()> {
    let all = [items(&host.cap_add), items(&host.cap_drop)].concat();
    let capabilities =
        corten_runtime::container_capabilities(&ContainerSpec { cap_add: all, ..ContainerSpec::default() });
    capabilities.map_err(|error| Error::bad_request(format!("invalid CapAdd or CapDrop: {error}")))?;
    security(host)?;
    rlimits(host)?;
    log_limits(&host.log_config, LogLimits::default()).map(drop)
}

/// Returns the sandbox of one run of a container.
pub(super) fn pod(record: &Record, run: &str) -> (PodSpec, PodOptions) {
    let (config, host) = (&record.config, &record.host_config);
    let spec = PodSpec {
        uid: run.to_owned(),
        namespace: "docker".to_owned(),
        name: record.name.clone(),
        hostname: config.hostname.clone(),
        host_network: !matches!(record.attachments.mode(), Mode::Private),
        host_pid: host.pid_mode == "host",
        host_ipc: host.ipc_mode == "host",
        sysctls: host.sysctls.iter().map(|(name, value)| (name.replace('.', "/"), value.clone())).collect(),
        resources: pod_resources(host),
        qos: "Guaranteed".to_owned(),
        grace: stop_timeout(config, None),
        ..PodSpec::default()
    };
    (
        spec,
        PodOptions {
            host_uts: host.uts_mode == "host",
            domain_name: config.domainname.clone(),
            ..PodOptions::default()
        },
    )
}

/// Each container has its own pod cgroup, so the CPU weight has an effect only there.
pub(super) fn pod_resources(host: &HostConfig) -> Resources {
    Resources { cpu_shares: Some(host.cpu_shares).filter(|shares| *shares > 0), ..Resources::default() }
}

/// Returns one run of a container, without its mounts and supplementary groups. Blocks.
pub(super) fn container(
    record: &Record,
    run: &str,
    dir: &Path,
    logs: LogLimits,
) -> Result<(ContainerSpec, ContainerOptions)> {
    let (config, host) = (&record.config, &record.host_config);
    let Security { no_new_privileges, seccomp, app_armor } = security(host)?;
    let seccomp = match seccomp {
        Some("unconfined") => Seccomp::Unconfined,
        None if host.privileged => Seccomp::Unconfined,
        None | Some("builtin") => Seccomp::Default,
        Some(profile) => {
            let path = dir.join("seccomp.json");
            std::fs::write(&path, profile).map_err(Error::io("write the seccomp profile"))?;
            Seccomp::File(path)
        }
    };
    let devices = items(&host.devices).iter().map(|device| {
        let or = |value: &str, default: &str| if value.is_empty() { default.to_owned() } else { value.to_owned() };
        let (target, access) =
            (or(&device.path_in_container, &device.path_on_host), or(&device.cgroup_permissions, "rwm"));
        Device { source: PathBuf::from(&device.path_on_host), target: target.into(), access }
    });
    let spec = ContainerSpec {
        id: run.to_owned(),
        pod_uid: run.to_owned(),
        name: record.name.clone(),
        image: record.image_id.clone(),
        args: config.command(),
        env: environment(config, config.tty, &[]),
        cwd: PathBuf::from(&config.working_dir),
        devices: devices.collect(),
        user: User { name: config.user.clone(), ..User::default() },
        cap_add: items(&host.cap_add).to_vec(),
        cap_drop: items(&host.cap_drop).to_vec(),
        privileged: host.privileged,
        read_only_root: host.readonly_rootfs,
        no_new_privileges,
        seccomp,
        app_armor,
        unmasked: items(&host.masked_paths).is_empty(),
        log_path: log_path(host, dir).unwrap_or_else(|| "/dev/null".into()),
        tty: config.tty,
        stdin: config.open_stdin,
        stop_signal: stop_signal(config)?,
        oom_score_adj: host.oom_score_adj,
        ..ContainerSpec::default()
    };
    let shm =
        Tmpfs { target: "/dev/shm".into(), options: vec!["noexec".to_owned(), format!("size={}", host.shm_size)] };
    let options = ContainerOptions {
        writable_layer: Some(record.writable_layer(dir)),
        tmpfs: Vec::from_iter((host.shm_size != DEFAULT_SHM_BYTES).then_some(shm)),
        rlimits: rlimits(host)?,
        init: host.init == Some(true),
        window: window(host.console_size),
        exact_output: true,
        log_limits: Some(log_limits(&host.log_config, logs)?),
        oci_resources: Some(resources(host)?.to_string()),
        ..ContainerOptions::default()
    };
    Ok((spec, options))
}

/// Returns the log file; `None` if output is discarded.
pub(super) fn log_path(host: &HostConfig, dir: &Path) -> Option<PathBuf> {
    (host.log_config.driver != "none").then(|| dir.join("container.log"))
}

/// Converts the API's rows and columns to columns and rows.
pub(super) fn window([rows, columns]: [u16; 2]) -> Option<(u16, u16)> {
    (rows > 0 && columns > 0).then_some((columns, rows))
}

/// Returns the environment of a process. An entry without a value removes the variable.
pub(super) fn environment(config: &Config, tty: bool, overrides: &[String]) -> Vec<String> {
    let mut env = vec![DEFAULT_PATH.to_owned(), format!("HOSTNAME={}", config.hostname)];
    env.extend(tty.then(|| "TERM=xterm".to_owned()));
    for entry in items(&config.env).iter().chain(overrides) {
        match env.iter_mut().find(|set| variable_name(set) == variable_name(entry)) {
            Some(set) => entry.clone_into(set),
            None => env.push(entry.clone()),
        }
    }
    env.retain(|entry| entry.contains('='));
    env
}

pub(super) fn signal(name: &str) -> Result<i32> {
    oci::signal(name).filter(|number| *number > 0).ok_or_else(|| Error::bad_request(format!("invalid signal: {name}")))
}

pub(super) fn stop_signal(config: &Config) -> Result<i32> {
    if config.stop_signal.is_empty() { Ok(libc::SIGTERM) } else { signal(&config.stop_signal) }
}

/// Returns the time between the stop signal and the kill. A negative number of seconds means no limit.
pub(super) fn stop_timeout(config: &Config, requested: Option<i64>) -> Duration {
    let seconds = requested.or(config.stop_timeout).unwrap_or(DEFAULT_STOP_TIMEOUT_SECONDS);
    Duration::from_secs(seconds.try_into().unwrap_or(u32::MAX.into()))
}

/// Returns the cgroup limits as the OCI runtime specification's `linux.resources`.
pub(super) fn resources(host: &HostConfig) -> Result<Value> {
    let throttles = |list: &Option<Vec<Throttle>>| {
        let throttle = |Throttle { path, rate }: &Throttle| {
            let device =
                std::fs::metadata(path).map_err(|error| Error::bad_request(format!("stat {path}: {error}")))?.rdev();
            Ok(json!({"major": rustix::fs::major(device), "minor": rustix::fs::minor(device), "rate": rate}))
        };
        items(list).iter().map(throttle).collect::<Result<Vec<Value>>>()
    };
    let (quota, period) = match host.nano_cpus {
        0 => (host.cpu_quota, host.cpu_period),
        nanos => (nanos / (1_000_000_000 / CPU_PERIOD), CPU_PERIOD),
    };
    Ok(json!({
        "memory": {
            "limit": host.memory,
            "swap": if has_swap_accounting() { host.memory_swap } else { 0 },
            "reservation": host.memory_reservation,
            "swappiness": host.memory_swappiness,
            "disableOOMKiller": host.oom_kill_disable == Some(true),
        },
        "cpu": {"shares": host.cpu_shares, "quota": quota, "period": period, "cpus": host.cpuset_cpus, "mems": host.cpuset_mems},
        "pids": {"limit": host.pids_limit.unwrap_or(-1)},
        "blockIO": {
            "weight": host.blkio_weight,
            "throttleReadBpsDevice": throttles(&host.blkio_device_read_bps)?,
            "throttleWriteBpsDevice": throttles(&host.blkio_device_write_bps)?,
            "throttleReadIOPSDevice": throttles(&host.blkio_device_read_iops)?,
            "throttleWriteIOPSDevice": throttles(&host.blkio_device_write_iops)?,
        },
    }))
}

/// Whether the kernel can limit swap. Cgroup v2 can if the kernel has swap at all.
pub(super) fn has_swap_accounting() -> bool {
    let v1 = Path::new("/sys/fs/cgroup/memory");
    if v1.exists() { v1.join("memory.memsw.limit_in_bytes").exists() } else { Path::new("/proc/swaps").exists() }
}

struct Security<'a> {
    no_new_privileges: bool,
    /// `unconfined`, `builtin` or a profile.
    seccomp: Option<&'a str>,
    app_armor: AppArmor,
}

fn security(host: &HostConfig) -> Result<Security<'_>> {
    let mut security = Security { no_new_privileges: false, seccomp: None, app_armor: AppArmor::Default };
    for option in items(&host.security_opt) {
        match option.split_once(['=', ':']).unwrap_or((option, "true")) {
            ("no-new-privileges", value @ ("true" | "false")) => security.no_new_privileges = value == "true",
            ("seccomp", profile) => security.seccomp = Some(profile),
            ("apparmor", "unconfined") => security.app_armor = AppArmor::Unconfined,
            ("apparmor", "docker-default") => security.app_armor = AppArmor::Default,
            ("apparmor", profile) => security.app_armor = AppArmor::Profile(profile.to_owned()),
            // Containers get no SELinux label.
            ("label", "disable") => {}
            _ => return Err(Error::unsupported(format_args!("the security option {option:?}"))),
        }
    }
    Ok(security)
}

fn rlimits(host: &HostConfig) -> Result<Vec<Limit>> {
    let limits = items(&host.ulimits).iter().map(|limit| {
        let resource = oci::rlimit(&limit.name)
            .ok_or_else(|| Error::bad_request(format!("invalid ulimit type: {}", limit.name)))?;
        // -1 is unlimited.
        let [soft, hard] = [limit.soft, limit.hard].map(|value| u64::try_from(value).unwrap_or(u64::MAX));
        Ok(Limit { resource, soft, hard })
    });
    limits.collect()
}

fn log_limits(log: &LogConfig, mut limits: LogLimits) -> Result<LogLimits> {
    if log.driver == "none" {
        // The null device must never be rotated.
        return Ok(LogLimits { size: u64::MAX, ..limits });
    }
    for (key, value) in &log.config {
        let invalid = || Error::bad_request(format!("invalid value {value:?} for the log option {key}"));
        match key.as_str() {
            "max-size" => limits.size = parse_size(value).filter(|size| *size > 0).ok_or_else(invalid)?,
            // Rotation needs a second file.
            "max-file" => {
                limits.files = value.parse::<u64>().ok().filter(|files| *files > 0).ok_or_else(invalid)?.max(2);
            }
            _ => return Err(Error::unsupported(format_args!("the log option {key:?} (valid: max-size, max-file)"))),
        }
    }
    Ok(limits)
}

/// Parses a size with a decimal unit, such as `10m` or `1.5GB`.
fn parse_size(text: &str) -> Option<u64> {
    let text = text.to_lowercase();
    let text = text.trim_end_matches('b').trim_end_matches('i');
    let (number, exponent) = match text.strip_suffix(['k', 'm', 'g']) {
        Some(number) => (number, 1 + i32::try_from("kmg".find(text.chars().last()?)?).ok()?),
        None => (text, 0),
    };
    Some((number.trim().parse::<f64>().ok()? * 1000_f64.powi(exponent)) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_variables_replace_or_remove_earlier_ones() {
        let strings = |all: &[&str]| all.iter().map(|&text| text.to_owned()).collect::<Vec<_>>();
        let config =
            Config { hostname: "h".to_owned(), env: Some(strings(&["A=1", "PATH=/bin", "B=2"])), ..Config::default() };
        let env = environment(&config, true, &strings(&["A", "B=3"]));
        assert_eq!(env, ["PATH=/bin", "HOSTNAME=h", "TERM=xterm", "B=3"]);
    }

    #[test]
    fn log_sizes_have_decimal_units() {
        assert_eq!(
            ["7", "2k", "1.5MB", "1g", "many"].map(parse_size),
            [Some(7), Some(2000), Some(1_500_000), Some(1_000_000_000), None]
        );
    }
}
