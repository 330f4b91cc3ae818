//! The live part of a log search: forwards each node's lines, reconnects, and keeps the authorization current.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use corten_base::{Backoff, Timestamp};
use corten_log_query::{End, MAX_LIMIT, Query, Record, Scope};
use corten_store::Revision;
use futures::future::select_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::watch;
use tokio::time::Instant;

use super::node_stream::NodeStream;
use super::{Search, access};
use crate::storage;

/// A node registers before its kubelet accepts connections, so the failures of a new one are reported only after this.
const JOIN_GRACE: Duration = Duration::from_secs(15);

/// Follows all nodes, including later ones. `streams` has `None` for the nodes whose failure is already reported.
pub(super) async fn run(search: &Search, streams: Vec<(String, Option<NodeStream>)>, started: Timestamp) -> Option<()> {
    let scope = watch::Sender::new(search.query.scope.clone());
    let since = search.query.since.map_or(started, |since| since.max(started));
    let follow = |node: String, stream: Option<NodeStream>, report_from: Option<Instant>| {
        NodeFollower { search, node, scope: scope.subscribe(), since, report_from }.run(stream).boxed()
    };
    let mut followed: HashSet<String> = streams.iter().map(|(node, _)| node.clone()).collect();
    let mut followers = FuturesUnordered::new();
    for (node, stream) in streams {
        let report_from = stream.is_some().then(Instant::now);
        followers.push(follow(node, stream, report_from));
    }
    let changed =
        |prefix: Bytes, revision: Revision| storage::changed(search.storage.store(), prefix, revision).boxed();
    let denial = loop {
        let revision = search.storage.store().revision();
        match access::scope(&search.storage, &search.authorizer, &search.user, &search.query) {
            Ok(current) => scope.send_if_modified(|old| std::mem::replace(old, current) != *old),
            Err(status) => break status,
        };
        let new_nodes = search.fan_out().all_nodes().into_iter().filter(|node| followed.insert(node.clone()));
        followers.extend(new_nodes.map(|node| follow(node, None, Some(Instant::now() + JOIN_GRACE))));
        let prefixes = access::INPUTS.map(Bytes::from).into_iter().chain([storage::prefix("minions", None)]);
        tokio::select! {
            // No line is forwarded between a change of permissions and its evaluation.
            biased;
            _ = select_all(prefixes.map(|prefix| changed(prefix, revision))) => {}
            Some(deleted) = followers.next() => drop(followed.remove(&deleted?)),
        }
    };
    drop(followers);
    search.send(vec![Record::error("", denial.message)]).await
}

/// Forwards the lines of one node.
struct NodeFollower<'a> {
    search: &'a Search,
    node: String,
    scope: watch::Receiver<Scope>,
    /// Where the next connection resumes.
    since: Timestamp,
    /// From when a failure is reported; `None` during an outage that is reported already.
    report_from: Option<Instant>,
}

impl NodeFollower<'_> {
    /// Returns the node's name once it is deleted.
    async fn run(mut self, mut stream: Option<NodeStream>) -> Option<String> {
        let mut backoff = Backoff::new(Duration::from_millis(500), 2, Duration::from_secs(5));
        while self.search.storage.snapshot().get(&storage::key("minions", None, &self.node)).is_some() {
            let opened = match stream.take() {
                Some(stream) => Ok(stream),
                None => self.connect().await,
            };
            let result = match opened {
                Ok(stream) => self.forward(stream).await?,
                Err(message) => Err(message),
            };
            if let Err(message) = result {
                if self.report_from.take_if(|from| *from <= Instant::now()).is_some() {
                    backoff.reset();
                    self.search.send(vec![Record::error(&self.node, message)]).await?;
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
        Some(self.node)
    }

    async fn connect(&mut self) -> Result<NodeStream, String> {
        let scope = self.scope.borrow_and_update().clone();
        let query = Query { scope, since: Some(self.since), limit: MAX_LIMIT, ..self.search.query.clone() };
        NodeStream::open(self.search.fan_out(), &self.node, &query).await
    }

    /// Forwards records until the connection fails or the scope changes.
    async fn forward(&mut self, mut stream: NodeStream) -> Option<Result<(), String>> {
        let result = loop {
            let first = tokio::select! {
                biased;
                _ = self.scope.changed() => break Ok(()),
                first = stream.next() => first,
            };
            let first = match first {
                Ok(first) => first,
                Err(message) => break Err(message),
            };
            let received = std::iter::once(first).chain(std::iter::from_fn(|| stream.next_received()));
            let records = received.filter_map(|record| {
                let Record::End { end: End { truncated } } = record else { return Some(record) };
                self.report_from = Some(Instant::now());
                truncated.then(|| Record::error(&self.node, "some lines from before the reconnection were left out"))
            });
            let records = records.collect();
            self.search.send(records).await?;
        };
        let next = stream.latest.and_then(|latest| latest.checked_add(Duration::from_nanos(1)).ok());
        self.since = next.map_or(self.since, |next| next.max(self.since));
        Some(result)
    }
}
