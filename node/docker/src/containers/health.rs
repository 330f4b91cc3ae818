//! Health checks.

use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use corten_runtime::ExecSpec;
use corten_streams::AsyncFile;
use tokio::io::AsyncReadExt;

use super::Containers;
use super::config::{Config, HealthConfig};
use super::container::Container;
use super::record::{Health, Probe, Record};

const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_START_INTERVAL: Duration = Duration::from_secs(5);
const DEFAULT_RETRIES: i64 = 3;
const MAX_LOG_ENTRIES: usize = 5;
/// Output that is kept of each stream of a check.
const MAX_OUTPUT_BYTES: u64 = 4096;
const STARTING: &str = "starting";

/// Returns the health of a container that has just started; `None` if it has no check.
pub(super) fn initial(record: &Record) -> Option<Health> {
    command(&record.config)?;
    let log = record.state.health.as_ref().map_or_else(VecDeque::new, |health| health.log.clone());
    Some(Health { status: STARTING.to_owned(), failing_streak: 0, log })
}

/// Runs the checks of a running container until it exits.
pub(super) fn monitor(containers: &Arc<Containers>, container: &Arc<Container>) {
    let Record { config, state, .. } = container.snapshot();
    let (Some(args), Some(check), Some(run)) = (command(&config), config.healthcheck, state.status.run()) else {
        return;
    };
    let (containers, container, run) = (Arc::clone(containers), Arc::clone(container), run.to_owned());
    let (exited, cancel) = (container.run.lock().exited.clone(), containers.cancel.clone());
    let checks = async move {
        let grace = time(check.start_period, Duration::ZERO);
        let grace_left =
            || grace.saturating_sub(state.started_at.map_or(grace, |start| containers.config.clock.since(start)));
        loop {
            let is_starting =
                container.record.lock().state.health.as_ref().is_some_and(|health| health.status == STARTING);
            let delay = match grace_left() {
                left if is_starting && !left.is_zero() => time(check.start_interval, DEFAULT_START_INTERVAL).min(left),
                _ => time(check.interval, DEFAULT_INTERVAL),
            };
            tokio::time::sleep(delay).await;
            if container.status().is_paused() {
                continue;
            }
            let (start, in_grace) = (containers.now(), !grace_left().is_zero());
            let (exit_code, output) =
                probe(&containers, &run, args.clone(), time(check.timeout, DEFAULT_TIMEOUT)).await;
            if exit_code != 0 && corten_base::pause::overlaps(&containers.config.pause_file, start, containers.now()) {
                continue;
            }
            let probe = Probe { start, end: containers.now(), exit_code, output };
            let _guard = container.operation.lock().await;
            let changed = {
                let state = &mut container.record.lock().state;
                let is_current = state.status.run() == Some(&run);
                state.health.as_mut().filter(|_| is_current).and_then(|health| record(health, probe, &check, in_grace))
            };
            if let Some(status) = changed {
                container.emit(&containers.events, &format!("health_status: {status}"), &[]);
                container.save_or_log().await;
            }
        }
    };
    tokio::spawn(cancel.run_until_cancelled_owned(exited.run_until_cancelled_owned(checks)));
}

fn command(config: &Config) -> Option<Vec<String>> {
    let (kind, words) = config.healthcheck.as_ref()?.test.split_first()?;
    match kind.as_str() {
        "CMD" => Some(words.to_vec()),
        "CMD-SHELL" if config.shell.is_empty() => Some([&["/bin/sh".to_owned(), "-c".to_owned()], words].concat()),
        "CMD-SHELL" => Some([&config.shell, words].concat()),
        _ => None,
    }
}

fn time(nanos: i64, default: Duration) -> Duration {
    u64::try_from(nanos).ok().filter(|nanos| *nanos > 0).map_or(default, Duration::from_nanos)
}

/// Adds a result, and returns the new status if it changed. Failures in the start period do not count until the first
/// success.
fn record(health: &mut Health, probe: Probe, check: &HealthConfig, in_start_period: bool) -> Option<&'static str> {
    let passed = probe.exit_code == 0;
    health.log.push_back(probe);
    if health.log.len() > MAX_LOG_ENTRIES {
        health.log.pop_front();
    }
    if !passed && in_start_period && health.status == STARTING {
        return None;
    }
    health.failing_streak = if passed { 0 } else { health.failing_streak + 1 };
    let retries = if check.retries > 0 { check.retries } else { DEFAULT_RETRIES };
    let status = if passed { "healthy" } else { (health.failing_streak >= retries).then_some("unhealthy")? };
    (std::mem::replace(&mut health.status, status.to_owned()) != status).then_some(status)
}

/// Runs one check. Returns its exit code, or -1 if it has none, and its output.
async fn probe(containers: &Containers, run: &str, args: Vec<String>, timeout: Duration) -> (i32, String) {
    let session = match containers.engine.exec(run, run, ExecSpec { args, ..ExecSpec::default() }).await {
        Ok(session) => session,
        Err(error) => return (-1, error.message),
    };
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    // Dropping the exit receiver kills the command.
    let finished = async {
        tokio::join!(session.exit, read_output(session.stdout, &mut stdout), read_output(session.stderr, &mut stderr)).0
    };
    let finished = tokio::time::timeout(timeout, finished).await;
    let output = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
    let separator = if output.is_empty() { "" } else { ": " };
    match finished {
        Ok(code) => (code.unwrap_or(-1), output),
        Err(_) => (-1, format!("Health check exceeded timeout ({timeout:?}){separator}{output}")),
    }
}

async fn read_output(stream: Option<OwnedFd>, output: &mut Vec<u8>) {
    if let Some(Ok(mut stream)) = stream.map(AsyncFile::new) {
        let _ = (&mut stream).take(MAX_OUTPUT_BYTES).read_to_end(output).await;
        let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    }
}

#[cfg(test)]
mod tests {
    use corten_base::Timestamp;

    use super::*;

    #[test]
    fn failures_count_after_the_start_period_or_a_success() {
        let check = HealthConfig { retries: 2, ..HealthConfig::default() };
        let mut health = Health { status: STARTING.to_owned(), failing_streak: 0, log: VecDeque::new() };
        let results = [(1, true), (1, true), (0, true), (1, true), (1, false), (1, false), (0, false)];
        let changes = results.map(|(exit_code, in_start_period)| {
            let probe =
                Probe { start: Timestamp::UNIX_EPOCH, end: Timestamp::UNIX_EPOCH, exit_code, output: String::new() };
            record(&mut health, probe, &check, in_start_period).unwrap_or("-")
        });
        assert_eq!(changes, ["-", "-", "healthy", "-", "unhealthy", "-", "healthy"]);
        assert_eq!(health.log.len(), MAX_LOG_ENTRIES);
    }
}
