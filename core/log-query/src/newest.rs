//! A bounded collection of the newest lines.

use std::collections::BTreeMap;

use corten_base::Timestamp;

use crate::record::Line;

/// Maximum size of the texts in a result.
const MAX_TEXT_BYTES: usize = 4 << 20;

/// Keeps the newest lines, up to a count and a size. `K` is unique, and orders the lines that have the same time.
#[derive(Debug)]
pub struct Newest<K> {
    lines: BTreeMap<(Timestamp, K), Line>,
    limit: usize,
    bytes: usize,
    /// The newest line that was dropped. Older ones are refused even if they fit, so that the result has no gaps.
    dropped: Option<(Timestamp, K)>,
}

impl<K: Copy + Ord> Newest<K> {
    /// Creates an empty collection for up to `limit` lines.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { lines: BTreeMap::new(), limit, bytes: 0, dropped: None }
    }

    /// Adds a line, which `line` creates only if it is new enough.
    pub fn push(&mut self, time: Timestamp, order: K, line: impl FnOnce() -> Line) {
        if self.dropped.is_some_and(|dropped| (time, order) <= dropped) {
            return;
        }
        let line = line();
        self.bytes += line.text.len();
        self.lines.insert((time, order), line);
        while (self.lines.len() > self.limit || self.bytes > MAX_TEXT_BYTES)
            && let Some((key, oldest)) = self.lines.pop_first()
        {
            self.bytes -= oldest.text.len();
            self.dropped = Some(key);
        }
    }

    /// Returns the time before which lines no longer change the result; `None` until a line has been dropped.
    #[must_use]
    pub fn cutoff(&self) -> Option<Timestamp> {
        self.dropped.map(|(time, _)| time)
    }

    /// Returns the lines, oldest first.
    pub fn into_lines(self) -> impl Iterator<Item = Line> {
        self.lines.into_values()
    }
}
