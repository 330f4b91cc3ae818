//! `cargo xtask monitoring`: the tests of the dashboard, `why`, metrics history, log search and history.

use anyhow::Result;

use crate::run::{Cargo, step, target};
use crate::{clients, dashboard, docker, requirements, setup, testbox};

/// Runs the tests of nextest's profile `monitoring`; with filters, those whose names contain one.
pub(crate) fn test(filters: &[&str]) -> Result<()> {
    let tests = browser_tests()?
        .env("CORTEN_DOCKER", docker::client_tools()?)
        .env("CORTEN_BUSYBOX", docker::busybox()?)
        // Debian's build has no Kubernetes service discovery.
        .env("CORTEN_PROMETHEUS", clients::conda("prometheus=2.34.0", "prometheus")?);
    step("monitoring tests");
    tests.args(["run", "--workspace", "--profile", "monitoring"]).args(filters).run()
}

/// Returns a nextest command for tests that need a cluster and a browser.
pub(crate) fn browser_tests() -> Result<Cargo> {
    setup::machine()?;
    setup::cargo_tool("cargo-nextest")?;
    testbox::build()?;
    let tests = dashboard::cargo("nextest")?
        .env("CORTEN_BIN", target().join("debug/corten"))
        .env("CORTEN_TESTBOX", target().join("testbox"))
        .env("CORTEN_KUBECTL", clients::kubectl()?)
        .env(requirements::MUST_RUN, "1");
    Ok(dashboard::browser()?.into_iter().fold(tests, |tests, (name, value)| tests.env(name, value)))
}
