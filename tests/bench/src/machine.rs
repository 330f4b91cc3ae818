//! Process resource usage, read from `/proc`.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result};
use corten_testkit::Sandbox;

/// Proportional set size, MiB.
pub(super) fn pss(pid: u32) -> Result<f64> {
    mebibytes(&format!("/proc/{pid}/smaps_rollup"), "Pss")
}

/// Returns a field of `/proc/PID/status`, such as `RssAnon`, in MiB.
pub(super) fn memory(pid: u32, field: &str) -> Result<f64> {
    mebibytes(&format!("/proc/{pid}/status"), field)
}

/// Returns the memory of the whole kernel, without the page cache, in MiB.
pub(super) fn kernel_memory() -> Result<f64> {
    ["Slab", "Percpu", "VmallocUsed"].iter().map(|field| mebibytes("/proc/meminfo", field)).sum()
}

fn mebibytes(path: &str, field: &str) -> Result<f64> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    let value = |line: &str| line.strip_prefix(field)?.strip_prefix(':')?.trim_end_matches(" kB").trim().parse().ok();
    let kib: f64 = text.lines().find_map(value).with_context(|| format!("{path} has no {field}"))?;
    Ok(kib / 1024.0)
}

/// Returns the PSS of a machine's cluster process and DNS server, MiB.
pub(super) fn daemon_pss(sandbox: &Sandbox, pid: u32) -> Result<f64> {
    Ok(pss(pid)? + pss(process_named(sandbox, "corten-dns")?)?)
}

/// Returns the PID of a machine's helper process.
pub(super) fn process_named(sandbox: &Sandbox, name: &str) -> Result<u32> {
    let has_name = |pid: &i32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|its| its.trim() == name);
    let pid = corten_e2e::cluster::processes(sandbox.name())?.into_iter().find(has_name);
    Ok(u32::try_from(pid.with_context(|| format!("{name} is not running"))?)?)
}

/// Returns the CPU time used so far.
pub(super) fn cpu(pid: u32) -> Result<Duration> {
    let path = format!("/proc/{pid}/stat");
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    // The command name can contain any character, so skip past it. `utime` and `stime` are fields 14 and 15.
    let fields = text.rsplit_once(')').map(|(_, rest)| rest.split_whitespace()).context("malformed stat line")?;
    let ticks: u64 = fields.skip(11).take(2).map(|field| field.parse::<u64>().unwrap_or(0)).sum();
    let per_second = rustix::param::clock_ticks_per_second();
    Ok(Duration::from_secs(1) * u32::try_from(ticks).context("tick count overflows")? / u32::try_from(per_second)?)
}

/// Shims whose run directory is below `dir`.
pub(super) fn shims(dir: &str) -> Vec<u32> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let is_shim = |pid: &u32| {
        let log = fs::read_link(format!("/proc/{pid}/fd/2")).unwrap_or_default();
        log.starts_with(dir) && log.ends_with("shim.log")
    };
    processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_shim).collect()
}
