//! Consistency test of three servers under faults. `cargo xtask chaos` builds the prerequisites.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use corten_base::Random;
use corten_e2e::application::Application;
use corten_e2e::chaos::{Options, SERVERS, run_application_chaos, run_chaos};
use corten_testkit::Lan;

/// Injects faults into three servers under load, and checks that requests are linearizable, watches complete, and an
/// application available.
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
    /// Run only one part [default: both; with --stale-reads, the API]
    #[arg(long, value_enum, conflicts_with = "stale_reads")]
    only: Option<Part>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Requests and watches
    Api,
    /// Availability and data of an application with databases
    Application,
}

fn main() -> ExitCode {
    let Arguments { seconds, seed, stale_reads, only } = Arguments::parse();
    let seed = seed.unwrap_or_else(|| Random::system().below(1 << 32) as u64);
    println!("seed {seed}");
    let mut result = Ok(());
    if only != Some(Part::Application) {
        result = check_api(Options { duration: Duration::from_secs(seconds), seed, stale_reads });
    }
    if only != Some(Part::Api) && !stale_reads {
        result = result.and_then(|()| check_application(seed));
    }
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

fn report(lan: &Lan, result: Result<String>) -> Result<()> {
    println!("{}", result.inspect_err(|_| lan.hosts.iter().for_each(|host| eprintln!("{}", host.log_tail())))?);
    Ok(())
}
