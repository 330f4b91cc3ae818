//! The client of a feed: a response with one JSON document per line, through which a server tells a node what to do.

use std::marker::PhantomData;
use std::pin::Pin;
use std::time::Duration;

use corten_base::Backoff;
use futures::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};
use serde::de::DeserializeOwned;

use crate::error::error_message;

/// The limit is short because a node that is not connected misses revocations.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(100), 2, Duration::from_secs(1));
/// The largest document is a routing table.
const MAX_LINE_BYTES: usize = 64 << 20;

/// The reason why a feed has no next document.
#[derive(Debug, thiserror::Error)]
pub enum FeedError {
    /// The server is of a release without this feed.
    #[error("the server does not have this feed")]
    Unknown,
    /// The server has ended the response, as it does when it stops or loses its quorum.
    #[error("the server has ended the feed")]
    Ended,
    /// The request or the connection has failed.
    #[error("{0}")]
    Unavailable(String),
    /// A line is too long, or is not the expected document.
    #[error("the feed has an invalid document: {0}")]
    Invalid(String),
}

/// Follows a feed across connections and servers.
pub struct Feed<T> {
    lines: Lines,
    document: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Feed<T> {
    /// Prepares to follow the first of these paths that a server has. Later ones are for servers of earlier releases.
    #[must_use]
    pub fn new(client: kube::Client, paths: &[&str]) -> Self {
        let paths = paths.iter().map(ToString::to_string).collect();
        Self { lines: Lines { client, paths, body: None, backoff: RECONNECT, must_wait: false }, document: PhantomData }
    }

    /// Returns the next document. After an error, the next call waits briefly and connects again, and the server then
    /// starts with its current state. Not cancel-safe.
    pub async fn next(&mut self) -> Result<T, FeedError> {
        let decode = |line: Vec<u8>| serde_json::from_slice(&line).map_err(|it| FeedError::Invalid(it.to_string()));
        Box::pin(self.lines.next()).await.and_then(decode).inspect_err(|error| {
            tracing::debug!(feed = self.lines.paths.first(), %error, "cannot follow a feed; reconnecting");
            self.reconnect();
        })
    }

    /// Whether the next document will be of the same connection as the last.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.lines.body.is_some()
    }

    /// Closes the connection, so that the server repeats a document that could not be applied.
    pub fn reconnect(&mut self) {
        self.lines.body = None;
    }
}

/// The part of a [`Feed`] that is compiled once.
struct Lines {
    client: kube::Client,
    paths: Vec<String>,
    body: Option<Pin<Box<dyn AsyncBufRead + Send>>>,
    backoff: Backoff,
    must_wait: bool,
}

impl Lines {
    async fn next(&mut self) -> Result<Vec<u8>, FeedError> {
        let body = match self.body.take() {
            // The caller has accepted the last document.
            Some(body) => {
                self.backoff.reset();
                body
            }
            None => self.connect().await?,
        };
        let mut line = Vec::new();
        match self.body.insert(body).take(MAX_LINE_BYTES as u64).read_until(b'\n', &mut line).await {
            Err(error) => Err(FeedError::Unavailable(error.to_string())),
            Ok(0) => Err(FeedError::Ended),
            Ok(MAX_LINE_BYTES) => Err(FeedError::Invalid(format!("it exceeds {} MiB", MAX_LINE_BYTES >> 20))),
            Ok(_) => Ok(line),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "this is the one place")]
    async fn connect(&mut self) -> Result<Pin<Box<dyn AsyncBufRead + Send>>, FeedError> {
        if std::mem::replace(&mut self.must_wait, true) {
            tokio::time::sleep(self.backoff.next_delay()).await;
        }
        for path in &self.paths {
            let request = http::Request::get(path).body(Vec::new()).map_err(|it| FeedError::Invalid(it.to_string()))?;
            match self.client.request_stream(request).await {
                Ok(body) => return Ok(Box::pin(body)),
                // The RBAC rules of an earlier release do not let a node read a route that it does not have.
                Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => {}
                Err(error) => return Err(FeedError::Unavailable(error_message(&error))),
            }
        }
        Err(FeedError::Unknown)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use kube::client::Body;
    use tokio::time::Instant;

    use super::*;

    /// Returns a feed whose server has only the path `/old`, which responds with this text.
    fn feed(paths: &[&str], text: &'static str) -> Feed<u32> {
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let (code, text) = if request.uri().path() == "/old" { (200, text) } else { (404, "") };
            let response = http::Response::builder().status(code).body(Body::from(text.as_bytes().to_vec()));
            std::future::ready(Ok::<_, Infallible>(response.unwrap()))
        });
        Feed::new(kube::Client::new(service, "default"), paths)
    }

    #[tokio::test(start_paused = true)]
    async fn a_feed_continues_after_its_end_and_falls_back_to_an_earlier_path() {
        let mut old = feed(&["/new", "/old"], "1\n2\n");
        let mut results = Vec::new();
        for _ in 0..4 {
            results.push(format!("{:?}", old.next().await));
        }
        assert_eq!(results, ["Ok(1)", "Ok(2)", "Err(Ended)", "Ok(1)"]);
        assert!(matches!(feed(&["/new"], "").next().await, Err(FeedError::Unknown)));
        assert!(matches!(feed(&["/old"], "text\n").next().await, Err(FeedError::Invalid(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_document_that_cannot_be_applied_is_repeated_ever_more_slowly() {
        let mut feed = feed(&["/old"], "1\n");
        let mut delays = Vec::new();
        for _ in 0..6 {
            let start = Instant::now();
            assert_eq!(feed.next().await.unwrap(), 1);
            delays.push(start.elapsed().as_millis());
            feed.reconnect();
        }
        assert_eq!(delays, [0, 100, 200, 400, 800, 1000]);
    }
}
