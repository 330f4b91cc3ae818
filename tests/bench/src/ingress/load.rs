//! Load on 64 HTTP/1.1 connections.
//!
//! h2load measures speed, because wrk's latencies include its own TLS handshakes. wrk counts failures, because h2load
//! does not count a dropped connection as one.

use std::fs;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::TIMEOUT;
use corten_testkit::Sandbox;

use crate::figures::percentile;

const WRK_SCRIPT: &str = r#"function done(summary)
  local failures = 0
  for _, count in pairs(summary.errors) do failures = failures + count end
  print(string.format("[%d, %d]", summary.requests, failures))
end"#;

/// Returns the requests in one second, and their p99 latency in milliseconds.
pub(super) fn sample(sandbox: &Sandbox, url: &str) -> Result<(f64, f64)> {
    let log = sandbox.dir().join("h2load.log");
    fs::write(&log, "")?;
    sandbox.inside(["h2load", "--h1", "-c64", "-D1", "--warm-up-time=400ms", url, "--log-file"]).args([&log]).run()?;
    let latency = |line: &str| {
        let (_, microseconds) =
            line.split_once("\t200\t").with_context(|| format!("a request to {url} failed: {line}"))?;
        Ok(microseconds.parse::<f64>()? / 1000.0)
    };
    let text = fs::read_to_string(log)?;
    let latencies: Vec<f64> = text.lines().map(latency).collect::<Result<_>>()?;
    ensure!(!latencies.is_empty(), "{url} did not respond");
    Ok((latencies.len() as f64, percentile(&latencies, 99)))
}

/// Returns the number of requests to a host on port 80 while `work` runs, and of socket errors, timeouts and statuses
/// from 400.
pub(super) fn during(sandbox: &Sandbox, host: &str, work: impl FnOnce() -> Result<()>) -> Result<[f64; 2]> {
    let (script, output) = (sandbox.dir().join("report.lua"), sandbox.dir().join("wrk.log"));
    fs::write(&script, WRK_SCRIPT)?;
    let command =
        sandbox.inside(["wrk", "-t1", "-c64", "-d60s", "-H", &format!("Host: {host}"), "http://127.0.0.1/", "-s"]);
    let wrk = sandbox.in_background(&command.args([script]), &output)?;
    work()?;
    ensure!(wrk.is_running()?, "the load ended early");
    sandbox.inside(["sh", "-c", &format!("kill -INT {}", wrk.pid())]).run()?;
    wrk.wait(TIMEOUT)?;
    let output = fs::read_to_string(output)?;
    serde_json::from_str(output.lines().last().unwrap_or_default()).with_context(|| format!("wrk printed: {output}"))
}
