//! The cgroup limits of a container.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use corten_api::pod_options::DeviceRule;
use corten_runtime::Resources;
use serde_json::{Value, json};

use super::config::{HostConfig, Throttle, items};
use crate::error::{Error, Result};

/// The CFS period for `NanoCpus`, in microseconds.
const CPU_PERIOD: i64 = 100_000;
const MAX_CPUSET_RANGES: usize = 1024;

/// Each container has its own pod cgroup, so the CPU weight has an effect only there.
pub(super) fn of_pod(host: &HostConfig) -> Resources {
    Resources { cpu_shares: u64::try_from(host.cpu_shares).ok().filter(|shares| *shares > 0), ..Resources::default() }
}

/// Returns the cgroup limits as the OCI runtime specification's `linux.resources`.
pub(super) fn to_oci(host: &HostConfig) -> Result<Value> {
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
        "devices": device_rules(host)?,
        "pids": {"limit": host.pids_limit.filter(|limit| *limit > 0).unwrap_or(-1)},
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
pub(crate) fn has_swap_accounting() -> bool {
    let v1 = Path::new("/sys/fs/cgroup/memory");
    if v1.exists() { v1.join("memory.memsw.limit_in_bytes").exists() } else { Path::new("/proc/swaps").exists() }
}

/// Translates `DeviceCgroupRules`, such as `c 188:* rwm`.
pub(super) fn device_rules(host: &HostConfig) -> Result<Vec<Value>> {
    let parse = |rule: &str| {
        let DeviceRule { kind, major, minor, access } = DeviceRule::parse(rule)?;
        Some(json!({"allow": true, "type": kind, "major": major, "minor": minor, "access": access}))
    };
    let mut rules = vec![json!({"allow": false, "access": "rwm"})];
    for rule in items(&host.device_cgroup_rules) {
        rules.push(
            parse(rule).ok_or_else(|| Error::bad_request(format!("invalid device cgroup rule format: '{rule}'")))?,
        );
    }
    Ok(rules)
}

/// Checks `CpusetCpus` and `CpusetMems` against the host.
pub(super) fn check_cpusets(host: &HostConfig) -> Result<()> {
    for (name, what, text, file) in [
        ("cpus", "CPUs", &host.cpuset_cpus, "/sys/devices/system/cpu/online"),
        ("mems", "memory nodes", &host.cpuset_mems, "/sys/devices/system/node/online"),
    ] {
        if text.is_empty() {
            continue;
        }
        let requested = parse_cpuset(text).ok_or_else(|| {
            Error::bad_request(format!("Invalid value {text} for cpuset {name}: invalid format: {text}"))
        })?;
        let online = std::fs::read_to_string(file).unwrap_or_else(|_| "0".to_owned());
        let online = online.trim();
        if parse_cpuset(online).is_some_and(|online| !requested.is_subset(&online)) {
            return Err(Error::bad_request(format!(
                "Requested {what} are not available - requested {text}, available: {online}"
            )));
        }
    }
    Ok(())
}

/// Parses a list of numbers and ranges, such as `0-2,5`.
fn parse_cpuset(text: &str) -> Option<BTreeSet<u16>> {
    let mut all = BTreeSet::new();
    for range in text.splitn(MAX_CPUSET_RANGES, ',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        all.extend(Some(first.parse::<u16>().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())?);
    }
    Some(all)
}
