//! Encoding of watch events in the negotiated format.
//!
//! JSON events wrap the stored bytes without re-encoding. Other formats are encoded once and shared between watchers at
//! nearby revisions.

use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use corten_api::protobuf::Protobuf;
use corten_api::status::Status;
use corten_base::Clock;
use corten_kinds::KindRef;
use corten_store::{Entry, Event, Revision};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::encoding::event_cache::RevisionCache;
use crate::encoding::message_cache::MessageCache;
use crate::encoding::{encode, network_view, table};
use crate::http::negotiate::{Encoding, Representation, ResponseFormat};
use crate::http::route::Target;
use crate::storage;
use crate::storage::filter::ObjectAttributes;

const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";
/// The buffer is flushed when it reaches this size.
const CHUNK_SIZE: usize = 32 << 10;

/// Encodings and filter attributes of recent events, and the encodings of recently listed objects.
pub(crate) struct EventCache {
    encodings: RevisionCache<EncodingKey, Bytes>,
    attributes: RevisionCache<KindId, Arc<ObjectAttributes>>,
    messages: MessageCache,
    /// When they were last cleared.
    cleared: Mutex<Instant>,
}

impl Default for EventCache {
    fn default() -> Self {
        Self {
            encodings: RevisionCache::new(4 << 20),
            attributes: RevisionCache::new(1 << 20),
            messages: MessageCache::default(),
            cleared: Mutex::new(Instant::now()),
        }
    }
}

impl EventCache {
    pub(crate) fn messages(&self) -> &MessageCache {
        self.clear_if_due();
        &self.messages
    }

    /// Watchers need an event within moments, so the entries of a past burst are dropped.
    fn clear_if_due(&self) {
        const INTERVAL: Duration = Duration::from_secs(10);
        let mut cleared = self.cleared.lock();
        if cleared.elapsed() > INTERVAL {
            *cleared = Instant::now();
            self.encodings.clear();
            self.attributes.clear();
            self.messages.clear();
        }
    }
}

/// Identifies a kind without keeping it alive: its address, and the serial of its definition, since addresses are reused.
#[derive(PartialEq)]
struct KindId(usize, u64);

impl KindId {
    fn new(kind: &KindRef) -> Self {
        Self(Arc::as_ptr(kind).addr(), kind.custom().map_or(0, |kind| kind.definition().serial()))
    }
}

/// Distinguishes the encodings of an object at one revision.
#[derive(PartialEq)]
struct EncodingKey {
    kind: KindId,
    format: ResponseFormat,
    include: Option<String>,
    /// Whether this is the object's state before this revision.
    previous: bool,
}

/// An object in an event.
pub(crate) enum EventObject<'a> {
    /// The state after the event.
    Current(&'a Entry),
    /// The state before it was deleted or stopped matching the selector.
    Previous(&'a Entry),
}

/// Encodes the events of one watch into a buffer.
pub(crate) struct EventWriter {
    cache: Arc<EventCache>,
    clock: Clock,
    kind: KindRef,
    format: ResponseFormat,
    include: Option<String>,
    /// Counter of sent events.
    sent: Arc<AtomicU64>,
    /// Whether the columns of a table have been sent.
    columns_sent: bool,
    buffer: Vec<u8>,
    /// The length of the previous chunk, with which the buffer starts.
    last_length: usize,
}

impl EventWriter {
    pub(crate) fn new(
        cache: &Arc<EventCache>,
        clock: &Clock,
        sent: Arc<AtomicU64>,
        target: &Target,
        format: ResponseFormat,
        include: Option<&str>,
    ) -> Self {
        Self {
            cache: Arc::clone(cache),
            clock: clock.clone(),
            kind: Arc::clone(&target.kind),
            format,
            include: include.map(str::to_owned),
            sent,
            columns_sent: false,
            buffer: Vec::new(),
            last_length: 0,
        }
    }

    /// Whether the buffer should be flushed.
    pub(crate) fn is_full(&self) -> bool {
        self.buffer.len() >= CHUNK_SIZE
    }

    /// Whether the buffer is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Takes the buffered bytes. An idle watch keeps no buffer.
    pub(crate) fn take(&mut self) -> Option<Bytes> {
        self.cache.clear_if_due();
        self.last_length = self.buffer.len().min(2 * CHUNK_SIZE);
        (!self.buffer.is_empty()).then(|| std::mem::take(&mut self.buffer).into())
    }

    /// Returns the attributes of an object that selectors match on.
    pub(crate) fn attributes(&self, key: &Bytes, entry: &Entry) -> Arc<ObjectAttributes> {
        let make = || Ok::<_, Infallible>(Arc::new(ObjectAttributes::parse(&entry.value)));
        let (cache, kind) = (&self.cache.attributes, KindId::new(&self.kind));
        let Ok(attributes) = cache.get_or_compute(entry.mod_revision, key, kind, |found| found.size(), make);
        attributes
    }

    /// Writes an initial event.
    pub(crate) fn initial(&mut self, object: &Bytes) -> Result<(), Status> {
        if self.format.encoding != Encoding::Protobuf || self.format.representation != Representation::Object {
            return self.object("ADDED", object);
        }
        let names = self.kind.names();
        let version = names.api_version();
        let Some(message) = Protobuf::shared().find(&version, names.kind) else { return self.object("ADDED", object) };
        let encode = || encode::message(message, Some(&*self.kind), object, &mut Vec::with_capacity(object.len()));
        let encoded = self.cache.messages.get_or_encode(message, object, encode)?;
        let body = Protobuf::wrap(&version, names.kind, &encoded);
        self.write("ADDED", &body);
        Ok(())
    }

    /// Writes an event whose encoding is not shared.
    fn object(&mut self, event: &str, object: &Bytes) -> Result<(), Status> {
        if self.is_passthrough() {
            self.write(event, object);
        } else {
            let body = self.encode_object(object)?;
            self.write(event, &body);
        }
        Ok(())
    }

    /// Writes a change.
    pub(crate) fn change(&mut self, event: &str, change: &Event, seen: &EventObject<'_>) -> Result<(), Status> {
        let object = match seen {
            EventObject::Current(entry) => Cow::Borrowed(&entry.value),
            EventObject::Previous(entry) => Cow::Owned(storage::restamped(entry, change.revision)),
        };
        // The first table row carries the column definitions, so it is not shared.
        if self.is_passthrough() || (self.format.representation == Representation::Table && !self.columns_sent) {
            return self.object(event, &object);
        }
        let variant = EncodingKey {
            kind: KindId::new(&self.kind),
            format: self.format,
            include: self.include.clone(),
            previous: matches!(seen, EventObject::Previous(_)),
        };
        let cache = Arc::clone(&self.cache);
        // A copy has no spare capacity, which the cache could not count.
        let make = || self.encode_object(&object).map(|body| Bytes::copy_from_slice(&body));
        let body = cache.encodings.get_or_compute(change.revision, &change.key, variant, Bytes::len, make)?;
        self.write(event, &body);
        Ok(())
    }

    pub(crate) fn bookmark(&mut self, revision: Revision, initial_end: bool) {
        let mut metadata = json!({"resourceVersion": revision.to_string()});
        if initial_end {
            metadata["annotations"] = json!({INITIAL_EVENTS_END: "true"});
            if self.format.representation == Representation::Table {
                return self.end_initial_rows(&metadata);
            }
        }
        let names = self.kind.names();
        let (version, kind) = match self.format.representation {
            Representation::Object | Representation::Network | Representation::Discovery(_) => {
                (names.api_version(), names.kind)
            }
            Representation::Metadata => (format!("meta.k8s.io/{}", self.format.version), "PartialObjectMetadata"),
            Representation::Table => (format!("meta.k8s.io/{}", self.format.version), "Table"),
        };
        let mut object = json!({"kind": kind, "apiVersion": version, "metadata": metadata});
        if self.format.representation == Representation::Table {
            object["columnDefinitions"] = json!([]);
            object["rows"] = json!([]);
        }
        match self.transcode(&version, kind, object.to_string().into()) {
            Ok(body) => self.write("BOOKMARK", &body),
            Err(status) => self.error(&status),
        }
    }

    /// Writes the bookmark that ends the initial events of a table. A table has no annotations, so the object of its only
    /// row has this metadata, even if the client asked for rows without objects.
    fn end_initial_rows(&mut self, metadata: &Value) {
        let names = self.kind.stored();
        let object = json!({"apiVersion": names.api_version(), "kind": names.kind, "metadata": metadata});
        let include = self.include.clone().filter(|include| include != "None");
        match self.table(&object.to_string().into(), include.as_deref()) {
            Ok(body) => self.write("BOOKMARK", &body),
            Err(status) => self.error(&status),
        }
    }

    pub(crate) fn error(&mut self, status: &Status) {
        let text = Bytes::from(status.to_json().to_string());
        match self.transcode("v1", "Status", text) {
            Ok(body) => self.write("ERROR", &body),
            Err(status) => tracing::error!(status = status.message, "cannot encode watch error event"),
        }
    }

    /// Whether the stored bytes can be sent unchanged.
    fn is_passthrough(&self) -> bool {
        self.format.encoding == Encoding::Json
            && self.format.representation == Representation::Object
            && !self.kind.is_view()
    }

    /// Encodes a stored object in the negotiated format.
    fn encode_object(&mut self, object: &Bytes) -> Result<Bytes, Status> {
        let names = self.kind.names();
        let meta = || format!("meta.k8s.io/{}", self.format.version);
        match self.format.representation {
            Representation::Object | Representation::Discovery(_) => {
                self.transcode(&names.api_version(), names.kind, encode::to_served(&*self.kind, object)?)
            }
            Representation::Network => network_view::encode(object),
            Representation::Metadata if self.format.encoding == Encoding::Protobuf => {
                self.transcode(&meta(), "PartialObjectMetadata", object.clone())
            }
            Representation::Metadata => {
                let mut partial = Vec::new();
                encode::write_partial(self.format, object, &mut partial)?;
                Ok(partial.into())
            }
            Representation::Table => self.table(object, self.include.clone().as_deref()),
        }
    }

    /// Encodes a stored object as a table with one row. Only the first table has the column definitions.
    fn table(&mut self, object: &Bytes, include: Option<&str>) -> Result<Bytes, Status> {
        let columns_sent = std::mem::replace(&mut self.columns_sent, true);
        let columns = if columns_sent { Value::Null } else { table::columns(&*self.kind) };
        let objects = std::slice::from_ref(object);
        table::encode(&self.clock, self.format, &*self.kind, objects, json!({}), include, &columns).map(Bytes::from)
    }

    /// Transcodes JSON to the negotiated encoding.
    fn transcode(&self, api_version: &str, kind: &str, json: Bytes) -> Result<Bytes, Status> {
        if self.format.encoding != Encoding::Protobuf {
            return Ok(json);
        }
        let encoded = Protobuf::shared().encode(api_version, kind, &json);
        encoded.map(Bytes::from).map_err(encode::failure)
    }

    /// Writes an event frame around an encoded object.
    fn write(&mut self, event: &str, body: &[u8]) {
        self.sent.fetch_add(1, Ordering::Relaxed);
        self.buffer.reserve(std::mem::take(&mut self.last_length).max(body.len() + 48));
        if self.format.encoding == Encoding::Protobuf {
            return Protobuf::write_watch_frame(event, body, &mut self.buffer);
        }
        self.buffer.extend_from_slice(b"{\"type\":\"");
        self.buffer.extend_from_slice(event.as_bytes());
        self.buffer.extend_from_slice(b"\",\"object\":");
        self.buffer.extend_from_slice(body);
        self.buffer.extend_from_slice(b"}\n");
    }
}
