//! Pulling, unpacking, importing and removing images. Tests named `containerd_*` compare with Debian's containerd.

mod cluster;
mod commands;
mod containerd;
pub(crate) mod content;
mod distribution;
mod layers;
mod pulls;
pub(crate) mod server;

use std::ffi::OsStr;
use std::fs;

use anyhow::{Context, Result, ensure};
use corten_testkit::{Program, Sandbox};

use crate::common::check;

/// `corten image …` on the sandbox's store, without the machine's proxy.
pub(crate) fn image(sandbox: &Sandbox, args: &[&str]) -> Program {
    sandbox.corten_image(args).args([OsStr::new("--data-dir"), sandbox.data_dir().as_os_str()]).env("NO_PROXY", "*")
}

/// `corten image pull` with this registries.yaml.
fn pull(sandbox: &Sandbox, name: &str, registries: &str) -> Result<Program> {
    Ok(image(sandbox, &["pull", name, "--private-registry", &write(sandbox, "registries.yaml", registries)?]))
}

/// Writes a file below the sandbox's directory and returns its path.
fn write(sandbox: &Sandbox, name: &str, content: impl AsRef<[u8]>) -> Result<String> {
    let path = sandbox.dir().join(name);
    fs::create_dir_all(path.parent().context("no parent")?)?;
    fs::write(&path, content)?;
    Ok(path.display().to_string())
}

/// Runs a script in the sandbox's directory.
fn shell(sandbox: &Sandbox, script: &str) -> Result<String> {
    Program::new(["sh", "-ec", &format!("cd \"$0\"\n{script}")]).args([sandbox.dir()]).run()
}

pub(crate) fn contains(output: &str, expected: &[&str]) -> Result<()> {
    for text in expected {
        ensure!(output.contains(text), "expected {text:?} in:\n{output}");
    }
    Ok(())
}
