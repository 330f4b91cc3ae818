//! Detects that another writer keeps undoing a controller's writes, and delays the next ones. Pure.
//!
//! A controller writes only what differs from its plan. If it sends the same write twice in a row, and the object has
//! changed in between, the first one was therefore undone.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

/// The number of equal writes after which a controller backs off.
const MAX_REPEATS: u32 = 5;
/// A write counts as a repetition if it is due within this time after the previous one and its backoff.
const WINDOW: Duration = Duration::from_secs(30);
const MIN_BACKOFF: Duration = Duration::from_secs(60);
const MAX_BACKOFF: Duration = Duration::from_secs(30 * 60);
/// Short enough for `corten why`, which reads ten minutes of events, and long enough for the rate limit of events.
const REPORT_INTERVAL: Duration = Duration::from_secs(8 * 60);
/// The number of objects that one controller tracks. A further conflict is detected once there is room.
const MAX_TRACKED: usize = 1024;
/// Fields that differ between otherwise equal writes.
const VOLATILE_FIELDS: [&str; 6] = [
    "resourceVersion",
    "lastTransitionTime",
    "lastUpdateTime",
    "lastProbeTime",
    "generation",
    crate::services::TRIGGER_TIME_ANNOTATION,
];

/// The hashes that identify a write.
#[derive(Clone, Copy)]
pub(crate) struct Write {
    target: u64,
    content: u64,
    /// The resourceVersion on which it is based.
    version: u64,
}

impl Write {
    /// `target` identifies the object and the subresource.
    pub(crate) fn new(target: (Option<&str>, &str), version: Option<&str>, body: &Value) -> Self {
        let mut content = DefaultHasher::new();
        hash_content(body, &mut content);
        Self { target: hash(target), content: content.finish(), version: hash(version) }
    }
}

/// The decision not to send a write.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Withheld {
    /// When to reconcile again.
    pub(crate) delay: Duration,
    /// Whether an event is due.
    pub(crate) must_report: bool,
}

/// The recent writes of one controller, by target.
#[derive(Default)]
pub(crate) struct Overwrites {
    recent: HashMap<u64, Series>,
    next_cleanup: Option<Instant>,
}

/// Consecutive equal writes to one target.
struct Series {
    content: u64,
    /// The resourceVersion that the last one produced.
    version: u64,
    count: u32,
    backoff_end: Instant,
    next_report: Instant,
}

impl Series {
    fn is_continued_by(&self, write: Write, now: Instant) -> bool {
        self.content == write.content && self.version != write.version && now < self.backoff_end + WINDOW
    }
}

impl Overwrites {
    /// Fails if the write must not be sent now.
    pub(crate) fn admit(&mut self, write: Write, now: Instant) -> Result<(), Withheld> {
        let series = self.recent.get_mut(&write.target);
        let Some(series) = series.filter(|series| series.is_continued_by(write, now) && now < series.backoff_end)
        else {
            return Ok(());
        };
        let must_report = series.next_report <= now;
        if must_report {
            series.next_report = now + REPORT_INTERVAL;
        }
        Err(Withheld { delay: series.backoff_end.min(series.next_report) - now, must_report })
    }

    /// Records a successful write, and the resourceVersion that it produced.
    pub(crate) fn record(&mut self, write: Write, version: Option<&str>, now: Instant) {
        let version = hash(version);
        if version == write.version {
            return;
        }
        if self.next_cleanup.is_none_or(|time| time <= now) {
            self.recent.retain(|_, series| now < series.backoff_end + WINDOW);
            self.recent.shrink_to_fit();
            self.next_cleanup = Some(now + WINDOW);
        }
        let previous = self.recent.remove(&write.target).filter(|series| series.is_continued_by(write, now));
        let count = previous.map_or(1, |series| series.count.saturating_add(1));
        let backoff = count.checked_sub(MAX_REPEATS).map_or(Duration::ZERO, |doublings| {
            MIN_BACKOFF.saturating_mul(2_u32.saturating_pow(doublings)).min(MAX_BACKOFF)
        });
        if self.recent.len() < MAX_TRACKED {
            let series =
                Series { content: write.content, version, count, backoff_end: now + backoff, next_report: now };
            self.recent.insert(write.target, series);
        }
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn hash_content(value: &Value, hasher: &mut DefaultHasher) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields.iter().filter(|(name, _)| !VOLATILE_FIELDS.contains(&name.as_str())) {
                name.hash(hasher);
                hash_content(value, hasher);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| hash_content(item, hasher)),
        scalar => scalar.hash(hasher),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Attempts a write at every interval for two hours, and returns the seconds at which one is sent and at which the
    /// conflict is reported. `attempt` returns the version that the write is based on, its body, and the new version.
    fn simulate(interval: usize, attempt: impl Fn(u64) -> (u64, Value, u64)) -> (Vec<u64>, Vec<u64>) {
        let (mut overwrites, start, mut sent, mut reported) = (Overwrites::default(), Instant::now(), vec![], vec![]);
        for second in (0..7200).step_by(interval) {
            let ((before, body, after), now) = (attempt(second), start + Duration::from_secs(second));
            let write = Write::new((Some("uid"), "status"), Some(&before.to_string()), &body);
            match overwrites.admit(write, now) {
                Ok(()) => {
                    overwrites.record(write, Some(&after.to_string()), now);
                    sent.push(second);
                }
                Err(withheld) => reported.extend(withheld.must_report.then_some(second)),
            }
        }
        (sent, reported)
    }

    #[test]
    fn a_write_that_is_undone_is_repeated_at_growing_intervals() {
        let body =
            |second| json!({"metadata": {"resourceVersion": second}, "status": [{"lastTransitionTime": second}]});
        let (sent, reported) = simulate(1, |second| (2 * second, body(second), 2 * second + 1));
        assert_eq!(sent, [0, 1, 2, 3, 4, 64, 184, 424, 904, 1864, 3664, 5464]);
        assert_eq!(reported[0], 5);
        assert!(reported.windows(2).all(|pair| pair[1] - pair[0] <= REPORT_INTERVAL.as_secs()), "{reported:?}");
    }

    #[test]
    fn other_writes_are_never_withheld() {
        let alternating = simulate(1, |second| (2 * second, json!(second % 2), 2 * second + 1));
        let undisturbed = simulate(1, |second| (second, json!(0), second + 1));
        let without_effect = simulate(1, |second| (second, json!(0), second));
        let rare = simulate(60, |second| (2 * second, json!(0), 2 * second + 1));
        let counts = [alternating, undisturbed, without_effect, rare].map(|(sent, _)| sent.len());
        assert_eq!(counts, [7200, 7200, 7200, 120]);
    }

    #[test]
    fn the_record_is_bounded_and_expires() {
        let (mut overwrites, now) = (Overwrites::default(), Instant::now());
        let write = |uid: usize| Write::new((Some(&uid.to_string()), ""), Some("1"), &Value::Null);
        (0..2 * MAX_TRACKED).for_each(|uid| overwrites.record(write(uid), Some("2"), now));
        assert_eq!(overwrites.recent.len(), MAX_TRACKED);
        overwrites.record(write(0), Some("2"), now + WINDOW);
        assert_eq!(overwrites.recent.len(), 1);
    }
}
