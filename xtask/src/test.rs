//! Runs all checks and tests, the fastest first.

use anyhow::{Result, ensure};

use crate::requirements::{self, Unmet};
use crate::run::{Cargo, step, target};
use crate::{clients, dashboard, ha, lint, setup, testbox, tidy};

/// The policy for tests whose requirements this machine does not meet.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum OnUnmet {
    Skip,
    Fail,
}

/// `cargo xtask test`: runs everything or, with filters, only the tests whose names contain one.
pub(crate) fn run(filters: &[&str], on_unmet: OnUnmet) -> Result<()> {
    setup::machine()?;
    setup::cargo_tool("cargo-nextest")?;
    let mut unmet = Vec::new();
    if filters.is_empty() {
        step("fmt");
        Cargo::new("fmt").args(["--all", "--check"]).run()?;
        tidy::check()?;
        unmet = lint::scripts()?;
        dashboard::check()?;
        step("clippy");
        dashboard::cargo("clippy")?.args(["--workspace", "--all-targets", "--", "-D", "warnings"]).run()?;
    }
    nextest("default", filters, unmet, on_unmet)
}

/// `cargo xtask long`: the end-to-end tests that are too slow for every run and have no suite of their own.
pub(crate) fn long(filters: &[&str]) -> Result<()> {
    setup::machine()?;
    setup::cargo_tool("cargo-nextest")?;
    nextest("long", filters, Vec::new(), OnUnmet::Skip)
}

fn nextest(profile: &str, filters: &[&str], mut unmet: Vec<Unmet>, on_unmet: OnUnmet) -> Result<()> {
    testbox::build()?;
    let mut tests = dashboard::cargo("nextest")?
        // The binary is built with the tests, because a test of bin/corten runs it. A separate build would select
        // different dependency features and rebuild most dependencies.
        .env("CORTEN_BIN", target().join("debug/corten"))
        .env("CORTEN_TESTBOX", target().join("testbox"))
        .env("CORTEN_KUBECTL", clients::kubectl()?);
    match requirements::reference_data() {
        Some(directory) => tests = tests.env(requirements::REFERENCE_DATA, directory),
        None => unmet.push(Unmet::reference_data()),
    }
    let mut needed = vec![&ha::ETCD];
    if requirements::can_create_namespaces() {
        tests = tests.env(requirements::MUST_RUN, "1");
        needed.extend(clients::CLIENTS);
    } else {
        unmet.push(Unmet::root());
    }
    // On a fresh machine, the downloads take minutes but little CPU time.
    step("build the tests and fetch their clients");
    let build = dashboard::cargo("nextest")?.args(["run", "--workspace", "--no-run"]);
    let build = std::thread::spawn(|| build.run());
    for client in needed {
        match (client.fetch)() {
            Ok(path) => tests = tests.env(client.variable, path),
            Err(error) => unmet.push(Unmet::client(client, &error)),
        }
    }
    build.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    let reasons: Vec<&str> = unmet.iter().map(|unmet| unmet.reason.as_str()).collect();
    ensure!(
        reasons.is_empty() || on_unmet == OnUnmet::Skip,
        "--no-skip is set, but these tests cannot run:\n  {}",
        reasons.join("\n  ")
    );
    reasons.iter().for_each(|reason| eprintln!("skipped: {reason}"));
    step("tests");
    let filter = requirements::filter_expression(&unmet);
    tests.args(["run", "--workspace", "--profile", profile, "--run-ignored", "all", "-E", &filter]).args(filters).run()
}

/// `cargo xtask deny`: licences, sources and duplicates. No advisories: their database would have to be fetched.
pub(crate) fn deny() -> Result<()> {
    setup::cargo_tool("cargo-deny")?;
    step("deny");
    Cargo::new("deny").args(["check", "bans", "licenses", "sources"]).run()
}
