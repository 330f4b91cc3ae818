//! The `watch` verb.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_api::status::Status;
use corten_kinds::KindRef;
use corten_store::{Entry, Event, Interest, Revision, Watch};
use futures::FutureExt;
use futures::future::OptionFuture;
use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::options;
use super::read::{key_prefix, needs_conversion, revision, revision_error, wait_for_revision};
use super::watch_batching::{Activity, WatchBatching};
use crate::encoding::message_cache::MessageCache;
use crate::encoding::watch_events::{EventCache, EventObject, EventWriter};
use crate::flow_control::budget::{Budget, Share};
use crate::http::negotiate::{self, Encoding};
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::Target;
use crate::metrics::Metrics;
use crate::storage::Storage;
use crate::storage::conversion::is_current;
use crate::storage::filter::Filter;

/// Interval between bookmarks on an idle watch, as upstream.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// Default watch timeout; jittered up to twice this, as upstream.
const MIN_TIMEOUT_SECONDS: u64 = 1800;
/// Number of objects read at a time for initial events.
const INITIAL_BATCH_SIZE: usize = 256;
/// Available memory per watch of a user.
const MEMORY_PER_WATCH: usize = 64 << 10;
/// Timer resolution.
const TICK: Duration = Duration::from_millis(1);
/// Caps `timeoutSeconds` at a year, so that the deadline cannot overflow.
const MAX_TIMEOUT_SECONDS: u64 = 365 * 86_400;

/// The state that all watches share.
pub(crate) struct Watches {
    storage: Arc<Storage>,
    metrics: Arc<Metrics>,
    /// Ends all watches when the server stops.
    stopping: CancellationToken,
    /// Ends the current watches of remote clients.
    remote: Mutex<CancellationToken>,
    cache: Arc<EventCache>,
    batching: WatchBatching,
    limit: Budget,
}

impl Watches {
    pub(crate) fn new(storage: Arc<Storage>, metrics: Arc<Metrics>, stopping: CancellationToken) -> Self {
        let remote = Mutex::new(stopping.child_token());
        let limit = Budget::new("watches", corten_base::memory_limit() / MEMORY_PER_WATCH);
        Self { storage, metrics, stopping, remote, cache: Arc::default(), batching: WatchBatching::default(), limit }
    }

    /// Returns the cache of initial events, which lists share.
    pub(crate) fn messages(&self) -> &MessageCache {
        self.cache.messages()
    }

    /// Returns what a response that streams like a watch needs: the storage, and the token that ends it.
    pub(crate) fn stream_context(&self, request: &Request) -> (Arc<Storage>, CancellationToken) {
        (Arc::clone(&self.storage), self.stopping_for(request))
    }

    fn stopping_for(&self, request: &Request) -> CancellationToken {
        if request.peer.is_none() { self.stopping.clone() } else { self.remote.lock().clone() }
    }

    /// Ends the watches of remote clients.
    pub(crate) fn end_remote(&self) {
        std::mem::replace(&mut *self.remote.lock(), self.stopping.child_token()).cancel();
    }
}

pub(crate) async fn watch(watches: &Arc<Watches>, request: &Request, target: Target) -> Result<Response, Status> {
    let storage = &*watches.storage;
    let format = negotiate::collection_format(request, target.kind.names())?;
    if format.encoding == Encoding::Yaml {
        return Err(negotiate::not_streamable());
    }
    let mut filter = Filter::from_request(&target.kind, request)?;
    if let Some(name) = &target.name {
        filter.restrict_to_name(name);
    }
    let seconds = match request.query.number("timeoutSeconds")? {
        Some(seconds) if seconds > 0 => seconds.unsigned_abs().min(MAX_TIMEOUT_SECONDS),
        _ => MIN_TIMEOUT_SECONDS + storage.random().below(1800) as u64,
    };
    let version = revision(request)?.unwrap_or(0);
    let has_initial_option = request.query.has("sendInitialEvents");
    let initial = request.query.flag("sendInitialEvents");
    options::watch(&request.query)?;
    let range = key_prefix(&target, &filter);
    let prefix = match filter.name() {
        Some(name) if range.names_are_unique => Bytes::from([&*range.bytes, name.as_bytes()].concat()),
        _ => range.bytes,
    };
    let from_now = initial || version == 0;
    // By default, a watch without a resourceVersion starts with initial events.
    let sends_initial_events = initial || !has_initial_option;
    let sent_events = watches.metrics.watch_events(target.kind.names());
    let converted_kind =
        target.kind.custom().filter(|_| needs_conversion(format, Some(&filter))).map(|_| Arc::clone(&target.kind));
    let mut stream = WatchStream {
        _slot: request.peer.map(|_| watches.limit.take(&request.user.name, 1)).transpose()?,
        converted_kind,
        unconverted: Vec::new(),
        retired: target.kind.custom().map(|kind| storage.kinds().retirement(kind)),
        events: EventWriter::new(
            &watches.cache,
            storage.clock(),
            sent_events,
            &target,
            format,
            request.query.get("includeObject"),
        ),
        filter,
        bookmarks: request.query.flag("allowWatchBookmarks"),
        next_bookmark: Instant::now() + BOOKMARK_INTERVAL,
        end: Instant::now() + Duration::from_secs(seconds),
        sent: None,
        activity: Activity::default(),
        in_process: request.peer.is_none(),
        stopping: watches.stopping_for(request),
        initial: None,
        watch: None,
        watches: Arc::clone(watches),
    };
    let after = if from_now {
        if version > 0 {
            wait_for_revision(storage, version).await?;
        }
        let snapshot = storage.snapshot();
        stream.initial = Some(InitialEvents {
            revision: snapshot.revision(),
            prefix: prefix.clone(),
            // Without initial events there is nothing to scan.
            next: sends_initial_events.then(|| prefix.clone()),
            buffered: VecDeque::new(),
            sends_end_bookmark: initial && stream.bookmarks,
        });
        snapshot.revision()
    } else {
        version
    };
    let is_one_object = range.names_are_unique && stream.filter.name().is_some();
    let interest = if is_one_object { Interest::Key } else { stream.filter.interest() };
    match storage.store().watch_for(prefix, interest, after) {
        Ok(watch) => stream.watch = Some(watch),
        // As upstream, the watch starts and then sends an ERROR event.
        Err(error) => stream.error(&revision_error(&error)),
    }
    let chunks = futures::stream::unfold(Box::new(stream), |mut stream| async move {
        let chunk = stream.next().await?;
        Some((chunk, stream))
    });
    let kind = if format.encoding == Encoding::Protobuf {
        "application/vnd.kubernetes.protobuf;stream=watch"
    } else {
        "application/json"
    };
    Ok(response::new(StatusCode::OK, HeaderValue::from_static(kind), response::stream(chunks)))
}

/// One client's watch. It is pull-based and buffers at most one chunk: a slow client falls behind in the store's ring
/// buffer, and gets an error once its position is overwritten.
struct WatchStream {
    _slot: Option<Share>,
    watches: Arc<Watches>,
    events: EventWriter,
    filter: Filter,
    bookmarks: bool,
    next_bookmark: Instant,
    end: Instant,
    /// When the last chunk was sent; `None` until the initial events are done.
    sent: Option<Instant>,
    activity: Activity,
    /// In-process clients are not batched: sending is cheap, and their latency affects others.
    in_process: bool,
    stopping: CancellationToken,
    /// Ends the watch of a custom resource when its definition changes.
    retired: Option<CancellationToken>,
    /// The custom kind to which objects are converted.
    converted_kind: Option<KindRef>,
    /// Events that wait for conversion.
    unconverted: Vec<Event>,
    /// Initial events that remain to be sent.
    initial: Option<InitialEvents>,
    /// `None` once the watch has ended.
    watch: Option<Watch>,
}

/// Cursor over the objects of one revision, sent a chunk at a time. The snapshot is not held between chunks, so the
/// watch fails if the revision is compacted.
struct InitialEvents {
    revision: Revision,
    prefix: Bytes,
    /// The next key to read; `None` at the end.
    next: Option<Bytes>,
    /// Objects read ahead, because reopening a revision is costly.
    buffered: VecDeque<Bytes>,
    /// Whether to send the `initial-events-end` bookmark.
    sends_end_bookmark: bool,
}

impl WatchStream {
    /// Returns the next chunk; `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            self.send_initial_events().await;
            self.drain_ready();
            if !self.unconverted.is_empty()
                && let Err(status) = self.convert_events().boxed().await
            {
                self.error(&status);
            }
            if !self.events.is_empty() {
                self.wait_for_more().await;
                return self.events.take();
            }
            let watch = self.watch.as_mut()?;
            let retired = OptionFuture::from(self.retired.as_ref().map(CancellationToken::cancelled));
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => self.watch = None,
                events = watch.next() => match events {
                    Ok(events) => self.changes(&events),
                    Err(error) => self.error(&revision_error(&error)),
                },
                Some(()) = retired => self.watch = None,
                () = tokio::time::sleep_until(self.end) => self.time_out(),
                () = tokio::time::sleep_until(self.next_bookmark), if self.bookmarks => {
                    self.next_bookmark = Instant::now() + BOOKMARK_INTERVAL;
                    self.events.bookmark(watch.progress(), false);
                }
            }
        }
    }

    /// Ends the watch with a bookmark. A busy store has compacted the previous one, so the client would have to relist.
    fn time_out(&mut self) {
        if let Some(mut watch) = self.watch.take().filter(|_| self.bookmarks) {
            self.events.bookmark(watch.progress(), false);
        }
    }

    /// Waits for the batching delay, then adds the events that arrived meanwhile.
    async fn wait_for_more(&mut self) {
        if self.in_process || self.initial.is_some() {
            return;
        }
        let batching = &self.watches.batching;
        let due = self.sent.map(|sent| sent + batching.delay());
        batching.record_send(&mut self.activity);
        if let Some(due) = due
            // Timers have millisecond resolution.
            && due.saturating_duration_since(Instant::now()) >= TICK
            && !self.events.is_full()
        {
            tokio::time::sleep_until(due).await;
            self.drain_ready();
        }
        self.sent = Some(Instant::now());
    }

    /// Buffers the events that are ready, up to one chunk.
    fn drain_ready(&mut self) {
        if !self.has_room() {
            return;
        }
        if self.stopping.is_cancelled() {
            return self.watch = None;
        }
        if Instant::now() >= self.end {
            return self.time_out();
        }
        while self.has_room() {
            let Some(watch) = &mut self.watch else { return };
            match watch.next().now_or_never() {
                Some(Ok(events)) => self.changes(&events),
                Some(Err(error)) => self.error(&revision_error(&error)),
                None => return,
            }
        }
    }

    /// Whether the next event can be added to the chunk.
    fn has_room(&self) -> bool {
        self.initial.is_none() && self.unconverted.is_empty() && !self.events.is_full()
    }

    /// Buffers one chunk of initial events.
    async fn send_initial_events(&mut self) {
        let Some(state) = self.initial.take() else { return };
        match self.write_initial_chunk(state).boxed().await {
            Ok(rest) => self.initial = rest,
            Err(status) => self.error(&status),
        }
    }

    /// Buffers one chunk of initial events and returns the cursor if more remain.
    async fn write_initial_chunk(&mut self, mut state: InitialEvents) -> Result<Option<InitialEvents>, Status> {
        let filters_late = self.converted_kind.is_some() && self.filter.is_deep();
        while !self.events.is_full() {
            if let Some(object) = state.buffered.pop_front() {
                self.events.initial(&object)?;
            } else if let Some(start) = state.next.take() {
                let snapshot =
                    self.watches.storage.store().snapshot_at(state.revision).map_err(|error| revision_error(&error))?;
                for (key, entry) in self.watches.storage.candidates(&snapshot, &self.filter, &state.prefix, start) {
                    if state.buffered.len() == INITIAL_BATCH_SIZE {
                        state.next = Some(key.clone());
                        break;
                    }
                    if filters_late || self.filter.matches(&entry.value) {
                        state.buffered.push_back(entry.value.clone());
                    }
                }
                drop(snapshot);
                if let Some(kind) = &self.converted_kind {
                    self.watches.storage.to_request_version(&**kind, state.buffered.make_contiguous()).await?;
                    state.buffered.retain(|object| !filters_late || self.filter.matches(object));
                }
            } else {
                if state.sends_end_bookmark {
                    self.events.bookmark(state.revision, true);
                }
                return Ok(None);
            }
        }
        Ok(Some(state))
    }

    /// Converts the objects of the waiting events, and buffers these.
    async fn convert_events(&mut self) -> Result<(), Status> {
        for mut event in std::mem::take(&mut self.unconverted) {
            let Some(kind) = &self.converted_kind else { break };
            for entry in self.used_entries(&mut event) {
                self.watches.storage.entry_to_request_version(&**kind, entry).boxed().await?;
            }
            self.change(&event)?;
        }
        Ok(())
    }

    /// Returns the entries of an event whose content is sent or selected by fields.
    fn used_entries<'a>(&self, event: &'a mut Event) -> Vec<&'a mut Entry> {
        let uses_previous = event.entry.is_none() || !self.filter.is_empty();
        event.entry.iter_mut().chain(event.previous.iter_mut().filter(|_| uses_previous)).collect()
    }

    fn changes(&mut self, events: &[Event]) {
        for (index, event) in events.iter().enumerate() {
            if let Some(kind) = &self.converted_kind
                && event.entry.iter().chain(&event.previous).any(|entry| !is_current(&**kind, &entry.value))
            {
                return self.unconverted = events[index..].to_vec();
            }
            if let Err(status) = self.change(event) {
                return self.error(&status);
            }
        }
    }

    fn change(&mut self, event: &Event) -> Result<(), Status> {
        let is_selected = |entry: &&Entry| {
            self.filter.is_empty()
                || self.filter.may_match(&entry.value)
                    && self.filter.matches_attributes(&self.events.attributes(&event.key, entry), &entry.value)
        };
        let before = event.previous.as_ref().filter(is_selected);
        let after = event.entry.as_ref().filter(is_selected);
        match (before, after) {
            (None, None) => Ok(()),
            (None, Some(entry)) => self.events.change("ADDED", event, &EventObject::Current(entry)),
            (Some(_), Some(entry)) => self.events.change("MODIFIED", event, &EventObject::Current(entry)),
            (Some(entry), None) => self.events.change("DELETED", event, &EventObject::Previous(entry)),
        }
    }

    /// Sends an ERROR event and ends the watch.
    fn error(&mut self, status: &Status) {
        self.events.error(status);
        self.initial = None;
        self.watch = None;
    }
}
