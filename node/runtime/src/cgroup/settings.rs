//! Translates resource limits into the values of cgroup files, for v1 and v2.

use std::fs;
use std::path::Path;

use corten_spec::Resources;

/// CFS period in microseconds.
const CFS_PERIOD_MICROS: u64 = 100_000;

/// Cgroup file names and the values to write, in order.
pub(super) type Settings = Vec<(&'static str, String)>;

/// Writes settings. Failures are logged and do not prevent a start.
pub(super) fn set(dir: &Path, settings: Vec<(&str, String)>) {
    for (file, value) in settings {
        let path = dir.join(file);
        if let Err(error) = fs::write(&path, &value) {
            tracing::warn!(path = %path.display(), value, %error, "cannot set a limit");
        }
    }
}

pub(super) fn settings_v1(dir: &Path, controllers: &[String], resources: &Resources) -> Settings {
    let has = |name: &str| controllers.iter().any(|controller| controller == name);
    let mut settings = Settings::new();
    if has("cpu") {
        settings.extend(resources.cpu_shares.map(|shares| ("cpu.shares", shares.to_string())));
        if let Some(quota) = resources.cpu_quota {
            settings.push(("cpu.cfs_period_us", CFS_PERIOD_MICROS.to_string()));
            settings.push(("cpu.cfs_quota_us", quota.to_string()));
        }
    }
    if has("memory")
        && let Some(limit) = resources.memory_limit
    {
        settings.push(("memory.limit_in_bytes", limit.to_string()));
        // Limit memory plus swap too, so that swap cannot bypass the limit. The file is absent without swap accounting.
        const MEMSW_LIMIT: &str = "memory.memsw.limit_in_bytes";
        if let Ok(both) = fs::read_to_string(dir.join(MEMSW_LIMIT)) {
            // It must never be below the memory limit, so it is written first when growing.
            let grows = both.trim().parse::<i64>().is_ok_and(|both| limit < 0 || both < limit);
            let position = settings.len() - usize::from(grows);
            settings.insert(position, (MEMSW_LIMIT, limit.to_string()));
        }
    }
    if has("pids") {
        settings.extend(resources.pids_limit.map(|limit| ("pids.max", format_limit(limit))));
    }
    if has("cpuset") {
        settings.extend(resources.cpuset.clone().map(|cpus| ("cpuset.cpus", cpus)));
    }
    settings
}

pub(super) fn settings_v2(dir: &Path, resources: &Resources) -> Settings {
    let available = fs::read_to_string(dir.join("cgroup.controllers")).unwrap_or_default();
    let has = |name: &str| available.split_whitespace().any(|controller| controller == name);
    let mut settings = Settings::new();
    if has("cpu") {
        settings.extend(resources.cpu_shares.map(|shares| ("cpu.weight", weight(shares).to_string())));
        settings.extend(
            resources.cpu_quota.map(|quota| ("cpu.max", format!("{} {CFS_PERIOD_MICROS}", format_limit(quota)))),
        );
    }
    if has("memory")
        && let Some(limit) = resources.memory_limit
    {
        settings.push(("memory.max", format_limit(limit)));
        // Swap must not bypass the limit.
        if dir.join("memory.swap.max").exists() {
            settings.push(("memory.swap.max", format_limit(limit.min(0))));
        }
    }
    if has("memory") {
        let Resources { memory_high, memory_min, memory_low, .. } = resources;
        let all = [("memory.high", memory_high), ("memory.min", memory_min), ("memory.low", memory_low)];
        settings.extend(all.into_iter().filter_map(|(file, bytes)| Some((file, format_limit((*bytes)?)))));
    }
    if has("pids") {
        settings.extend(resources.pids_limit.map(|limit| ("pids.max", format_limit(limit))));
    }
    if has("cpuset") {
        settings.extend(resources.cpuset.clone().map(|cpus| ("cpuset.cpus", cpus)));
    }
    settings
}

/// Formats a limit for cgroup v2 or for `pids.max`: a negative value is `max`.
pub(crate) fn format_limit(limit: i64) -> String {
    if limit < 0 { "max".to_owned() } else { limit.to_string() }
}

/// The kernel's range for CPU shares.
pub(super) const MIN_SHARES: u64 = 2;
pub(super) const MAX_SHARES: u64 = 262_144;

/// Converts v1 shares (2 to 262144) to a v2 weight (1 to 10000). The curve passes through both ends and maps the
/// default 1024 to the default 100, which everything else on the host uses.
///
/// Formula: runc and crun, from late 2025 on.
pub(crate) fn weight(shares: u64) -> u64 {
    match shares {
        ..=MIN_SHARES => 1,
        MAX_SHARES.. => 10_000,
        _ => {
            let log = (shares as f64).log2();
            let exponent = (log * log + 125.0 * log) / 612.0 - 7.0 / 34.0;
            10_f64.powf(exponent).ceil() as u64
        }
    }
}

/// Returns the smallest shares value that maps to this weight.
pub(super) fn shares_of_weight(weight: u64) -> u64 {
    let (mut low, mut high) = (MIN_SHARES, MAX_SHARES);
    while low < high {
        let middle = u64::midpoint(low, high);
        if self::weight(middle) < weight {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}
