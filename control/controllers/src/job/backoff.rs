//! Backoff before a Job replaces failed pods.

use std::time::Duration;

use corten_base::Timestamp;

const INITIAL_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(600);

/// A Job's pod failures since its last success. Held in memory; after a restart it is rebuilt from the remaining pods.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Backoff {
    failures: u32,
    last: Option<Timestamp>,
}

impl Backoff {
    /// Creates a record of consecutive failures, the last one at `last`.
    pub(super) fn with_failures(failures: u32, last: Timestamp) -> Self {
        Self { failures, last: Some(last) }
    }

    /// Returns the record updated with pods that finished at these times.
    pub(super) fn next(&self, succeeded: &[Timestamp], failed: &[Timestamp]) -> Self {
        let success = succeeded.iter().max();
        let since: Vec<&Timestamp> = failed.iter().filter(|at| success.is_none_or(|success| *at > success)).collect();
        let before = if success.is_some() { Self::default() } else { self.clone() };
        let failures = before.failures.saturating_add(u32::try_from(since.len()).unwrap_or(u32::MAX));
        Self { failures, last: before.last.max(since.into_iter().max().copied()) }
    }

    /// Returns the remaining backoff.
    pub(super) fn remaining(&self, now: Timestamp) -> Duration {
        let (Some(last), Some(doubled)) = (self.last, self.failures.checked_sub(1)) else { return Duration::ZERO };
        let total = INITIAL_BACKOFF.saturating_mul(1_u32.checked_shl(doubled).unwrap_or(u32::MAX)).min(MAX_BACKOFF);
        total.saturating_sub(Duration::try_from(now.duration_since(last)).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    #[test]
    fn backoff_doubles_up_to_ten_minutes() {
        let waits: Vec<u64> =
            (0..8).map(|failures| Backoff::with_failures(failures, at(0)).remaining(at(0)).as_secs()).collect();
        assert_eq!(waits, [0, 10, 20, 40, 80, 160, 320, 600]);
        assert_eq!(Backoff::with_failures(60, at(0)).remaining(at(0)), MAX_BACKOFF);
        assert_eq!(Backoff::with_failures(2, at(100)).remaining(at(113)).as_secs(), 7);
        assert_eq!(Backoff::with_failures(2, at(100)).remaining(at(200)), Duration::ZERO);
    }

    #[test]
    fn success_resets_the_backoff() {
        let two = Backoff::default().next(&[], &[at(10), at(20)]);
        assert_eq!(two, Backoff::with_failures(2, at(20)));
        assert_eq!(two.next(&[], &[at(30)]), Backoff::with_failures(3, at(30)));
        assert_eq!(two.next(&[], &[]), two);
        assert_eq!(two.next(&[at(40)], &[]), Backoff::default());
        assert_eq!(two.next(&[at(40)], &[at(35), at(45)]), Backoff::with_failures(1, at(45)));
    }
}
