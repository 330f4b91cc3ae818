//! Wall clock that tests can control.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use tokio::time::Instant;

/// A wall clock. Cheap to clone; all clones report the same time.
///
/// Pure code takes `now: Timestamp` as an argument; only its I/O callers hold a clock.
#[derive(Clone, Debug)]
pub struct Clock(Source);

#[derive(Clone, Debug)]
enum Source {
    System,
    /// Follows tokio's clock, which a test pauses and advances.
    Virtual {
        epoch: Timestamp,
        start: Instant,
        /// Offset in seconds added by [`Clock::jump`].
        offset: Arc<AtomicI64>,
    },
}

impl Clock {
    /// Returns the system clock.
    #[must_use]
    pub fn system() -> Self {
        Self(Source::System)
    }

    /// Creates a clock that starts at `epoch` and follows tokio's time, including `tokio::time::pause` and `advance`.
    /// Requires a tokio runtime.
    #[must_use]
    pub fn virtual_from(epoch: Timestamp) -> Self {
        Self(Source::Virtual { epoch, start: Instant::now(), offset: Arc::default() })
    }

    /// Returns the current time, in UTC.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        match &self.0 {
            Source::System => Timestamp::now(),
            Source::Virtual { epoch, start, offset: ahead } => {
                *epoch + start.elapsed() + SignedDuration::from_secs(ahead.load(Ordering::Relaxed))
            }
        }
    }

    /// Steps a virtual clock and its clones forward or backward, as an administrator or NTP would. Timers are monotonic
    /// and unaffected. Has no effect on the system clock.
    pub fn jump(&self, seconds: i64) {
        if let Source::Virtual { offset: ahead, .. } = &self.0 {
            ahead.fetch_add(seconds, Ordering::Relaxed);
        }
    }

    /// Time since `then`; zero if `then` is in the future.
    #[must_use]
    pub fn since(&self, then: Timestamp) -> Duration {
        Duration::try_from(self.now().duration_since(then)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn virtual_time_moves_only_when_advanced() {
        let epoch: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a timestamp");
        let clock = Clock::virtual_from(epoch);
        assert_eq!(clock.now(), epoch);
        tokio::time::advance(Duration::from_secs(90)).await;
        assert_eq!(clock.since(epoch), Duration::from_secs(90));
        assert_eq!(clock.since(clock.now() + Duration::from_secs(1)), Duration::ZERO);
        clock.clone().jump(-100);
        assert_eq!(clock.now(), epoch - Duration::from_secs(10));
    }
}
