//! Rolling update and rollback.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_testkit::{Sandbox, eventually};

use crate::cluster::{TIMEOUT, from_client, kubectl, ready_pods};

/// Duration of the load, longer than any rollout should take.
const LOAD_SECONDS: &str = "20";
/// Minimum number of requests for the result to be meaningful.
const MIN_REQUESTS: u32 = 100;

/// Returns the number of successful requests, or `None` if any failed.
pub(super) fn all_served(output: &str) -> Option<u32> {
    output.lines().last()?.strip_suffix(" ok, 0 failed")?.parse().ok()
}

fn serves(sandbox: &Sandbox, version: &str) -> Result<()> {
    let output = from_client(sandbox, &["get", "http://web/version", "12"])?;
    ensure!(output.lines().all(|line| line == version), "{output}");
    Ok(())
}

pub(super) fn roll(sandbox: &Sandbox) -> Result<String> {
    ready_pods(sandbox, 3)?;
    serves(sandbox, "v1")?;
    let (took, counted) = under_load(sandbox, || {
        kubectl(sandbox, &["set", "image", "deployment/web", "web=localhost/testbox:v2"])?;
        kubectl(sandbox, &["rollout", "status", "deployment/web", "--timeout=30s"]).map(drop)
    })?;
    ready_pods(sandbox, 3)?;
    serves(sandbox, "v2")?;
    Ok(format!("rolled out in {took:.1} s while a client counted: {counted}"))
}

/// Makes a change while the client sends requests, none of which may fail. Returns the change's duration in seconds,
/// and the client's summary.
pub(super) fn under_load(sandbox: &Sandbox, change: impl FnOnce() -> Result<()>) -> Result<(f64, String)> {
    let file = sandbox.dir().join("load");
    let load = ["-n", "demo", "exec", "client", "--", "/testbox", "load", "http://web/", LOAD_SECONDS, "2"];
    let load = sandbox.kubectl_in_background(load, &file)?;
    std::thread::sleep(Duration::from_secs(1));
    let start = Instant::now();
    change()?;
    let took = start.elapsed().as_secs_f64();
    ensure!(load.is_running()?, "the load ended before the change, which took {took:.1} s");
    let code = load.wait(TIMEOUT)?;
    let output = std::fs::read_to_string(&file).context("cannot read the load generator's output")?;
    let served = all_served(&output).with_context(|| format!("requests failed during the change:\n{output}"))?;
    ensure!(
        code == 0 && served >= MIN_REQUESTS,
        "the load generator failed or sent too few requests ({served}):\n{output}"
    );
    Ok((took, output.trim().to_owned()))
}

pub(super) fn undo(sandbox: &Sandbox) -> Result<String> {
    let history = kubectl(sandbox, &["rollout", "history", "deployment/web"])?;
    let revisions = history.lines().filter(|line| line.starts_with(|first: char| first.is_ascii_digit())).count();
    ensure!(revisions == 2, "{history}");
    let first = kubectl(sandbox, &["rollout", "history", "deployment/web", "--revision=1"])?;
    ensure!(first.contains("localhost/testbox:v1"), "{first}");
    kubectl(sandbox, &["rollout", "undo", "deployment/web"])?;
    kubectl(sandbox, &["rollout", "status", "deployment/web", "--timeout=30s"])?;
    eventually("the old version is served", TIMEOUT, || serves(sandbox, "v1"))?;
    ready_pods(sandbox, 3)?;
    Ok(history.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_summary_requires_a_count_and_no_failures() {
        assert_eq!(all_served("120 ok, 0 failed\n"), Some(120));
        for other in ["", "failed: refused\n119 ok, 1 failed\n", "0 failed", " ok, 0 failed", "10 ok, 10 failed\n"] {
            assert_eq!(all_served(other), None, "{other}");
        }
    }
}
