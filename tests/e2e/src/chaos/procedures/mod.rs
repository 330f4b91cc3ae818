//! Sequences of an operator's procedures and of faults, judged by a client outside the cluster.
//!
//! Invariant: each acknowledged write is served, unless a command has named its loss before acting, and whatever was
//! replaced is still on a disk. A command fails only during a fault, and succeeds when it is repeated.

mod client;
mod ledger;
mod operator;
mod site;
mod steps;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;

use operator::Operator;
use site::Site;
pub use steps::Sequence;
use steps::{Procedure, Step};

/// The violation of the invariant in a sequence.
#[derive(Debug)]
pub struct Failure {
    /// The steps up to the one after which it was found.
    sequence: Sequence,
    error: anyhow::Error,
    /// The cluster's objects and logs.
    state: String,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}\nFAILED {}: {:#}", self.state, self.sequence, self.error)
    }
}

/// Runs sequences, several at a time, and prints a line for each. Shrinks the first that fails, if `shrinks` is set.
pub fn run_procedures(sequences: &[Sequence], jobs: usize, shrinks: bool) -> Result<()> {
    let (next, failures) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let work = || {
        while let Some(sequence) = sequences.get(next.fetch_add(1, Ordering::Relaxed)) {
            match run_sequence(sequence).context("the test cannot run here")? {
                Ok(summary) => println!("passed {summary}"),
                Err(failure) => {
                    println!("{failure}");
                    failures.lock().push(failure.sequence);
                }
            }
        }
        anyhow::Ok(())
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    let failures = failures.into_inner();
    if let Some(first) = failures.first().filter(|_| shrinks) {
        let fails = |shorter: &Sequence| {
            let failure = run_sequence(shorter).and_then(Result::err);
            println!(
                "shrinking: {shorter} {}",
                failure.as_ref().map_or("passes".to_owned(), |it| format!("fails: {:#}", it.error))
            );
            failure.is_some()
        };
        println!("replay the shortest failure with --sequence {}", first.clone().shrink(fails));
    }
    ensure!(failures.is_empty(), "{} of {} sequences failed", failures.len(), sequences.len());
    println!("{} sequences passed", sequences.len());
    Ok(())
}

/// Runs a sequence on a new cluster, and returns a summary. `None` if this machine cannot run it.
#[must_use]
pub fn run_sequence(sequence: &Sequence) -> Option<Result<String, Box<Failure>>> {
    let (site, stop, started) = (Site::new(sequence.layout)?, AtomicBool::new(false), Instant::now());
    let mut done = Sequence { layout: sequence.layout, steps: Vec::new() };
    let result = thread::scope(|scope| {
        site.applications
            .iter()
            .for_each(|application| drop(scope.spawn(|| application.write(&site.lan.outside, &stop))));
        let result = perform(&site, &sequence.steps, &mut done.steps);
        stop.store(true, Ordering::Relaxed);
        result
    });
    let rows: usize = site.applications.iter().map(|application| application.ledger.lock().acknowledged).sum();
    Some(match result {
        Ok(times) => {
            let steps = sequence.steps.iter().zip(times).map(|(step, time)| format!("{step} {}s", time.as_secs()));
            Ok(format!("{rows} rows in {} s: {}", started.elapsed().as_secs(), Vec::from_iter(steps).join(", ")))
        }
        Err(error) => Err(Box::new(Failure { sequence: done, error, state: site.describe() })),
    })
}

/// Returns the duration of each step. `begun` gets the steps as they start.
fn perform(site: &Site, steps: &[Step], begun: &mut Vec<Step>) -> Result<Vec<Duration>> {
    let mut operator = Operator::new(site);
    site.start().and_then(|()| site.deploy()).and_then(|()| site.check()).context("cannot start the cluster")?;
    for procedure in [Procedure::Backup, Procedure::Snapshot] {
        operator.perform(Step { procedure, subject: 0, machine: 0, fault: None })?;
    }
    let mut times = Vec::new();
    for step in steps {
        let started = Instant::now();
        begun.push(*step);
        operator.perform(*step).and_then(|()| site.deploy()).and_then(|()| site.check())?;
        times.push(started.elapsed());
    }
    operator.finish().map(|()| times)
}
