//! The trace of the request that the current task handles, to which any stage may add.

use std::sync::Arc;

use super::Trace;
use super::policy::Level;

tokio::task_local! {
    pub(super) static CURRENT: Arc<Trace>;
}

/// Returns the trace of the current request, if it is audited. The request is complete when the last reference is
/// dropped, so a task that outlives the response keeps one.
pub(crate) fn current() -> Option<Arc<Trace>> {
    CURRENT.try_with(Arc::clone).ok()
}

/// Whether the current request is audited, for callers whose annotations are costly to compute.
pub(crate) fn is_audited() -> bool {
    CURRENT.try_with(|_| ()).is_ok()
}

/// Adds an annotation to the events of the current request, if it is audited. The first value of a key stays.
pub(crate) fn annotate(key: &str, value: &str) {
    if let Some(trace) = current() {
        trace.annotate(key, value);
    }
}

/// Like [`annotate`], for a value that reveals the request's body: it is logged from the level `Request` on.
pub(crate) fn annotate_body(key: &str, value: &str) {
    if let Some(trace) = current().filter(|trace| trace.level() >= Level::Request) {
        trace.annotate(key, value);
    }
}
