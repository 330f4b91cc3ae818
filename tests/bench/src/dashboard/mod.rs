//! Monitoring benchmark: the dashboard in a browser, `why`, log search, and the idle cost of all monitoring features.

mod alerts;
mod browser;
mod idle;
mod logs;
mod why;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;

use super::figures::Figures;

/// Measures a part of the benchmark. It starts its own clusters, and adds `args.runs` values to each of its figures.
type Part = fn(&DashboardArgs, &mut Figures) -> Result<()>;

/// The parts by name. Their figures use the rows from 0 (browser), 10 (why), 20 (logs), 30 (idle) and 40 (alerts).
const PARTS: &[(&str, Part)] = &[
    ("browser", browser::measure),
    ("logs", logs::measure),
    ("why", why::measure),
    ("idle", idle::measure),
    ("alerts", alerts::measure),
];

/// Options of the monitoring benchmark.
#[derive(Args)]
pub(crate) struct DashboardArgs {
    /// Number of runs; medians are printed
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Parts to run: browser, why, logs, idle or alerts [default: all]
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// A build without the monitoring features, to compare the idle cost with [default: this build with them off]
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
}

/// Runs the selected parts. Returns a Markdown table.
pub(crate) fn dashboard(args: &DashboardArgs) -> Result<String> {
    for name in &args.only {
        ensure!(PARTS.iter().any(|(part, _)| part == name), "--only: there is no part {name:?}");
    }
    let mut figures = Figures::default();
    for (name, measure) in PARTS {
        if args.only.is_empty() || args.only.iter().any(|only| only == name) {
            measure(args, &mut figures).with_context(|| format!("cannot measure {name}"))?;
            eprintln!("{name} is done");
        }
    }
    Ok(figures.table())
}
