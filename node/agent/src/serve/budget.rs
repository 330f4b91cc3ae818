//! Limits the buffers of exec, attach, port-forward and log sessions, by the namespace of their pod.

use std::sync::Arc;

pub(super) use corten_base::budget::{Budget, Exhausted, Share};
use http::StatusCode;

use super::{HttpResponse, text};

/// The largest piece of data in a queue.
pub(super) const CHUNK: usize = 32 << 10;
/// The buffers of a connection: TLS, framing, compression, and its queues.
pub(super) const SESSION_BYTES: usize = 1 << 20;
/// The buffers of a SPDY stream. A forwarded connection counts as two.
pub(super) const STREAM_BYTES: usize = 3 * CHUNK;
/// The part of the memory limit for one namespace. All namespaces together get twice that.
const DIVISOR: usize = 8;

pub(super) fn for_this_machine() -> Arc<Budget> {
    Budget::new(corten_base::memory_limit() / DIVISOR)
}

/// Returns the response to a client whose session does not fit.
pub(super) fn refusal(budget: &Budget) -> HttpResponse {
    let message = format!(
        "too many exec, attach, port-forward and log streams on this node: their buffers are limited to {} MiB for a \
         namespace and twice that for all; close some and try again",
        budget.per_holder() >> 20
    );
    text(StatusCode::TOO_MANY_REQUESTS, message)
}

/// A session that can take `spare` more bytes.
#[cfg(test)]
pub(super) fn session_with_spare(spare: usize) -> Share {
    Budget::new(SESSION_BYTES + spare).take("test", SESSION_BYTES).expect("a session")
}
