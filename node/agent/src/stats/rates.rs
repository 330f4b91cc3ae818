//! CPU usage rates computed from cumulative counters. Performs no I/O.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use corten_base::Timestamp;

/// Minimum interval between two samples for computing a rate.
pub(super) const MIN_WINDOW: Duration = Duration::from_secs(1);
/// Preferred window, used if a sample is old enough.
const WINDOW: Duration = Duration::from_secs(10);
/// Older samples are discarded.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(60);
/// Minimum interval between stored samples.
const SPACING: Duration = Duration::from_secs(5);

/// Average CPU usage over a window that ends now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate {
    /// Billionths of a CPU.
    pub(crate) nanocores: u64,
    /// Length of the window.
    pub(crate) window: Duration,
}

#[derive(Clone, Copy)]
struct Sample {
    at: Timestamp,
    nanos: u64,
}

/// Samples of the last minute, by container ID or machine key.
#[derive(Default)]
pub(super) struct Rates(HashMap<String, VecDeque<Sample>>);

impl Rates {
    /// Records a sample, and returns the rate if a suitable earlier sample exists. `started` counts as a sample of zero
    /// usage.
    pub(super) fn record(&mut self, key: &str, started: Option<Timestamp>, now: Timestamp, nanos: u64) -> Option<Rate> {
        let first = || started.map(|at| Sample { at, nanos: 0 }).into_iter().collect();
        let samples = self.0.entry(key.to_owned()).or_insert_with(first);
        let age = |reading: &Sample| age(reading, now);
        // A counter below an earlier sample has been reset.
        samples.retain(|reading| age(reading) <= MAX_SAMPLE_AGE && reading.nanos <= nanos);
        let full_window = samples.iter().rev().find(|reading| age(reading) >= WINDOW);
        let reference = full_window.or_else(|| samples.front().filter(|reading| age(reading) >= MIN_WINDOW)).copied();
        if samples.back().is_none_or(|last| age(last) >= SPACING) {
            samples.push_back(Sample { at: now, nanos });
        }
        let reference = reference?;
        let window = age(&reference);
        let rate = u128::from(nanos - reference.nanos) * 1_000_000_000 / window.as_nanos();
        Some(Rate { nanocores: u64::try_from(rate).unwrap_or(u64::MAX), window })
    }

    /// Removes keys without a recent sample.
    pub(super) fn prune(&mut self, now: Timestamp) {
        self.0.retain(|_, samples| samples.back().is_some_and(|last| age(last, now) <= MAX_SAMPLE_AGE));
    }
}

fn age(reading: &Sample, now: Timestamp) -> Duration {
    Duration::try_from(now.duration_since(reading.at)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sample time in seconds, cumulative CPU seconds, and the expected rate in millicores with its window.
    type Case = (i64, u64, Option<(u64, u64)>);

    fn check(started: Option<i64>, readings: &[Case]) {
        let mut rates = Rates::default();
        let at = |second| Timestamp::from_second(second).expect("a time");
        for (second, used, expected) in readings {
            let rate = rates.record("c", started.map(at), at(*second), used * 1_000_000_000);
            let rate = rate.map(|rate| (rate.nanocores / 1_000_000, rate.window.as_secs()));
            assert_eq!(rate, *expected, "at {second}");
        }
    }

    #[test]
    fn two_samples_give_a_rate() {
        check(None, &[(100, 7, None), (101, 8, Some((1000, 1))), (104, 8, Some((250, 4)))]);
    }

    #[test]
    fn recently_started_container_needs_one_sample() {
        check(Some(100), &[(100, 0, None), (102, 1, Some((500, 2)))]);
        check(Some(1), &[(100, 7, None)]);
    }

    #[test]
    fn window_stays_short_with_frequent_requests() {
        check(
            None,
            &[
                (0, 0, None),
                (5, 5, Some((1000, 5))),
                (10, 5, Some((500, 10))),
                (15, 5, Some((0, 10))),
                (25, 5, Some((0, 10))),
            ],
        );
    }

    #[test]
    fn stale_samples_and_counter_resets_give_no_rate() {
        check(None, &[(0, 0, None), (61, 5, None), (62, 5, Some((0, 1)))]);
        check(None, &[(0, 9, None), (10, 2, None), (12, 3, Some((500, 2)))]);
    }

    #[test]
    fn stale_keys_are_pruned() {
        let mut rates = Rates::default();
        let at = |second| Timestamp::from_second(second).expect("a time");
        rates.record("old", None, at(0), 0);
        rates.record("new", None, at(50), 0);
        rates.prune(at(61));
        assert_eq!(rates.0.keys().collect::<Vec<_>>(), ["new"]);
    }
}
