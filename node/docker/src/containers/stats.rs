//! The resource usage and the processes of a container.

use std::sync::Arc;
use std::time::Duration;

use corten_runtime::Interface;
use serde_json::{Value, json};

use super::Containers;
use super::container::Container;
use super::record::Status;
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};
use crate::time;

const INTERVAL: Duration = Duration::from_secs(1);
/// Nanoseconds per tick in /proc/stat.
const TICK_NANOS: u64 = 10_000_000;

pub(super) async fn handle(
    containers: &Arc<Containers>,
    container: Arc<Container>,
    request: Request,
) -> Result<Response> {
    let (streams, is_one_shot) = (request.flag_or("stream", true), request.flag("one-shot"));
    if streams && is_one_shot {
        return Err(Error::bad_request("cannot have stream=true and one-shot=true"));
    }
    let mut current = sample(containers, &container, &Value::Null).await;
    if !streams {
        // Clients compute the CPU load from two samples.
        if !is_one_shot && container.status().run().is_some() {
            tokio::time::sleep(INTERVAL).await;
            current = sample(containers, &container, &current).await;
        }
        return Ok(response::json(&current));
    }
    let ((response, body), containers) = (response::stream(response::JSON), Arc::clone(containers));
    tokio::spawn(async move {
        while container.status() != Status::Removing && body.send_json(&current).await {
            tokio::time::sleep(INTERVAL).await;
            current = sample(&containers, &container, &current).await;
        }
    });
    Ok(response)
}

/// Reads the counters, which are zero for a container that is not running.
async fn sample(containers: &Containers, container: &Container, previous: &Value) -> Value {
    let (record, engine) = (container.snapshot(), &containers.engine);
    let idle_cpu = json!({
        "cpu_usage": {"total_usage": 0, "usage_in_kernelmode": 0, "usage_in_usermode": 0},
        "throttling_data": {"periods": 0, "throttled_periods": 0, "throttled_time": 0},
    });
    let mut document = json!({
        "name": format!("/{}", record.name),
        "id": record.id,
        "read": time::format(None),
        "preread": previous.get("read").cloned().unwrap_or_else(|| json!(time::format(None))),
        "pids_stats": {},
        "blkio_stats": {"io_service_bytes_recursive": null},
        "num_procs": 0,
        "storage_stats": {},
        "cpu_stats": idle_cpu,
        "precpu_stats": previous.get("cpu_stats").unwrap_or(&idle_cpu),
        "memory_stats": {},
    });
    let Some(run) = record.state.status.run() else { return document };
    let (Ok(pod), Ok(machine)) = tokio::join!(engine.usage(run), engine.machine()) else { return document };
    let Some(usage) = pod.containers.get(run) else { return document };
    let inactive = usage.memory.saturating_sub(usage.working_set);
    let limit = u64::try_from(record.host_config.memory).ok().filter(|limit| *limit > 0);
    document["read"] = json!(containers.now());
    document["pids_stats"] = json!({"current": usage.processes});
    document["cpu_stats"] = json!({
        "cpu_usage": {"total_usage": usage.cpu_nanos, "usage_in_kernelmode": usage.system_nanos, "usage_in_usermode": usage.user_nanos},
        "system_cpu_usage": system_cpu_nanos(),
        "online_cpus": machine.processors,
        "throttling_data": {"periods": usage.periods, "throttled_periods": usage.throttled_periods, "throttled_time": usage.throttled_nanos},
    });
    document["memory_stats"] = json!({
        "usage": usage.memory,
        "limit": limit.unwrap_or(u64::MAX).min(machine.memory),
        "stats": {
            "anon": usage.rss,
            "file": usage.cache,
            "file_mapped": usage.mapped,
            "inactive_file": inactive,
            "pgfault": usage.faults,
            "pgmajfault": usage.major_faults,
        },
    });
    let read = |name| engine.read_cgroup_file(run, run, name);
    if let Some(text) = read("cpuacct.usage_percpu") {
        document["cpu_stats"]["cpu_usage"]["percpu_usage"] =
            text.split_whitespace().filter_map(|nanos| nanos.parse::<u64>().ok()).collect();
    }
    if let Some(text) = read("blkio.throttle.io_service_bytes_recursive").or_else(|| read("io.stat")) {
        document["blkio_stats"]["io_service_bytes_recursive"] = json!(block_io(&text));
    }
    if let Some(limit) = record.host_config.pids_limit.filter(|limit| *limit > 0) {
        document["pids_stats"]["limit"] = json!(limit);
    }
    if !pod.network.is_empty() {
        document["networks"] =
            pod.network.iter().map(|interface| (interface.name.clone(), traffic(interface))).collect();
    }
    document
}

/// Parses lines such as `8:0 Read 4096` (cgroup v1) and `8:0 rbytes=4096 wbytes=0 rios=1` (v2).
fn block_io(text: &str) -> Vec<Value> {
    let mut entries = Vec::new();
    for line in text.lines() {
        let words: Vec<&str> = line.split([' ', ':', '=']).collect();
        let [major, minor, counters @ ..] = &words[..] else { continue };
        for pair in counters.as_chunks::<2>().0 {
            let operation = match pair[0] {
                "rbytes" => "read",
                "wbytes" => "write",
                name @ ("Read" | "Write") => name,
                _ => continue,
            };
            let [major, minor, value] = [major, minor, pair[1]].map(|text| text.parse::<u64>().unwrap_or(0));
            entries.push(json!({"major": major, "minor": minor, "op": operation, "value": value}));
        }
    }
    entries
}

fn traffic(interface: &Interface) -> Value {
    let direction = |prefix: &'static str, counters: [u64; 4]| {
        ["bytes", "packets", "errors", "dropped"]
            .into_iter()
            .zip(counters)
            .map(move |(name, count)| (format!("{prefix}_{name}"), count))
    };
    direction("rx", interface.received).chain(direction("tx", interface.sent)).collect()
}

/// Returns the time of all CPUs, busy or idle.
fn system_cpu_nanos() -> u64 {
    let text = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    text.split_whitespace().skip(1).take(7).filter_map(|ticks| ticks.parse::<u64>().ok()).sum::<u64>() * TICK_NANOS
}

/// Runs the host's `ps`, whose options the client chooses, and keeps the container's rows.
pub(super) async fn top(containers: &Arc<Containers>, container: Arc<Container>, request: Request) -> Result<Response> {
    let run = container.require_running()?;
    let pids = containers.engine.processes(&run, &run)?;
    let mut ps = tokio::process::Command::new("ps");
    let output =
        ps.args(request.param("ps_args").unwrap_or("-ef").split_whitespace()).env_remove("COLUMNS").output().await;
    let output = output.map_err(Error::io("run ps, which is in the package procps"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(Error::internal(format!("ps: {}", errors.lines().next().unwrap_or("failed"))));
    }
    let table = select_rows(&String::from_utf8_lossy(&output.stdout), &pids)?;
    container.emit(&containers.events, "top", &[]);
    Ok(response::json(&table))
}

fn select_rows(text: &str, pids: &[i32]) -> Result<Value> {
    let mut lines = text.lines();
    let titles: Vec<&str> = lines.next().unwrap_or_default().split_whitespace().collect();
    let column = titles.iter().position(|title| *title == "PID");
    let column = column.ok_or_else(|| Error::bad_request("Couldn't find PID field in ps output"))?;
    let row = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        // The last column may contain spaces.
        let (fixed, last) = words.split_at_checked(titles.len() - 1)?;
        let is_selected = pids.contains(&words.get(column)?.parse().ok()?);
        is_selected.then(|| fixed.iter().map(|&word| word.to_owned()).chain([last.join(" ")]).collect::<Vec<_>>())
    };
    Ok(json!({"Processes": lines.filter_map(row).collect::<Vec<_>>(), "Titles": titles}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_io_is_read_from_both_cgroup_versions() {
        let entry = |op, value| json!({"major": 8, "minor": 16, "op": op, "value": value});
        assert_eq!(
            block_io("8:16 Read 1\n8:16 Write 2\n8:16 Total 3\nTotal 3\n"),
            [entry("Read", 1), entry("Write", 2)]
        );
        assert_eq!(block_io("8:16 rbytes=1 wbytes=2 rios=3 wios=4\n"), [entry("read", 1), entry("write", 2)]);
    }
}
