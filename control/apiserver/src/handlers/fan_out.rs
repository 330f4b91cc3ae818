//! Requests to the kubelets of many nodes. A node that fails yields a [`NodeError`] and does not fail the others.

use std::time::Duration;

use bytes::Bytes;
use corten_api::api::core::v1::Node;
use futures::{Stream, StreamExt, stream};
use http::{HeaderMap, Method, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use serde::Serialize;

use crate::kubelet::{self, NodeDialer};
use crate::storage::{self, Storage};

/// Number of nodes that [`FanOut::fetch_all`] asks at once.
pub(crate) const MAX_CONCURRENT: usize = 64;
/// How much of a kubelet's error response is read.
const MAX_ERROR_BYTES: usize = 4096;

/// Why a node contributed nothing to a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct NodeError {
    pub(crate) node: String,
    pub(crate) message: String,
}

impl NodeError {
    pub(crate) fn new(node: &str, message: impl Into<String>) -> Self {
        Self { node: node.to_owned(), message: message.into() }
    }
}

/// Sends GET requests to kubelets.
#[derive(Clone, Copy)]
pub(crate) struct FanOut<'a> {
    pub(crate) storage: &'a Storage,
    pub(crate) dialer: &'a dyn NodeDialer,
    /// Timeout per node.
    pub(crate) timeout: Duration,
}

impl<'a> FanOut<'a> {
    /// Returns the names of all nodes, sorted.
    pub(crate) fn all_nodes(self) -> Vec<String> {
        let (snapshot, prefix) = (self.storage.snapshot(), storage::prefix("minions", None));
        snapshot.prefix(&prefix).map(|(key, _)| String::from_utf8_lossy(&key[prefix.len()..]).into_owned()).collect()
    }

    /// Fetches `path` from each node, and yields the bodies in the order in which they arrive.
    pub(crate) fn fetch_all(
        self,
        nodes: Vec<String>,
        path: &'a str,
        max_bytes: usize,
    ) -> impl Stream<Item = Result<(String, Bytes), NodeError>> + Send + 'a {
        let fetch = move |node: String| async move {
            let body = self.fetch(&node, path, max_bytes).await?;
            Ok((node, body))
        };
        stream::iter(nodes).map(fetch).buffer_unordered(MAX_CONCURRENT)
    }

    /// Returns the body of a successful response. The timeout covers the whole exchange.
    pub(crate) async fn fetch(self, node: &str, path: &str, max_bytes: usize) -> Result<Bytes, NodeError> {
        let read = async {
            let body = Limited::new(self.request(node, path).await?, max_bytes).collect().await;
            Ok(body.map_err(|error| format!("cannot read the node's response: {error}"))?.to_bytes())
        };
        self.with_timeout(node, read).await
    }

    /// Returns the unread body of a successful response. The timeout ends when its headers arrive.
    pub(crate) async fn open(self, node: &str, path: &str) -> Result<Incoming, NodeError> {
        self.with_timeout(node, self.request(node, path)).await
    }

    async fn with_timeout<T>(self, node: &str, work: impl Future<Output = Result<T, String>>) -> Result<T, NodeError> {
        let timed_out = |_| Err(format!("the node did not respond within {} s", self.timeout.as_secs()));
        let result = tokio::time::timeout(self.timeout, work).await.unwrap_or_else(timed_out);
        result.map_err(|message| NodeError::new(node, message))
    }

    async fn request(self, name: &str, path: &str) -> Result<Incoming, String> {
        let node = storage::find::<Node>(&self.storage.snapshot(), "minions", None, name);
        let node = node.map_err(|status| status.message)?.ok_or("the node does not exist")?;
        if is_unreachable(&node) {
            return Err("the node is unreachable: it has stopped reporting its status".to_owned());
        }
        let headers = HeaderMap::new();
        let response = kubelet::send(self.dialer, &node, Method::GET, path, &headers).await;
        let (head, body) = response.map_err(|status| status.message)?.into_parts();
        match head.status {
            StatusCode::OK => Ok(body),
            StatusCode::NOT_FOUND => Err("the node does not support this request; upgrade it".to_owned()),
            code => {
                let body = Limited::new(body, MAX_ERROR_BYTES).collect().await;
                let body = body.map(http_body_util::Collected::to_bytes).unwrap_or_default();
                let text = String::from_utf8_lossy(&body);
                Err(if text.trim().is_empty() { format!("the node answered {code}") } else { text.trim().to_owned() })
            }
        }
    }
}

/// Whether a node has stopped reporting. Dialing it would delay every request by the whole timeout.
pub(crate) fn is_unreachable(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "Unknown")
}
