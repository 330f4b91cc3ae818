//! The workload of profile-guided optimization.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::requirements::{self, GIVEN_SERVER};
use crate::run::{self, Cargo, step, target};
use crate::{clients, setup, testbox};

/// Prepares the workload of profile-guided optimization. Returns a function that runs it with a server and the directory
/// of its counters.
pub(crate) fn prepare() -> Result<impl FnOnce(&Path, &Path) -> Result<()>> {
    ensure!(
        requirements::can_create_namespaces(),
        "the training of the server needs root and network namespaces: run this command as root, or add --no-pgo"
    );
    setup::machine()?;
    testbox::build()?;
    step("build the training workload");
    Cargo::new("build").args(["--locked", "--package", "corten-bench", "--bin", "bench"]).run()?;
    let mut command = with_tools(&target().join("debug/bench"))?;
    Ok(move |server: &Path, profiles: &Path| {
        run::run(command.args(["training", "--profiles"]).arg(profiles).env(GIVEN_SERVER, server))
    })
}

/// Returns the command for a program of tests/bench or tests/e2e, with the tools that all of them need.
pub(crate) fn with_tools(program: &Path) -> Result<Command> {
    let mut command = Command::new(program);
    command.env("CORTEN_TESTBOX", target().join("testbox")).env("CORTEN_KUBECTL", clients::kubectl()?);
    Ok(command)
}
