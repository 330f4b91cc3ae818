//! Runs tests with nextest, after it has provided their clients.

use std::ffi::OsString;

use anyhow::{Result, ensure};

use super::report::Report;
use super::selection::{Selection, check_names};
use super::suites::{self, Suite};
use crate::requirements::{self, Client, Unmet};
use crate::run::target;
use crate::test_build::{Build, Listed};
use crate::{clients, dashboard, docker, download, extensions, ha, ingress, monitoring, setup, testbox, upgrade, vm};

const THREADS: &str = "NEXTEST_TEST_THREADS";
const CLIENTS: [&[Client]; 9] = [
    &[ha::ETCD],
    clients::CLIENTS,
    docker::CLIENTS,
    extensions::CLIENTS,
    ha::CLIENTS,
    ingress::CLIENTS,
    monitoring::CLIENTS,
    upgrade::CLIENTS,
    vm::CLIENTS,
];

/// The policy for tests whose requirements this machine does not meet.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum OnUnmet {
    Skip,
    Fail,
}

/// Built tests and their main clients.
pub(super) struct Runner {
    pub(super) build: Build,
    environment: Environment,
    on_unmet: OnUnmet,
}

/// The environment variables of the tests, and the requirements that this machine does not meet.
#[derive(Clone)]
struct Environment {
    variables: Vec<(&'static str, OsString)>,
    unmet: Vec<Unmet>,
    has_namespaces: bool,
}

impl Runner {
    /// Builds the tests. Meanwhile it runs `check`, which returns the checks that it had to skip, and fetches clients.
    pub(super) fn prepare(selection: &Selection, check: fn() -> Result<Vec<Unmet>>, on_unmet: OnUnmet) -> Result<Self> {
        setup::machine()?;
        download::cargo::install("cargo-nextest")?;
        // Both threads below need this.
        dashboard::install()?;
        let mut environment = Environment::new(Vec::new())?;
        let binaries = selection.to_build();
        let is_needed = |client: &&Client| {
            binaries.as_ref().is_none_or(|built| client.tests.iter().any(|(binary, _)| built.contains(binary)))
        };
        // On a fresh machine, the downloads take minutes but little CPU time.
        let build = std::thread::scope(|scope| {
            let build = scope.spawn(|| binaries.as_deref().map_or_else(Build::workspace, Build::only));
            // The error is printed at once, because the scope ends only with the build.
            environment.unmet.extend(check().inspect_err(|error| eprintln!("error: {error:#}"))?);
            testbox::build()?;
            environment.fetch(main_clients().filter(is_needed));
            build.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })?;
        Ok(Self { build, environment, on_unmet })
    }

    /// Checks the table of suites against a build of the workspace. With a filter, nextest would omit whole executables.
    pub(super) fn check_suites(&self) -> Result<()> {
        let all = Listed::parse(&self.build.nextest("list").arg("--message-format=json").output()?)?;
        suites::check_entries(&all).and_then(|()| check_names(&all))
    }

    /// Runs tests with a profile of `.config/nextest.toml`.
    pub(super) fn run(&self, selection: &Selection, profile: &str, report: &mut Report) -> Result<()> {
        let mut environment = self.environment.clone();
        let nextest = |verb: &str, environment: &Environment| {
            let filter = format!("({}) and {}", selection.filter, requirements::filter_expression(&environment.unmet));
            self.build.nextest(verb).args(["--profile", profile, "-E", &filter]).args(&selection.names)
        };
        let listed = Listed::parse(&nextest("list", &environment).arg("--message-format=json").output()?)?;
        let selected = Vec::from_iter(listed.iter().filter(|test| test.is_selected));
        let has_test = |tests| selected.iter().any(|test| test.is_in(tests));
        environment.fetch(long_clients().filter(|client| client.tests.iter().any(has_test)));
        environment.report(self.on_unmet)?;
        let mut tests = nextest("run", &environment).envs(environment.variables.iter().cloned());
        // Three tests with clusters, and two others that use the time in which those wait.
        if std::env::var_os(THREADS).is_none() && std::thread::available_parallelism()?.get() == 2 {
            tests = tests.env(THREADS, "5");
        }
        report.tests(profile, || tests.run())?;
        // Again, because the tests' output has scrolled past the first report.
        environment.report(self.on_unmet)
    }
}

/// Fetches the clients of the default tests and of some suites, and reports those that are unavailable.
pub(super) fn fetch_for(suites: &[&Suite], unmet: Vec<Unmet>) -> Result<()> {
    let is_needed = |client: &&Client| suites.iter().any(|suite| client.tests.iter().any(|tests| suite.has(tests)));
    let mut environment = Environment::new(unmet)?;
    environment.fetch(main_clients().chain(long_clients().filter(is_needed)));
    environment.report(OnUnmet::Skip)
}

impl Environment {
    fn new(mut unmet: Vec<Unmet>) -> Result<Self> {
        let mut variables = vec![
            ("CORTEN_BIN", target().join("debug/corten").into()),
            ("CORTEN_TESTBOX", target().join("testbox").into()),
            ("CORTEN_KUBECTL", clients::kubectl()?.into()),
        ];
        match requirements::reference_data() {
            Some(directory) => variables.push((requirements::REFERENCE_DATA, directory.into())),
            None => unmet.push(Unmet::reference_data()),
        }
        let has_namespaces = requirements::can_create_namespaces();
        if has_namespaces {
            variables.extend([(requirements::MUST_RUN, "1".into()), ("PATH", dashboard::install()?)]);
        } else {
            unmet.push(Unmet::root());
        }
        Ok(Self { variables, unmet, has_namespaces })
    }

    fn fetch<'a>(&mut self, clients: impl Iterator<Item = &'a Client>) {
        // Only etcd has tests that need no root.
        for client in clients.filter(|client| self.has_namespaces || client.variable == ha::ETCD.variable) {
            match (client.fetch)() {
                Ok(path) => self.variables.push((client.variable, path.into())),
                Err(error) => self.unmet.push(Unmet::client(client, &error)),
            }
        }
    }

    fn report(&self, on_unmet: OnUnmet) -> Result<()> {
        let reasons: Vec<&str> = self.unmet.iter().map(|unmet| unmet.reason.as_str()).collect();
        let can_run = reasons.is_empty() || on_unmet == OnUnmet::Skip;
        ensure!(can_run, "these tests cannot run:\n  {}", reasons.join("\n  "));
        reasons.iter().for_each(|reason| eprintln!("skipped: {reason}"));
        Ok(())
    }
}

/// Returns the clients of the default tests, which are downloaded during the build.
fn main_clients() -> impl Iterator<Item = &'static Client> {
    all_clients().filter(|client| client.tests.iter().any(suites::has_main_test))
}

/// Returns the others, which are fetched only for a run that has one of their tests.
fn long_clients() -> impl Iterator<Item = &'static Client> {
    all_clients().filter(|client| !client.tests.iter().any(suites::has_main_test))
}

pub(crate) fn all_clients() -> impl Iterator<Item = &'static Client> {
    CLIENTS.into_iter().flatten()
}
