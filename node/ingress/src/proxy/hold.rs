//! Holds the requests to a compose service during a stop-first update, until its new pod accepts them.
//!
//! A held request has not been sent, and its body has not been read, so any method can wait. The hold begins before
//! the old pod is stopped, which keeps requests off the connections that its exit closes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use corten_routes::ComposeService;
use tokio::time::{Instant, sleep, timeout_at};

use super::Worker;
use super::response::Failure;
use super::rule::Backend;

/// The longest hold. Nodes hold the connections to the Service for as long.
const MAX_HOLD: Duration = Duration::from_mins(1);
/// Held requests may take one in this many of the limiter's slots, so that other hosts keep working.
pub(super) const SLOTS_PER_REQUEST: usize = 4;
/// Nothing tells the proxy when a ready pod opens another port.
const CONNECT_INTERVAL: Duration = Duration::from_millis(50);

/// The state of a Service's last stop-first update.
#[derive(Clone, Default)]
pub(super) enum Hold {
    /// Requests are forwarded or refused at once. A Service that is new to this proxy begins here, because the pods
    /// that it names may have been replaced long ago.
    #[default]
    Over,
    /// No new pod is ready.
    Waiting { end: Instant },
    /// A new pod is ready. That may be due to another of its ports, so the route's can still be closed.
    Starting { end: Instant, has_accepted: Arc<AtomicBool> },
}

impl Hold {
    /// Returns the state after a change of the table.
    pub(super) fn next(&self, old: &ComposeService, new: &ComposeService, now: Instant) -> Self {
        let end = match self {
            _ if !new.replaced_pods.is_empty() && new.replaced_pods != old.replaced_pods => now + MAX_HOLD,
            // It outlasts the list of pods, which the rollback of a failed update removes.
            Self::Waiting { end } => *end,
            Self::Starting { .. } if new.has_successor => return self.clone(),
            Self::Starting { .. } | Self::Over => return Self::Over,
        };
        if new.has_successor { Self::Starting { end, has_accepted: Arc::default() } } else { Self::Waiting { end } }
    }

    /// Returns the end of the wait for a new pod, if that goes on. `now` is not called without a hold.
    fn waits_until(&self, now: impl FnOnce() -> Instant) -> Option<Instant> {
        match self {
            Self::Waiting { end } if now() < *end => Some(*end),
            _ => None,
        }
    }

    fn expects_closed_port(&self, now: Instant) -> bool {
        matches!(self, Self::Starting { end, has_accepted } if now < *end && !has_accepted.load(Ordering::Relaxed))
    }
}

/// Whether a backend's requests must [`wait`].
pub(super) fn is_active(worker: &Worker, backend: &Backend) -> bool {
    worker.router().hold(backend).waits_until(Instant::now).is_some()
}

/// Returns when a new pod is ready, or when the hold has expired.
pub(super) async fn wait(worker: &Worker, backend: &Backend) -> Result<(), Failure> {
    let is_full = |_| Failure::new(503, "too many requests are waiting for an update to finish");
    let _permit = worker.shared.holding.try_acquire().map_err(is_full)?;
    loop {
        let changed = worker.shared.table_changed.notified();
        let Some(end) = worker.router().hold(backend).waits_until(Instant::now) else { return Ok(()) };
        let _ = timeout_at(end, changed).await;
    }
}

/// Follows a failed connection. If the new pod may not listen yet, pauses and returns `true`.
pub(super) async fn pause_for_port(worker: &Worker, backend: &Backend) -> bool {
    let is_expected = worker.router().hold(backend).expects_closed_port(Instant::now());
    let Some(_permit) = worker.shared.holding.try_acquire().ok().filter(|_| is_expected) else { return false };
    sleep(CONNECT_INTERVAL).await;
    true
}

/// Follows a successful connection, after which a closed port is a failure again.
pub(super) fn record_connection(worker: &Worker, backend: &Backend) {
    if let Hold::Starting { has_accepted, .. } = worker.router().hold(backend) {
        has_accepted.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_ends_for_good_with_a_new_pod_or_at_its_limit() {
        let start = Instant::now();
        let (mut hold, mut old) = (Hold::default(), ComposeService::default());
        for (step, replaced, has_successor, seconds, expected) in [
            ("the service is down", "", false, 0, "refuse"),
            ("an update begins", "a", false, 1, "hold"),
            ("its pod is ready", "a", true, 2, "reconnect"),
            ("that pod is stopped", "a", false, 3, "refuse"),
            ("another update begins", "b", false, 10, "hold"),
            ("it is rolled back", "", false, 69, "hold"),
            ("no pod comes in time", "", false, 70, "refuse"),
            ("one comes later", "", true, 71, "refuse"),
        ] {
            let now = start + Duration::from_secs(seconds);
            let replaced_pods = replaced.split_terminator(',').map(str::to_owned).collect();
            let new = ComposeService { replaced_pods, has_successor, ..ComposeService::default() };
            hold = hold.next(&old, &new, now);
            let actual = match hold.waits_until(|| now) {
                Some(_) => "hold",
                None if hold.expects_closed_port(now) => "reconnect",
                None => "refuse",
            };
            assert_eq!(actual, expected, "{step}");
            old = new;
        }
    }
}
