//! Limits the buffers of exec, attach, port-forward and log sessions, by the namespace of their pod.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// The largest piece of data in a queue.
pub(super) const CHUNK: usize = 32 << 10;
/// The buffers of a connection: TLS, framing, compression, and its queues.
const SESSION_BYTES: usize = 1 << 20;
/// The buffers of a SPDY stream. A forwarded connection counts as two.
pub(super) const STREAM_BYTES: usize = 3 * CHUNK;
/// The part of the memory limit for one namespace. All namespaces together get twice that.
const DIVISOR: usize = 8;

#[derive(Debug, thiserror::Error)]
#[error(
    "too many exec, attach, port-forward and log streams on this node: their buffers are limited to {} MiB for \
     namespace {namespace} and twice that for all; close some and try again",
    .limit >> 20
)]
pub(crate) struct Exhausted {
    namespace: Arc<str>,
    limit: usize,
}

pub(crate) struct Budget {
    per_namespace: usize,
    used: Mutex<HashMap<Arc<str>, usize>>,
}

/// A share of the budget, which is released on drop.
pub(crate) struct Share {
    budget: Arc<Budget>,
    namespace: Arc<str>,
    bytes: usize,
}

impl Budget {
    pub(super) fn for_this_machine() -> Arc<Self> {
        Self::new(corten_base::memory_limit() / DIVISOR)
    }

    fn new(per_namespace: usize) -> Arc<Self> {
        Arc::new(Self { per_namespace, used: Mutex::default() })
    }

    /// Returns the share of a new session. It does not wait, because clients decide how long they hold theirs.
    pub(super) fn open_session(self: &Arc<Self>, namespace: &str) -> Result<Share, Exhausted> {
        let mut share = Share { budget: Arc::clone(self), namespace: namespace.into(), bytes: 0 };
        share.grow(SESSION_BYTES).map(|()| share)
    }
}

impl Share {
    /// Takes a separate share for the same namespace.
    pub(super) fn another(&self, bytes: usize) -> Result<Self, Exhausted> {
        let mut share = Self { budget: Arc::clone(&self.budget), namespace: Arc::clone(&self.namespace), bytes: 0 };
        share.grow(bytes).map(|()| share)
    }

    pub(super) fn grow(&mut self, bytes: usize) -> Result<(), Exhausted> {
        let limit = self.budget.per_namespace;
        let mut used = self.budget.used.lock();
        let own = used.get(&self.namespace).unwrap_or(&0) + bytes;
        if own > limit || used.values().sum::<usize>() + bytes > 2 * limit {
            return Err(Exhausted { namespace: Arc::clone(&self.namespace), limit });
        }
        used.insert(Arc::clone(&self.namespace), own);
        self.bytes += bytes;
        Ok(())
    }

    /// A session that can take `spare` more bytes.
    #[cfg(test)]
    pub(super) fn with_spare(spare: usize) -> Self {
        Budget::new(SESSION_BYTES + spare).open_session("test").expect("a session")
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut used = self.budget.used.lock();
        match used.get_mut(&self.namespace) {
            Some(own) if *own > self.bytes => *own -= self.bytes,
            _ => drop(used.remove(&self.namespace)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_namespace_leaves_room_for_the_others() {
        let budget = Budget::new(2 * SESSION_BYTES);
        let sessions = ["a", "a", "a", "b", "c", "d"].map(|namespace| budget.open_session(namespace));
        assert_eq!(sessions.each_ref().map(Result::is_ok), [true, true, false, true, true, false]);
        drop(sessions);
        assert!(budget.used.lock().is_empty());
    }
}
