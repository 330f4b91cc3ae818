//! How many watches are being fed, and what that means for each.
//!
//! A piece of a watch has its price however little is in it, and all who watch the same objects are woken together. So
//! while many are fed, each lets changes gather for as long as the others take; after a quiet time the first change goes
//! out at once.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A watch that was fed counts for so long at least.
const PERIOD: Duration = Duration::from_millis(250);
/// What a piece costs the processors on its way to a client, and about as much that is left to others.
const PIECE: Duration = Duration::from_micros(200);
/// Nobody is kept waiting for longer.
const MOST: Duration = Duration::from_millis(100);

/// Counts the watches that are being fed.
pub(crate) struct WatchBatching {
    start: Instant,
    counted: Mutex<Counted>,
}

#[derive(Clone, Copy, Default)]
struct Counted {
    /// The number of the period that goes on.
    period: u128,
    fed: u32,
    fed_before: u32,
}

/// When a watch was counted last.
#[derive(Default)]
pub(crate) struct Fed(Option<u128>);

impl Default for WatchBatching {
    fn default() -> Self {
        Self { start: Instant::now(), counted: Mutex::default() }
    }
}

impl WatchBatching {
    /// Notes that a watch is sent something.
    pub(crate) fn note(&self, watch: &mut Fed) {
        let mut counted = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        *counted = self.renewed(*counted);
        if watch.0.replace(counted.period) != Some(counted.period) {
            counted.fed += 1;
        }
    }

    /// Least time between two pieces of a watch.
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
        assert_eq!(crowd.apart(), PIECE, "one that is fed often is one");
        feed(50);
        assert_eq!(crowd.apart(), PIECE * 50);
        tokio::time::advance(PERIOD).await;
        assert_eq!(crowd.apart(), PIECE * 50, "they may be fed again soon");
        feed(1000);
        assert_eq!(crowd.apart(), MOST);
        tokio::time::advance(2 * PERIOD).await;
        assert_eq!(crowd.apart(), Duration::ZERO);
    }
}
