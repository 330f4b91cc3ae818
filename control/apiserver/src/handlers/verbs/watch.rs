//! The `watch` verb.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_api::status::Status;
use corten_store::{Event, Revision, RevisionError, Watch};
use futures::FutureExt;
use http::header::ACCEPT;
use http::{HeaderValue, StatusCode};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::options;
use super::read::{place, reached, revision, unreadable};
use super::watch_batching::{Fed, WatchBatching};
use crate::encoding::watch_events::{EventCache, Events, Seen};
use crate::http::negotiate::{self, Syntax};
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::Target;
use crate::metrics::Metrics;
use crate::storage::filter::Filter;
use crate::storage::{self, Storage};

/// Interval between bookmarks on an idle watch, as upstream.
const BOOKMARK_EVERY: Duration = Duration::from_secs(60);
/// Default watch timeout; jittered up to twice this, as upstream.
const LEAST_TIME: u64 = 1800;
/// Number of objects read at a time for initial events.
const FOUND: usize = 256;
/// Timer resolution.
const TICK: Duration = Duration::from_millis(1);
/// Caps `timeoutSeconds` at a year, so that the deadline cannot overflow.
const MOST_TIME: u64 = 365 * 86_400;

/// The state that all watches share.
pub(crate) struct Watches {
    storage: Arc<Storage>,
    metrics: Arc<Metrics>,
    /// Ends all watches when the server stops.
    stopping: CancellationToken,
    cache: Arc<EventCache>,
    batching: WatchBatching,
}

impl Watches {
    pub(crate) fn new(storage: Arc<Storage>, metrics: Arc<Metrics>, stopping: CancellationToken) -> Self {
        Self { storage, metrics, stopping, cache: Arc::default(), batching: WatchBatching::default() }
    }
}

pub(crate) async fn watch(watches: &Arc<Watches>, request: &Request, target: Target) -> Result<Response, Status> {
    let storage = &*watches.storage;
    let form = negotiate::accept(request.header(ACCEPT))?;
    if form.syntax == Syntax::Yaml {
        return Err(negotiate::not_streamed());
    }
    let mut filter = Filter::parse(target.kind, &request.query)?;
    if let Some(name) = &target.name {
        filter.only(name);
    }
    let seconds = match request.query.number("timeoutSeconds")? {
        Some(seconds) if seconds > 0 => seconds.unsigned_abs().min(MOST_TIME),
        _ => LEAST_TIME + storage.random().below(1800) as u64,
    };
    let version = revision(request)?.unwrap_or(0);
    let asked = request.query.has("sendInitialEvents");
    let initial = request.query.flag("sendInitialEvents");
    options::watch(&request.query)?;
    let place = place(&target, &filter);
    let prefix = match filter.name() {
        Some(name) if place.is_one_place => Bytes::from([&*place.bytes, name.as_bytes()].concat()),
        _ => place.bytes,
    };
    let from_now = initial || version == 0;
    // By default, a watch without a resourceVersion starts with initial events.
    let shows_state = initial || !asked;
    let sent_events = watches.metrics.watch_events(target.kind.names());
    let mut stream = Stream {
        events: Events::new(
            &watches.cache,
            storage.clock(),
            sent_events,
            &target,
            form,
            request.query.get("includeObject"),
        ),
        filter,
        bookmarks: request.query.flag("allowWatchBookmarks"),
        next_bookmark: Instant::now() + BOOKMARK_EVERY,
        end: Instant::now() + Duration::from_secs(seconds),
        sent: None,
        fed: Fed::default(),
        in_process: request.peer.is_none(),
        stopping: watches.stopping.clone(),
        state: None,
        watch: None,
        watches: Arc::clone(watches),
    };
    let after = if from_now {
        if version > 0 {
            reached(storage, version).await?;
        }
        // resourceVersion 0 accepts any revision; an unset one requires the latest.
        let snapshot = match revision(request)? {
            None => storage.store().read().await.map_err(storage::unavailable)?,
            Some(_) => storage.snapshot(),
        };
        stream.state = Some(State {
            revision: snapshot.revision(),
            prefix: prefix.clone(),
            // Without initial events there is nothing to scan.
            next: shows_state.then(|| prefix.clone()),
            found: VecDeque::new(),
            tells_end: initial && stream.bookmarks,
        });
        snapshot.revision()
    } else {
        version
    };
    match storage.store().watch(prefix, after) {
        Ok(watch) => stream.watch = Some(watch),
        // As upstream, the watch starts and then sends an ERROR event.
        Err(error) => stream.error(&unreadable(&error)),
    }
    let pieces = futures::stream::unfold(stream, |mut stream| async move {
        let piece = stream.next().await?;
        Some((piece, stream))
    });
    let kind = if form.syntax == Syntax::Protobuf {
        "application/vnd.kubernetes.protobuf;stream=watch"
    } else {
        "application/json"
    };
    Ok(response::new(StatusCode::OK, HeaderValue::from_static(kind), response::stream(pieces)))
}

/// One client's watch. It is pull-based and buffers at most one chunk: a slow client falls behind in the store's ring
/// buffer, and gets an error once its position is overwritten.
struct Stream {
    watches: Arc<Watches>,
    events: Events,
    filter: Filter,
    bookmarks: bool,
    next_bookmark: Instant,
    end: Instant,
    /// When the last chunk was sent; `None` until the initial events are done.
    sent: Option<Instant>,
    fed: Fed,
    /// In-process clients are not batched: sending is cheap, and their latency affects others.
    in_process: bool,
    stopping: CancellationToken,
    /// Initial events that remain to be sent.
    state: Option<State>,
    /// `None` once the watch has ended.
    watch: Option<Watch>,
}

/// Cursor over the objects of one revision, sent a chunk at a time. The snapshot is not held between chunks, so the
/// watch fails if the revision is compacted.
struct State {
    revision: Revision,
    prefix: Bytes,
    /// The next key to read; `None` at the end.
    next: Option<Bytes>,
    /// Objects read ahead, because reopening a revision is costly.
    found: VecDeque<Bytes>,
    /// Whether to send the `initial-events-end` bookmark.
    tells_end: bool,
}

enum Turn {
    Events(Arc<[Event]>),
    Over(Option<RevisionError>),
    Bookmark,
}

impl Stream {
    /// Returns the next chunk; `None` at the end.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            self.show_state();
            self.gather();
            if !self.events.is_empty() {
                self.wait_for_more().await;
                return self.events.take();
            }
            let watch = self.watch.as_mut()?;
            let turn = tokio::select! {
                biased;
                () = self.stopping.cancelled() => Turn::Over(None),
                events = watch.next() => events.map_or_else(|error| Turn::Over(Some(error)), Turn::Events),
                () = tokio::time::sleep_until(self.end) => Turn::Over(None),
                () = tokio::time::sleep_until(self.next_bookmark), if self.bookmarks => Turn::Bookmark,
            };
            match turn {
                Turn::Events(events) => self.changes(&events),
                Turn::Over(None) => self.watch = None,
                Turn::Over(Some(error)) => self.error(&unreadable(&error)),
                Turn::Bookmark => {
                    let progress = watch.progress();
                    self.next_bookmark = Instant::now() + BOOKMARK_EVERY;
                    self.events.bookmark(progress, false);
                }
            }
        }
    }

    /// Waits for the batching delay, then adds the events that arrived meanwhile.
    async fn wait_for_more(&mut self) {
        if self.in_process || self.state.is_some() {
            return;
        }
        let batching = &self.watches.batching;
        let due = self.sent.map(|sent| sent + batching.apart());
        batching.note(&mut self.fed);
        if let Some(due) = due
            // Timers have millisecond resolution.
            && due.saturating_duration_since(Instant::now()) >= TICK
            && !self.events.is_full()
        {
            tokio::time::sleep_until(due).await;
            self.gather();
        }
        self.sent = Some(Instant::now());
    }

    /// Buffers the events that are ready, up to one chunk.
    fn gather(&mut self) {
        while self.state.is_none() && !self.events.is_full() {
            if self.stopping.is_cancelled() || Instant::now() >= self.end {
                return self.watch = None;
            }
            let Some(watch) = &mut self.watch else { return };
            match watch.next().now_or_never() {
                Some(Ok(events)) => self.changes(&events),
                Some(Err(error)) => self.error(&unreadable(&error)),
                None => return,
            }
        }
    }

    /// Buffers one chunk of initial events.
    fn show_state(&mut self) {
        let shown = self.state.take().map(|state| self.show(state));
        match shown {
            Some(Ok(rest)) => self.state = rest,
            Some(Err(status)) => self.error(&status),
            None => {}
        }
    }

    /// Buffers one chunk of initial events and returns the cursor if more remain.
    fn show(&mut self, mut state: State) -> Result<Option<State>, Status> {
        while !self.events.is_full() {
            if let Some(object) = state.found.pop_front() {
                self.events.object("ADDED", &object)?;
            } else if let Some(start) = state.next.take() {
                let snapshot =
                    self.watches.storage.store().snapshot_at(state.revision).map_err(|error| unreadable(&error))?;
                let here = snapshot.range(start..).take_while(|(key, _)| key.starts_with(&state.prefix));
                for (key, entry) in here {
                    if state.found.len() == FOUND {
                        state.next = Some(key.clone());
                        break;
                    }
                    if self.filter.matches(&entry.value) {
                        state.found.push_back(entry.value.clone());
                    }
                }
            } else {
                if state.tells_end {
                    self.events.bookmark(state.revision, true);
                }
                return Ok(None);
            }
        }
        Ok(Some(state))
    }

    fn changes(&mut self, events: &[Event]) {
        for event in events {
            if let Err(status) = self.change(event) {
                return self.error(&status);
            }
        }
    }

    fn change(&mut self, event: &Event) -> Result<(), Status> {
        let chosen = |entry: &&corten_store::Entry| {
            self.filter.is_empty() || self.filter.matches_facts(&self.events.facts(&event.key, entry), &entry.value)
        };
        let before = event.previous.as_ref().filter(chosen);
        let after = event.entry.as_ref().filter(chosen);
        match (before, after) {
            (None, None) => Ok(()),
            (None, Some(entry)) => self.events.change("ADDED", event, &Seen::Now(entry)),
            (Some(_), Some(entry)) => self.events.change("MODIFIED", event, &Seen::Now(entry)),
            (Some(entry), None) => self.events.change("DELETED", event, &Seen::Last(entry)),
        }
    }

    /// Sends an ERROR event and ends the watch.
    fn error(&mut self, status: &Status) {
        self.events.error(status);
        self.state = None;
        self.watch = None;
    }
}
