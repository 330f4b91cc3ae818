//! Deterministic simulation of the whole control plane with hollow nodes, on paused time, driven by one seed.
//!
//! The cluster starts once and the process then forks for each seed, so every seed begins in the same state and pays no
//! startup cost. `workload` and `faults` choose what happens; `invariants` holds the checks, one per file. See
//! docs/internals/simulation.md.
//!
//! Architecture invariant: one thread, no real time, and no randomness other than the seed's (`randomness`).

mod cluster;
mod faults;
mod invariants;
mod observer;
mod pool;
mod randomness;
mod report;
mod run;
mod workload;
mod world;

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;

use cluster::Cluster;
use pool::Pool;
use report::Report;

/// Seed for cluster startup, shared by all runs.
const STARTUP_SEED: u64 = 0x00c0_ffee;

/// Simulate a cluster under faults and check its invariants
#[derive(Parser)]
struct Arguments {
    /// Number of seeds to run
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Run only this seed
    #[arg(long, conflicts_with_all = ["seeds", "first"])]
    seed: Option<u64>,
    /// Print every step and object change
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Print each seed with a hash of all its writes
    #[arg(long)]
    hashes: bool,
    /// Number of seeds to run in parallel [default: number of CPUs]
    #[arg(long)]
    jobs: Option<usize>,
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    randomness::seed(STARTUP_SEED);
    // No I/O driver: none is needed, and forked processes would share its file descriptors.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    runtime.block_on(Box::pin(simulate(&arguments)))
}

fn cpu_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

async fn simulate(arguments: &Arguments) -> Result<ExitCode> {
    let (first, count) = arguments.seed.map_or((arguments.first, arguments.seeds), |seed| (seed, 1));
    let mut pool = Pool::new(arguments.jobs.unwrap_or_else(cpu_count))?;
    std::env::set_current_dir(pool.dir()).context("cannot enter the simulation's directory")?;
    let mut cluster = Cluster::start().await.context("cannot start the cluster")?;
    let (mut failed, mut commits, mut steps) = (0, 0, 0);
    let mut record = |reports: Vec<Report>| {
        for report in reports {
            commits += report.commits;
            steps += report.steps;
            if arguments.hashes {
                println!("{} {:016x}", report.seed, report.hash);
            }
            if let Some(violation) = &report.violation {
                failed += 1;
                println!("{violation}");
            }
        }
    };
    for seed in first..first.saturating_add(count) {
        record(pool.wait_for_slot()?);
        if pool.fork(seed)? {
            let report = Box::pin(run::seed(&mut cluster, seed, arguments.trace)).await;
            pool.exit(&report);
        }
    }
    record(pool.wait()?);
    println!("{count} seeds, {steps} steps, {commits} commits: {failed} failed");
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
