//! Serves feeds: responses with one JSON document per line, which nodes follow.

use std::hash::{DefaultHasher, Hash, Hasher};

use async_trait::async_trait;
use bytes::Bytes;
use corten_api::status::Status;
use corten_store::{Role, StoreError};
use futures::StreamExt;
use futures::stream::BoxStream;
use serde_json::Value;

use super::Server;
use crate::http::response::{self, Response};
use crate::storage;

/// The documents of one node's feed.
#[async_trait]
pub trait FeedSource: Send + 'static {
    /// Returns the current document, or null while there is none. An error ends the response.
    async fn current(&mut self) -> Result<Value, Status>;

    /// Returns once the document may differ from the last one.
    async fn changed(&mut self);
}

impl Server {
    /// Responds with the current document, and with each later one that differs from the one before it.
    pub fn feed(&self, source: Box<dyn FeedSource>) -> Result<Response, Status> {
        // A digest, because a document can be large and every node has its own connection.
        let lines = futures::stream::unfold((source, None), |(mut source, sent)| async move {
            let mut must_wait = sent.is_some();
            loop {
                if std::mem::replace(&mut must_wait, true) {
                    source.changed().await;
                }
                let document = source.current().await.inspect_err(log_end).ok()?;
                let line = format!("{document}\n");
                let mut hasher = DefaultHasher::new();
                line.hash(&mut hasher);
                if !document.is_null() && sent != Some(hasher.finish()) {
                    return Some((Bytes::from(line), (source, Some(hasher.finish()))));
                }
            }
        });
        self.feed_lines(lines.boxed(), true)
    }

    /// Responds with these lines until the server stops. With `needs_quorum`, the response also ends when the server
    /// loses its quorum, so that the node asks one whose copy of the store is current.
    pub fn feed_lines(&self, lines: BoxStream<'static, Bytes>, needs_quorum: bool) -> Result<Response, Status> {
        let is_stale = move |role: &Role| needs_quorum && *role == Role::Disconnected;
        let mut role = self.storage().store().role();
        if is_stale(&role.borrow()) {
            return Err(storage::unavailable(StoreError::NoQuorum));
        }
        let end = self.stopping.clone().run_until_cancelled_owned(async move { drop(role.wait_for(is_stale).await) });
        Ok(Response::new(response::stream(lines.take_until(end))))
    }
}

fn log_end(status: &Status) {
    tracing::debug!(error = status.message, "cannot continue a feed");
}
