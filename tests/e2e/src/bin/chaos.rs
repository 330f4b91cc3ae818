//! Consistency test of three servers under faults. `cargo xtask chaos` builds the prerequisites.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use corten_base::Random;
use corten_e2e::chaos::{Options, SERVERS, run_chaos};
use corten_testkit::Lan;

/// Injects faults into three servers under load, and checks that requests are linearizable and watches complete.
#[derive(Parser)]
struct Arguments {
    /// Minimum duration; every kind of fault occurs at least once
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(..=3600))]
    seconds: u64,
    /// Seed for the faults and the requests [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Read without the read barrier, and pass only if the checker finds a violation
    #[arg(long)]
    stale_reads: bool,
}

fn main() -> ExitCode {
    let Arguments { seconds, seed, stale_reads } = Arguments::parse();
    let seed = seed.unwrap_or_else(|| Random::system().below(1 << 32) as u64);
    println!("seed {seed}");
    let options = Options { duration: Duration::from_secs(seconds), seed, stale_reads };
    let Some(lan) = Lan::new(SERVERS) else { return ExitCode::FAILURE };
    match run_chaos(&lan, options) {
        Ok(summary) => {
            println!("{summary}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            lan.hosts.iter().for_each(|host| eprintln!("{}", host.log_tail()));
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
