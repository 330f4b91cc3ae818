//! Success and failure thresholds and probe timing. Performs no I/O.

use std::time::Duration;

use corten_api::api::core::v1::Probe;

/// A container younger than this may still be starting: failures are retried quickly and do not count.
pub(super) const WARM_UP: Duration = Duration::from_secs(1);
const FIRST_RETRY: Duration = Duration::from_millis(10);

/// Timing and threshold state of one probe.
#[derive(Clone, Debug)]
pub(super) struct Thresholds {
    pub(super) period: Duration,
    pub(super) timeout: Duration,
    initial_delay: Duration,
    success: u32,
    failure: u32,
    /// The last result and its number of consecutive occurrences.
    streak: Option<(bool, u32)>,
    state: Option<bool>,
    retry: Duration,
}

/// Effect of one probe result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Outcome {
    /// The new probe state, if it changed.
    pub(super) new_state: Option<bool>,
    /// Whether a failure should be recorded as an event.
    pub(super) record_event: bool,
    /// Time until the next run.
    pub(super) next: Duration,
}

impl Thresholds {
    pub(super) fn new(probe: &Probe) -> Self {
        let at_least_one = |field: Option<i32>, default: u32| match field {
            Some(number) if number > 0 => number.unsigned_abs(),
            _ => default,
        };
        let seconds = |count: u32| Duration::from_secs(u64::from(count));
        Self {
            period: seconds(at_least_one(probe.period_seconds, 10)),
            timeout: seconds(at_least_one(probe.timeout_seconds, 1)),
            initial_delay: seconds(at_least_one(probe.initial_delay_seconds, 0)),
            success: at_least_one(probe.success_threshold, 1),
            failure: at_least_one(probe.failure_threshold, 3),
            streak: None,
            state: None,
            retry: FIRST_RETRY,
        }
    }

    /// Returns the delay before the first run. Containers that have run for a while are delayed by the fraction `part /
    /// whole` of the period, so that a restarted agent does not probe them all at once.
    pub(super) fn first_delay(&self, age: Duration, part: u32, whole: u32) -> Duration {
        let delay = self.initial_delay.saturating_sub(age);
        if age < WARM_UP || !delay.is_zero() {
            return delay;
        }
        self.period * part / whole.max(1)
    }

    /// Returns the delay after an unknown result, which does not count towards either threshold.
    pub(super) fn delay_after_unknown(&mut self, age: Duration) -> Duration {
        if age < WARM_UP { self.next_backoff() } else { self.period }
    }

    fn next_backoff(&mut self) -> Duration {
        let next = self.retry.min(self.period);
        self.retry *= 2;
        next
    }

    /// Records a result for a container of the given age.
    pub(super) fn record(&mut self, healthy: bool, age: Duration) -> Outcome {
        let warming_up = age < WARM_UP && self.initial_delay.is_zero() && self.state.is_none();
        if !healthy && warming_up {
            return Outcome { new_state: None, record_event: false, next: self.next_backoff() };
        }
        let count = match self.streak {
            Some((last, count)) if last == healthy => count.saturating_add(1),
            _ => 1,
        };
        self.streak = Some((healthy, count));
        let reached = count >= if healthy { self.success } else { self.failure };
        let new_state = (reached && self.state != Some(healthy)).then_some(healthy);
        if new_state.is_some() {
            self.state = new_state;
        }
        Outcome { new_state, record_event: true, next: self.period }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn thresholds(probe: Value) -> Thresholds {
        Thresholds::new(&serde_json::from_value(probe).expect("a probe"))
    }

    const OLD: Duration = Duration::from_secs(100);

    #[test]
    fn state_changes_are_reported_once_at_the_thresholds() {
        let mut tracker = thresholds(json!({"successThreshold": 2, "failureThreshold": 3}));
        let results = [false, false, true, false, false, false, false, true, true, true, false];
        let states: Vec<Option<bool>> = results.iter().map(|healthy| tracker.record(*healthy, OLD).new_state).collect();
        let (none, some) = (None, Some);
        assert_eq!(states, [none, none, none, none, none, some(false), none, none, some(true), none, none]);
    }

    #[test]
    fn failures_during_warm_up_are_retried_and_not_counted() {
        let mut tracker = thresholds(json!({"failureThreshold": 1}));
        let mut age = Duration::ZERO;
        let mut waits = Vec::new();
        while age < WARM_UP {
            let outcome = tracker.record(false, age);
            assert_eq!((outcome.new_state, outcome.record_event), (None, false));
            waits.push(outcome.next.as_millis());
            age += outcome.next;
        }
        assert_eq!(waits, [10, 20, 40, 80, 160, 320, 640]);
        let outcome = tracker.record(false, age);
        assert_eq!(outcome, Outcome { new_state: Some(false), record_event: true, next: Duration::from_secs(10) });
        // An initial delay already allows for startup, so there is no warm-up.
        let mut tracker = thresholds(json!({"failureThreshold": 1, "initialDelaySeconds": 1}));
        assert_eq!(tracker.record(false, Duration::from_millis(10)).new_state, Some(false));
        // A first success counts at once.
        assert_eq!(thresholds(json!({})).record(true, Duration::ZERO).new_state, Some(true));
    }

    #[test]
    fn first_run_honours_initial_delay_and_jitter() {
        let tracker = thresholds(json!({"initialDelaySeconds": 5, "periodSeconds": 4}));
        assert_eq!(tracker.first_delay(Duration::from_secs(2), 1, 2), Duration::from_secs(3));
        assert_eq!(tracker.first_delay(OLD, 1, 2), Duration::from_secs(2));
        assert_eq!(thresholds(json!({})).first_delay(Duration::ZERO, 1, 2), Duration::ZERO);
    }
}
