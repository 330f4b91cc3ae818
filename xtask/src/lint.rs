//! The linters of the Python and JavaScript files.

use std::fs;
use std::process::Command;

use anyhow::Result;

use crate::download::{npm, python};
use crate::node;
use crate::requirements::Unmet;
use crate::run::{root, run, step};

const DIRECTORIES: [&str; 2] = ["examples", "tests"];

/// Runs Ruff and ESLint. Returns those that cannot be downloaded.
pub(crate) fn scripts() -> Result<Vec<Unmet>> {
    let mut unmet = Vec::new();
    for (name, command) in linters() {
        step(name);
        match command {
            Ok(mut command) => run(command.args(DIRECTORIES))?,
            Err(error) => unmet.push(Unmet::linter(name, &error)),
        }
    }
    Ok(unmet)
}

/// Downloads the linters. Returns those that cannot be downloaded.
pub(crate) fn fetch() -> Vec<Unmet> {
    linters().into_iter().filter_map(|(name, command)| Some(Unmet::linter(name, &command.err()?))).collect()
}

fn linters() -> [(&'static str, Result<Command>); 2] {
    [("Ruff", ruff()), ("ESLint", eslint())]
}

fn ruff() -> Result<Command> {
    let mut command = Command::new(python::environment("ruff")?);
    command.args(["-m", "ruff", "check", "--no-cache", "--line-length=120"]);
    Ok(command)
}

fn eslint() -> Result<Command> {
    let dir = npm::packages("eslint")?;
    let config = dir.join("eslint.config.mjs");
    fs::copy(root().join("xtask/eslint.config.mjs"), &config)?;
    let mut command = node::command(dir.join("node_modules/.bin/eslint"))?;
    command.arg("--config").arg(config);
    Ok(command)
}
