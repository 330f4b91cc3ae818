//! Event recorder.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Event, EventSource, ObjectReference};
use corten_api::meta::{ObjectMeta, Time};
use corten_base::{Clock, Timestamp, chain};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Client, Resource, ResourceExt};
use serde_json::json;
use tokio::sync::mpsc;

use crate::api::Api;

/// Maximum queued events. Further ones are dropped, so that recording never blocks.
const QUEUE_CAPACITY: usize = 1024;
const MAX_MESSAGE_BYTES: usize = 8 << 10;
/// Number of distinct events cached, so that a repeat increments the count of the existing event.
const CACHE_CAPACITY: usize = 3500;

/// Number of names tried when an event name is already taken.
const NAME_ATTEMPTS: i64 = 16;

/// Burst size and refill interval of the per-object rate limit, as in client-go. Repeated failures must not flood the
/// store.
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
        let mut recorded: HashMap<u64, (i64, i32)> = HashMap::new();
        let mut last_stamp = 0;
        let mut buckets: HashMap<u64, TokenBucket> = HashMap::new();
        while let Some(pending) = receiver.recv().await {
            if recorded.len() >= CACHE_CAPACITY {
                recorded.clear();
            }
            if buckets.len() >= CACHE_CAPACITY {
                buckets.clear();
            }
            let uid = hash(&pending.object.uid);
            if !buckets.entry(uid).or_insert_with(|| TokenBucket::full(pending.at.0)).take(pending.at.0) {
                continue;
            }
            // Event names contain a timestamp, which must be unique.
            last_stamp = i64::try_from(pending.clock.now().as_nanosecond()).unwrap_or(0).max(last_stamp + 1);
            if let Err(error) = write(&client, &source, &mut recorded, &pending, last_stamp).await {
                tracing::debug!(reason = pending.reason, error = chain(&error), "cannot record event");
            }
        }
    });
    sender
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// Per-object event rate limiter.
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
        self.record(clock, object, "Normal", reason, message.into());
    }

    /// Records a `Warning` event.
    pub fn warning(&self, clock: &Clock, object: ObjectReference, reason: &str, message: impl Into<String>) {
        self.record(clock, object, "Warning", reason, message.into());
    }

    fn record(&self, clock: &Clock, object: ObjectReference, kind: &'static str, reason: &str, mut message: String) {
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
        message.shrink_to_fit();
        let at = Time(clock.now());
        let pending = PendingEvent { object, kind, reason: reason.to_owned(), message, at, clock: clock.clone() };
        let _ = self.sender.try_send(Box::new(pending));
    }
}

async fn write(
    client: &Client,
    source: &EventSource,
    recorded: &mut HashMap<u64, (i64, i32)>,
    pending: &PendingEvent,
    stamp: i64,
) -> Result<(), kube::Error> {
    let object = &pending.object;
    let namespace =
        object.namespace.clone().filter(|namespace| !namespace.is_empty()).unwrap_or_else(|| "default".to_owned());
    let api: Api<Event> = Api::namespaced(client.clone(), &namespace);
    let identity = hash((&object.uid, &object.field_path, pending.kind, &pending.reason, &pending.message));
    let name = |stamp: i64| format!("{}.{stamp:x}", object.name.as_deref().unwrap_or_default());
    if let Some((stamp, count)) = recorded.get_mut(&identity) {
        let change = json!({"count": *count + 1, "lastTimestamp": pending.at, "message": pending.message});
        match api.patch(&name(*stamp), &PatchParams::default(), &Patch::Merge(&change)).await {
            Ok(_) => {
                *count += 1;
                return Ok(());
            }
            // The event has expired; create a new one.
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            Err(error) => return Err(error),
        }
    }
    let mut event = Event {
        metadata: ObjectMeta { namespace: Some(namespace), ..ObjectMeta::default() },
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
            result => {
                result?;
                recorded.insert(identity, (stamp, 1));
                break;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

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
