//! The queue between the write path and the journal's thread, bounded by bytes.

use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::record::Record;

const MAX_BYTES: usize = 32 << 20;
/// The writer starts before its delay has passed when this much is waiting.
const BATCH_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    batch: Batch,
    bytes: usize,
    /// Whether a record has arrived since the writer last waited for one. A query may have taken it.
    has_arrival: bool,
    is_closed: bool,
}

/// The content of the queue.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) records: Vec<Record>,
    /// The records that did not fit.
    pub(crate) dropped: Loss,
}

/// A number of lost records, with the revision and the time of the newest.
#[derive(Clone, Copy, Default)]
pub(crate) struct Loss {
    pub(crate) count: usize,
    pub(crate) newest: (u64, i64),
}

impl Loss {
    pub(crate) fn add(&mut self, record: &Record) {
        self.merge(Self { count: 1, newest: (record.header.revision, record.header.time) });
    }

    pub(crate) fn merge(&mut self, other: Self) {
        *self = Self { count: self.count + other.count, newest: self.newest.max(other.newest) };
    }

    pub(crate) fn record(self, reason: &str) -> Option<Record> {
        let changes = if self.count == 1 { "1 change was".to_owned() } else { format!("{} changes were", self.count) };
        (self.count > 0)
            .then(|| Record::lost(self.newest.0, self.newest.1, format!("{changes} not recorded: {reason}")))
    }
}

impl Queue {
    /// Never blocks, and wakes the writer at most twice per batch.
    pub(crate) fn push(&self, record: Record) {
        let mut state = self.state.lock();
        let (before, after) = (state.bytes, state.bytes + record.size());
        if after > MAX_BYTES {
            return state.batch.dropped.add(&record);
        }
        (state.bytes, state.has_arrival) = (after, true);
        state.batch.records.push(record);
        if before == 0 || (before < BATCH_BYTES && after >= BATCH_BYTES) {
            self.changed.notify_one();
        }
    }

    /// Wakes the writer as a record would, so that it syncs later.
    pub(crate) fn note_write(&self) {
        self.state.lock().has_arrival = true;
        self.changed.notify_one();
    }

    pub(crate) fn take(&self) -> Batch {
        let mut state = self.state.lock();
        state.bytes = 0;
        std::mem::take(&mut state.batch)
    }

    /// Waits for a record, and returns whether one has arrived.
    pub(crate) fn wait_for_record(&self, timeout: Option<Duration>) -> bool {
        std::mem::take(&mut self.wait(timeout, |state| state.has_arrival).has_arrival)
    }

    pub(crate) fn wait_for_batch(&self, timeout: Duration) {
        drop(self.wait(Some(timeout), |state| state.bytes >= BATCH_BYTES));
    }

    /// Ends all waiting.
    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    fn wait(&self, timeout: Option<Duration>, is_ready: fn(&State) -> bool) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let must_wait = |state: &mut State| !is_ready(state) && !state.is_closed;
        match timeout {
            Some(timeout) => _ = self.changed.wait_while_for(&mut state, must_wait, timeout),
            None => self.changed.wait_while(&mut state, must_wait),
        }
        state
    }
}
