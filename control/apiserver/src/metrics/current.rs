//! Measurements that other modules record for the request that the current task handles.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

tokio::task_local! {
    static CURRENT: Cell<Reported>;
}

#[derive(Clone, Copy, Default)]
pub(super) struct Reported {
    /// Time that does not count towards the latency SLI.
    pub(super) waited: Duration,
    pub(super) is_terminated: bool,
}

/// Collects the reports of a request's handler.
pub(crate) fn scope<F: Future>(handler: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(Cell::default(), handler)
}

pub(super) fn reported() -> Reported {
    CURRENT.try_with(Cell::get).unwrap_or_default()
}

/// Reports that the server ended the request to protect itself: by flow control or a timeout.
pub(crate) fn mark_terminated() {
    report(|reported| Reported { is_terminated: true, ..reported });
}

/// Excludes the time until it is dropped from the latency SLI: a wait for webhooks or for a seat.
pub(crate) struct Wait(Instant);

impl Wait {
    pub(crate) fn begin() -> Self {
        Self(Instant::now())
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        report(|reported| Reported { waited: reported.waited + self.0.elapsed(), ..reported });
    }
}

fn report(change: impl FnOnce(Reported) -> Reported) {
    // The server's own writes are not requests.
    let _ = CURRENT.try_with(|current| current.update(change));
}
