//! `cargo xtask up`: from a checkout to a running cluster.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::run::{is_on_path, run, step};
use crate::{clients, native, requirements};

const BIN: &str = "/usr/local/bin";

/// Installs corten, and kubectl if it is missing, then starts a cluster with these options.
pub(crate) fn start(options: &[&str]) -> Result<()> {
    ensure!(requirements::is_root(), "a cluster needs root: run this command as root");
    let install = |program: &Path| {
        step(format!("install {} in {BIN}", program.file_name().unwrap_or_default().display()));
        run(Command::new("install").args(["-D", "-t", BIN]).arg(program))
    };
    if !is_on_path("kubectl") {
        // The cluster is useful without it, so this is not worth a failure.
        if let Err(error) = clients::kubectl().and_then(|kubectl| install(&kubectl)) {
            eprintln!("warning: kubectl was not installed: {error:#}");
        }
    }
    install(&native::quick_server()?)?;
    step("start the cluster");
    run(Command::new(Path::new(BIN).join("corten")).args(["up", "--detach"]).args(options))
}
