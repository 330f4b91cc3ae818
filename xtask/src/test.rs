//! Runs all checks and tests, the fastest first.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Result, ensure};

use crate::clients::{self, Client};
use crate::requirements::{self, Unmet};
use crate::run::{Cargo, step, target};
use crate::{
    dashboard, docker, download, extensions, ha, ingress, lint, manual, monitoring, setup, testbox, tidy, upgrade,
};

const THREADS: &str = "NEXTEST_TEST_THREADS";

/// A profile of `.config/nextest.toml`, with the clients that it needs beyond those of the main tests.
pub(crate) struct Suite(&'static str, &'static [&'static [Client]]);

pub(crate) const MAIN: Suite = Suite("default", &[]);
pub(crate) const ALL: Suite =
    Suite("all", &[docker::LONG_CLIENTS, ingress::LONG_CLIENTS, monitoring::LONG_CLIENTS, upgrade::LONG_CLIENTS]);
/// The suites that are commands of their own.
const NAMED: &[Suite] = &[
    Suite("docker", &[docker::LONG_CLIENTS]),
    Suite("ha", &[]),
    Suite("ingress", &[ingress::LONG_CLIENTS]),
    Suite("long", &[]),
    Suite("monitoring", &[monitoring::LONG_CLIENTS]),
    Suite("replicated", &[crate::vm::CLIENTS]),
    Suite("upgrade", &[upgrade::LONG_CLIENTS]),
];

impl Suite {
    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        NAMED.iter().find(|suite| suite.0 == name)
    }

    /// Runs its tests; with filters, those whose names contain one.
    pub(crate) fn run(&self, filters: &[&str], on_unmet: OnUnmet) -> Result<()> {
        nextest(self, filters, Vec::new(), on_unmet)
    }

    /// `cargo xtask setup`: installs and downloads what the checks and this suite need.
    pub(crate) fn set_up(&self) -> Result<()> {
        setup::machine()?;
        download::cargo::install("cargo-nextest")?;
        clients::kubectl()?;
        dashboard::install()?;
        let mut unmet = lint::fetch();
        unmet.extend(requirements::reference_data().is_none().then(Unmet::reference_data));
        self.fetch_clients(&mut unmet);
        report(&unmet, OnUnmet::Skip)
    }

    /// Returns the environment variables of the clients that this machine can use, and adds the others to `unmet`.
    fn fetch_clients(&self, unmet: &mut Vec<Unmet>) -> Vec<(&'static str, PathBuf)> {
        let mut needed = vec![&ha::ETCD];
        if requirements::can_create_namespaces() {
            needed.extend(self.clients());
        } else {
            unmet.push(Unmet::root());
        }
        let mut variables = Vec::new();
        for client in needed {
            match (client.fetch)() {
                Ok(path) => variables.push((client.variable, path)),
                Err(error) => unmet.push(Unmet::client(client, &error)),
            }
        }
        variables
    }

    pub(crate) fn clients(&self) -> impl Iterator<Item = &'static Client> {
        let main = [clients::CLIENTS, docker::CLIENTS, ha::CLIENTS, ingress::CLIENTS, monitoring::CLIENTS];
        main.into_iter().chain(self.1.iter().copied()).flatten()
    }
}

/// The policy for tests whose requirements this machine does not meet.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum OnUnmet {
    Skip,
    Fail,
}

/// `cargo xtask test`: runs the checks and the main tests or, with filters, only the tests whose names contain one.
pub(crate) fn run(filters: &[&str], on_unmet: OnUnmet) -> Result<()> {
    let unmet = if filters.is_empty() { checks()? } else { Vec::new() };
    nextest(&MAIN, filters, unmet, on_unmet)
}

/// `cargo xtask test --all`: runs every suite but the VM and the soak test, also after a failure, and skips nothing.
pub(crate) fn all() -> Result<()> {
    let results = [
        timed("formatting, layering and lints", || report(&checks()?, OnUnmet::Fail)),
        timed("main, long, docker, ha, ingress, monitoring and upgrade", || ALL.run(&[], OnUnmet::Fail)),
        timed("differential", || extensions::differential(&[])),
        timed("sim", || crate::simulate(&[])),
        timed("storm", || crate::bench::end_to_end("storm", &[])),
        timed("chaos", || crate::bench::end_to_end("chaos", &[])),
    ];
    step("summary");
    results.iter().for_each(|(line, _)| eprintln!("{line}"));
    ensure!(results.iter().all(|(_, has_passed)| *has_passed), "not all suites passed");
    Ok(())
}

/// Returns a suite's line in the summary, and whether it passed.
fn timed(name: &str, suite: impl FnOnce() -> Result<()>) -> (String, bool) {
    let start = Instant::now();
    let has_passed = suite().inspect_err(|error| eprintln!("error: {error:#}")).is_ok();
    (format!("{} {:>5} s  {name}", if has_passed { "PASS" } else { "FAIL" }, start.elapsed().as_secs()), has_passed)
}

/// Returns the linters that could not run.
fn checks() -> Result<Vec<Unmet>> {
    setup::machine()?;
    step("fmt");
    Cargo::new("fmt").args(["--all", "--check"]).run()?;
    tidy::check()?;
    manual::check()?;
    let unmet = lint::scripts()?;
    dashboard::check()?;
    step("clippy");
    dashboard::cargo("clippy")?.args(["--workspace", "--all-targets", "--", "-D", "warnings"]).run()?;
    Ok(unmet)
}

fn report(unmet: &[Unmet], on_unmet: OnUnmet) -> Result<()> {
    let reasons: Vec<&str> = unmet.iter().map(|unmet| unmet.reason.as_str()).collect();
    ensure!(reasons.is_empty() || on_unmet == OnUnmet::Skip, "these tests cannot run:\n  {}", reasons.join("\n  "));
    reasons.iter().for_each(|reason| eprintln!("skipped: {reason}"));
    Ok(())
}

fn nextest(suite: &Suite, filters: &[&str], mut unmet: Vec<Unmet>, on_unmet: OnUnmet) -> Result<()> {
    setup::machine()?;
    download::cargo::install("cargo-nextest")?;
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
    if requirements::can_create_namespaces() {
        tests = tests.env(requirements::MUST_RUN, "1").env("PATH", dashboard::install()?);
    }
    // On a fresh machine, the downloads take minutes but little CPU time.
    step("build the tests and fetch their clients");
    let build = dashboard::cargo("nextest")?.args(["run", "--workspace", "--no-run"]);
    let build = std::thread::spawn(|| build.run());
    for (variable, path) in suite.fetch_clients(&mut unmet) {
        tests = tests.env(variable, path);
    }
    build.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    report(&unmet, on_unmet)?;
    step("tests");
    if std::env::var_os(THREADS).is_none() && std::thread::available_parallelism()?.get() == 2 {
        tests = tests.env(THREADS, "3");
    }
    let filter = requirements::filter_expression(&unmet);
    let arguments = ["run", "--workspace", "--profile", suite.0, "--run-ignored", "all", "-E", &filter];
    tests.args(arguments).args(filters).run()?;
    // Again, because the tests' output has scrolled past the first report.
    report(&unmet, on_unmet)
}

/// `cargo xtask deny`: runs checks of cargo-deny.
pub(crate) fn deny(checks: &[&str]) -> Result<()> {
    download::cargo::install("cargo-deny")?;
    step("deny");
    Cargo::new("deny").arg("check").args(checks).run()
}
