//! Runs all checks and tests, the fastest first.

use anyhow::Result;

use crate::clients::Client;
use crate::run::{Cargo, target};
use crate::{clients, requirements, setup, testbox, tidy};

/// `cargo xtask test`: runs everything or, with filters, only the tests whose names contain one.
pub(crate) fn run(filters: &[&str]) -> Result<()> {
    setup::machine()?;
    setup::cargo_tool("cargo-nextest")?;
    if filters.is_empty() {
        Cargo::new("fmt").args(["--all", "--check"]).run()?;
        tidy::check()?;
        Cargo::new("clippy").args(["--workspace", "--all-targets", "--", "-D", "warnings"]).run()?;
    }
    testbox::build()?;
    let kubectl = clients::kubectl()?;
    let namespaces = requirements::can_create_namespaces();
    // Without namespaces no test needs a client.
    let required = if namespaces { clients::CLIENTS } else { &[] };
    let (available, missing): (Vec<_>, Vec<_>) =
        required.iter().map(|client| (client, client.find())).partition(|(_, path)| path.is_some());
    let missing: Vec<&Client> = missing.into_iter().map(|(client, _)| client).collect();
    let mut tests = Cargo::new("nextest")
        .args(["run", "--workspace", "-E", &requirements::filter_expression(namespaces, &missing)])
        .args(filters)
        // The binary is built with the tests, because a test of bin/corten runs it. A separate build would select
        // different dependency features and rebuild most dependencies.
        .env("CORTEN_BIN", target().join("debug/corten"))
        .env("CORTEN_TESTBOX", target().join("testbox"))
        .env("CORTEN_KUBECTL", kubectl);
    for (client, path) in available {
        tests = tests.env(client.variable, path.unwrap_or_default());
    }
    if namespaces {
        tests = tests.env(requirements::MUST_RUN, "1");
    }
    tests.run()
}

/// `cargo xtask deny`: licences, sources and duplicates. No advisories: their database would have to be fetched.
pub(crate) fn deny() -> Result<()> {
    setup::cargo_tool("cargo-deny")?;
    Cargo::new("deny").args(["check", "bans", "licenses", "sources"]).run()
}
