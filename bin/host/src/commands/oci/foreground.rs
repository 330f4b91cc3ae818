//! Foreground mode: waits for a container process, forwarding signals and its exit code.

use std::process::ExitCode;

use anyhow::Context;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid};
use tokio::signal::unix::{SignalKind, signal};

/// Signals that are forwarded to the container process.
const FORWARDED_SIGNALS: [SignalKind; 6] = [
    SignalKind::hangup(),
    SignalKind::interrupt(),
    SignalKind::quit(),
    SignalKind::terminate(),
    SignalKind::user_defined1(),
    SignalKind::user_defined2(),
];

/// Waits for the process that `launch` starts, and returns its exit code.
pub(super) fn run(launch: impl FnOnce() -> anyhow::Result<i32>) -> anyhow::Result<ExitCode> {
    // Container processes are orphaned at creation; as a subreaper, this process becomes their parent.
    set_child_subreaper(Some(getpid())).context("cannot become a subreaper")?;
    corten_cli::block_on(forward_and_wait(launch))
}

async fn forward_and_wait(launch: impl FnOnce() -> anyhow::Result<i32>) -> anyhow::Result<ExitCode> {
    let mut sigchld = signal(SignalKind::child())?;
    // Install the handlers first, so that a signal cannot kill this process and orphan the container.
    let streams = FORWARDED_SIGNALS.map(|kind| (kind, signal(kind)));
    let pid = Pid::from_raw(launch()?).context("invalid process ID")?;
    for (kind, stream) in streams {
        let (mut stream, kind) = (stream?, Signal::from_named_raw(kind.as_raw_value()));
        tokio::spawn(async move {
            while let (Some(()), Some(kind)) = (stream.recv().await, kind) {
                // The process may have exited.
                let _ = kill_process(pid, kind);
            }
        });
    }
    loop {
        if let Some((_, status)) = waitpid(Some(pid), WaitOptions::NOHANG).context("cannot wait for the process")? {
            let killed = status.terminating_signal().map(|signal| 128 + signal);
            let code = status.exit_status().or(killed).unwrap_or(1);
            return Ok(ExitCode::from(u8::try_from(code).unwrap_or(1)));
        }
        sigchld.recv().await;
    }
}
