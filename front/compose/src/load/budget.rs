//! One size limit for all that a project expands to, because variables, aliases, `extends`, `include` and ranges
//! multiply each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::node::{Location, Node, Value};

const MAX_BYTES: usize = 32 << 20;
/// Memory of a mapping with few entries.
pub(crate) const MAP_BYTES: usize = 512;

/// The bytes that a project has used. All its files share one count.
#[derive(Clone, Debug, Default)]
pub(super) struct Budget(Arc<AtomicUsize>);

impl Budget {
    pub(super) fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

impl Location {
    /// Counts bytes that this line adds to the project.
    pub(crate) fn charge(&self, bytes: usize) -> anyhow::Result<()> {
        if self.source.budget.0.fetch_add(bytes, Ordering::Relaxed) + bytes <= MAX_BYTES {
            return Ok(());
        }
        Err(self.error(format!(
            "the project expands to too much data (over {} MiB): repeat fewer large variables, aliases, files or port ranges",
            MAX_BYTES >> 20
        )))
    }
}

impl Node {
    /// Counts this tree as an addition to the project.
    pub(super) fn charge(&self) -> anyhow::Result<()> {
        self.location.charge(self.measure().0)
    }

    /// Returns the bytes and the depth of this tree.
    pub(super) fn measure(&self) -> (usize, usize) {
        let add = |total: (usize, usize), (key, child): (usize, &Self)| {
            let (bytes, depth) = child.measure();
            (total.0 + key + bytes, total.1.max(depth + 1))
        };
        let empty = (size_of::<Self>(), 0);
        match &self.value {
            Value::Null => empty,
            Value::Text(text) | Value::Literal(text) => (empty.0 + text.len(), 0),
            Value::List(items) => items.iter().map(|item| (0, item)).fold(empty, add),
            Value::Map(map) => map.iter().map(|(key, value)| (key.len(), value)).fold((MAP_BYTES, 0), add),
        }
    }
}
