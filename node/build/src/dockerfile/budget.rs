//! Limits on the memory and time of planning. A few lines can repeat a large variable or port range thousands of times.

use std::cell::Cell;

use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::{Error, Result};

const MAX_BYTES: usize = 64 << 20;
/// Memory of an entry in a JSON object or array, besides its text.
const ENTRY_BYTES: usize = 160;
/// Less than a second, and enough to set 10,000 variables.
const MAX_COMPARISONS: usize = 60_000_000;

/// The resources that planning has used. Every charge fails once a limit is exceeded or the build is cancelled.
#[derive(Default)]
pub(crate) struct Budget {
    bytes: Cell<usize>,
    comparisons: Cell<usize>,
    cancel: CancellationToken,
}

impl Budget {
    pub(crate) fn new(cancel: CancellationToken) -> Self {
        Self { cancel, ..Self::default() }
    }

    pub(crate) fn charge(&self, bytes: usize) -> Result<()> {
        self.bytes.update(|used| used.saturating_add(bytes));
        self.check()
    }

    /// Charges for ports, labels or other entries of an image config, without their text.
    pub(crate) fn charge_entries(&self, count: usize) -> Result<()> {
        self.charge(count.saturating_mul(ENTRY_BYTES))
    }

    /// Charges for a copy of a document.
    pub(crate) fn charge_copy(&self, value: &Value) -> Result<()> {
        self.charge(memory_of(value))
    }

    /// Charges for a search among variables, or for matching a pattern.
    pub(crate) fn charge_comparisons(&self, count: usize) -> Result<()> {
        self.comparisons.update(|used| used.saturating_add(count));
        self.check()
    }

    fn check(&self) -> Result<()> {
        if self.cancel.is_cancelled() {
            Err(Error::failed("the build was cancelled"))
        } else if self.bytes.get() > MAX_BYTES {
            Err(Error::invalid(format!(
                "the instructions with their variables, labels and ports exceed {MAX_BYTES} bytes after expansion"
            )))
        } else if self.comparisons.get() > MAX_COMPARISONS {
            Err(Error::invalid(format!(
                "expansion needs more than {MAX_COMPARISONS} comparisons; use fewer variables or shorter values"
            )))
        } else {
            Ok(())
        }
    }
}

fn memory_of(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Array(items) => items.iter().map(|item| ENTRY_BYTES + memory_of(item)).sum(),
        Value::Object(fields) => fields.iter().map(|(key, field)| ENTRY_BYTES + key.len() + memory_of(field)).sum(),
        _ => 0,
    }
}
