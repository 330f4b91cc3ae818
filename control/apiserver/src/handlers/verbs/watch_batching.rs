//! Adaptive batching of watch events.
//!
//! Each chunk has a fixed cost, and all watchers of the same objects wake together. So the delay between a watch's
//! chunks grows with the number of active watches. After an idle period, the first event is sent immediately.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A watch counts as active for at least this long after a send.
const PERIOD: Duration = Duration::from_millis(250);
/// Delay per active watch: about twice the CPU cost of sending a chunk, to leave time for other work.
const PIECE: Duration = Duration::from_micros(200);
/// Upper bound of the batching delay.
const MOST: Duration = Duration::from_millis(100);

/// Counts active watches.
pub(crate) struct WatchBatching {
    start: Instant,
    counted: Mutex<Counted>,
}

#[derive(Clone, Copy, Default)]
struct Counted {
    /// Index of the current period.
    period: u128,
    fed: u32,
    fed_before: u32,
}

/// The period in which a watch was last counted.
#[derive(Default)]
pub(crate) struct Fed(Option<u128>);

impl Default for WatchBatching {
    fn default() -> Self {
        Self { start: Instant::now(), counted: Mutex::default() }
    }
}

impl WatchBatching {
    /// Records a send on a watch.
    pub(crate) fn note(&self, watch: &mut Fed) {
        let mut counted = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        *counted = self.renewed(*counted);
        if watch.0.replace(counted.period) != Some(counted.period) {
            counted.fed += 1;
        }
    }

    /// Returns the minimum delay between two chunks of a watch.
    pub(crate) fn apart(&self) -> Duration {
        let counted = self.renewed(*self.counted.lock().unwrap_or_else(PoisonError::into_inner));
        PIECE.saturating_mul(counted.fed.max(counted.fed_before)).min(MOST)
    }

    fn renewed(&self, counted: Counted) -> Counted {
        let period = self.start.elapsed().as_nanos() / PERIOD.as_nanos();
        match period - counted.period {
            0 => counted,
            1 => Counted { period, fed: 0, fed_before: counted.fed },
            _ => Counted { period, ..Counted::default() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_more_are_fed_the_longer_each_waits() {
        let crowd = WatchBatching::default();
        let mut watches: Vec<Fed> = (0..1000).map(|_| Fed::default()).collect();
        let mut feed = |count: usize| watches.iter_mut().take(count).for_each(|watch| crowd.note(watch));
        assert_eq!(crowd.apart(), Duration::ZERO);
        feed(1);
        feed(1);
        assert_eq!(crowd.apart(), PIECE, "a watch counts once per period");
        feed(50);
        assert_eq!(crowd.apart(), PIECE * 50);
        tokio::time::advance(PERIOD).await;
        assert_eq!(crowd.apart(), PIECE * 50, "the previous period still counts");
        feed(1000);
        assert_eq!(crowd.apart(), MOST);
        tokio::time::advance(2 * PERIOD).await;
        assert_eq!(crowd.apart(), Duration::ZERO);
    }
}
