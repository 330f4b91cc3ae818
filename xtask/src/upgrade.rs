//! `cargo xtask upgrade`: tests this checkout against clusters that release 0.1.0 created.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{Cargo, run, step, target};
use crate::{clients, dashboard, requirements, setup, testbox};

/// The commit of release 0.1.0.
const RELEASE: &str = "12b0b6e";

/// Runs the tests of nextest's profile `upgrade`; with filters, those whose names contain one.
pub(crate) fn test(filters: &[&str]) -> Result<()> {
    setup::machine()?;
    setup::cargo_tool("cargo-nextest")?;
    testbox::build()?;
    let (released, kubectl) = (released_binary()?, clients::kubectl()?);
    step("upgrade tests");
    dashboard::cargo("nextest")?
        .args(["run", "--workspace", "--profile", "upgrade"])
        .args(filters)
        .env("CORTEN_RELEASED", released)
        .env("CORTEN_BIN", target().join("debug/corten"))
        .env("CORTEN_TESTBOX", target().join("testbox"))
        .env("CORTEN_KUBECTL", kubectl)
        .env(requirements::MUST_RUN, "1")
        .run()
}

/// Builds the release from the repository's history, once, and keeps only the binary.
fn released_binary() -> Result<PathBuf> {
    let directory = target().join("released").join(RELEASE);
    let (binary, source) = (directory.join("corten"), directory.join("source"));
    if binary.exists() {
        return Ok(binary);
    }
    step("build release 0.1.0");
    let archive = source.join("source.tar");
    fs::create_dir_all(&source)?;
    run(Command::new("git").args(["archive", RELEASE, "--output"]).arg(&archive))
        .with_context(|| format!("commit {RELEASE} is needed: in a shallow clone, run `git fetch --unshallow`"))?;
    run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&source))?;
    Cargo::new("build")
        .args(["--locked", "--package", "corten", "--manifest-path"])
        .arg(source.join("Cargo.toml"))
        .env("CARGO_TARGET_DIR", source.join("target"))
        .env("CARGO_PROFILE_DEV_DEBUG", "false")
        .env("CARGO_INCREMENTAL", "0")
        .run()?;
    fs::rename(source.join("target/debug/corten"), &binary)?;
    fs::remove_dir_all(source)?;
    Ok(binary)
}
