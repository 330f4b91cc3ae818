//! Encoding of watch events in the negotiated format.
//!
//! JSON events wrap the stored bytes without re-encoding. Other formats are encoded once and shared between watchers at
//! nearby revisions.

use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use corten_api::names::Names;
use corten_api::protobuf::Protobuf;
use corten_api::status::Status;
use corten_base::Clock;
use corten_kinds::AnyKind;
use corten_store::{Entry, Event, Revision};
use serde_json::json;

use crate::encoding::event_cache::Recent;
use crate::encoding::{encode, table};
use crate::http::negotiate::{Form, Shape, Syntax};
use crate::http::route::Target;
use crate::storage;
use crate::storage::filter::Facts;

const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";
/// The buffer is flushed when it reaches this size.
const PIECE: usize = 32 << 10;

/// Encodings and filter attributes of recent events.
pub(crate) struct EventCache {
    forms: Recent<FormOf, Bytes>,
    /// Number of watches that use `encodings`, which is cleared when the last one ends.
    users: AtomicUsize,
    facts: Recent<&'static Names, Arc<Facts>>,
}

impl Default for EventCache {
    fn default() -> Self {
        Self { forms: Recent::new(4 << 20), users: AtomicUsize::new(0), facts: Recent::new(1 << 20) }
    }
}

/// Distinguishes the encodings of an object at one revision.
#[derive(PartialEq)]
struct FormOf {
    kind: &'static Names,
    form: Form,
    include: Option<String>,
    /// Whether this is the object's state before this revision.
    last: bool,
}

/// An object in an event.
pub(crate) enum Seen<'a> {
    /// The state after the event.
    Now(&'a Entry),
    /// The state before it was deleted or stopped matching the selector.
    Last(&'a Entry),
}

/// Encodes the events of one watch into a buffer.
pub(crate) struct Events {
    cache: Arc<EventCache>,
    clock: Clock,
    kind: &'static dyn AnyKind,
    form: Form,
    include: Option<String>,
    /// Counter of sent events.
    sent: Arc<AtomicU64>,
    /// Whether the columns of a table have been sent.
    headed: bool,
    buffer: BytesMut,
}

impl Drop for Events {
    fn drop(&mut self) {
        let cache = &self.cache;
        if !self.is_plain() && cache.users.fetch_sub(1, Ordering::Relaxed) == 1 {
            cache.forms.clear();
        }
    }
}

impl Events {
    pub(crate) fn new(
        cache: &Arc<EventCache>,
        clock: &Clock,
        sent: Arc<AtomicU64>,
        target: &Target,
        form: Form,
        include: Option<&str>,
    ) -> Self {
        let events = Self {
            cache: Arc::clone(cache),
            clock: clock.clone(),
            kind: target.kind,
            form,
            include: include.map(str::to_owned),
            sent,
            headed: false,
            buffer: BytesMut::new(),
        };
        if !events.is_plain() {
            cache.users.fetch_add(1, Ordering::Relaxed);
        }
        events
    }

    /// Whether the buffer should be flushed.
    pub(crate) fn is_full(&self) -> bool {
        self.buffer.len() >= PIECE
    }

    /// Whether the buffer is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Takes the buffered bytes.
    pub(crate) fn take(&mut self) -> Option<Bytes> {
        (!self.buffer.is_empty()).then(|| self.buffer.split().freeze())
    }

    /// Returns the attributes of an object that selectors match on.
    pub(crate) fn facts(&self, key: &Bytes, entry: &Entry) -> Arc<Facts> {
        let make = || Ok::<_, Infallible>(Arc::new(Facts::of(&entry.value)));
        let facts = &self.cache.facts;
        match facts.get_or_make(entry.mod_revision, key, self.kind.names(), |facts| facts.size(), make) {
            Ok(facts) => facts,
            Err(never) => match never {},
        }
    }

    /// Writes an initial event.
    pub(crate) fn object(&mut self, event: &str, object: &Bytes) -> Result<(), Status> {
        let body = if self.is_plain() { object.clone() } else { self.make(object)? };
        self.write(event, &body);
        Ok(())
    }

    /// Writes a change.
    pub(crate) fn change(&mut self, event: &str, change: &Event, seen: &Seen<'_>) -> Result<(), Status> {
        let object = match seen {
            Seen::Now(entry) => Cow::Borrowed(&entry.value),
            Seen::Last(entry) => Cow::Owned(storage::restamped(entry, change.revision)),
        };
        // The first table row carries the column definitions, so it is not shared.
        if self.is_plain() || (self.form.shape == Shape::Table && !self.headed) {
            return self.object(event, &object);
        }
        let what = FormOf {
            kind: self.kind.names(),
            form: self.form,
            include: self.include.clone(),
            last: matches!(seen, Seen::Last(_)),
        };
        let cache = Arc::clone(&self.cache);
        let make = || self.make(&object);
        let body = cache.forms.get_or_make(change.revision, &change.key, what, Bytes::len, make)?;
        self.write(event, &body);
        Ok(())
    }

    pub(crate) fn bookmark(&mut self, revision: Revision, initial_end: bool) {
        let names = self.kind.names();
        let mut metadata = json!({"resourceVersion": revision.to_string(), "creationTimestamp": null});
        if initial_end {
            metadata["annotations"] = json!({INITIAL_EVENTS_END: "true"});
        }
        let (version, kind) = match self.form.shape {
            Shape::Object | Shape::Discovery(_) => (names.api_version(), names.kind),
            Shape::Metadata => (format!("meta.k8s.io/{}", self.form.version), "PartialObjectMetadata"),
            Shape::Table => (format!("meta.k8s.io/{}", self.form.version), "Table"),
        };
        let mut object = json!({"kind": kind, "apiVersion": version, "metadata": metadata});
        if self.form.shape == Shape::Table {
            object["columnDefinitions"] = json!([]);
            object["rows"] = json!([]);
        }
        match self.syntax(&version, kind, object.to_string().into()) {
            Ok(body) => self.write("BOOKMARK", &body),
            Err(status) => self.error(&status),
        }
    }

    pub(crate) fn error(&mut self, status: &Status) {
        let text = Bytes::from(status.to_json().to_string());
        match self.syntax("v1", "Status", text) {
            Ok(body) => self.write("ERROR", &body),
            Err(status) => tracing::error!(status = status.message, "cannot encode watch error event"),
        }
    }

    /// Whether the stored bytes can be sent unchanged.
    fn is_plain(&self) -> bool {
        self.form.syntax == Syntax::Json && self.form.shape == Shape::Object && !self.kind.is_view()
    }

    /// Encodes a stored object in the negotiated format.
    fn make(&mut self, object: &Bytes) -> Result<Bytes, Status> {
        let names = self.kind.names();
        let meta = || format!("meta.k8s.io/{}", self.form.version);
        match self.form.shape {
            Shape::Object | Shape::Discovery(_) => {
                self.syntax(&names.api_version(), names.kind, encode::served(self.kind, object)?)
            }
            Shape::Metadata if self.form.syntax == Syntax::Protobuf => {
                self.syntax(&meta(), "PartialObjectMetadata", object.clone())
            }
            Shape::Metadata => {
                let mut partial = Vec::with_capacity(object.len() / 2);
                encode::write_partial(self.form, object, &mut partial)?;
                Ok(partial.into())
            }
            Shape::Table => {
                let (clock, include) = (&self.clock, self.include.as_deref());
                let headed = std::mem::replace(&mut self.headed, true);
                let table = if headed {
                    table::row(clock, self.form, self.kind, object, include)
                } else {
                    table::of(clock, self.form, self.kind, std::slice::from_ref(object), json!({}), include)
                };
                table.map(Bytes::from)
            }
        }
    }

    /// Transcodes JSON to the negotiated encoding.
    fn syntax(&self, api_version: &str, kind: &str, json: Bytes) -> Result<Bytes, Status> {
        if self.form.syntax != Syntax::Protobuf {
            return Ok(json);
        }
        let encoded = Protobuf::shared().encode(api_version, kind, &json);
        encoded.map(Bytes::from).map_err(|error| Status::internal(corten_base::chain(&error)))
    }

    /// Writes an event frame around an encoded object.
    fn write(&mut self, event: &str, body: &[u8]) {
        self.sent.fetch_add(1, Ordering::Relaxed);
        if self.form.syntax == Syntax::Protobuf {
            self.buffer.extend_from_slice(&Protobuf::watch_frame(event, body));
            return;
        }
        self.buffer.reserve(body.len() + 48);
        self.buffer.extend_from_slice(b"{\"type\":\"");
        self.buffer.extend_from_slice(event.as_bytes());
        self.buffer.extend_from_slice(b"\",\"object\":");
        self.buffer.extend_from_slice(body);
        self.buffer.extend_from_slice(b"}\n");
    }
}
