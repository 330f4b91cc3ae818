//! Builds the releases from which `cargo xtask upgrade` upgrades.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::dashboard;
use crate::requirements::{Client, E2E, HA, Tests};
use crate::run::{run, step, target};

/// The commits of the releases.
const RELEASES: [&str; 3] = ["12b0b6e", "35f9359", "d2c7a973"];

/// The tests that run them.
pub(crate) const TESTS: &[Tests] = &[
    (E2E, "upgrade::"),
    (HA, "upgrade::"),
    (HA, "images::upgrade::"),
    (HA, "servers::upgrade::"),
    (HA, "servers::options::upgrade::"),
    (HA, "recovery::upgrade::"),
    (HA, "revocation::upgrade::"),
    (HA, "ca_rotation::upgrade::"),
    (HA, "maintenance::upgrade::"),
    (HA, "cluster_backup::upgrade::"),
    (HA, "cluster_backup::images::upgrade::"),
];

pub(crate) const CLIENTS: &[Client] =
    &[Client { variable: "CORTEN_RELEASES", description: "the earlier releases", tests: TESTS, fetch: releases }];

/// Returns a directory with `COMMIT/corten` for each release.
fn releases() -> Result<PathBuf> {
    let directory = target().join("released");
    RELEASES.iter().try_for_each(|commit| build(commit, &directory.join(commit)))?;
    Ok(directory)
}

/// Builds a release from the repository's history, once, and keeps only the binary.
fn build(commit: &str, directory: &Path) -> Result<()> {
    let (binary, source) = (directory.join("corten"), directory.join("source"));
    if binary.exists() {
        return Ok(());
    }
    step(format!("build release {commit}"));
    let archive = source.join("source.tar");
    fs::create_dir_all(&source)?;
    run(Command::new("git").args(["archive", commit, "--output"]).arg(&archive))
        .with_context(|| format!("commit {commit} is needed: in a shallow clone, run `git fetch --unshallow`"))?;
    run(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&source))?;
    dashboard::cargo("build")?
        .args(["--locked", "--package", "corten", "--manifest-path"])
        .arg(source.join("Cargo.toml"))
        .env("CARGO_TARGET_DIR", source.join("target"))
        .env("CARGO_PROFILE_DEV_DEBUG", "false")
        .env("CARGO_INCREMENTAL", "0")
        .run()?;
    fs::rename(source.join("target/debug/corten"), &binary)?;
    fs::remove_dir_all(source)?;
    Ok(())
}
