//! Adaptive batching of watch events.
//!
//! Each chunk has a fixed cost, and all watchers of the same objects wake together. So the delay between a watch's
//! chunks grows with the number of active watches. After an idle period, the first event is sent immediately.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A watch counts as active for at least this long after a send.
const PERIOD: Duration = Duration::from_millis(250);
/// Delay per active watch: about twice the CPU cost of sending a chunk, to leave time for other work.
const DELAY_PER_WATCH: Duration = Duration::from_micros(200);
/// Upper bound of the batching delay.
const MAX_DELAY: Duration = Duration::from_millis(100);

/// Counts active watches.
pub(crate) struct WatchBatching {
    start: Instant,
    counts: Mutex<Counts>,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    /// Index of the current period.
    period: u128,
    active: u32,
    previously_active: u32,
}

/// The period in which a watch was last counted.
#[derive(Default)]
pub(crate) struct Activity(Option<u128>);

impl Default for WatchBatching {
    fn default() -> Self {
        Self { start: Instant::now(), counts: Mutex::default() }
    }
}

impl WatchBatching {
    /// Records a send on a watch.
    pub(crate) fn record_send(&self, watch: &mut Activity) {
        let mut counts = self.counts.lock();
        *counts = self.roll_over(*counts);
        if watch.0.replace(counts.period) != Some(counts.period) {
            counts.active += 1;
        }
    }

    /// Returns the minimum delay between two chunks of a watch.
    pub(crate) fn delay(&self) -> Duration {
        let counts = self.roll_over(*self.counts.lock());
        DELAY_PER_WATCH.saturating_mul(counts.active.max(counts.previously_active)).min(MAX_DELAY)
    }

    fn roll_over(&self, counts: Counts) -> Counts {
        let period = self.start.elapsed().as_nanos() / PERIOD.as_nanos();
        match period - counts.period {
            0 => counts,
            1 => Counts { period, active: 0, previously_active: counts.active },
            _ => Counts { period, ..Counts::default() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn delay_grows_with_active_watches() {
        let batching = WatchBatching::default();
        let mut watches: Vec<Activity> = (0..1000).map(|_| Activity::default()).collect();
        let mut feed = |count: usize| watches.iter_mut().take(count).for_each(|watch| batching.record_send(watch));
        assert_eq!(batching.delay(), Duration::ZERO);
        feed(1);
        feed(1);
        assert_eq!(batching.delay(), DELAY_PER_WATCH, "a watch counts once per period");
        feed(50);
        assert_eq!(batching.delay(), DELAY_PER_WATCH * 50);
        tokio::time::advance(PERIOD).await;
        assert_eq!(batching.delay(), DELAY_PER_WATCH * 50, "the previous period still counts");
        feed(1000);
        assert_eq!(batching.delay(), MAX_DELAY);
        tokio::time::advance(2 * PERIOD).await;
        assert_eq!(batching.delay(), Duration::ZERO);
    }
}
