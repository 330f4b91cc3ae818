//! Runs the checks and the tests, the fastest first.

mod progress;
mod report;
mod runner;
mod selection;
mod suites;
mod tree;

use anyhow::{Context, Result, bail};

use self::progress::Progress;
use self::report::Report;
#[cfg(test)]
pub(crate) use self::runner::all_clients;
use self::runner::{OnUnmet, Runner};
use self::selection::Selection;
use self::suites::{Run, SUITES, Suite};
use crate::run::{Cargo, step};
use crate::{clients, dashboard, download, lint, manual, setup, tidy};

/// `cargo xtask test`.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let (on_unmet, arguments) = match arguments {
        ["--no-skip", rest @ ..] => (OnUnmet::Fail, rest),
        _ => (OnUnmet::Skip, arguments),
    };
    match arguments {
        [] => with_report(|report| run_main(report, on_unmet).map(drop)),
        ["--all"] => all(false),
        ["--all", "--resume"] => all(true),
        ["--changed"] => changed(None, on_unmet),
        ["--changed", revision] => changed(Some(revision), on_unmet),
        _ => {
            let (crates, names) = parse_filters(arguments)?;
            run_selection(&Selection::of_crates(&crates, &names)?, on_unmet)
        }
    }
}

/// `cargo xtask SUITE [FILTER]...`. Returns `None` if there is no such suite.
pub(crate) fn run_suite(name: &str, names: &[&str]) -> Option<Result<()>> {
    let suites = suites::named(name)?;
    Some(Selection::of_suites(&suites, names).and_then(|tests| run_selection(&tests, OnUnmet::Skip)))
}

/// `cargo xtask setup`: installs and downloads what the checks and the default tests need, and those of a suite.
pub(crate) fn set_up(suite: Option<&str>) -> Result<()> {
    let suites = suite.map(|name| suites::named(name).with_context(|| format!("there is no suite {name:?}")));
    let suites = suites.transpose()?.unwrap_or_default();
    setup::machine()?;
    download::cargo::install("cargo-nextest")?;
    clients::kubectl()?;
    dashboard::install()?;
    runner::fetch_for(&suites, lint::fetch())
}

/// `cargo xtask deny`: runs checks of cargo-deny.
pub(crate) fn deny(checks: &[&str]) -> Result<()> {
    download::cargo::install("cargo-deny")?;
    step("deny");
    Cargo::new("deny").arg("check").args(checks).run()
}

/// Returns the crates and the parts of names.
fn parse_filters<'a>(arguments: &[&'a str]) -> Result<(Vec<&'a str>, Vec<&'a str>)> {
    let (mut crates, mut names, mut words) = (Vec::new(), Vec::new(), arguments.iter().copied());
    while let Some(word) = words.next() {
        match word {
            "-p" | "--package" => crates.push(words.next().context("-p needs the name of a crate")?),
            _ if word.starts_with('-') => bail!("unexpected {word}: `cargo xtask` lists the forms of `test`"),
            _ => names.push(word),
        }
    }
    Ok((crates, names))
}

fn with_report(run: impl FnOnce(&mut Report) -> Result<()>) -> Result<()> {
    let mut report = Report::default();
    let result = run(&mut report);
    result.and(report.finish())
}

/// Runs some tests without the checks. Warnings are shown, and are no error.
fn run_selection(selection: &Selection, on_unmet: OnUnmet) -> Result<()> {
    with_report(|report| {
        let runner = report.phase("build", |_| Runner::prepare(selection, || Ok(Vec::new()), on_unmet))?;
        report.phase("tests", |report| runner.run(selection, "long", report))
    })
}

/// Runs the checks and the default tests. Returns the build, for further tests.
fn run_main(report: &mut Report, on_unmet: OnUnmet) -> Result<Runner> {
    let runner = check_and_build(report, on_unmet)?;
    report.phase("tests", |report| runner.run(&Selection::main(), "default", report))?;
    Ok(runner)
}

fn check_and_build(report: &mut Report, on_unmet: OnUnmet) -> Result<Runner> {
    report.phase("formatting, layering and the manual", |_| {
        setup::machine()?;
        Cargo::new("fmt").args(["--all", "--check"]).run()?;
        tidy::check().and_then(|()| manual::check())
    })?;
    report.phase("build, lints and downloads", |_| {
        let check = || lint::scripts().and_then(|unmet| dashboard::check().map(|()| unmet));
        let runner = Runner::prepare(&Selection::main(), check, on_unmet)?;
        runner.build.deny_warnings()?;
        runner.check_suites().map(|()| runner)
    })
}

/// `cargo xtask test --changed`: the default run, and the suites of the changed files.
fn changed(revision: Option<&str>, on_unmet: OnUnmet) -> Result<()> {
    let files = tree::changed_files(revision)?;
    let affected = SUITES.iter().filter(|suite| files.iter().any(|file| suite.covers(file)));
    let (manual, local): (Vec<&Suite>, Vec<&Suite>) = affected.partition(|suite| suite.is_manual());
    let names = |suites: &[&Suite]| Vec::from_iter(suites.iter().map(|suite| suite.name));
    step(format!("{} files have changed, which adds the suites {:?}", files.len(), names(&local)));
    let result = with_report(|report| {
        let runner = run_main(report, on_unmet)?;
        for suite in local {
            run_rest_of(suite, &runner, report);
        }
        Ok(())
    });
    for name in names(&manual) {
        eprintln!("not run, but affected by the changes: cargo xtask {name}");
    }
    result
}

/// `cargo xtask test --all`: runs every suite that is not manual, also after a failure, and skips nothing.
fn all(resumes: bool) -> Result<()> {
    const DEFAULT_TESTS: &str = "tests";
    let progress = Progress::open(resumes)?;
    with_report(|report| {
        let runner = check_and_build(report, OnUnmet::Fail)?;
        let run_default = |report: &mut Report| runner.run(&Selection::main(), "default", report);
        progress.run(DEFAULT_TESTS, |_| true, || has_passed(report.phase(DEFAULT_TESTS, run_default)))?;
        let mut suites = SUITES.iter().filter(|suite| !suite.is_manual());
        suites.try_for_each(|suite| {
            progress.run(suite.name, |file| suite.is_outdated_by(file), || run_rest_of(suite, &runner, report))
        })
    })
}

/// Runs what the default run leaves of a suite, and returns whether it passed.
fn run_rest_of(suite: &Suite, runner: &Runner, report: &mut Report) -> bool {
    has_passed(report.phase(suite.name, |report| match suite.run {
        Run::Program(run) => run(),
        Run::Tests | Run::Manual => {
            let filter = format!("({}) and not ({})", suite.filter(), suites::main_filter());
            runner.run(&Selection { filter, ..Selection::main() }, "long", report)
        }
    }))
}

fn has_passed(result: Result<()>) -> bool {
    result.inspect_err(|error| eprintln!("error: {error:#}")).is_ok()
}
