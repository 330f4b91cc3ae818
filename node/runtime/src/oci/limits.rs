//! Translates a bundle's resources into cgroup file values and device rules.
//!
//! Names and units: Documentation/admin-guide/cgroup-v1 and cgroup-v2.rst of Linux. A setting that the host lacks fails
//! when it is written.

use super::config::{DeviceRule, Resources, Throttle};
use crate::cgroup::{format_limit, weight};
use crate::devices::{ANY, AllowedDevice};

/// Default CFS period in microseconds.
const DEFAULT_PERIOD_MICROS: u64 = 100_000;

/// Cgroup file names and values.
type Values = Vec<(String, String)>;

/// Returns the values to write to a cgroup's files, for v2 if `is_v2` and otherwise for v1. Huge pages are excluded,
/// because the other version may control them.
pub(super) fn values(resources: &Resources, is_v2: bool) -> Result<Values, String> {
    let mut values = if is_v2 { values_v2(resources)? } else { values_v1(resources) };
    let Resources { cpu, pids, network, unified, .. } = resources;
    let mut add = |file: &str, value: String| values.push((file.to_owned(), value));
    for (file, value) in [("cpuset.cpus", &cpu.cpus), ("cpuset.mems", &cpu.mems)] {
        if !value.is_empty() {
            add(file, value.clone());
        }
    }
    if let Some(idle) = cpu.idle {
        add("cpu.idle", idle.to_string());
    }
    // Callers use 0 for no limit.
    if let Some(limit) = pids.limit.filter(|limit| *limit != 0) {
        add("pids.max", format_limit(limit));
    }
    if let Some(class) = network.class_id {
        add("net_cls.classid", class.to_string());
    }
    for entry in &network.priorities {
        add("net_prio.ifpriomap", format!("{} {}", entry.name, entry.priority));
    }
    unified.iter().for_each(|(file, value)| add(file, value.clone()));
    Ok(values)
}

fn values_v1(resources: &Resources) -> Values {
    let Resources { cpu, memory, block_io, .. } = resources;
    let text = |value: Option<i64>| value.map(|value| value.to_string());
    let positive = |value: Option<u64>| value.filter(|value| *value != 0).map(|value| value.to_string());
    let plain = [
        ("cpu.shares", positive(cpu.shares)),
        ("cpu.cfs_period_us", positive(cpu.period)),
        ("cpu.cfs_quota_us", text(cpu.quota.filter(|quota| *quota != 0))),
        ("cpu.cfs_burst_us", cpu.burst.map(|burst| burst.to_string())),
        ("cpu.rt_period_us", positive(cpu.realtime_period)),
        ("cpu.rt_runtime_us", text(cpu.realtime_runtime.filter(|runtime| *runtime != 0))),
        ("memory.limit_in_bytes", text(memory.limit.filter(|limit| *limit != 0))),
        ("memory.memsw.limit_in_bytes", text(memory.swap.filter(|limit| *limit != 0))),
        ("memory.soft_limit_in_bytes", text(memory.reservation.filter(|limit| *limit != 0))),
        ("memory.swappiness", memory.swappiness.map(|value| value.to_string())),
        ("memory.oom_control", memory.disable_oom_killer.then(|| "1".to_owned())),
        ("blkio.weight", positive(block_io.weight.map(u64::from))),
    ];
    let mut values: Values = plain.into_iter().filter_map(|(file, value)| Some((file.to_owned(), value?))).collect();
    for (file, devices) in [
        ("blkio.throttle.read_bps_device", &block_io.throttle_read_bps_device),
        ("blkio.throttle.write_bps_device", &block_io.throttle_write_bps_device),
        ("blkio.throttle.read_iops_device", &block_io.throttle_read_iops_device),
        ("blkio.throttle.write_iops_device", &block_io.throttle_write_iops_device),
    ] {
        let line = |Throttle { major, minor, rate }: &Throttle| (file.to_owned(), format!("{major}:{minor} {rate}"));
        values.extend(devices.iter().map(line));
    }
    values
}

fn values_v2(resources: &Resources) -> Result<Values, String> {
    let Resources { cpu, memory, block_io, .. } = resources;
    let v1_only = [
        ("cpu.realtimeRuntime", cpu.realtime_runtime.is_some_and(|value| value != 0)),
        ("cpu.realtimePeriod", cpu.realtime_period.is_some_and(|value| value != 0)),
        ("memory.swappiness", memory.swappiness.is_some()),
        ("memory.disableOOMKiller", memory.disable_oom_killer),
    ];
    if let Some((name, _)) = v1_only.iter().find(|(_, is_set)| *is_set) {
        return Err(format!("linux.resources.{name} requires cgroup v1"));
    }
    let bytes = |value: Option<i64>| value.filter(|value| *value != 0).map(format_limit);
    let time = (cpu.quota.is_some_and(|quota| quota != 0) || cpu.period.is_some_and(|period| period != 0)).then(|| {
        let quota = cpu.quota.filter(|quota| *quota > 0).map_or("max".to_owned(), |quota| quota.to_string());
        format!("{quota} {}", cpu.period.filter(|period| *period != 0).unwrap_or(DEFAULT_PERIOD_MICROS))
    });
    let swap = match (memory.swap, memory.limit) {
        (None | Some(0), _) => None,
        (Some(..0), _) => Some("max".to_owned()),
        // The specification limits memory plus swap; v2 limits swap alone.
        (Some(both), Some(limit)) if limit > 0 && both >= limit => Some((both - limit).to_string()),
        _ => return Err("linux.resources.memory.swap requires a memory limit that does not exceed it".to_owned()),
    };
    let plain = [
        ("cpu.weight", cpu.shares.filter(|shares| *shares != 0).map(|shares| weight(shares).to_string())),
        ("cpu.max", time),
        ("cpu.max.burst", cpu.burst.map(|burst| burst.to_string())),
        ("memory.max", bytes(memory.limit)),
        ("memory.swap.max", swap),
        ("memory.low", bytes(memory.reservation)),
        ("io.weight", block_io.weight.filter(|weight| *weight != 0).map(|weight| format!("default {weight}"))),
    ];
    let mut values: Values = plain.into_iter().filter_map(|(file, value)| Some((file.to_owned(), value?))).collect();
    for (name, devices) in [
        ("rbps", &block_io.throttle_read_bps_device),
        ("wbps", &block_io.throttle_write_bps_device),
        ("riops", &block_io.throttle_read_iops_device),
        ("wiops", &block_io.throttle_write_iops_device),
    ] {
        let line = |Throttle { major, minor, rate }: &Throttle| {
            let rate = if *rate == 0 { "max".to_owned() } else { rate.to_string() };
            ("io.max".to_owned(), format!("{major}:{minor} {name}={rate}"))
        };
        values.extend(devices.iter().map(line));
    }
    Ok(values)
}

/// Returns the devices allowed in addition to the defaults, or `None` if all are allowed. Rules apply in order,
/// starting from allow-all.
pub(super) fn devices(rules: &[DeviceRule]) -> Result<Option<Vec<AllowedDevice>>, String> {
    let mut allowed: Option<Vec<AllowedDevice>> = None;
    for rule in rules {
        let number = |number: Option<i64>| match number {
            None | Some(-1) => Ok(ANY),
            Some(number) => u32::try_from(number).map_err(|_| format!("invalid device number {number}")),
        };
        let number = (number(rule.major)?, number(rule.minor)?);
        let kinds: &[bool] = match rule.kind.as_str() {
            "" | "a" => &[true, false],
            "b" => &[true],
            "c" | "u" => &[false],
            other => return Err(format!("invalid device type {other:?}")),
        };
        let access = rule.access.clone().filter(|access| !access.is_empty()).unwrap_or_else(|| "rwm".to_owned());
        if kinds.len() == 2 && number == (ANY, ANY) {
            allowed = (!rule.allow).then(Vec::new);
            continue;
        }
        match (&mut allowed, rule.allow) {
            (None, true) => {}
            (Some(list), true) => {
                list.extend(kinds.iter().map(|&is_block| AllowedDevice { is_block, number, access: access.clone() }));
            }
            (Some(list), false)
                if !list.iter().any(|entry| kinds.contains(&entry.is_block) && overlaps(entry.number, number)) => {}
            (_, false) => return Err("a rule that denies a device after it was allowed is not supported".to_owned()),
        }
    }
    Ok(allowed)
}

/// Returns whether two device numbers, which may contain wildcards, match a common device.
fn overlaps(one: (u32, u32), other: (u32, u32)) -> bool {
    let same = |one: u32, other: u32| one == other || one == ANY || other == ANY;
    same(one.0, other.0) && same(one.1, other.1)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn resources(value: &Value) -> Resources {
        Resources::parse(value.to_string().as_bytes()).expect("resources")
    }

    fn lines(value: &Value, is_v2: bool) -> Vec<String> {
        let values = values(&resources(value), is_v2).expect("values");
        values.into_iter().map(|(file, value)| format!("{file}={value}")).collect()
    }

    #[test]
    fn limits_are_translated_for_each_cgroup_version() {
        let requested = json!({
            "cpu": {"shares": 1024, "quota": 50000, "period": 20000, "cpus": "0-1"},
            "memory": {"limit": 1000, "swap": 1500, "reservation": 500}, "pids": {"limit": 7},
            "blockIO": {"throttleReadBpsDevice": [{"major": 8, "minor": 0, "rate": 100}]},
        });
        assert_eq!(
            lines(&requested, false),
            [
                "cpu.shares=1024",
                "cpu.cfs_period_us=20000",
                "cpu.cfs_quota_us=50000",
                "memory.limit_in_bytes=1000",
                "memory.memsw.limit_in_bytes=1500",
                "memory.soft_limit_in_bytes=500",
                "blkio.throttle.read_bps_device=8:0 100",
                "cpuset.cpus=0-1",
                "pids.max=7",
            ]
        );
        assert_eq!(
            lines(&requested, true),
            [
                "cpu.weight=100",
                "cpu.max=50000 20000",
                "memory.max=1000",
                "memory.swap.max=500",
                "memory.low=500",
                "io.max=8:0 rbps=100",
                "cpuset.cpus=0-1",
                "pids.max=7",
            ]
        );
    }

    #[test]
    fn zero_values_set_no_limit() {
        let nothing =
            json!({"cpu": {"shares": 0, "quota": 0}, "memory": {"disableOOMKiller": false}, "pids": {"limit": 0}});
        assert!(lines(&nothing, false).is_empty() && lines(&nothing, true).is_empty());
        let free = json!({"memory": {"limit": -1, "swap": -1}, "cpu": {"quota": -1}, "pids": {"limit": -1}});
        assert_eq!(lines(&free, true), ["cpu.max=max 100000", "memory.max=max", "memory.swap.max=max", "pids.max=max"]);
        let old = resources(&json!({"memory": {"swappiness": 60}}));
        assert!(values(&old, true).is_err_and(|why| why.contains("swappiness requires cgroup v1")));
    }

    #[test]
    fn allow_rules_add_devices_after_a_deny_all() {
        let check = |rules: Value| {
            let rules = resources(&json!({ "devices": rules })).devices;
            devices(&rules).map(|all| all.map(|all| all.iter().map(AllowedDevice::line).collect::<Vec<_>>()))
        };
        let none = json!({"allow": false, "access": "rwm"});
        assert_eq!(check(json!([])), Ok(None));
        assert_eq!(check(json!([none])), Ok(Some(Vec::new())));
        assert_eq!(check(json!([none, {"allow": true, "type": "a", "access": "rwm"}])), Ok(None));
        let disk = json!({"allow": true, "type": "b", "major": 8, "minor": 1, "access": "r"});
        let inputs = json!({"allow": true, "type": "c", "major": 13, "access": "rw"});
        let lines = vec!["b 8:1 r".to_owned(), "c 13:* rw".to_owned()];
        assert_eq!(check(json!([none, disk, inputs])), Ok(Some(lines)));
        let back = json!({"allow": false, "type": "b", "major": 8, "access": "w"});
        assert!(check(json!([none, disk, back])).is_err());
        assert!(check(json!([back])).is_err(), "all others are allowed");
    }
}
