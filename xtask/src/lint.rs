//! The linters of the Python and JavaScript files, the shell scripts of a release, and the GitHub workflows.

use std::fs;
use std::process::Command;

use anyhow::Result;

use crate::download::{conda, node, npm, python};
use crate::requirements::Unmet;
use crate::run::{root, run, step};

const DIRECTORIES: [&str; 2] = ["examples", "tests"];
const SHELL_SCRIPTS: [&str; 5] =
    ["install.sh", "xtask/rustc-wrapper", "xtask/release/postinst", "xtask/release/postrm", "xtask/release/prerm"];

/// Runs the linters. Returns those that cannot be downloaded.
pub(crate) fn scripts() -> Result<Vec<Unmet>> {
    let mut unmet = Vec::new();
    for (name, command) in linters() {
        step(name);
        match command {
            Ok(mut command) => run(&mut command)?,
            Err(error) => unmet.push(Unmet::linter(name, &error)),
        }
    }
    Ok(unmet)
}

/// Downloads the linters. Returns those that cannot be downloaded.
pub(crate) fn fetch() -> Vec<Unmet> {
    linters().into_iter().filter_map(|(name, command)| Some(Unmet::linter(name, &command.err()?))).collect()
}

fn linters() -> [(&'static str, Result<Command>); 4] {
    [("Ruff", ruff()), ("ESLint", eslint()), ("ShellCheck", shellcheck()), ("actionlint", actionlint())]
}

fn ruff() -> Result<Command> {
    let mut command = Command::new(python::environment("ruff")?);
    command.args(["-m", "ruff", "check", "--no-cache", "--line-length=120"]).args(DIRECTORIES);
    Ok(command)
}

fn eslint() -> Result<Command> {
    let dir = npm::packages("eslint")?;
    let config = dir.join("eslint.config.mjs");
    fs::copy(root().join("xtask/eslint.config.mjs"), &config)?;
    let mut command = node::command(dir.join("node_modules/.bin/eslint"))?;
    command.arg("--config").arg(config).args(DIRECTORIES);
    Ok(command)
}

fn shellcheck() -> Result<Command> {
    let mut command = Command::new(conda::program("shellcheck")?);
    command.arg("--norc").args(SHELL_SCRIPTS);
    Ok(command)
}

fn actionlint() -> Result<Command> {
    let mut command = Command::new(conda::program("actionlint")?);
    command.arg("-shellcheck").arg(conda::program("shellcheck")?).arg("-pyflakes=");
    // Without arguments, it works only in a Git repository.
    for entry in fs::read_dir(root().join(".github/workflows"))? {
        command.arg(entry?.path());
    }
    Ok(command)
}
