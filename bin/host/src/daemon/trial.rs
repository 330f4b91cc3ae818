//! The trial of a new binary: the previous one runs it as a child until the node is healthy, and then selects it.
//!
//! The parent keeps the process ID that systemd or another supervisor watches, and outlives any crash of the child.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use corten_admin_api::problem::Problem;
use corten_upgrade::{Installation, Phase};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::time::{Instant, sleep, timeout};

use super::{Mode, READY_TIMEOUT, process};
use crate::cluster::Cluster;
use crate::report::Report;
use crate::signals::Signals;

/// How long the node must stay healthy.
const STABLE_TIME: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Lets the child explain its own timeout.
const TRIAL_TIMEOUT: Duration = READY_TIMEOUT.saturating_add(Duration::from_secs(15));
/// A process that outlives the child may hold the pipe open.
const REPORT_TIMEOUT: Duration = Duration::from_millis(200);
const MAX_REPORT_BYTES: u64 = 16 << 10;

pub(crate) fn is_requested() -> bool {
    Installation::current().selection().is_some_and(|selection| selection.phase == Phase::TrialRequested)
}

/// Runs the trial, and continues with the binary that it chooses. Returns only if a signal has stopped the node.
pub(crate) fn supervise(data_dir: &Path, mode: Mode) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = runtime.block_on(async { Signals::new() })?;
    let outcome = enter_phase(Phase::TrialStarted).and_then(|()| runtime.block_on(run(data_dir, mode, &mut signals)));
    let phase = outcome.unwrap_or_else(|error| {
        eprintln!("error: the new binary has failed its trial, so the previous one starts again: {error:#}");
        Phase::Failed(format!("the new binary has failed, and the previous one runs again: {error:#}"))
    });
    let is_stopped = phase == Phase::Staged;
    if let Err(error) = enter_phase(phase) {
        eprintln!("error: {error:#}");
        // Otherwise a request that is still on the disk would start the next trial.
        let _ = Installation::current().discard();
    }
    if is_stopped || runtime.block_on(async { timeout(Duration::from_millis(1), signals.next()).await.is_ok() }) {
        return Ok(());
    }
    Err(process::restart(data_dir, mode))
}

/// Prepares the child.
pub(crate) fn enter() -> anyhow::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::TERM))?;
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        let _ = Report::Failed(format!("it {}", panic.to_string().replace('\n', " "))).send();
    }));
    Ok(())
}

/// Waits in the child until the node is Ready, serves its routes, and has had no new problem for a while.
pub(super) async fn prove(cluster: &Cluster) -> anyhow::Result<()> {
    let known = Installation::current().selection().map(|selection| selection.known_problems).unwrap_or_default();
    let is_new = |problem: &Problem| problem.breaks_pods() && !known.contains(&problem.reason);
    let started = Instant::now();
    let late = |cause: &str| anyhow!("it was not healthy within {} s: {cause}", READY_TIMEOUT.as_secs());
    timeout(READY_TIMEOUT, cluster.accepted()).await.map_err(|_| late(&cluster.describe_wait()))?;
    let mut healthy_since = Instant::now();
    loop {
        let problem = cluster.problems().into_iter().find(is_new).map(|problem| problem.message);
        if let Some(cause) = problem.or_else(|| cluster.node.ingress_failure()) {
            ensure!(started.elapsed() < READY_TIMEOUT, late(&cause));
            healthy_since = Instant::now();
        } else if healthy_since.elapsed() >= STABLE_TIME {
            return Ok(());
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn enter_phase(phase: Phase) -> anyhow::Result<()> {
    Installation::current().change_selection(|selection| selection.phase = phase).map(drop)
}

/// Returns the next phase, which is [`Phase::Staged`] after a request to stop.
async fn run(data_dir: &Path, mode: Mode, signals: &mut Signals) -> anyhow::Result<Phase> {
    let mut command = tokio::process::Command::from(process::trial(data_dir, mode));
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("it does not start")?;
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).context("it has no process ID")?;
    let mut pipe = BufReader::new(child.stdout.take().context("it has no pipe")?.take(MAX_REPORT_BYTES));
    let status = tokio::select! {
        status = child.wait() => status?,
        request = signals.next() => {
            kill_process(pid, request.signal())?;
            tokio::select! {
                _ = child.wait() => {}
                () = signals.stop() => child.kill().await?,
            }
            return Ok(Phase::Staged);
        }
        () = sleep(TRIAL_TIMEOUT) => {
            child.kill().await?;
            anyhow::bail!("it did not respond within {} s", TRIAL_TIMEOUT.as_secs());
        }
    };
    let mut line = Vec::new();
    let _ = timeout(REPORT_TIMEOUT, pipe.read_until(b'\n', &mut line)).await;
    match Report::receive(&line[..]) {
        Some(Report::Ready(_)) if status.success() => Ok(Phase::Selected),
        Some(Report::Failed(error)) => Err(anyhow!(error)),
        Some(Report::Stopped) => Ok(Phase::Staged),
        _ if status.signal() == Some(Signal::KILL.as_raw()) => {
            Err(anyhow!("it was killed, perhaps for lack of memory"))
        }
        _ => Err(anyhow!("it ended ({status}); see the node's log")),
    }
}
