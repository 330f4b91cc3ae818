//! Fuzzes the API server with schemathesis, using its own OpenAPI document. No request may produce a 5xx.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_testkit::Sandbox;

/// Fuzzing duration. It is fixed, so a slow machine sends fewer requests.
const SECONDS: u64 = 60;
/// Fixed seed, so that results depend on the code and not on chance. Try other seeds manually.
const SEED: u64 = 36;
/// Minimum number of requests, even on a slow machine.
const MIN_REQUESTS: u64 = 100;

#[test]
fn no_request_returns_5xx() {
    let Some(python) = Sandbox::tool("CORTEN_PYTHON") else { return };
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = fuzz(&sandbox, &python) {
        panic!("{error:?}");
    }
}

fn fuzz(sandbox: &Sandbox, python: &Path) -> Result<()> {
    sandbox.start()?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("schemathesis/fuzz.py");
    let output = sandbox
        .inside([python, Path::new("-B"), script.as_path()])
        .args([SECONDS.to_string(), SEED.to_string()])
        .env("KUBECONFIG", sandbox.kubeconfig())
        .env("HOME", sandbox.dir())
        .env("NO_PROXY", "*")
        .timeout(Duration::from_secs(SECONDS + 60))
        .run()?;
    eprintln!("{}", output.trim_end());
    let requests = output.split(", ").find_map(|part| part.split_once(" requests")?.0.parse::<u64>().ok());
    ensure!(requests.context("no request count in the output")? >= MIN_REQUESTS, "too few requests: {output}");
    let log = sandbox.log();
    ensure!(!log.contains("panicked"), "the server panicked:\n{log}");
    Ok(())
}
