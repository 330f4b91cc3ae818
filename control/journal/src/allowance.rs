//! Each object's hourly share of the main ring, so that one that is rewritten in a loop displaces little.

use std::hash::{BuildHasher, RandomState};

use crate::record::{Operation, Record};

const PERIOD_SECONDS: u64 = 3600;
const SLOTS: usize = 4096;

/// Where a record goes.
pub(crate) enum Verdict {
    Main,
    /// To the ring for frequent changes; `first` if it is the object's first in this period.
    Frequent {
        first: bool,
    },
}

/// A count-min sketch of the bytes that each object has written, whose size does not depend on their number.
pub(crate) struct Allowance {
    bytes: u64,
    period_start: i64,
    hasher: RandomState,
    /// The bytes written, and whether a record was diverted.
    slots: Vec<(u64, bool)>,
}

impl Allowance {
    pub(crate) fn new(bytes: u64) -> Self {
        Self { bytes, period_start: 0, hasher: RandomState::new(), slots: Vec::new() }
    }

    pub(crate) fn charge(&mut self, record: &Record) -> Verdict {
        let header = &record.header;
        if self.slots.is_empty() || header.time.abs_diff(self.period_start) >= PERIOD_SECONDS {
            (self.period_start, self.slots) = (header.time, vec![(0, false); SLOTS]);
        }
        let hash = self.hasher.hash_one((&header.group, &header.resource, &header.namespace, &header.name));
        let [a, b] = [hash as usize % SLOTS, (hash >> 32) as usize % SLOTS];
        let used = self.slots[a].0.min(self.slots[b].0);
        // A deletion is the record that is most worth keeping.
        if used < if header.operation == Operation::Delete { 2 * self.bytes } else { self.bytes } {
            for slot in [a, b] {
                self.slots[slot].0 = self.slots[slot].0.max(used + record.size() as u64);
            }
            return Verdict::Main;
        }
        let first = !(self.slots[a].1 && self.slots[b].1);
        (self.slots[a].1, self.slots[b].1) = (true, true);
        Verdict::Frequent { first }
    }
}
