//! Sync pacing for group commit.
//!
//! A sync costs about as much CPU as the rest of a write request. Under light load each write is synced immediately;
//! under heavy load writes are briefly delayed to form larger batches.

use std::time::{Duration, Instant};

/// Time over which writes are counted.
const WINDOW: Duration = Duration::from_millis(4);
/// Writes per window that count as heavy load.
const MANY: usize = 16;
/// Minimum interval between the starts of two batches under heavy load.
const APART: Duration = Duration::from_millis(1);

/// Measures the write rate and spaces out batches.
#[derive(Debug)]
pub(crate) struct Pace {
    /// Start of the last batch.
    last: Instant,
    window: Instant,
    in_window: usize,
    are_many: bool,
}

impl Pace {
    pub(crate) fn new(now: Instant) -> Self {
        Self { last: now, window: now, in_window: 0, are_many: false }
    }

    /// Returns the delay before the next batch.
    pub(crate) fn wait(&self, now: Instant) -> Duration {
        let quiet = now.saturating_duration_since(self.window) > 2 * WINDOW;
        if quiet || !self.are_many { Duration::ZERO } else { (self.last + APART).saturating_duration_since(now) }
    }

    /// Records the start of a batch of `writes` writes.
    pub(crate) fn begun(&mut self, now: Instant, writes: usize) {
        self.last = now;
        if now.saturating_duration_since(self.window) >= WINDOW {
            let quiet = now.saturating_duration_since(self.window) > 2 * WINDOW;
            self.are_many = !quiet && self.in_window >= MANY;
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
        let mut pace = Pace::new(start);
        let mut now = start;
        for _ in 0..groups {
            now += Duration::from_micros(micros);
            pace.begun(now, writes);
        }
        pace.wait(now + Duration::from_micros(100))
    }

    #[test]
    fn only_many_wait_for_each_other() {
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
    fn nobody_waits_after_a_pause() {
        let start = Instant::now();
        let mut pace = Pace::new(start);
        for number in 1..100 {
            pace.begun(start + Duration::from_millis(number), 20);
        }
        assert!(pace.wait(start + Duration::from_millis(99)) > Duration::ZERO);
        assert_eq!(pace.wait(start + Duration::from_millis(120)), Duration::ZERO);
    }
}
