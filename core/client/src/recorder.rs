//! Event recorder.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Event, EventSource, ObjectReference};
use corten_api::meta::{ObjectMeta, Time};
use corten_base::{Clock, Timestamp, chain};
use futures::FutureExt;
use futures::future::join_all;
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Client, Resource, ResourceExt};
use serde_json::json;
use tokio::sync::mpsc;

use crate::api::Api;
use crate::event_code::EventCode;

/// Maximum queued events. Further ones are dropped, so that recording never blocks.
const QUEUE_CAPACITY: usize = 1024;
/// Maximum concurrent writes.
const BATCH_SIZE: usize = 64;
const MAX_MESSAGE_BYTES: usize = 8 << 10;
/// Number of distinct events cached, so that a repeat increments the count of the existing event.
const CACHE_CAPACITY: usize = 3500;

/// Number of names tried when an event name is already taken.
const NAME_ATTEMPTS: i64 = 16;

/// Burst size and refill interval of the rate limit for each object and event type, as in client-go. Repeated failures
/// must not flood the store.
const BURST: u32 = 25;
const REFILL_INTERVAL: Duration = Duration::from_secs(300);

/// Records events as one component. Clones share a queue.
#[derive(Clone, Debug)]
pub struct Recorder {
    sender: mpsc::Sender<Box<PendingEvent>>,
}

#[derive(Clone, Debug)]
struct PendingEvent {
    object: ObjectReference,
    kind: &'static str,
    reason: String,
    message: String,
    code: Option<EventCode>,
    at: Time,
    clock: Clock,
}

/// Returns the `ObjectReference` of an object.
#[must_use]
pub fn reference<K: Resource<DynamicType = ()>>(object: &K) -> ObjectReference {
    ObjectReference {
        api_version: Some(K::api_version(&()).into_owned()),
        kind: Some(K::kind(&()).into_owned()),
        name: Some(object.name_any()),
        namespace: object.namespace(),
        uid: object.uid(),
        resource_version: object.resource_version(),
        field_path: None,
    }
}

/// Spawns the task that writes the events of one component and, optionally, host.
fn start(client: Client, component: &str, host: Option<String>) -> mpsc::Sender<Box<PendingEvent>> {
    let (sender, mut receiver) = mpsc::channel::<Box<PendingEvent>>(QUEUE_CAPACITY);
    let source = EventSource { component: Some(component.to_owned()), host };
    tokio::spawn(async move {
        let (mut history, mut next) = (History::default(), None);
        loop {
            let first = if next.is_some() { next.take() } else { receiver.recv().await };
            let Some(first) = first else { return };
            let batch;
            (batch, next) = take_batch(first, &mut receiver);
            history.write_all(&client, &source, &batch).await;
        }
    });
    sender
}

/// Returns queued events that can be written at once, and the one after them if it had to be taken too. The events of an
/// object keep their order, so a batch has one for each.
#[expect(clippy::vec_box, reason = "the queue's events are boxed")]
fn take_batch(
    first: Box<PendingEvent>,
    receiver: &mut mpsc::Receiver<Box<PendingEvent>>,
) -> (Vec<Box<PendingEvent>>, Option<Box<PendingEvent>>) {
    let mut batch = vec![first];
    while batch.len() < BATCH_SIZE
        && let Ok(next) = receiver.try_recv()
    {
        if batch.iter().any(|earlier| earlier.object.uid == next.object.uid) {
            return (batch, Some(next));
        }
        batch.push(next);
    }
    (batch, None)
}

/// An event in the API: the timestamp in its name, and its count.
type Recorded = (i64, i32);

/// The state for deduplication and rate limiting.
#[derive(Default)]
struct History {
    /// By the hash of the content.
    recorded: HashMap<u64, Recorded>,
    /// By the hash of the object's UID and the event's type.
    buckets: HashMap<u64, TokenBucket>,
    last_stamp: i64,
}

impl History {
    /// Writes the events concurrently, so that the store commits them together.
    async fn write_all(&mut self, client: &Client, source: &EventSource, batch: &[Box<PendingEvent>]) {
        if self.recorded.len() >= CACHE_CAPACITY {
            self.recorded.clear();
        }
        let mut writes = Vec::new();
        for pending in batch {
            if !self.take_token(pending) {
                continue;
            }
            let object = &pending.object;
            // Event names contain a timestamp, which must be unique.
            self.last_stamp = i64::try_from(pending.clock.now().as_nanosecond()).unwrap_or(0).max(self.last_stamp + 1);
            let identity = hash((&object.uid, &object.field_path, pending.kind, &pending.reason, &pending.message));
            let written = write(client, source, self.recorded.get(&identity).copied(), pending, self.last_stamp);
            writes.push(written.map(move |result| (identity, pending, result)));
        }
        for (identity, pending, result) in join_all(writes).await {
            match result {
                Ok(recorded) => self.recorded.extend(recorded.map(|recorded| (identity, recorded))),
                Err(error) => tracing::debug!(reason = pending.reason, error = chain(&error), "cannot record event"),
            }
        }
    }

    /// Returns whether the rate limit allows an event. Warnings have their own limit, because a pod with eight
    /// containers uses up that of normal events just by starting.
    fn take_token(&mut self, pending: &PendingEvent) -> bool {
        if self.buckets.len() >= CACHE_CAPACITY {
            self.buckets.clear();
        }
        let (key, now) = (hash((&pending.object.uid, pending.kind)), pending.at.0);
        self.buckets.entry(key).or_insert_with(|| TokenBucket::full(now)).take(now)
    }
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// The rate limiter for an object's events of one type.
struct TokenBucket {
    tokens: u32,
    /// Start of the current refill interval.
    since: Timestamp,
}

impl TokenBucket {
    fn full(now: Timestamp) -> Self {
        Self { tokens: BURST, since: now }
    }

    fn take(&mut self, now: Timestamp) -> bool {
        while self.tokens < BURST && now >= self.since + REFILL_INTERVAL {
            self.since += REFILL_INTERVAL;
            self.tokens += 1;
        }
        if self.tokens == BURST {
            self.since = now;
        }
        let allowed = self.tokens > 0;
        self.tokens = self.tokens.saturating_sub(1);
        allowed
    }
}

impl Recorder {
    /// Creates a recorder. `host` is the node name for components that run on a node.
    #[must_use]
    pub fn new(client: Client, component: &str, host: Option<String>) -> Arc<Self> {
        Arc::new(Self { sender: start(client, component, host) })
    }

    /// Records a `Normal` event.
    pub fn normal(&self, clock: &Clock, object: ObjectReference, reason: &str, message: impl Into<String>) {
        self.record(clock, object, "Normal", reason, message.into(), None);
    }

    /// Records a `Warning` event.
    pub fn warning(&self, clock: &Clock, object: ObjectReference, reason: &str, message: impl Into<String>) {
        self.record(clock, object, "Warning", reason, message.into(), None);
    }

    /// Records a `Warning` event that may have a code.
    pub fn coded_warning(
        &self,
        clock: &Clock,
        object: ObjectReference,
        reason: &str,
        message: String,
        code: Option<EventCode>,
    ) {
        self.record(clock, object, "Warning", reason, message, code);
    }

    fn record(
        &self,
        clock: &Clock,
        object: ObjectReference,
        kind: &'static str,
        reason: &str,
        mut message: String,
        code: Option<EventCode>,
    ) {
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
        message.shrink_to_fit();
        let at = Time(clock.now());
        let pending = PendingEvent { object, kind, reason: reason.to_owned(), message, code, at, clock: clock.clone() };
        let _ = self.sender.try_send(Box::new(pending));
    }
}

/// Counts the event in an `earlier` one, or creates it. Returns `None` if it found no free name.
async fn write(
    client: &Client,
    source: &EventSource,
    earlier: Option<Recorded>,
    pending: &PendingEvent,
    stamp: i64,
) -> Result<Option<Recorded>, kube::Error> {
    let object = &pending.object;
    let namespace =
        object.namespace.clone().filter(|namespace| !namespace.is_empty()).unwrap_or_else(|| "default".to_owned());
    let api: Api<Event> = Api::namespaced(client.clone(), &namespace);
    let name = |stamp: i64| format!("{}.{stamp:x}", object.name.as_deref().unwrap_or_default());
    if let Some((stamp, count)) = earlier {
        let change = json!({"count": count + 1, "lastTimestamp": pending.at, "message": pending.message});
        match api.patch(&name(stamp), &PatchParams::default(), &Patch::Merge(&change)).await {
            Ok(_) => return Ok(Some((stamp, count + 1))),
            // The event has expired; create a new one.
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(error) => return Err(error),
        }
    }
    let annotations = pending.code.as_ref().and_then(EventCode::annotations);
    let mut event = Event {
        metadata: ObjectMeta { namespace: Some(namespace), annotations, ..ObjectMeta::default() },
        involved_object: object.clone(),
        reason: Some(pending.reason.clone()),
        message: Some(pending.message.clone()),
        type_: Some(pending.kind.to_owned()),
        source: Some(source.clone()),
        reporting_component: source.component.clone(),
        reporting_instance: source.host.clone(),
        first_timestamp: Some(pending.at.clone()),
        last_timestamp: Some(pending.at.clone()),
        count: Some(1),
        ..Event::default()
    };
    // Another component may have recorded an event for the same object with the same timestamp.
    for stamp in stamp..stamp + NAME_ATTEMPTS {
        event.metadata.name = Some(name(stamp));
        match api.create(&PostParams::default(), &event).await {
            Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => {}
            result => return result.map(|_| Some((stamp, 1))),
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_has_one_event_of_each_object() {
        let (sender, mut receiver) = mpsc::channel(QUEUE_CAPACITY);
        let recorder = Recorder { sender };
        for uid in [0, 1, 2, 1].into_iter().chain(3..BATCH_SIZE + 10) {
            let object = ObjectReference { uid: Some(uid.to_string()), ..ObjectReference::default() };
            recorder.normal(&Clock::system(), object, "Scheduled", "");
        }
        let (batch, next) = take_batch(receiver.try_recv().expect("an event"), &mut receiver);
        let next = next.expect("the second event of an object");
        assert_eq!((batch.len(), next.object.uid.as_deref()), (3, Some("1")));
        let (batch, next) = take_batch(next, &mut receiver);
        assert_eq!((batch.len(), next.is_none(), receiver.len()), (BATCH_SIZE, true, 8));
    }

    #[test]
    fn normal_events_do_not_use_up_the_limit_of_warnings() {
        let (sender, mut receiver) = mpsc::channel(QUEUE_CAPACITY);
        let (recorder, clock) = (Recorder { sender }, Clock::system());
        let pod = || ObjectReference { uid: Some("pod".to_owned()), ..ObjectReference::default() };
        let mut history = History::default();
        let mut allowed =
            || std::iter::from_fn(|| receiver.try_recv().ok()).filter(|event| history.take_token(event)).count();
        for _ in 0..40 {
            recorder.normal(&clock, pod(), "Started", "");
        }
        assert_eq!(allowed(), 25);
        for _ in 0..40 {
            recorder.warning(&clock, pod(), "Unhealthy", "");
        }
        assert_eq!(allowed(), 25);
    }

    #[test]
    fn events_are_rate_limited_per_object() {
        let mut bucket = TokenBucket::full(Timestamp::UNIX_EPOCH);
        // An event every ten seconds for an hour.
        let allowed =
            (0..360).filter(|step| bucket.take(Timestamp::UNIX_EPOCH + Duration::from_secs(step * 10))).count();
        assert_eq!(allowed, 25 + 11);
        // After a day without events.
        let later = Timestamp::UNIX_EPOCH + Duration::from_secs(90_000);
        assert_eq!((0..100).filter(|_| bucket.take(later)).count(), 25);
    }
}
