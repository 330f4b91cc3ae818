//! The soak test: steady churn under a memory limit, during which the server's resources must not grow.

mod backups;
mod churn;
mod faults;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_e2e::alerts::{Webhook, corten};
use corten_e2e::memory_limit::MemoryLimit;
use corten_testkit::Sandbox;

use self::backups::Backups;
use self::faults::Faults;
use super::figures::percentile;
use super::machine;

const MIB: f64 = 1_048_576.0;
const MEMORY_LIMIT: u64 = 256 << 20;
/// Memory follows the rate of the rounds, which therefore must not follow the machine's speed.
const ROUND_PERIOD: Duration = Duration::from_secs(7);
/// Small limits for the files that grow by design. The defaults would take days to fill.
const OPTIONS: [&str; 4] =
    ["--build-cache-size=8Mi", "--history-size=16Mi", "--log-archive-size=1Mi", "--metrics-history-size=1Mi"];

/// A resource that is sampled after each round.
struct Gauge {
    name: &'static str,
    /// By how much its median may rise from the second third of the rounds to the last. The first is the warm-up.
    tolerance: f64,
    read: fn(&Sandbox, u32) -> Result<f64>,
}

const GAUGES: [Gauge; 11] = [
    Gauge { name: "anonymous memory, MiB", tolerance: 3.0, read: |_, pid| machine::memory(pid, "RssAnon") },
    Gauge {
        name: "the same of the DNS server",
        tolerance: 1.0,
        read: |sandbox, _| machine::memory(machine::process_named(sandbox, "corten-dns")?, "RssAnon"),
    },
    Gauge { name: "file descriptors", tolerance: 3.0, read: |_, pid| entries(format!("/proc/{pid}/fd")) },
    Gauge { name: "threads", tolerance: 8.0, read: |_, pid| entries(format!("/proc/{pid}/task")) },
    Gauge {
        name: "mounts",
        tolerance: 0.0,
        read: |sandbox, pid| {
            Ok(fs::read_to_string(format!("/proc/{pid}/mounts"))?
                .lines()
                .filter(|line| line.contains(sandbox.name()))
                .count() as f64)
        },
    },
    // The log shrinks at each checkpoint, so the median can differ by a segment.
    Gauge {
        name: "disk of the store, MiB",
        tolerance: 9.0,
        read: |sandbox, _| Ok(usage(&sandbox.data_dir().join("store"), &[]).0),
    },
    // Even the smallest journal takes an hour to fill.
    Gauge {
        name: "journal beyond its 16 MiB",
        tolerance: 0.0,
        read: |sandbox, _| Ok((usage(&sandbox.data_dir().join("journal"), &[]).0 - 16.0).max(0.0)),
    },
    // These take 15 minutes to reach their limit.
    Gauge {
        name: "build contexts beyond 128",
        tolerance: 0.0,
        read: |sandbox, _| Ok((entries(sandbox.data_dir().join("corten-docker/contexts"))? - 128.0).max(0.0)),
    },
    // The retention keeps one more backup at each full hour.
    Gauge {
        name: "backup repository, MiB",
        tolerance: 10.0,
        read: |sandbox, _| Ok(usage(&sandbox.dir().join(backups::REPOSITORY), &[]).0),
    },
    Gauge { name: "other disk space, MiB", tolerance: 1.0, read: |sandbox, _| Ok(other_files(sandbox).0) },
    Gauge { name: "other files", tolerance: 30.0, read: |sandbox, _| Ok(other_files(sandbox).1) },
];

/// Runs the test, and returns a Markdown table. Fails if a request fails, the server ends, a resource grows, a backup
/// fails, or the alerts are not those of the faults.
pub(crate) fn soak(minutes: u64) -> Result<String> {
    let limit = MemoryLimit::new(MEMORY_LIMIT)?;
    let mut sandbox = Sandbox::new().context("the soak test cannot run here")?;
    sandbox.import("v1")?;
    let program = sandbox.set_program(&limit.wrap(sandbox.program())?);
    sandbox.up().args(OPTIONS).args(["--detach"]).run()?;
    sandbox.set_program(&program);
    let (pid, start) = (sandbox.pid()?.try_into()?, Instant::now());
    let webhook = Webhook::start(&sandbox)?;
    corten(&sandbox, &["config", "set", "alert-url", &webhook.url("/"), "alert-heartbeat-url", &webhook.url("/beat")])
        .run()?;
    churn::prepare(&sandbox)?;
    let (mut backups, mut faults) = (Backups::schedule(&sandbox)?, Faults::default());
    let mut rounds: Vec<Vec<f64>> = Vec::new();
    while start.elapsed() < Duration::from_mins(minutes) || rounds.len() < 3 {
        let round_start = Instant::now();
        let round = churn::round(&sandbox, rounds.len())
            .and_then(|()| faults.advance(&sandbox))
            .and_then(|()| backups.observe(&sandbox));
        limit
            .check(pid)
            .and(round)
            .with_context(|| format!("round {} failed:\n{}", rounds.len(), sandbox.log_tail()))?;
        let values = GAUGES.iter().map(|gauge| (gauge.read)(&sandbox, pid)).collect::<Result<Vec<_>>>()?;
        if rounds.len().is_multiple_of(10) {
            eprintln!("round {} after {:.0?}: {values:.1?}", rounds.len(), start.elapsed());
        }
        rounds.push(values);
        std::thread::sleep(ROUND_PERIOD.saturating_sub(round_start.elapsed()));
    }
    let (backups, alerts) = (backups.count(minutes)?, faults.finish(&sandbox, &webhook)?);
    limit.check(pid)?;
    ensure!(webhook.requests("/beat").len() as u64 >= minutes * 9 / 10, "heartbeats are missing");
    let (table, is_flat) = report(&rounds);
    ensure!(is_flat, "a resource grows:\n{table}");
    let (rounds, peak) = (rounds.len(), machine::memory(pid, "VmHWM")?);
    Ok(format!("{table}\n{rounds} rounds, {backups} backups, {alerts} alerts; peak RSS {peak:.0} MiB\n"))
}

fn report(rounds: &[Vec<f64>]) -> (String, bool) {
    let mut table = "| median of | first third | second | last | allowed rise |\n|---|---|---|---|---|\n".to_owned();
    let mut is_flat = true;
    for (index, Gauge { name, tolerance, .. }) in GAUGES.iter().enumerate() {
        let values: Vec<f64> = rounds.iter().map(|round| round[index]).collect();
        let [first, second, last] =
            [0, 1, 2].map(|third| percentile(&values[third * values.len() / 3..(third + 1) * values.len() / 3], 50));
        is_flat &= last - second <= *tolerance;
        table += &format!("| {name} | {first:.1} | {second:.1} | {last:.1} | {tolerance} |\n");
    }
    (table, is_flat)
}

fn entries(directory: impl AsRef<Path>) -> Result<f64> {
    Ok(fs::read_dir(directory)?.count() as f64)
}

/// Measures all files but those with a gauge of their own, and kubectl's cache.
fn other_files(sandbox: &Sandbox) -> (f64, f64) {
    usage(&sandbox.dir(), &["store", "journal", "contexts", backups::REPOSITORY, ".kube"])
}

/// Returns the MiB and the number of the files below a directory. Files may vanish meanwhile.
fn usage(directory: &Path, skipped: &[&str]) -> (f64, f64) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let entries = entries.filter(|entry| skipped.iter().all(|name| entry.file_name() != *name));
    entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?))).fold(
        (0.0, 0.0),
        |total, (path, metadata)| {
            let below = if metadata.is_dir() { usage(&path, skipped) } else { (0.0, 0.0) };
            (total.0 + below.0 + metadata.blocks() as f64 * 512.0 / MIB, total.1 + below.1 + 1.0)
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leak_fails_but_a_warm_up_does_not() {
        let is_flat = |memory: fn(f64) -> f64| {
            let round = |number: i32| [vec![memory(number.into())], vec![0.0; GAUGES.len() - 1]].concat();
            report(&(0..90).map(round).collect::<Vec<_>>()).1
        };
        assert!(is_flat(|round| round.min(30.0) + round % 10.0));
        assert!(!is_flat(|round| round * 0.2));
    }
}
