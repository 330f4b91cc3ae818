//! The tracing span of a request, and its first and last debug lines.
//!
//! Invariant: queries, headers and bodies are never logged, because they may hold credentials or Secret data.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use corten_api::status::Status;
use http::{Method, StatusCode};
use tracing::Span;

use crate::identity::Identity;

/// Numbers the requests, so that the lines of concurrent ones can be told apart.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// The log of one request. It does nothing unless debug logging is enabled.
pub(super) struct RequestLog {
    span: Span,
    started: Option<Instant>,
}

impl RequestLog {
    pub(super) fn begin(method: &Method, path: &str, user: &Result<Identity, Status>) -> Self {
        let span = tracing::debug_span!(
            "request",
            id = NEXT_ID.fetch_add(1, Ordering::Relaxed),
            %method,
            path = %without_proxied_part(path),
        );
        match user {
            Ok(user) => tracing::debug!(parent: &span, user = user.name, "received request"),
            Err(status) => tracing::debug!(parent: &span, reason = %status.reason, "refused request"),
        }
        let started = (!span.is_disabled()).then(Instant::now);
        Self { span, started }
    }

    pub(super) fn span(&self) -> Span {
        self.span.clone()
    }

    /// Logs the response head. The body of a watch or a log follows later.
    pub(super) fn finish(self, status: StatusCode) {
        if let Some(started) = self.started {
            tracing::debug!(parent: &self.span, code = status.as_u16(), elapsed = ?started.elapsed(), "responded");
        }
    }
}

/// Removes the part of a path that is passed to a pod, Service or node, where it may be a credential.
fn without_proxied_part(path: &str) -> &str {
    const PROXY: &str = "/proxy/";
    path.find(PROXY).map_or(path, |start| &path[..start + PROXY.len()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proxied_part_of_a_path_is_not_logged() {
        for (path, expected) in [
            ("/api/v1/namespaces/a/pods/b", "/api/v1/namespaces/a/pods/b"),
            ("/api/v1/namespaces/a/pods/b/proxy/hooks/token", "/api/v1/namespaces/a/pods/b/proxy/"),
            ("/api/v1/nodes/a/proxy/b/proxy/c", "/api/v1/nodes/a/proxy/"),
        ] {
            assert_eq!(without_proxied_part(path), expected);
        }
    }
}
