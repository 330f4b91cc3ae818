//! `corten down`.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use corten_cli::status::node_problems;
use corten_cli::{ClusterDirs, control};
use corten_config::Settings;

use crate::instance::ClusterProcess;
use crate::orphans::Orphans;
use crate::remove::{self, ExistingCluster};
use crate::report::Report;
use crate::signals::Request;
use crate::{daemon, machine, network_namespace};

/// Interval between checks that the process which stops the pods is not hung.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(5);
const MAX_FAILED_CHECKS: u32 = 3;

#[derive(Default, clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    dirs: ClusterDirs,
    /// Stop waiting for grace periods after this time; remaining containers get at most 10 more seconds
    #[arg(long, value_name = "SECONDS")]
    timeout: Option<u32>,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let (data_dir, run_dir) = machine::directories(&arguments.dirs)?;
    let Some(found) = remove::find(&data_dir, &run_dir)? else {
        say!("no cluster was running");
        return Ok(());
    };
    if let Some(report) = found.orphan_notice() {
        say!("{report}");
    }
    let was_running = found.running.is_some() || !found.orphans.is_empty();
    let deadline = arguments.timeout.map(|seconds| Instant::now() + Duration::from_secs(seconds.into()));
    if was_running && let Err(error) = stop_pods(&found, deadline) {
        eprintln!("warning: cannot give the pods their preStop hooks and full grace periods: {error:#}");
    }
    let remains = found.stop()?;
    let unreachable = remains.remove_pods()?;
    remains.forget_runtime()?;
    say!("{}", if was_running { "stopped" } else { "no cluster was running" });
    say!("The data stays in {}: `corten up` starts the cluster again.", data_dir.display());
    if unreachable {
        super::reset::print_unreachable_notice();
    }
    Ok(())
}

/// Asks the node agent to stop the pods, since it knows their hooks, signals and order. If the cluster process is gone,
/// hung or from the first release, a new one is started for that purpose.
fn stop_pods(found: &ExistingCluster, deadline: Option<Instant>) -> anyhow::Result<()> {
    let settings = &found.settings;
    if let Some(running) = &found.running {
        if settings.sources.flags.is_some() && responds(settings) {
            running.request(Request::StopPods)?;
            return wait(running, settings, deadline);
        }
        running.stop()?;
        if Orphans::count(settings)?.is_empty() {
            return Ok(());
        }
    }
    network_namespace::enter(found.namespace.as_ref().context("the cluster ran in another network namespace")?)?;
    let mut command = daemon::command();
    command.args(["up", "--background", "--resume=stop-pods", "--data-dir"]).arg(&settings.paths.data_dir);
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("cannot start the node agent")?;
    let process = ClusterProcess::from_child(&child)?;
    let waited = wait(&process, settings, deadline);
    process.stop()?;
    let status = child.wait()?;
    waited?;
    if status.success() {
        return Ok(());
    }
    match child.stdout.take().and_then(Report::receive) {
        Some(Report::Failed(error)) => bail!("{error}"),
        _ => bail!("the node agent failed ({status})"),
    }
}

fn wait(process: &ClusterProcess, settings: &Settings, deadline: Option<Instant>) -> anyhow::Result<()> {
    let remaining = || deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()));
    let (mut announced, mut failed_checks) = (false, 0);
    while !process.wait_for_exit(remaining().min(LIVENESS_INTERVAL))? {
        ensure!(!remaining().is_zero(), "--timeout expired");
        failed_checks = if responds(settings) { 0 } else { failed_checks + 1 };
        ensure!(failed_checks < MAX_FAILED_CHECKS, "process {} does not respond", process.pid);
        if !std::mem::replace(&mut announced, true) {
            eprintln!("Waiting for pods to stop within their grace periods (--timeout limits the wait).");
        }
    }
    Ok(())
}

fn responds(settings: &Settings) -> bool {
    control::query(&settings.paths.run_dir, node_problems).is_ok()
}
