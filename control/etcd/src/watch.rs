//! The Watch service. One task serves all watches of a stream.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use corten_grpc::etcd::event::EventType;
use corten_grpc::etcd::watch_create_request::FilterType;
use corten_grpc::etcd::watch_request::RequestUnion;
use corten_grpc::etcd::{self as pb, KeyValue, WatchCreateRequest, WatchRequest, WatchResponse, watch_server};
use corten_grpc::tonic::{self, Request, Response, Status, Streaming};
use corten_store::script::KeyRange;
use corten_store::{Event, Revision, RevisionError, Role, Watch};
use futures::FutureExt;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, interval_at};
use tokio_stream::wrappers::ReceiverStream;

use crate::range::{compaction_revision, key_value};
use crate::{MAX_REQUEST_BYTES, Server, errors, txn};

/// The ID of a response that belongs to no watch, or to all.
const NO_WATCH: i64 = -1;
/// etcd's default.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
/// A response takes no further revision once it has this size.
const BATCH_BYTES: usize = 256 << 10;
/// Limit for the keys and the state of a stream's watches.
const MAX_STREAM_BYTES: usize = 16 << 20;
const WATCHER_BYTES: usize = 256;

#[tonic::async_trait]
impl watch_server::Watch for Server {
    type WatchStream = ReceiverStream<Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<Streaming<WatchRequest>>) -> Result<Response<Self::WatchStream>, Status> {
        let needs_leader = request.metadata().get("hasleader").is_some_and(|value| value == "true");
        let (responses, receiver) = mpsc::channel(1);
        let server = self.clone();
        let session = Session { server, responses: responses.clone(), watchers: BTreeMap::new(), next_id: 0, bytes: 0 };
        let mut role = self.store.role();
        tokio::spawn(async move {
            let is_cut_off = |role: &Role| needs_leader && matches!(role, Role::Disconnected | Role::Failed(_));
            let status = tokio::select! {
                Err(status) = session.run(request.into_inner()) => status,
                true = role.wait_for(is_cut_off).map(|result| result.is_ok()) => errors::NO_LEADER.into(),
                () = responses.closed() => return,
            };
            let _ = responses.send(Err(status)).await;
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

/// The state of one stream.
struct Session {
    server: Server,
    responses: mpsc::Sender<Result<WatchResponse, Status>>,
    watchers: BTreeMap<i64, Watcher>,
    next_id: i64,
    /// Sum of the watchers' sizes.
    bytes: usize,
}

struct Watcher {
    watch: Watch,
    range: KeyRange,
    /// The request, without its keys.
    options: WatchCreateRequest,
    /// Whether it has had no event since the last periodic progress notification.
    is_idle: bool,
}

impl Session {
    async fn run(mut self, mut requests: Streaming<WatchRequest>) -> Result<Infallible, Status> {
        let (store, mut delivered, mut is_open) = (self.server.store.clone(), 0, true);
        let mut ticks = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        loop {
            tokio::select! {
                // A client may close its side and keep receiving.
                request = requests.message(), if is_open => match request? {
                    Some(request) => self.handle(request).await?,
                    None => is_open = false,
                },
                () = store.wait_for_revision(delivered + 1), if !self.watchers.is_empty() => {
                    delivered = self.deliver().await?;
                }
                _ = ticks.tick() => self.notify_idle().await?,
            }
        }
    }

    async fn handle(&mut self, request: WatchRequest) -> Result<(), Status> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create).await,
            Some(RequestUnion::CancelRequest(cancel)) if self.remove(cancel.watch_id) => {
                self.send(WatchResponse { canceled: true, ..self.response(cancel.watch_id, self.revision()) }).await
            }
            Some(RequestUnion::ProgressRequest(_)) if !self.watchers.is_empty() => {
                let revision = self.deliver().await?;
                // A client that resumed here from a later revision would otherwise move backwards.
                if self.watchers.values().any(|watcher| watcher.options.start_revision > revision.cast_signed() + 1) {
                    return Ok(());
                }
                self.send(self.response(NO_WATCH, revision)).await
            }
            _ => Ok(()),
        }
    }

    async fn create(&mut self, mut options: WatchCreateRequest) -> Result<(), Status> {
        let (start, end) = (std::mem::take(&mut options.key), std::mem::take(&mut options.range_end));
        let (range, revision) = (txn::key_range(if start.is_empty() { b"\0" } else { &start }, &end), self.revision());
        options.filters = [FilterType::Noput.into(), FilterType::Nodelete.into()]
            .into_iter()
            .filter(|filter| options.filters.contains(filter))
            .collect();
        if let Some(reason) = self.refusal(&range, &options) {
            let refusal = WatchResponse { cancel_reason: reason.to_owned(), ..self.response(NO_WATCH, revision) };
            return self.send(WatchResponse { created: true, canceled: true, ..refusal }).await;
        }
        let id = if options.watch_id == 0 { self.allocate_id() } else { options.watch_id };
        self.send(WatchResponse { created: true, ..self.response(id, revision) }).await?;
        let first = if options.start_revision == 0 { revision + 1 } else { options.start_revision.cast_unsigned() };
        // The store's first revision has no events.
        match self.server.store.watch(common_prefix(&range), first.max(2) - 1) {
            Ok(watch) if first >= compaction_revision(&self.server.store) => {
                self.bytes += size(&range);
                self.watchers.insert(id, Watcher { watch, range, options, is_idle: true });
                self.deliver_to(id, self.revision()).await
            }
            _ => self.send(self.compacted(id)).await,
        }
    }

    fn refusal(&self, range: &KeyRange, options: &WatchCreateRequest) -> Option<&'static str> {
        if options.start_revision < 0 {
            Some(errors::COMPACTED.1)
        } else if !range.contains(&range.start) {
            Some("mvcc: watcher range is empty")
        } else if options.watch_id != 0 && self.watchers.contains_key(&options.watch_id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream")
        } else if self.bytes + size(range) > MAX_STREAM_BYTES {
            Some("this stream has too many watches: cancel some, or open another stream")
        } else {
            None
        }
    }

    fn allocate_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    fn remove(&mut self, id: i64) -> bool {
        self.watchers.remove(&id).inspect(|watcher| self.bytes -= size(&watcher.range)).is_some()
    }

    /// Sends all events up to the current revision, and returns it.
    async fn deliver(&mut self) -> Result<Revision, Status> {
        let (revision, ids) = (self.revision(), self.watchers.keys().copied().collect::<Vec<i64>>());
        for id in ids {
            self.deliver_to(id, revision).await?;
        }
        Ok(revision)
    }

    async fn deliver_to(&mut self, id: i64, until: Revision) -> Result<(), Status> {
        while let Some(watcher) = self.watchers.get_mut(&id) {
            let Ok(events) = watcher.next_batch(until) else {
                self.remove(id);
                return self.send(self.compacted(id)).await;
            };
            if events.is_empty() {
                break;
            }
            watcher.is_idle = false;
            let mut parts = if watcher.options.fragment { fragments(events) } else { vec![events] }.into_iter();
            while let Some(events) = parts.next() {
                self.send(WatchResponse { events, fragment: parts.len() > 0, ..self.response(id, until) }).await?;
            }
        }
        Ok(())
    }

    async fn notify_idle(&mut self) -> Result<(), Status> {
        let (revision, mut idle) = (self.deliver().await?, Vec::new());
        for (id, watcher) in &mut self.watchers {
            let has_started = watcher.options.start_revision <= revision.cast_signed() + 1;
            if std::mem::replace(&mut watcher.is_idle, true) && watcher.options.progress_notify && has_started {
                idle.push(*id);
            }
        }
        for id in idle {
            self.send(self.response(id, revision)).await?;
        }
        Ok(())
    }

    fn revision(&self) -> Revision {
        self.server.store.revision()
    }

    fn response(&self, watch_id: i64, revision: Revision) -> WatchResponse {
        WatchResponse { header: self.server.header(revision), watch_id, ..WatchResponse::default() }
    }

    fn compacted(&self, id: i64) -> WatchResponse {
        let compact_revision = compaction_revision(&self.server.store).cast_signed();
        WatchResponse { canceled: true, compact_revision, ..self.response(id, 0) }
    }

    async fn send(&self, response: WatchResponse) -> Result<(), Status> {
        self.responses.send(Ok(response)).await.map_err(|_| Status::cancelled("the client is gone"))
    }
}

impl Watcher {
    /// Returns the events of the next revisions up to `until`; none if there are no more.
    fn next_batch(&mut self, until: Revision) -> Result<Vec<pb::Event>, RevisionError> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES && self.watch.progress() < until {
            let events = match self.watch.next().now_or_never() {
                Some(Ok(events)) => events,
                Some(Err(error)) if batch.is_empty() => return Err(error),
                _ => break,
            };
            for event in events.iter().filter_map(|event| self.convert(event)) {
                bytes += event.encoded_len();
                batch.push(event);
            }
        }
        Ok(batch)
    }

    fn convert(&self, event: &Event) -> Option<pb::Event> {
        let filter = if event.entry.is_some() { FilterType::Noput } else { FilterType::Nodelete };
        if !self.range.contains(&event.key) || self.options.filters.contains(&filter.into()) {
            return None;
        }
        let (kind, pair) = match &event.entry {
            Some(entry) => (EventType::Put, key_value(&event.key, entry)),
            None => {
                let (key, mod_revision) = (event.key.clone(), event.revision.cast_signed());
                (EventType::Delete, KeyValue { key, mod_revision, ..KeyValue::default() })
            }
        };
        let previous = event.previous.as_ref().filter(|_| self.options.prev_kv);
        Some(pb::Event {
            r#type: kind.into(),
            kv: Some(pair),
            prev_kv: previous.map(|entry| key_value(&event.key, entry)),
        })
    }
}

fn size(range: &KeyRange) -> usize {
    WATCHER_BYTES + range.start.len() + range.end.len()
}

/// Returns a prefix of all keys in the range.
fn common_prefix(range: &KeyRange) -> Bytes {
    if range.end.is_empty() {
        return range.start.clone();
    }
    if range.end == b"\0"[..] {
        return Bytes::new();
    }
    let shared = range.start.iter().zip(&range.end).take_while(|(start, end)| start == end).count();
    let successor = range.start.get(shared).and_then(|byte| byte.checked_add(1));
    let ends_at_successor = successor.is_some_and(|byte| range.end[shared..] == [byte]);
    range.start.slice(..shared + usize::from(ends_at_successor))
}

fn fragments(events: Vec<pb::Event>) -> Vec<Vec<pb::Event>> {
    let (mut parts, mut bytes) = (Vec::<Vec<pb::Event>>::new(), 0);
    for event in events {
        let length = event.encoded_len();
        bytes += length;
        match parts.last_mut().filter(|_| bytes <= MAX_REQUEST_BYTES) {
            Some(part) => part.push(event),
            None => {
                parts.push(vec![event]);
                bytes = length;
            }
        }
    }
    parts
}
