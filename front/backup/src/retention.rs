//! Chooses the backups that are kept.

use std::collections::BTreeSet;

use corten_admin_api::backups::Summary;

/// Of how many hours, days and weeks one backup is kept. Periods are in UTC, and those without a backup do not count.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// Hours.
    pub hourly: u16,
    /// Days.
    pub daily: u16,
    /// Weeks, from Monday.
    pub weekly: u16,
}

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// 1970 began on a Thursday.
const WEEK_OFFSET: i64 = 3 * DAY;

impl Retention {
    /// Returns the indexes of the backups to keep. They are given newest first.
    pub(crate) fn keep(self, backups: &[Summary]) -> BTreeSet<usize> {
        // The newest complete one, or else the newest.
        let best = |range: std::ops::Range<usize>| range.clone().find(|at| backups[*at].complete).or(range.min());
        let mut kept: BTreeSet<usize> = best(0..backups.len()).into_iter().chain((0..backups.len()).take(1)).collect();
        kept.extend((0..backups.len()).filter(|at| backups[*at].pinned));
        for (count, seconds) in [(self.hourly, HOUR), (self.daily, DAY), (self.weekly, 7 * DAY)] {
            let period = |backup: &Summary| (backup.time.as_second() + WEEK_OFFSET).div_euclid(seconds);
            let mut start = 0;
            for same in backups.chunk_by(|a, b| period(a) == period(b)).take(count.into()) {
                kept.extend(best(start..start + same.len()));
                start += same.len();
            }
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_period_keeps_its_newest_complete_backup() {
        let backups = [
            ("2026-12-30T10:30:00Z", false),
            ("2026-12-30T10:20:00Z", false),
            ("2026-12-30T09:00:00Z", false),
            ("2026-12-30T08:00:00Z", true),
            ("2026-12-29T23:00:00Z", true),
            ("2026-12-28T00:00:00Z", true),
            ("2026-12-27T23:00:00Z", false),
            ("2026-12-21T00:00:00Z", true),
            ("2026-11-01T00:00:00Z", true),
        ];
        let mut backups =
            backups.map(|(time, complete)| Summary { time: time.parse().unwrap(), complete, ..Summary::default() });
        let keep = |hourly, daily, weekly| Vec::from_iter(Retention { hourly, daily, weekly }.keep(&backups));
        assert_eq!(keep(0, 0, 0), [0, 3]);
        assert_eq!(keep(2, 0, 0), [0, 2, 3]);
        assert_eq!(keep(0, 4, 0), [0, 3, 4, 5, 6]);
        assert_eq!(keep(0, 0, 3), [0, 3, 7, 8]);
        assert!(Retention { hourly: 1, daily: 1, weekly: 1 }.keep(&[]).is_empty());
        backups[1].pinned = true;
        assert_eq!(Vec::from_iter(Retention { hourly: 0, daily: 0, weekly: 0 }.keep(&backups)), [0, 1, 3]);
    }
}
