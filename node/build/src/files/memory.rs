//! Limits the memory of the lists of files that one build holds at a time.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The limit of a build.
#[derive(Clone)]
pub(crate) struct ListMemory {
    limit: usize,
    used: Arc<AtomicUsize>,
}

/// The memory of one list, until it is dropped.
pub(super) struct Charge {
    memory: ListMemory,
    bytes: usize,
}

impl ListMemory {
    pub(crate) fn new(limit: Option<usize>) -> Self {
        Self { limit: limit.unwrap_or(usize::MAX), used: Arc::default() }
    }

    pub(super) fn charge(&self) -> Charge {
        Charge { memory: self.clone(), bytes: 0 }
    }
}

impl Charge {
    pub(super) fn add(&mut self, bytes: usize) -> io::Result<()> {
        self.bytes += bytes;
        if self.memory.used.fetch_add(bytes, Ordering::Relaxed) + bytes <= self.memory.limit {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the lists of files exceed {} MiB: copy fewer at a time",
            self.memory.limit >> 20
        )))
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.memory.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
