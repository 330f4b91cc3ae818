//! Seats and queues of a priority level.
//!
//! Shuffle sharding: a flow's hash deals it a hand of queues, and its requests join the shortest. A flooding flow fills
//! only its own queues, which rarely cover another flow's whole hand. Queues are served round-robin.
//!
//! Spec: <https://kubernetes.io/docs/concepts/cluster-administration/flow-control/>, KEP-1040.
//!
//! Invariant: a free seat goes to a queued request immediately, and a disconnected client never leaks a seat.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// As upstream: a quarter of the request timeout.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);

/// Concurrency and queuing limits of a level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Limits {
    /// Concurrency limit; `None` for an exempt level.
    pub(super) seats: Option<usize>,
    /// If zero, a request that finds no free seat is rejected.
    pub(super) queues: usize,
    /// Number of queues dealt to each flow.
    pub(super) hand_size: usize,
    pub(super) queue_length: usize,
}

/// Why a request is rejected, with upstream's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RejectReason {
    ConcurrencyLimit,
    QueueFull,
    TimeOut,
}

/// A priority level.
#[derive(Debug, Default)]
pub(super) struct Level(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    limits: Limits,
    running: usize,
    waiting: usize,
    queues: Vec<VecDeque<Waiter>>,
    /// The next queue in round-robin order.
    next: usize,
}

#[derive(Debug)]
struct Waiter {
    /// Hash of the request's flow.
    hash: u64,
    seat: oneshot::Sender<Seat>,
}

/// One unit of concurrency. When dropped, it passes to a queued request.
#[derive(Debug)]
pub(crate) struct Seat(Option<Arc<Level>>);

impl Seat {
    /// The seat of a request that needs none.
    pub(super) const EXEMPT: Self = Self(None);
}

impl Drop for Seat {
    fn drop(&mut self) {
        if let Some(level) = self.0.take() {
            level.release();
        }
    }
}

impl Level {
    /// Changes the limits; queued requests stay queued.
    pub(super) fn set_limits(self: &Arc<Self>, limits: Limits) {
        let mut state = self.0.lock();
        if state.limits == limits {
            return;
        }
        state.limits = limits;
        let queues = std::mem::take(&mut state.queues);
        state.queues.resize_with(limits.queues.max(1), VecDeque::new);
        for waiting in queues.into_iter().flatten() {
            let queue = state.shortest(waiting.hash);
            state.queues[queue].push_back(waiting);
        }
        self.dispatch(&mut state);
    }

    /// Takes a free seat without waiting.
    pub(super) fn try_acquire(self: &Arc<Self>) -> Option<Seat> {
        self.take(&mut self.0.lock())
    }

    fn take(self: &Arc<Self>, state: &mut State) -> Option<Seat> {
        let Some(seats) = state.limits.seats else { return Some(Seat::EXEMPT) };
        let free = state.running < seats && state.waiting == 0;
        free.then(|| {
            state.running += 1;
            Seat(Some(Arc::clone(self)))
        })
    }

    /// Acquires a seat, queuing by flow hash if none is free.
    pub(super) async fn acquire(self: &Arc<Self>, hash: u64) -> Result<Seat, RejectReason> {
        let receiver = {
            let mut state = self.0.lock();
            if let Some(seat) = self.take(&mut state) {
                return Ok(seat);
            }
            if state.limits.queues == 0 {
                return Err(RejectReason::ConcurrencyLimit);
            }
            state.enqueue(hash)?
        };
        // An abandoned queue entry is skipped at dispatch.
        match tokio::time::timeout(QUEUE_TIMEOUT, receiver).await {
            Ok(Ok(seat)) => Ok(seat),
            _ => Err(RejectReason::TimeOut),
        }
    }

    /// Returns the executing requests, queued requests and seat limit.
    pub(super) fn load(&self) -> (usize, usize, Option<usize>) {
        let state = self.0.lock();
        (state.running, state.waiting, state.limits.seats)
    }

    fn release(self: &Arc<Self>) {
        let mut state = self.0.lock();
        state.running -= 1;
        if state.waiting > 0 {
            self.dispatch(&mut state);
        }
    }

    /// Assigns free seats to queued requests.
    fn dispatch(self: &Arc<Self>, state: &mut State) {
        while state.limits.seats.is_none_or(|seats| state.running < seats) {
            let Some(waiting) = state.dequeue() else { return };
            match waiting.seat.send(Seat(Some(Arc::clone(self)))) {
                Ok(()) => state.running += 1,
                // The client disconnected. Disarm the seat: dropping it would lock the level again.
                Err(mut seat) => seat.0 = None,
            }
        }
    }
}

impl State {
    fn enqueue(&mut self, hash: u64) -> Result<oneshot::Receiver<Seat>, RejectReason> {
        let queue = self.shortest(hash);
        if self.queues[queue].len() >= self.limits.queue_length {
            let before = self.queues[queue].len();
            self.queues[queue].retain(|waiting| !waiting.seat.is_closed());
            self.waiting -= before - self.queues[queue].len();
        }
        if self.queues[queue].len() >= self.limits.queue_length {
            return Err(RejectReason::QueueFull);
        }
        let (seat, receiver) = oneshot::channel();
        self.queues[queue].push_back(Waiter { hash, seat });
        self.waiting += 1;
        Ok(receiver)
    }

    /// The shortest queue of a flow's hand.
    fn shortest(&self, hash: u64) -> usize {
        let hand = deal(hash, self.queues.len(), self.limits.hand_size);
        hand.into_iter().min_by_key(|queue| self.queues[*queue].len()).unwrap_or(0)
    }

    fn dequeue(&mut self) -> Option<Waiter> {
        if self.waiting == 0 {
            return None;
        }
        let count = self.queues.len();
        let queue = (0..count).map(|step| (self.next + step) % count).find(|queue| !self.queues[*queue].is_empty())?;
        self.next = (queue + 1) % count;
        self.waiting -= 1;
        self.queues[queue].pop_front()
    }
}

/// Deals `hand` distinct queue indices from the hash.
fn deal(mut hash: u64, queues: usize, hand: usize) -> Vec<usize> {
    let mut dealt: Vec<usize> = Vec::with_capacity(hand);
    for left in (1..=u64::try_from(queues).unwrap_or(1)).rev().take(hand.max(1)) {
        let mut card = usize::try_from(hash % left).unwrap_or(0);
        hash /= left;
        // `card` indexes the queues that have not been dealt yet.
        for taken in &dealt {
            card += usize::from(*taken <= card);
        }
        let index = dealt.partition_point(|taken| *taken < card);
        dealt.insert(index, card);
    }
    dealt
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join_all;

    use super::*;

    fn level(seats: usize, queues: usize, queue_length: usize) -> Arc<Level> {
        let level = Arc::new(Level::default());
        level.set_limits(Limits { seats: Some(seats), queues, hand_size: queues.min(2), queue_length });
        level
    }

    #[test]
    fn hands_have_distinct_evenly_distributed_queues() {
        let mut seen = vec![0_u32; 16];
        for hash in 0..10_000_u64 {
            let hand = deal(hash.wrapping_mul(0x9E37_79B9_7F4A_7C15), 16, 4);
            assert!(hand.is_sorted() && hand.len() == 4 && hand.windows(2).all(|pair| pair[0] != pair[1]), "{hand:?}");
            hand.into_iter().for_each(|queue| seen[queue] += 1);
        }
        assert!(seen.iter().all(|count| (2000..3000).contains(count)), "{seen:?}");
        assert_eq!(deal(7, 1, 1), [0]);
    }

    #[tokio::test(start_paused = true)]
    async fn flooding_flow_does_not_starve_others() {
        let level = level(1, 16, 50);
        let first = level.acquire(0).await.expect("a seat");
        let order = Arc::new(Mutex::new(Vec::new()));
        let wait = |flow: u64| {
            let (level, order) = (Arc::clone(&level), Arc::clone(&order));
            async move {
                let seat = level.acquire(flow).await.expect("a seat");
                order.lock().push(flow);
                drop(seat);
            }
        };
        let flood: Vec<_> = (0..40).map(|_| wait(0)).collect();
        let all = join_all(flood.into_iter().chain([wait(5)]));
        let mut all = std::pin::pin!(all);
        assert!(all.as_mut().now_or_never().is_none(), "all wait");
        assert_eq!(level.load(), (1, 41, Some(1)));
        drop(first);
        all.await;
        let position = order.lock().iter().position(|flow| *flow == 5);
        assert!(position.is_some_and(|position| position < 3), "{position:?}");
        assert_eq!(level.load(), (0, 0, Some(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn rejects_on_full_queue_or_timeout_without_leaking_seats() {
        let strict = level(1, 0, 0);
        let seat = strict.acquire(0).await.expect("a seat");
        assert_eq!(strict.acquire(0).await.err(), Some(RejectReason::ConcurrencyLimit));
        drop(seat);
        assert!(strict.acquire(0).await.is_ok());

        let level = level(1, 1, 2);
        let seat = level.acquire(0).await.expect("a seat");
        let (left, waits) = (Box::pin(level.acquire(0)), Box::pin(level.acquire(0)));
        let (mut left, mut waits) = (left, waits);
        assert!(left.as_mut().now_or_never().is_none() && waits.as_mut().now_or_never().is_none());
        assert_eq!(level.acquire(0).await.err(), Some(RejectReason::QueueFull));
        drop(left);
        drop(seat);
        let seat = waits.await.expect("the cancelled request is skipped");
        assert_eq!(level.acquire(0).await.err(), Some(RejectReason::TimeOut));
        drop(seat);
        assert!(level.acquire(0).await.is_ok());
        assert_eq!(level.load(), (0, 0, Some(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn new_limits_apply_to_queued_requests() {
        let level = level(1, 4, 9);
        let _seat = level.acquire(0).await.expect("a seat");
        let mut waits = Box::pin(level.acquire(3));
        assert!(waits.as_mut().now_or_never().is_none());
        level.set_limits(Limits { seats: Some(2), queues: 1, hand_size: 1, queue_length: 1 });
        assert!(waits.now_or_never().is_some_and(|seat| seat.is_ok()));
    }
}
