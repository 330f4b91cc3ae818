//! Long-running chaos test on a real cluster. `cargo xtask storm` builds the prerequisites.

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;
use corten_base::Random;
use corten_e2e::storm::run_storm;
use corten_testkit::Sandbox;

/// Kills corten, shims and containers at random and checks that the cluster recovers.
#[derive(Parser)]
struct Arguments {
    /// Number of kills
    #[arg(long, default_value_t = 200)]
    kills: usize,
    /// Seed for the victims and the timing [default: random]
    #[arg(long)]
    seed: Option<u64>,
}

fn main() -> ExitCode {
    let Arguments { kills, seed } = Arguments::parse();
    let seed = seed.unwrap_or_else(|| Random::system().below(1 << 32) as u64);
    println!("seed {seed}");
    match storm(kills, seed) {
        Ok(summary) => {
            println!("{summary}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error:?}");
            ExitCode::FAILURE
        }
    }
}

fn storm(kills: usize, seed: u64) -> Result<String> {
    run_storm(&Sandbox::new().context("cannot create a sandbox")?, kills, seed)
}
