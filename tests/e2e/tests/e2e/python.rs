//! Runs the suites in `python/` with the official Kubernetes Python client, all against one cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::Sandbox;

/// Minimum number of tests, so that a missing suite fails.
const MIN_TESTS: usize = 80;

#[test]
fn python_client_suites_pass() {
    let Some(python) = Sandbox::tool("CORTEN_PYTHON") else { return };
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = suites(&sandbox, &python) {
        panic!("{error:?}");
    }
}

fn suites(sandbox: &Sandbox, python: &Path) -> Result<()> {
    sandbox.import("v1")?;
    sandbox.start()?;
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("python");
    let output = sandbox
        .inside([python, Path::new("-B"), Path::new("-W"), Path::new("ignore"), Path::new("-m")])
        .args(["unittest", "discover", "-v", "-s"])
        .args([dir])
        .env("KUBECONFIG", sandbox.kubeconfig())
        .env("HOME", sandbox.dir())
        .env("NO_PROXY", "*")
        .timeout(Duration::from_secs(120))
        .output()?;
    ensure!(output.code == 0, "{}", output.all());
    let count =
        output.stderr.lines().find_map(|line| line.strip_prefix("Ran ")?.split(' ').next()?.parse::<usize>().ok());
    let count = count.context("no test count in unittest's output")?;
    eprintln!("python: {}", output.stderr.lines().rev().take(3).collect::<Vec<_>>().join(" "));
    ensure!(count >= MIN_TESTS, "{count} tests ran, fewer than {MIN_TESTS}:\n{}", output.all());
    Ok(())
}
