//! Operators and charts that extend the API, with their real programs in pods.

mod helm;
mod kopf;
mod traefik;

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_e2e::cluster::kubectl;
use corten_testkit::{Sandbox, eventually};

/// Timeout of a step that may include the start of a large program on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Runs a test in a cluster that has the namespace. A failure includes the state and the logs of the pods.
fn check(test: impl FnOnce(&Sandbox) -> Result<()>) {
    let Some(sandbox) = Sandbox::new() else { return };
    let started = sandbox.start().and_then(|()| run(&sandbox, "create namespace demo"));
    if let Err(error) = started.and_then(|_| test(&sandbox)) {
        let describe = |args: &[&str]| kubectl(&sandbox, args).unwrap_or_else(|error| error.to_string());
        panic!("{error:?}\n{}\n{}", describe(&["get", "pods,events"]), describe(&["logs", "-l=app", "--tail=40"]));
    }
}

fn import(sandbox: &Sandbox, image: &Path) -> Result<()> {
    let import = sandbox.corten_image(["import"]).args([image, Path::new("--data-dir"), &sandbox.data_dir()]);
    import.timeout(TIMEOUT).run().map(drop)
}

/// Runs kubectl with arguments that contain no spaces.
fn run(sandbox: &Sandbox, args: &str) -> Result<String> {
    kubectl(sandbox, &args.split(' ').collect::<Vec<_>>())
}

/// Waits until kubectl prints exactly `expected`.
fn wait_for(sandbox: &Sandbox, args: &str, expected: &str) -> Result<()> {
    eventually(&format!("`{args}` prints {expected:?}"), TIMEOUT, || {
        let output = run(sandbox, args)?;
        ensure!(output == expected, "{output:?}");
        Ok(())
    })
}
