//! Copies the journal's records to the other servers, so that they outlive this one.
//!
//! A server sends each block of its own records to all others, and a new server fetches the journal of one of them.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Buf, Bytes};
use corten_admin_api::routes::HISTORY;
use corten_api::status::Status;
use corten_base::{Backoff, try_blocking};
use corten_journal::Journal;
use corten_store::{Role, Store, cluster_version};
use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::{History, PeerTransport, Server};
use crate::authz::MASTERS;
use crate::handlers::documents::RouteRequest;
use crate::http::response::{self, Response};

/// The path segment to which a server posts frames. With a position below it, it returns the segment after that.
pub(super) const COPIES: &str = "copies";
/// Limit for the compressed records that wait for one server. The oldest are dropped.
const MAX_QUEUE_BYTES: usize = 8 << 20;
/// Limit for a request with several frames.
const MAX_REQUEST_BYTES: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Whether all servers merge pages that have the same changes. Those of cluster version 1 would list them twice.
pub(super) fn is_enabled(store: &Store) -> bool {
    cluster_version::of(&store.snapshot()) >= cluster_version::HISTORY_COPIES
}

fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(250), 2, Duration::from_secs(10))
}

impl History {
    /// Does nothing until the store is shared.
    pub(super) async fn copy(self: Arc<Self>, server: Weak<Server>, store: Store) {
        let Ok(journal) = &self.journal else { return };
        if *store.role().borrow() == Role::Standalone {
            mark_complete(journal).await;
        }
        if store.role().wait_for(|role| *role != Role::Standalone).await.is_ok() {
            tokio::join!(self.send_records(journal, &server, &store), self.fetch_earlier(journal, &server, &store));
        }
    }

    async fn other_servers(&self, server: &Weak<Server>) -> Option<Vec<IpAddr>> {
        let server = server.upgrade()?;
        Some(self.servers(&server).await.into_iter().filter_map(|peer| peer.address).collect())
    }

    async fn send_records(&self, journal: &Arc<Journal>, server: &Weak<Server>, store: &Store) {
        let recorded = Arc::new(Queue::default());
        let (journal, queue) = (Arc::clone(journal), Arc::clone(&recorded));
        let _ = corten_base::blocking(move || journal.subscribe(move |frame| queue.push(frame))).await;
        let mut senders = HashMap::new();
        loop {
            let frames = recorded.take().await;
            let Some(others) = self.other_servers(server).await else { return };
            senders.retain(|address, _| others.contains(address));
            for address in others.into_iter().filter(|_| is_enabled(store)) {
                let (queue, _) = senders.entry(address).or_insert_with(|| {
                    let queue = Arc::new(Queue::default());
                    let task = tokio::spawn(deliver(Arc::clone(&self.transport), address, Arc::clone(&queue)));
                    (queue, AbortOnDropHandle::new(task))
                });
                queue.push(frames.clone());
            }
        }
    }

    /// Fills a new journal from the first other server that sends all of its own.
    async fn fetch_earlier(&self, journal: &Arc<Journal>, server: &Weak<Server>, store: &Store) {
        let (mut backoff, mut positions) = (backoff(), HashMap::new());
        while journal.is_new() {
            if store.read_barrier().await.is_ok() && is_enabled(store) {
                let Some(others) = self.other_servers(server).await else { return };
                let mut has_failed = false;
                for address in others {
                    match self.fetch_from(address, journal, positions.entry(address).or_default()).await {
                        Ok(true) => {
                            tracing::info!(server = %address, "copied the history");
                            return mark_complete(journal).await;
                        }
                        Ok(false) => {}
                        Err(error) => {
                            tracing::debug!(server = %address, error, "cannot copy the history");
                            has_failed = true;
                        }
                    }
                }
                if !has_failed {
                    return mark_complete(journal).await;
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Returns false if that server has no complete journal.
    async fn fetch_from(&self, address: IpAddr, journal: &Arc<Journal>, position: &mut u64) -> Result<bool, String> {
        loop {
            let path = format!("{HISTORY}/{COPIES}/{position}");
            let mut body = match post(&*self.transport, address, &path, Bytes::new()).await? {
                (200, body) => body,
                (404, _) => return Ok(false),
                (code, _) => return Err(format!("the server responded with {code}")),
            };
            let Ok(next) = body.try_get_u64_le() else { return Ok(true) };
            let journal = Arc::clone(journal);
            try_blocking(move || journal.import(&body)).await.map_err(|error| error.to_string())?;
            *position = next;
        }
    }

    /// Serves another server. The records are not masked, so no user may call this.
    pub(super) async fn serve_copies(&self, request: &RouteRequest) -> Result<Response, Status> {
        if request.user.name != corten_pki::API_SERVER_USER || !request.user.is_in(MASTERS) {
            return Err(Status::failure(403, "Forbidden", "only servers may call this path"));
        }
        let body = match (&request.path[1..], self.journal.clone()) {
            _ if request.method != http::Method::POST => return Err(Status::method_not_allowed()),
            ([], Ok(journal)) => {
                let frames = request.body.clone();
                try_blocking(move || journal.import(&frames)).await.map(|()| Vec::new())
            }
            ([], Err(_)) => Ok(Vec::new()),
            ([position], Ok(journal)) if !journal.is_new() => {
                let after =
                    position.parse().map_err(|_| Status::bad_request(format!("invalid position {position:?}")))?;
                let join = |(position, frames): (u64, Vec<u8>)| [&position.to_le_bytes()[..], &frames].concat();
                try_blocking(move || journal.export(after)).await.map(|segment| segment.map(join).unwrap_or_default())
            }
            _ => return Err(Status::no_such_path()),
        };
        let body = body.map_err(|error| match error.kind() {
            std::io::ErrorKind::InvalidData => Status::bad_request(error.to_string()),
            _ => Status::failure(503, "ServiceUnavailable", format!("cannot use the journal: {error}")),
        })?;
        Ok(response::new(StatusCode::OK, HeaderValue::from_static("application/octet-stream"), response::full(body)))
    }
}

async fn mark_complete(journal: &Arc<Journal>) {
    let journal = Arc::clone(journal);
    if journal.is_new()
        && let Err(error) = try_blocking(move || journal.mark_complete()).await
    {
        tracing::warn!(%error, "cannot mark the history journal as complete");
    }
}

async fn post(transport: &dyn PeerTransport, address: IpAddr, path: &str, body: Bytes) -> Result<(u16, Bytes), String> {
    let response = tokio::time::timeout(TIMEOUT, transport.post(address, path, body)).await;
    response.map_err(|_| "the request timed out".to_owned())?
}

/// Sends a server its queue, in order, and retries while it is down.
async fn deliver(transport: Arc<dyn PeerTransport>, address: IpAddr, queue: Arc<Queue>) {
    let path = format!("{HISTORY}/{COPIES}");
    loop {
        let (frames, mut backoff) = (queue.take().await, backoff());
        loop {
            match post(&*transport, address, &path, frames.clone()).await.map(|(code, _)| code) {
                Ok(200) => break,
                Ok(code @ (400 | 413)) => {
                    break tracing::warn!(server = %address, code, "a server refused history records");
                }
                result => tracing::debug!(server = %address, ?result, "cannot send history records; retrying"),
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

/// Frames that wait to be sent, and their size.
#[derive(Default)]
struct Queue {
    frames: Mutex<(VecDeque<Bytes>, usize)>,
    pushed: Notify,
}

impl Queue {
    fn push(&self, frame: Bytes) {
        let (frames, bytes) = &mut *self.frames.lock();
        *bytes += frame.len();
        frames.push_back(frame);
        while let Some(oldest) = frames.pop_front_if(|_| *bytes > MAX_QUEUE_BYTES) {
            *bytes -= oldest.len();
        }
        self.pushed.notify_one();
    }

    /// Waits for frames, and joins as many as fit in a request.
    async fn take(&self) -> Bytes {
        loop {
            let mut body = Vec::new();
            {
                let (frames, bytes) = &mut *self.frames.lock();
                while let Some(frame) =
                    frames.pop_front_if(|next| body.is_empty() || body.len() + next.len() <= MAX_REQUEST_BYTES)
                {
                    *bytes -= frame.len();
                    body.extend_from_slice(&frame);
                }
            }
            if !body.is_empty() {
                return body.into();
            }
            self.pushed.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_full_queue_keeps_the_newest_frames_in_order() {
        let queue = Queue::default();
        (0..20).for_each(|number| queue.push(vec![number; MAX_REQUEST_BYTES / 2].into()));
        let requests = std::iter::from_fn(|| queue.take().now_or_never());
        let ends: Vec<(u8, u8)> = requests.map(|body| (body[0], body[body.len() - 1])).collect();
        assert_eq!(ends, (2..10).map(|pair| (2 * pair, 2 * pair + 1)).collect::<Vec<_>>());
    }
}
