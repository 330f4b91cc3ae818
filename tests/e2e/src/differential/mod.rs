//! Sends the same requests to kube-apiserver and to Corten, and compares the responses.
//!
//! The requests are in `tests/e2e/differential`, whose README describes the format.

mod case;
mod compare;
mod normalize;
mod samples;
mod session;
mod webhook;

use std::path::Path;
use std::{fs, thread};

use anyhow::{Context, Result, anyhow, ensure};
use corten_testkit::Sandbox;
use serde_json::Value;

use crate::reference::{Reference, entries};
use crate::upstream::{Upstream, test_pki};
use case::Case;

/// Maximum number of differences printed for one request.
const MAX_DIFFERENCES: usize = 8;
/// The topic that is generated from the reference data.
const SAMPLES: &str = "samples";

/// Compares Corten's API with kube-apiserver's.
#[derive(clap::Parser)]
pub struct Options {
    /// Run only the topics whose names contain one of these
    filters: Vec<String>,
    /// Print every response of kube-apiserver
    #[arg(long)]
    show: bool,
}

/// Runs the selected topics. Fails if a response has a difference that is not accepted.
pub fn run(options: &Options) -> Result<()> {
    let topics = load(&options.filters)?;
    ensure!(!topics.is_empty(), "no topic matches {:?}", options.filters);
    let corten = Sandbox::new().context("the differential test cannot run here")?;
    corten.start()?;
    let (upstream, pki) = (Upstream::start()?, test_pki()?);
    let (mut total, mut failed) = (0, 0);
    for (name, cases) in &topics {
        let (expected, actual) = thread::scope(|scope| {
            let expected = scope.spawn(|| session::run(&upstream.sandbox, &pki, "v1beta1", cases));
            let actual = session::run(&corten, &pki, "v1", cases);
            (expected.join(), actual)
        });
        let (expected, actual) = (expected.map_err(|_| anyhow!("the client of kube-apiserver panicked"))??, actual?);
        let (mut different, mut accepted) = (0, 0);
        for ((case, expected), actual) in cases.iter().zip(&expected).zip(&actual) {
            let outcome = compare::compare(case, expected, actual);
            different += usize::from(!outcome.problems.is_empty());
            accepted += usize::from(outcome.problems.is_empty() && outcome.accepted > 0);
            print(case, options.show.then_some(expected), &outcome.problems);
        }
        println!("{name}: {} requests, {different} differ, {accepted} with accepted differences", cases.len());
        (total, failed) = (total + cases.len(), failed + different);
    }
    ensure!(failed == 0, "{failed} of {total} responses differ");
    println!("all {total} responses match");
    Ok(())
}

fn load(filters: &[String]) -> Result<Vec<(String, Vec<Case>)>> {
    let is_selected = |name: &str| filters.is_empty() || filters.iter().any(|filter| name.contains(filter));
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("differential");
    let prelude = fs::read_to_string(directory.join("prelude"))?;
    let mut topics = Vec::new();
    for file in entries(&directory)? {
        let file_name = file.file_name().unwrap_or_default().to_string_lossy();
        if let Some(name) = file_name.strip_suffix(".cases").filter(|name| is_selected(name)) {
            let cases = case::parse(&[("prelude", &prelude), (&file_name, &fs::read_to_string(&file)?)])?;
            topics.push((name.to_owned(), cases));
        }
    }
    if is_selected(SAMPLES) {
        match Reference::load()? {
            Some(reference) => topics.push((SAMPLES.to_owned(), samples::cases(&reference))),
            None => eprintln!("skipped: {SAMPLES}, which need the reference data"),
        }
    }
    Ok(topics)
}

fn print(case: &Case, shown: Option<&Value>, problems: &[String]) {
    if shown.is_some() || !problems.is_empty() {
        println!("{}: {} {}", case.location, case.method, case.path);
    }
    if let Some(response) = shown {
        println!("  {response}");
    }
    problems.iter().take(MAX_DIFFERENCES).for_each(|problem| println!("  {problem}"));
    if problems.len() > MAX_DIFFERENCES {
        println!("  and {} more", problems.len() - MAX_DIFFERENCES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_files_parse() {
        let names = ["crd", "resource", "admission", "api", "kinds", "server"].map(str::to_owned);
        let topics = load(&names).unwrap();
        assert!(topics.len() >= 10 && topics.iter().all(|(_, cases)| !cases.is_empty()));
    }
}
