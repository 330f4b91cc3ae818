//! Python packages. pip verifies them against the hashes in `xtask/locks/python`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::{cached, lock_path, read_lock};
use crate::run::{run, step};
use crate::setup;

/// Returns the interpreter of a virtual environment with the packages of `xtask/locks/python/NAME.txt`.
pub(crate) fn environment(name: &str) -> Result<PathBuf> {
    let directory = cached(&format!("pypi/{name}"), &lock(name)?, |directory| {
        step(format!("download the Python packages for {name}"));
        run(&mut pip_install(&create(directory)?, name))
    })?;
    Ok(directory.join("bin/python"))
}

/// Installs the packages of a lock file into a directory, for another version of Python than the machine's.
pub(crate) fn install_into(destination: &Path, name: &str, python_version: &str) -> Result<()> {
    let pip = cached("pypi/pip", "", |directory| create(directory).map(drop))?;
    let mut install = pip_install(&pip.join("bin/python"), name);
    run(install.args(["--python-version", python_version, "--target"]).arg(destination))
}

/// Returns the content of a lock file.
pub(crate) fn lock(name: &str) -> Result<String> {
    read_lock(&format!("python/{name}.txt"))
}

/// Creates a virtual environment, and returns its interpreter.
fn create(directory: &Path) -> Result<PathBuf> {
    setup::python()?;
    run(Command::new("python3").args(["-m", "venv"]).arg(directory))?;
    Ok(directory.join("bin/python"))
}

/// Installs only wheels, because pip does not verify the dependencies that build a source distribution.
fn pip_install(python: &Path, name: &str) -> Command {
    let mut command = Command::new(python);
    command.args(["-m", "pip", "install", "-q", "--require-hashes", "--only-binary=:all:", "--no-deps", "-r"]);
    command.arg(lock_path(&format!("python/{name}.txt")));
    command
}
