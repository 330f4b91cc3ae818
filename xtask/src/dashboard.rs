//! Builds and checks the dashboard's web application.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};

use crate::download::{node, npm};
use crate::run::{Cargo, find, is_on_path, root, run, step, target};
use crate::setup;

/// The directory that the build script of corten-dashboard embeds.
pub(crate) const DIST: &str = "CORTEN_DASHBOARD_DIST";
/// The environment variable through which tests find the browser.
pub(crate) const CHROMIUM: &str = "CORTEN_CHROMIUM";
/// The entries of the application's directory that do not affect its build.
const NOT_SOURCES: [&str; 5] = ["dist", "e2e", "node_modules", "playwright-report", "test-results"];

/// Returns a cargo command whose `corten` includes the dashboard.
pub(crate) fn cargo(verb: &str) -> Result<Cargo> {
    Ok(Cargo::new(verb).env(DIST, dist()?))
}

/// Returns the directory of the built application. It is built only if a source has changed, because each build makes
/// cargo link `corten` again.
pub(crate) fn dist() -> Result<PathBuf> {
    if let Some(given) = env::var_os(DIST) {
        return Ok(given.into());
    }
    let directory = std::path::absolute(target().join("dashboard"))?;
    let (dist, stamp) = (directory.join("dist"), directory.join("sources.sha256"));
    let mut hasher = Sha256::new();
    hash(&web(), &mut hasher)?;
    let sources = hex::encode(hasher.finalize());
    if !dist.join("index.html").exists() || !fs::read_to_string(&stamp).is_ok_and(|built| built == sources) {
        let mut build = script("build")?;
        step("build the dashboard");
        let _ = fs::remove_file(&stamp);
        run(build.args(["--", "--outDir"]).arg(&dist).env("NODE_ENV", "production"))?;
        fs::write(stamp, sources)?;
    }
    Ok(dist)
}

/// Runs the application's linter, type checker and unit tests.
pub(crate) fn check() -> Result<()> {
    ["lint", "typecheck", "test"].into_iter().try_for_each(|name| {
        step(format!("dashboard: {name}"));
        run(&mut script(name)?)
    })
}

/// Installs what the browser tests need, and returns their environment variables.
pub(crate) fn browser() -> Result<[(&'static str, OsString); 2]> {
    Ok([(CHROMIUM, chromium()?.into()), ("PATH", install()?)])
}

/// Returns the path of Chromium, installing it if necessary.
pub(crate) fn chromium() -> Result<PathBuf> {
    // Ubuntu has only a snap, which is confined and which apt cannot verify.
    if !is_on_path("chromium") && setup::candidate("chromium")?.is_some() {
        setup::packages(&["chromium"])?;
    }
    find("chromium").context("chromium is neither on the PATH nor a package of this distribution")
}

/// Returns the directory of the application's source.
pub(crate) fn web() -> PathBuf {
    root().join("front/dashboard/web")
}

/// Returns the command that runs a script of package.json.
fn script(name: &str) -> Result<Command> {
    install()?;
    let mut command = node::command("npm")?;
    command.arg("--prefix").arg(web()).args(["run", name]);
    Ok(command)
}

/// Installs the locked dependencies, and returns a PATH with Node.js.
pub(crate) fn install() -> Result<OsString> {
    let path = node::path()?;
    let (lock, stamp) = (web().join("package-lock.json"), web().join("node_modules/.xtask-lock.sha256"));
    let locked = hex::encode(Sha256::digest(fs::read(lock)?));
    if !fs::read_to_string(&stamp).is_ok_and(|installed| installed == locked) {
        step("download the dashboard's dependencies");
        npm::install(&web())?;
        fs::write(stamp, locked)?;
    }
    Ok(path)
}

fn hash(directory: &Path, hasher: &mut Sha256) -> Result<()> {
    let mut entries = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    entries.retain(|path| !NOT_SOURCES.iter().any(|name| *path == web().join(name)));
    entries.sort();
    for path in entries {
        hasher.update(path.as_os_str().as_encoded_bytes());
        if path.is_dir() { hash(&path, hasher)? } else { hasher.update(fs::read(&path)?) }
    }
    Ok(())
}
