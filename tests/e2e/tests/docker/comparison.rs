//! Runs the scripts in `scripts/` against Corten and dockerd, which must give the same output.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use corten_testkit::{Program, Sandbox};

use crate::common::Host;

const TIMEOUT: Duration = Duration::from_secs(600);
pub(crate) const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts");

/// Compares the output of a program that prints `done` last.
fn compare(program: impl Fn(&Host) -> Result<Program>) -> Result<()> {
    let Some((corten, dockerd)) = Host::start()?.zip(Host::start_dockerd()?) else { return Ok(()) };
    compare_on(&corten, &dockerd, program)
}

/// Like [`compare`], on these hosts. A line with `timed out` or `broken:` is a failure on either.
pub(crate) fn compare_on(corten: &Host, dockerd: &Host, program: impl Fn(&Host) -> Result<Program>) -> Result<()> {
    let mut files = Vec::new();
    for host in [dockerd, corten] {
        let output = program(host)?.timeout(TIMEOUT).output()?;
        let has_failed = ["timed out", "broken:"].iter().any(|text| output.stdout.contains(text));
        ensure!(output.stdout.ends_with("done\n") && !has_failed, "{}", output.all());
        files.push(host.sandbox.dir().join("output"));
        fs::write(host.sandbox.dir().join("output"), output.stdout)?;
    }
    let diff = Program::new(["diff", "-u", "--label", "dockerd", "--label", "corten"]).args(files).output()?;
    ensure!(diff.code == 0, "{}", diff.all());
    Ok(())
}

fn script(host: &Host, name: &str) -> Program {
    host.program(["bash", "-c", r#"exec 2>&1; . "$1/common.sh"; . "$1/$2"; echo done"#, "bash", SCRIPTS, name])
}

#[test]
fn containers_and_volumes() -> Result<()> {
    compare(|host| Ok(script(host, "containers.sh")))
}

#[test]
fn limits_and_isolation() -> Result<()> {
    compare(|host| Ok(script(host, "isolation.sh")))
}

#[test]
fn builds_and_compose_with_buildx() -> Result<()> {
    compare(|host| Ok(script(host, "workflow.sh")))
}

#[test]
fn builds_and_compose_without_buildx() -> Result<()> {
    compare(|host| host.remove_buildx().map(|()| script(host, "workflow.sh")))
}

#[test]
fn build_checks() -> Result<()> {
    compare(|host| Ok(script(host, "checks.sh")))
}

#[test]
fn python_sdk_and_testcontainers() -> Result<()> {
    let Some(python) = Sandbox::tool("CORTEN_DOCKER_PYTHON") else { return Ok(()) };
    // The image of testcontainers' cleanup service is in a registry.
    let program = |host: &Host| host.program([&python, &Path::new(SCRIPTS).join("sdk.py")]);
    compare(|host| Ok(program(host).env("TESTCONTAINERS_RYUK_DISABLED", "true")))
}
