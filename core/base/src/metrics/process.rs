//! Process metrics from `/proc`.

use std::fs;

use super::Exposition;
use super::MetricType::{self, Counter, Gauge};

/// Clock ticks per second in /proc/PID/stat (`USER_HZ`), fixed by the kernel ABI.
const TICKS_PER_SECOND: f64 = 100.0;

/// Appends the standard `process_*` metrics. Values that cannot be read are omitted.
pub fn process_metrics(out: &mut Exposition) {
    let mut metric = |name: &str, kind: MetricType, help: &str, value: Option<f64>| {
        if let Some(value) = value {
            out.family(name, kind, help);
            out.sample(&[], value, None);
        }
    };
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The command name may contain any character; the fields start after the last `)`.
    let fields: Vec<&str> =
        stat.rsplit_once(')').map(|(_, rest)| rest.split_whitespace().collect()).unwrap_or_default();
    let field = |at: usize| fields.get(at).and_then(|text| text.parse::<f64>().ok());
    let cpu = field(11).zip(field(12)).map(|(user, system)| (user + system) / TICKS_PER_SECOND);
    metric("process_cpu_seconds_total", Counter, "Total user and system CPU time spent in seconds", cpu);
    let boot = fs::read_to_string("/proc/stat").ok().and_then(|text| {
        text.lines().find_map(|line| line.strip_prefix("btime ")).and_then(|text| text.trim().parse::<f64>().ok())
    });
    let start = field(19).zip(boot).map(|(ticks, boot)| boot + ticks / TICKS_PER_SECOND);
    metric("process_start_time_seconds", Gauge, "Start time of the process since the Unix epoch in seconds", start);
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kilobytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.trim().split(' ').next()?.parse::<f64>().ok().map(|kilobytes| kilobytes * 1024.0)
    };
    metric("process_resident_memory_bytes", Gauge, "Resident memory size in bytes", kilobytes("VmRSS:"));
    metric("process_virtual_memory_bytes", Gauge, "Virtual memory size in bytes", kilobytes("VmSize:"));
    let open = fs::read_dir("/proc/self/fd").ok().and_then(|all| u32::try_from(all.count()).ok()).map(f64::from);
    metric("process_open_fds", Gauge, "Open file descriptors", open);
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let max_fds = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let max_fds = max_fds.and_then(|rest| rest.split_whitespace().next()).and_then(|text| text.parse().ok());
    metric("process_max_fds", Gauge, "Maximum number of open file descriptors", max_fds);
}
