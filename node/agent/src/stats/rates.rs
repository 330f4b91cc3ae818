//! CPU usage rates computed from cumulative counters. Performs no I/O.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use corten_base::Timestamp;

/// Minimum interval between two samples for computing a rate.
pub(super) const LEAST: Duration = Duration::from_secs(1);
/// Preferred window, used if a sample is old enough.
const WINDOW: Duration = Duration::from_secs(10);
/// Older samples are discarded.
const MOST: Duration = Duration::from_secs(60);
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
struct Reading {
    at: Timestamp,
    nanos: u64,
}

/// Samples of the last minute, by container ID or machine key.
#[derive(Default)]
pub(super) struct Rates(HashMap<String, VecDeque<Reading>>);

impl Rates {
    /// Records a sample, and returns the rate if a suitable earlier sample exists. `started` counts as a sample of zero
    /// usage.
    pub(super) fn take(&mut self, key: &str, started: Option<Timestamp>, now: Timestamp, nanos: u64) -> Option<Rate> {
        let first = || started.map(|at| Reading { at, nanos: 0 }).into_iter().collect();
        let known = self.0.entry(key.to_owned()).or_insert_with(first);
        let age = |reading: &Reading| age(reading, now);
        // A counter below an earlier sample has been reset.
        known.retain(|reading| age(reading) <= MOST && reading.nanos <= nanos);
        let whole = known.iter().rev().find(|reading| age(reading) >= WINDOW);
        let reference = whole.or_else(|| known.front().filter(|reading| age(reading) >= LEAST)).copied();
        if known.back().is_none_or(|last| age(last) >= SPACING) {
            known.push_back(Reading { at: now, nanos });
        }
        let reference = reference?;
        let window = age(&reference);
        let rate = u128::from(nanos - reference.nanos) * 1_000_000_000 / window.as_nanos();
        Some(Rate { nanocores: u64::try_from(rate).unwrap_or(u64::MAX), window })
    }

    /// Removes keys without a recent sample.
    pub(super) fn tidy(&mut self, now: Timestamp) {
        self.0.retain(|_, known| known.back().is_some_and(|last| age(last, now) <= MOST));
    }
}

fn age(reading: &Reading, now: Timestamp) -> Duration {
    Duration::try_from(now.duration_since(reading.at)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sample time in seconds, cumulative CPU seconds, and the expected rate in millicores with its window.
    type Told = (i64, u64, Option<(u64, u64)>);

    fn check(started: Option<i64>, readings: &[Told]) {
        let mut rates = Rates::default();
        let at = |second| Timestamp::from_second(second).expect("a time");
        for (second, used, wanted) in readings {
            let rate = rates.take("c", started.map(at), at(*second), used * 1_000_000_000);
            let rate = rate.map(|rate| (rate.nanocores / 1_000_000, rate.window.as_secs()));
            assert_eq!(rate, *wanted, "at {second}");
        }
    }

    #[test]
    fn two_readings_tell_a_rate() {
        check(None, &[(100, 7, None), (101, 8, Some((1000, 1))), (104, 8, Some((250, 4)))]);
    }

    #[test]
    fn what_has_just_started_needs_one_reading() {
        check(Some(100), &[(100, 0, None), (102, 1, Some((500, 2)))]);
        check(Some(1), &[(100, 7, None)]);
    }

    #[test]
    fn the_window_is_short_however_often_somebody_asks() {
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
    fn old_readings_and_counters_that_began_anew_tell_nothing() {
        check(None, &[(0, 0, None), (61, 5, None), (62, 5, Some((0, 1)))]);
        check(None, &[(0, 9, None), (10, 2, None), (12, 3, Some((500, 2)))]);
    }

    #[test]
    fn what_is_not_asked_for_is_forgotten() {
        let mut rates = Rates::default();
        let at = |second| Timestamp::from_second(second).expect("a time");
        rates.take("old", None, at(0), 0);
        rates.take("new", None, at(50), 0);
        rates.tidy(at(61));
        assert_eq!(rates.0.keys().collect::<Vec<_>>(), ["new"]);
    }
}
