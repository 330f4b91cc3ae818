//! Runs the suites in `js/` with the official Kubernetes JavaScript client, all against one cluster.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::Sandbox;

/// Minimum number of tests, so that a missing suite fails.
const MIN_TESTS: usize = 16;

#[test]
fn javascript_client_suites_pass() {
    let Some(modules) = Sandbox::tool("CORTEN_NODE") else { return };
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = suites(&sandbox, &modules) {
        panic!("{error:?}");
    }
}

fn suites(sandbox: &Sandbox, modules: &Path) -> Result<()> {
    sandbox.import("v1")?;
    sandbox.start()?;
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("js");
    let mut files: Vec<_> = std::fs::read_dir(&dir)?.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.to_string_lossy().ends_with(".test.mjs"));
    files.sort();
    let output = sandbox
        .inside(["node", "--test", "--test-reporter=tap"])
        .args(files)
        .env("CORTEN_NODE", modules)
        .env("KUBECONFIG", sandbox.kubeconfig())
        .env("HOME", sandbox.dir())
        .env("TMPDIR", sandbox.dir())
        .env("NO_PROXY", "*")
        .timeout(Duration::from_secs(120))
        .output()?;
    ensure!(output.code == 0, "{}", output.all());
    let passed = output.stdout.lines().rev().find_map(|line| line.strip_prefix("# pass ")?.parse::<usize>().ok());
    let passed = passed.context("no pass count in node's output")?;
    ensure!(passed >= MIN_TESTS, "{passed} tests passed, fewer than {MIN_TESTS}:\n{}", output.all());
    Ok(())
}
