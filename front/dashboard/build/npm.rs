//! Builds the web application in a copy, because a build script must not write to its package.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use crate::node;

/// The entries of `web` that tools generate.
const GENERATED: [&str; 4] = ["dist", "node_modules", "playwright-report", "test-results"];
const MAX_LOG_LINES: usize = 15;

/// Why the application was not built.
pub(crate) struct Failure {
    pub(crate) problem: String,
    pub(crate) remedy: String,
    /// The end of npm's output.
    pub(crate) log: Vec<String>,
}

/// Builds `web` below `out`, and returns the directory of the result.
pub(crate) fn build(web: &Path, out: &Path) -> io::Result<Result<PathBuf, Failure>> {
    if let Err(problem) = node::check() {
        return Ok(Err(Failure { problem, remedy: format!("Install {} with npm", node::REQUIRED), log: Vec::new() }));
    }
    let (work, dist) = (out.join("web"), out.join("dist"));
    for stale in [&work, &dist].into_iter().filter(|directory| directory.exists()) {
        fs::remove_dir_all(stale)?;
    }
    fs::create_dir(&work)?;
    for entry in fs::read_dir(web)? {
        let entry = entry?;
        if !GENERATED.iter().any(|name| entry.file_name() == *name) {
            println!("cargo::rerun-if-changed={}", entry.path().display());
            copy(&entry.path(), &work.join(entry.file_name()))?;
        }
    }
    let mut install = Command::new("npm");
    install.args(["ci", "--ignore-scripts", "--include=dev", "--no-audit", "--no-fund"]).current_dir(&work);
    let mut build = Command::new("npm");
    build.args(["run", "build", "--", "--outDir"]).arg(&dist).env("NODE_ENV", "production").current_dir(&work);
    let result = run(&mut install, "npm ci", "Check that npm can reach its registry")
        .and_then(|()| run(&mut build, "npm run build", "Fix the error that cargo printed"));
    fs::remove_dir_all(work)?;
    Ok(result.map(|()| dist))
}

fn run(command: &mut Command, name: &str, remedy: &str) -> Result<(), Failure> {
    let log = match command.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        Err(error) => error.to_string(),
    };
    let lines: Vec<String> = log.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect();
    let log = lines[lines.len().saturating_sub(MAX_LOG_LINES)..].to_vec();
    Err(Failure { problem: format!("`{name}` failed"), remedy: remedy.to_owned(), log })
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir(to)?;
    fs::read_dir(from)?.try_for_each(|entry| entry.and_then(|entry| copy(&entry.path(), &to.join(entry.file_name()))))
}
