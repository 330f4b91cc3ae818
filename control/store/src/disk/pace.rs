//! Sync pacing for group commit.
//!
//! A sync costs about as much CPU as the rest of a write request. Under light load each write is synced immediately;
//! under heavy load writes are briefly delayed to form larger batches.

use std::time::{Duration, Instant};

/// Time over which writes are counted.
const WINDOW: Duration = Duration::from_millis(4);
/// Writes per window that count as heavy load.
const BUSY_THRESHOLD: usize = 16;
/// Minimum interval between the starts of two batches under heavy load.
const MIN_BATCH_INTERVAL: Duration = Duration::from_millis(1);

/// Measures the write rate and spaces out batches.
#[derive(Debug)]
pub(crate) struct SyncPacer {
    /// Start of the last batch.
    last: Instant,
    window: Instant,
    in_window: usize,
    is_busy: bool,
}

impl SyncPacer {
    pub(crate) fn new(now: Instant) -> Self {
        Self { last: now, window: now, in_window: 0, is_busy: false }
    }

    /// Returns the delay before the next batch.
    pub(crate) fn wait(&self, now: Instant) -> Duration {
        let quiet = now.saturating_duration_since(self.window) > 2 * WINDOW;
        if quiet || !self.is_busy {
            Duration::ZERO
        } else {
            (self.last + MIN_BATCH_INTERVAL).saturating_duration_since(now)
        }
    }

    /// Records the start of a batch of `writes` writes.
    pub(crate) fn record_batch(&mut self, now: Instant, writes: usize) {
        self.last = now;
        if now.saturating_duration_since(self.window) >= WINDOW {
            let quiet = now.saturating_duration_since(self.window) > 2 * WINDOW;
            self.is_busy = !quiet && self.in_window >= BUSY_THRESHOLD;
            (self.window, self.in_window) = (now, 0);
        }
        self.in_window += writes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the delay after `groups` batches of `writes` writes, `micros` microseconds apart.
    fn last_wait(writes: usize, micros: u64, groups: u64) -> Duration {
        let start = Instant::now();
        let mut pace = SyncPacer::new(start);
        let mut now = start;
        for _ in 0..groups {
            now += Duration::from_micros(micros);
            pace.record_batch(now, writes);
        }
        pace.wait(now + Duration::from_micros(100))
    }

    #[test]
    fn delays_only_under_sustained_load() {
        let table = [
            ("one client, as fast as it can", last_wait(1, 400, 100), 0),
            ("a burst at once", last_wait(500, 400, 3), 0),
            ("many clients", last_wait(1, 120, 200), 900),
            ("many clients, in groups", last_wait(8, 1000, 50), 900),
            ("many, but rarely", last_wait(100, 50_000, 20), 0),
        ];
        for (what, wait, micros) in table {
            assert_eq!(wait, Duration::from_micros(micros), "{what}");
        }
    }

    #[test]
    fn no_delay_after_idle_period() {
        let start = Instant::now();
        let mut pace = SyncPacer::new(start);
        for number in 1..100 {
            pace.record_batch(start + Duration::from_millis(number), 20);
        }
        assert!(pace.wait(start + Duration::from_millis(99)) > Duration::ZERO);
        assert_eq!(pace.wait(start + Duration::from_millis(120)), Duration::ZERO);
    }
}
