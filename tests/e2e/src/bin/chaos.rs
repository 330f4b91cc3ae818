//! Consistency test of three servers under faults. `cargo xtask chaos` builds the prerequisites.

use std::panic::resume_unwind;
use std::process::ExitCode;
use std::thread::ScopedJoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use corten_base::Random;
use corten_e2e::application::Application;
use corten_e2e::chaos::procedures::{Sequence, run_procedures};
use corten_e2e::chaos::{LastingFault, Options, SERVERS, run_alert_chaos, run_application_chaos, run_chaos};
use corten_testkit::Lan;

/// Injects faults into three servers under load, and checks that requests are linearizable, watches complete, an
/// application available, and each lasting fault reported.
#[derive(Parser)]
struct Arguments {
    /// Minimum duration of the API's part; every kind of fault occurs at least once
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(..=3600))]
    seconds: u64,
    /// Seed for the faults and the requests [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Read without the read barrier, and pass only if the checker finds a violation
    #[arg(long)]
    stale_reads: bool,
    /// Run only one part [default: all; with --stale-reads, the API]
    #[arg(long, value_enum, conflicts_with = "stale_reads")]
    only: Option<Part>,
    /// Check only the alerts of these faults
    #[arg(long, value_enum, value_delimiter = ',', conflicts_with_all = ["only", "stale_reads"])]
    faults: Option<Vec<LastingFault>>,
    #[command(flatten)]
    procedures: Procedures,
}

#[derive(clap::Args)]
struct Procedures {
    /// Instead, run sequences of backups, restores and other procedures, and check that no acknowledged write is lost
    #[arg(long, conflicts_with_all = ["seconds", "only", "stale_reads", "faults"])]
    procedures: bool,
    /// Number of sequences, each with the next seed
    #[arg(long, default_value_t = 200, requires = "procedures")]
    sequences: u64,
    /// Number of steps in each
    #[arg(long, default_value_t = 12, requires = "procedures")]
    steps: usize,
    /// Run these sequences, as a failure prints them
    #[arg(long, requires = "procedures", conflicts_with_all = ["seed", "sequences", "steps"])]
    sequence: Vec<Sequence>,
    /// Number of sequences that run at a time
    #[arg(long, default_value_t = 4, requires = "procedures", value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Do not shrink a sequence that fails
    #[arg(long, requires = "procedures")]
    no_shrink: bool,
}

impl Procedures {
    fn run(mut self, seed: u64) -> Result<()> {
        if self.sequence.is_empty() {
            self.sequence.extend((0..self.sequences).map(|index| Sequence::draw(seed.wrapping_add(index), self.steps)));
        }
        run_procedures(&self.sequence, self.jobs.into(), !self.no_shrink)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Requests and watches
    Api,
    /// Availability and data of an application with databases
    Application,
    /// One alert for each lasting fault
    Alerts,
}

fn main() -> ExitCode {
    let Arguments { seconds, seed, stale_reads, only, faults, procedures } = Arguments::parse();
    let only = only.or(stale_reads.then_some(Part::Api)).or(faults.is_some().then_some(Part::Alerts));
    let includes = |part| only.is_none_or(|only| only == part);
    let seed = seed.unwrap_or_else(|| Random::system().below(1 << 32) as u64);
    println!("seed {seed}");
    let faults = faults.as_deref().unwrap_or(LastingFault::value_variants());
    let result = std::thread::scope(|scope| {
        if procedures.procedures {
            return procedures.run(seed);
        }
        // This part takes longest but mostly waits, so it runs beside the others.
        let alerts = includes(Part::Alerts).then(|| scope.spawn(|| check_alerts(faults, seed)));
        let mut result = Ok(());
        if includes(Part::Api) {
            result = check_api(Options { duration: Duration::from_secs(seconds), seed, stale_reads });
        }
        if includes(Part::Application) {
            result = result.and_then(|()| check_application(seed));
        }
        // The error is printed at once, because the scope ends only with the other part.
        let result = result.inspect_err(|error| eprintln!("error: {error:#}"));
        let join = |thread: ScopedJoinHandle<'_, _>| thread.join().unwrap_or_else(|panic| resume_unwind(panic));
        alerts.map_or(Ok(()), join).and(result)
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn check_api(options: Options) -> Result<()> {
    let lan = Lan::new(SERVERS).context("the test cannot run here")?;
    report(&lan, run_chaos(&lan, options))
}

fn check_application(seed: u64) -> Result<()> {
    let mut application = Application::new(0).context("the test cannot run here")?;
    let result = run_application_chaos(&mut application, seed).inspect_err(|_| eprintln!("{}", application.describe()));
    report(&application.lan, result)
}

fn check_alerts(faults: &[LastingFault], seed: u64) -> Result<()> {
    let lan = Lan::new(SERVERS).context("the test cannot run here")?;
    report(&lan, run_alert_chaos(&lan, faults, seed))
}

fn report(lan: &Lan, result: Result<String>) -> Result<()> {
    println!("{}", result.inspect_err(|_| lan.hosts.iter().for_each(|host| eprintln!("{}", host.log_tail())))?);
    Ok(())
}
