//! The summary of a run: the slowest tests, and the time of each phase.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::run::{root, step};

const SLOWEST_COUNT: usize = 10;

/// The phases and the test times of a run.
#[derive(Default)]
pub(super) struct Report {
    phases: Vec<Phase>,
    /// The seconds and the name of each test.
    tests: Vec<(f64, String)>,
}

struct Phase {
    name: String,
    duration: Duration,
    has_passed: bool,
}

impl Report {
    /// Runs a phase, and records its time and its outcome.
    pub(super) fn phase<T>(&mut self, name: &str, run: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        step(name);
        let start = Instant::now();
        let result = run(self);
        self.phases.push(Phase { name: name.to_owned(), duration: start.elapsed(), has_passed: result.is_ok() });
        result
    }

    /// Runs nextest with a profile, and records the times of its tests.
    pub(super) fn tests(&mut self, profile: &str, run: impl FnOnce() -> Result<()>) -> Result<()> {
        let junit = root().join("target/nextest").join(profile).join("junit.xml");
        let _ = fs::remove_file(&junit);
        let result = run();
        self.tests.extend(test_times(&fs::read_to_string(junit).unwrap_or_default()));
        result
    }

    /// Prints the summary, and fails if a phase did.
    pub(super) fn finish(mut self) -> Result<()> {
        if self.tests.len() > SLOWEST_COUNT {
            step("the slowest tests");
            self.tests.sort_by(|a, b| b.0.total_cmp(&a.0));
            self.tests[..SLOWEST_COUNT].iter().for_each(|(seconds, name)| eprintln!("     {seconds:>5.0} s  {name}"));
        }
        step("summary");
        for Phase { name, duration, has_passed } in &self.phases {
            eprintln!("{} {:>5} s  {name}", if *has_passed { "PASS" } else { "FAIL" }, duration.as_secs());
        }
        ensure!(self.phases.iter().all(|phase| phase.has_passed), "not all phases passed");
        Ok(())
    }
}

/// Reads nextest's JUnit report, in which the tests' output is escaped.
fn test_times(junit: &str) -> impl Iterator<Item = (f64, String)> {
    junit.split("<testcase").skip(1).filter_map(|element| {
        let attribute = |name: &str| element.split_once(&format!(" {name}=\""))?.1.split('"').next();
        Some((attribute("time")?.parse().ok()?, format!("{} {}", attribute("classname")?, attribute("name")?)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_from_the_junit_report() {
        let junit = r#"<testsuites name="nextest-run" time="9.0"><testsuite name="a::b">
            <testcase name="c::d" classname="a::b" timestamp="2027-01-04T17:00:00.000+00:00" time="1.500"/>
            <testcase name="e" classname="a::b" time="7.000"><failure>&lt;testcase time="1"</failure></testcase>"#;
        assert_eq!(Vec::from_iter(test_times(junit)), [(1.5, "a::b c::d".to_owned()), (7.0, "a::b e".to_owned())]);
    }

    #[test]
    fn a_failed_phase_fails_the_run() {
        let mut report = Report::default();
        report.phase("first", |_| -> Result<()> { anyhow::bail!("failed") }).unwrap_err();
        report.phase("second", |_| Ok(())).unwrap();
        assert!(report.finish().is_err());
    }
}
