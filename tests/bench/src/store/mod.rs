//! Store benchmark: three members beside three of etcd, and a single server beside another build.

mod members;
mod single;

use std::path::PathBuf;

use anyhow::Result;

use super::figures::Figures;

/// Options of the store benchmark.
#[derive(clap::Args)]
pub(crate) struct StoreArgs {
    /// Number of runs; medians are printed
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Duration of each measurement of puts and of idle CPU
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Number of objects created on the single server
    #[arg(long, default_value_t = 20_000)]
    creates: usize,
    /// Another build of corten, with which the single server is compared
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
}

/// Runs the benchmark, each time on fresh clusters. Returns two Markdown tables.
pub(crate) fn store(args: &StoreArgs) -> Result<String> {
    let (mut three, mut one) = (Figures::default(), Figures::default());
    for run in 1..=args.runs {
        single::measure(args.baseline.as_deref(), args.creates, &mut one)?;
        members::measure(std::time::Duration::from_secs(args.seconds), &mut three)?;
        eprintln!("run {run} of {} is done", args.runs);
    }
    Ok(format!("Three members:\n\n{}\nOne server:\n\n{}", three.table(), one.table()))
}
