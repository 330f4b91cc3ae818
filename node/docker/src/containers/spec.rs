//! Translates a container's settings into those of the runtime.

use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_runtime::{
    AppArmor, ContainerOptions, ContainerSpec, Device, Limit, LogLimits, MASKED_PATHS, PodOptions, PodSpec,
    READ_ONLY_PATHS, Seccomp, SharedMemory, Tmpfs, User, oci,
};

use super::config::{Config, HostConfig, items, variable_name};
use super::record::Record;
use super::validate::DEFAULT_SHM_BYTES;
use super::{log_options, resources, seccomp};
use crate::error::{Error, Result};
use crate::networks::Mode;

const DEFAULT_STOP_TIMEOUT_SECONDS: i64 = 10;
const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Checks the settings that are translated only at the start.
pub(super) fn check(host: &HostConfig) -> Result<()> {
    let all = [items(&host.cap_add), items(&host.cap_drop)].concat();
    let capabilities =
        corten_runtime::container_capabilities(&ContainerSpec { cap_add: all, ..ContainerSpec::default() });
    capabilities.map_err(|error| Error::bad_request(format!("invalid CapAdd or CapDrop: {error}")))?;
    security(host)?;
    rlimits(host)?;
    resources::device_rules(host).map(drop)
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
        host_ipc: host.ipc_mode == "host" || host.ipc_mode.starts_with("container:"),
        sysctls: host.sysctls.iter().map(|(name, value)| (name.replace('.', "/"), value.clone())).collect(),
        resources: resources::of_pod(host),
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

/// Returns one run of a container, without its mounts and supplementary groups. Blocks.
pub(super) fn container(
    record: &Record,
    run: &str,
    dir: &Path,
    logs: LogLimits,
) -> Result<(ContainerSpec, ContainerOptions)> {
    let (config, host) = (&record.config, &record.host_config);
    let Security { no_new_privileges, seccomp, app_armor, writable_cgroups } = security(host)?;
    let devices = items(&host.devices).iter().map(|device| {
        let or = |value: &str, default: &str| if value.is_empty() { default.to_owned() } else { value.to_owned() };
        let (target, access) =
            (or(&device.path_in_container, &device.path_on_host), or(&device.cgroup_permissions, "rwm"));
        Device { source: PathBuf::from(&device.path_on_host), target: target.into(), access }
    });
    let mut spec = ContainerSpec {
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
        app_armor,
        log_path: log_options::path(host, dir).unwrap_or_else(|| "/dev/null".into()),
        tty: config.tty,
        stdin: config.open_stdin,
        stop_signal: stop_signal(config)?,
        oom_score_adj: host.oom_score_adj,
        ..ContainerSpec::default()
    };
    spec.seccomp = match seccomp {
        Some("unconfined") => Seccomp::Unconfined,
        None if host.privileged => Seccomp::Unconfined,
        None | Some("builtin") => Seccomp::Default,
        Some(profile) => {
            let (path, profile) =
                (dir.join("seccomp.json"), seccomp::to_oci(profile, &seccomp::Environment::of(&spec)?)?);
            std::fs::write(&path, profile.to_string()).map_err(Error::io("write the seccomp profile"))?;
            Seccomp::File(path)
        }
    };
    let shm = ["source=shm".to_owned(), "noexec".to_owned(), format!("size={}", host.shm_size)];
    let is_resized = host.shm_size != DEFAULT_SHM_BYTES && ["private", "shareable"].contains(&host.ipc_mode.as_str());
    let paths =
        |list: &[String], defaults: &[&str]| (list != defaults).then(|| list.iter().map(PathBuf::from).collect());
    let options = ContainerOptions {
        writable_layer: Some(record.writable_layer(dir)),
        tmpfs: Vec::from_iter(is_resized.then(|| Tmpfs { target: "/dev/shm".into(), options: shm.into() })),
        shared_memory: if host.ipc_mode == "none" { SharedMemory::None } else { SharedMemory::Private },
        host_cgroup_namespace: host.cgroupns_mode == "host",
        writable_cgroups,
        masked_paths: paths(items(&host.masked_paths), &MASKED_PATHS),
        read_only_paths: paths(items(&host.readonly_paths), &READ_ONLY_PATHS),
        always_seccomp: true,
        exact_environment: true,
        rlimits: rlimits(host)?,
        init: host.init == Some(true),
        window: window(host.console_size),
        exact_output: true,
        log_limits: Some(log_options::limits(&host.log_config, logs)?),
        oci_resources: Some(resources::to_oci(host)?.to_string()),
        ..ContainerOptions::default()
    };
    Ok((spec, options))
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
    // The runtime then takes the home directory from /etc/passwd.
    env.retain(|entry| entry.contains('=') && entry != "HOME=");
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

struct Security<'a> {
    no_new_privileges: bool,
    /// `unconfined`, `builtin` or a profile.
    seccomp: Option<&'a str>,
    app_armor: AppArmor,
    writable_cgroups: bool,
}

fn security(host: &HostConfig) -> Result<Security<'_>> {
    let mut security =
        Security { no_new_privileges: false, seccomp: None, app_armor: AppArmor::Default, writable_cgroups: false };
    for option in items(&host.security_opt) {
        match option.split_once(['=', ':']).unwrap_or((option, "true")) {
            ("no-new-privileges", value @ ("true" | "false")) => security.no_new_privileges = value == "true",
            ("writable-cgroups", value @ ("true" | "false")) => security.writable_cgroups = value == "true",
            ("seccomp", profile) => security.seccomp = Some(profile),
            ("apparmor", "unconfined") => security.app_armor = AppArmor::Unconfined,
            ("apparmor", "docker-default") => security.app_armor = AppArmor::Default,
            ("apparmor", profile) => security.app_armor = AppArmor::Profile(profile.to_owned()),
            // Containers get no SELinux label.
            ("label", "disable") => {}
            ("label", _) => return Err(Error::unsupported(format_args!("the SELinux option {option:?}"))),
            _ => return Err(Error::bad_request(format!("invalid --security-opt 2: {option:?}"))),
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
}
