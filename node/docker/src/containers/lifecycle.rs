//! Signals, stops, pauses and exits of containers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corten_runtime::{Event, Exit};
use futures::future::BoxFuture;

use super::container::Container;
use super::record::Status;
use super::{Containers, remove, spec, start};
use crate::error::{Error, Result};
use crate::time;

/// Time for a container to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// The exit code of a run whose end was not observed, for example because of a reboot.
const UNKNOWN_EXIT_CODE: i32 = 255;

/// Handles the runtime's events until the daemon stops.
pub(super) fn watch_exits(containers: &Arc<Containers>) {
    let (mut events, containers) = (containers.engine.events(), Arc::clone(containers));
    tokio::spawn(containers.cancel.clone().run_until_cancelled_owned(async move {
        while let Some(event) = events.recv().await {
            let (run, exit) = match event {
                Event::Exited { pod_uid, exit, .. } => (pod_uid, Some(exit)),
                Event::PodLost { pod_uid } => (pod_uid, None),
            };
            if let Ok(container) = containers.find(start::container_of(&run)) {
                tokio::spawn(on_exit(Arc::clone(&containers), container, run, exit));
            }
        }
    }));
}

/// Records the end of a run, and applies the restart policy or the automatic removal. `exit` is `None` if the shim is
/// gone.
pub(super) fn on_exit(
    containers: Arc<Containers>,
    container: Arc<Container>,
    run: String,
    exit: Option<Exit>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let _guard = container.operation.lock().await;
        if container.status().run() != Some(&run) {
            return;
        }
        let current = container.run.lock().clone();
        if exit.is_none() {
            // Its processes may have outlived the shim.
            remove_pod(&containers, &run).await;
        }
        start::release_resources(&containers, &container).await;
        containers.execs.remove_unstarted(&container.id);
        let (delay, record) = {
            let mut record = container.record.lock();
            let (policy, state) = (record.host_config.restart_policy.clone(), &mut record.state);
            state.status = Status::Exited;
            state.exit_code = exit.as_ref().map_or(UNKNOWN_EXIT_CODE, |exit| exit.code);
            state.oom_killed = exit.as_ref().is_some_and(|exit| exit.oom_killed);
            state.finished_at = Some(exit.map_or_else(|| containers.now(), |exit| time::from_nanos(exit.at)));
            state.health.iter_mut().for_each(|health| "unhealthy".clone_into(&mut health.status));
            let may_restart = !containers.is_stopping.load(Ordering::Relaxed);
            (may_restart.then(|| state.plan_restart(&policy)).flatten(), record.clone())
        };
        container.save_or_log().await;
        for name in record.mounts.iter().filter_map(|mount| mount.volume()) {
            containers.volumes.emit("unmount", name, [("container", &record.id)]);
        }
        if record.state.oom_killed {
            container.emit(&containers.events, "oom", &[]);
        }
        let times = record.state.finished_at.zip(record.state.started_at);
        let seconds = times.map_or(0, |(end, start)| end.duration_since(start).as_secs());
        let attributes = [("exitCode", record.state.exit_code.to_string()), ("execDuration", seconds.to_string())];
        container.emit(&containers.events, "die", &attributes.each_ref().map(|(key, value)| (*key, value.as_str())));
        current.exited.cancel();
        container.notify(false);
        if let Some(delay) = delay {
            tokio::spawn(restart_after(Arc::clone(&containers), Arc::clone(&container), delay));
        } else if record.host_config.auto_remove && !current.keep_after_exit {
            remove::remove_or_log(&containers, &container).await;
        }
        let containers = Arc::clone(&containers);
        tokio::spawn(async move {
            let _sessions = current.sessions.write().await;
            remove_pod(&containers, &run).await;
        });
    })
}

pub(super) async fn remove_pod(containers: &Containers, run: &str) {
    if let Err(error) = containers.engine.remove_pod(run).await {
        tracing::warn!(run, %error, "cannot remove the sandbox of a container");
    }
}

/// Starts a container after a delay, unless its state has changed by then.
pub(super) async fn restart_after(containers: Arc<Containers>, container: Arc<Container>, delay: Duration) {
    let state = || {
        let state = &container.record.lock().state;
        (state.status.clone(), state.finished_at)
    };
    let before = state();
    if containers.cancel.run_until_cancelled(tokio::time::sleep(delay)).await.is_none() {
        return;
    }
    let _guard = container.operation.lock().await;
    let is_due = state() == before && before.0 == Status::Restarting;
    if is_due
        && !containers.is_stopping.load(Ordering::Relaxed)
        && let Err(error) = start::start_locked(&containers, &container).await
    {
        tracing::warn!(container = container.id, %error, "cannot restart a container");
        container.notify(false);
    }
}

/// Stops a container for the user. Returns false if it is not running.
pub(super) async fn stop(
    containers: &Containers,
    container: &Container,
    signal: Option<i32>,
    timeout: Option<i64>,
) -> Result<bool> {
    let was_active = terminate(containers, container, signal, timeout, true).await?;
    if was_active {
        container.emit(&containers.events, "stop", &[]);
    }
    Ok(was_active)
}

/// Sends the stop signal, kills the container after the timeout, and waits for its exit. Returns false if it is not
/// running.
pub(super) async fn terminate(
    containers: &Containers,
    container: &Container,
    signal: Option<i32>,
    timeout: Option<i64>,
    by_user: bool,
) -> Result<bool> {
    let guard = container.operation.lock().await;
    let record = container.snapshot();
    if !record.state.status.is_active() {
        return Ok(false);
    }
    {
        let state = &mut container.record.lock().state;
        state.stopped_by_user |= by_user;
        if state.status == Status::Restarting {
            state.status = Status::Exited;
        }
    }
    container.save_or_log().await;
    let Some(run) = record.state.status.run() else {
        container.notify(false);
        return Ok(true);
    };
    let (exited, signal) =
        (container.run.lock().exited.clone(), signal.map_or_else(|| spec::stop_signal(&record.config), Ok)?);
    // The kill follows if this fails.
    let sent = send_signal(containers, container, run, signal).await;
    if record.state.status.is_paused() {
        let _ = containers.engine.freeze(run, run, false).await;
    }
    drop(guard);
    let grace = if signal == libc::SIGKILL { Duration::ZERO } else { spec::stop_timeout(&record.config, timeout) };
    if sent.is_ok() && tokio::time::timeout(grace, exited.cancelled()).await.is_ok() {
        return Ok(true);
    }
    if signal != libc::SIGKILL {
        container.emit(&containers.events, "kill", &[("signal", "9")]);
    }
    // An error may only mean that the container has just exited.
    let _ = containers.engine.kill(run, run).await;
    tokio::time::timeout(KILL_TIMEOUT, exited.cancelled()).await.map(|()| true).map_err(|_| {
        Error::internal(format!("container {} did not exit within {KILL_TIMEOUT:?} of SIGKILL", container.id))
    })
}

async fn send_signal(containers: &Containers, container: &Container, run: &str, signal: i32) -> Result<()> {
    containers.engine.signal(run, run, signal).await?;
    container.emit(&containers.events, "kill", &[("signal", &signal.to_string())]);
    Ok(())
}

/// Sends a signal. For SIGKILL, also waits for the exit.
pub(super) async fn kill(containers: &Containers, container: &Container, signal: i32) -> Result<()> {
    let context =
        |error: Error| Error { message: format!("cannot kill container: {}: {error}", container.id), ..error };
    if signal == libc::SIGKILL && terminate(containers, container, Some(signal), None, true).await? {
        return Ok(());
    }
    let _guard = container.lock().await?;
    let run = container.require_running().map_err(context)?;
    {
        let mut record = container.record.lock();
        record.state.stopped_by_user |= spec::stop_signal(&record.config) == Ok(signal);
    }
    send_signal(containers, container, &run, signal).await.map_err(context)
}

pub(super) async fn restart(
    containers: &Arc<Containers>,
    container: &Arc<Container>,
    signal: Option<i32>,
    timeout: Option<i64>,
) -> Result<()> {
    container.run.lock().keep_after_exit = true;
    stop(containers, container, signal, timeout).await?;
    start::by_user(containers, container).await?;
    container.emit(&containers.events, "restart", &[]);
    Ok(())
}

pub(super) async fn set_paused(containers: &Containers, container: &Container, pause: bool) -> Result<()> {
    let _guard = container.lock().await?;
    let id = &container.id;
    match (pause, container.status().is_paused()) {
        (true, true) => return Err(Error::conflict(format!("container {id} is already paused"))),
        (false, false) => return Err(Error::internal(format!("Container {id} is not paused"))),
        _ => {}
    }
    let run = container.require_running()?;
    containers.engine.freeze(&run, &run, pause).await?;
    if let Status::Running { paused, .. } = &mut container.record.lock().state.status {
        *paused = pause;
    }
    container.save_or_log().await;
    container.emit(&containers.events, if pause { "pause" } else { "unpause" }, &[]);
    Ok(())
}
