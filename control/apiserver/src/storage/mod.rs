//! Object storage: the kind registry, keys, encoding, conversion and the commit transaction.

pub(crate) mod claims;
pub(crate) mod commit;
pub(crate) mod conversion;
mod expiry;
pub(crate) mod filter;
pub(crate) mod kinds;
pub(crate) mod layout;
pub(crate) mod placeholder;
mod pods_by_label;
pub(crate) mod pods_by_node;
pub(crate) mod synced_index;

use std::sync::Arc;

use bytes::Bytes;
use corten_api::Typed;
use corten_api::status::Status;
use corten_base::{Clock, Random};
use corten_store::{Compare, Entry, Op, Outcome, Revision, Snapshot, Store, StoreError, Txn};
use serde_json::{Map, Value};

use crate::http::route::Target;
use crate::outbound::Outbound;
use kinds::{KindIndex, Kinds};
use pods_by_label::PodsByLabel;
use pods_by_node::PodsByNode;
use synced_index::SyncedIndex;

/// The store, with the clock and the random source that go into stored objects.
pub(crate) struct Storage {
    store: Store,
    clock: Clock,
    random: Random,
    /// Whether Services can get IPv6 cluster IPs.
    dual_stack: bool,
    shared_lease: tokio::sync::Mutex<Option<expiry::SharedLease>>,
    kinds: SyncedIndex<KindIndex>,
    pub(crate) pods: Arc<SyncedIndex<PodsByNode>>,
    pods_by_label: SyncedIndex<PodsByLabel>,
    /// Calls conversion webhooks.
    outbound: Arc<Outbound>,
}

impl Storage {
    pub(crate) fn new(store: Store, clock: Clock, random: Random, dual_stack: bool, outbound: Arc<Outbound>) -> Self {
        let (kinds, pods) = (SyncedIndex::new(store.clone()), Arc::new(SyncedIndex::new(store.clone())));
        let (pods_by_label, shared_lease) = (SyncedIndex::new(store.clone()), tokio::sync::Mutex::default());
        Self { store, clock, random, dual_stack, shared_lease, kinds, pods, pods_by_label, outbound }
    }

    /// Returns the kinds as of the latest revision. The `Arc` is the same until a definition changes.
    pub(crate) fn kinds(&self) -> Arc<Kinds> {
        self.kinds.read(|index| Arc::clone(&index.kinds))
    }

    /// Returns once a CustomResourceDefinition has changed after `revision`, or may have.
    pub(crate) async fn kinds_changed(&self, revision: Revision) {
        changed(&self.store, kinds::DEFINITIONS_PREFIX.into(), revision).await;
    }

    /// Returns an object in the form that the pipeline has for the target's kind, or 404.
    pub(crate) async fn read(&self, target: &Target) -> Result<Bytes, Status> {
        let mut bytes = self.get_bytes(target)?;
        self.to_request_version(&*target.kind, std::slice::from_mut(&mut bytes)).await?;
        Ok(bytes)
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        self.store.snapshot()
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.clock
    }

    pub(crate) fn random(&self) -> &Random {
        &self.random
    }

    /// Generates the UID of a new object.
    pub(crate) fn new_uid(&self) -> String {
        uuid::Builder::from_random_bytes(self.random.bytes16()).into_uuid().to_string()
    }

    /// Returns the stored bytes of an object, or 404.
    pub(crate) fn get_bytes(&self, target: &Target) -> Result<Bytes, Status> {
        self.entry(target).map(|entry| entry.value)
    }

    /// Returns the store's entry of an object.
    pub(crate) fn entry(&self, target: &Target) -> Result<Entry, Status> {
        let key = key(target.kind.storage(), target.namespace.as_deref(), target.name());
        self.snapshot().get(&key).cloned().ok_or_else(|| Status::not_found(target.kind.names(), target.name()))
    }

    /// Returns a decoded object, or 404.
    pub(crate) fn get<T: Typed>(&self, target: &Target) -> Result<T, Status> {
        parse(&self.get_bytes(target)?)
    }

    /// Executes a transaction.
    pub(crate) async fn transact(&self, txn: Txn) -> Result<Outcome, Status> {
        let result = self.store.transact(txn).await;
        // The shared lease can end early, for example while the machine is suspended.
        if let Err(StoreError::LeaseNotFound(id)) = &result {
            self.shared_lease.lock().await.take_if(|lease| lease.id == *id);
        }
        result.map_err(unavailable)
    }

    /// Executes writes that do not depend on each other, each with the conditions on its own key, in transactions that
    /// an external etcd accepts. Returns false on a conflict.
    pub(crate) async fn transact_independent(&self, txn: Txn) -> Result<bool, Status> {
        const MAX_OPERATIONS: usize = 100;
        for then in txn.then.chunks(if self.store.is_shared() { MAX_OPERATIONS } else { usize::MAX }) {
            let compare = txn.compare.iter().filter(|compare| then.iter().any(|op| op.key() == compare.key()));
            let part = Txn { compare: compare.cloned().collect(), then: then.to_vec() };
            if let Outcome::Conflict { .. } = self.transact(part).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns once a key under `prefix` has changed after `revision`, or that revision is compacted.
pub(crate) async fn changed(store: &Store, prefix: Bytes, revision: Revision) {
    if let Ok(mut watch) = store.watch(prefix, revision) {
        let _ = watch.next().await;
    }
}

/// Key of an object.
pub(crate) fn key(storage: &str, namespace: Option<&str>, name: &str) -> Bytes {
    match namespace {
        Some(namespace) => Bytes::from(format!("/registry/{storage}/{namespace}/{name}")),
        None => Bytes::from(format!("/registry/{storage}/{name}")),
    }
}

/// Returns the key prefix of a kind, in one namespace or in all.
pub(crate) fn prefix(storage: &str, namespace: Option<&str>) -> Bytes {
    key(storage, namespace, "")
}

/// Canonical JSON of an object, and where the store is to stamp the digits of its resourceVersion.
pub fn encode(object: &Value) -> Result<(Bytes, u32), Status> {
    const STAMP: &[u8] = b"\"metadata\":{\"resourceVersion\":\"";
    let mut text = Vec::with_capacity(4096);
    text.push(b'{');
    for field in ["apiVersion", "kind"] {
        push(&mut text, field, &object[field])?;
        text.push(b',');
    }
    text.extend_from_slice(STAMP);
    let offset = text.len();
    text.push(b'"');
    let empty = Map::new();
    for (name, value) in object["metadata"].as_object().unwrap_or(&empty) {
        if name != "resourceVersion" {
            text.push(b',');
            push(&mut text, name, value)?;
        }
    }
    text.push(b'}');
    for (name, value) in object.as_object().unwrap_or(&empty) {
        if !["apiVersion", "kind", "metadata"].contains(&name.as_str()) {
            text.push(b',');
            push(&mut text, name, value)?;
        }
    }
    text.push(b'}');
    // Queues and logs count its length.
    text.shrink_to_fit();
    let offset = u32::try_from(offset).map_err(Status::internal)?;
    Ok((Bytes::from(text), offset))
}

/// Appends `"name":value`.
fn push(text: &mut Vec<u8>, name: &str, value: &Value) -> Result<(), Status> {
    serde_json::to_writer(&mut *text, name).map_err(Status::internal)?;
    text.push(b':');
    serde_json::to_writer(&mut *text, value).map_err(Status::internal)
}

/// Encodes an object with the given resourceVersion, for a dry run response.
pub(crate) fn encode_at_revision(object: &Value, revision: Revision) -> Result<Bytes, Status> {
    let (bytes, at) = encode(object)?;
    check_size(object, bytes.len())?;
    let at = usize::try_from(at).map_err(Status::internal)?;
    Ok([&bytes[..at], revision.to_string().as_bytes(), &bytes[at..]].concat().into())
}

/// Encodes an object without a resourceVersion, for the response to a dry run of a create.
pub(crate) fn encode_unversioned(object: &Value) -> Result<Bytes, Status> {
    let (bytes, at) = encode(object)?;
    check_size(object, bytes.len())?;
    let (before, after) = bytes.split_at(usize::try_from(at).map_err(Status::internal)?);
    let before = before.strip_suffix(b"\"resourceVersion\":\"").unwrap_or(before);
    let after = after.strip_prefix(b"\",").unwrap_or(&after[1..]);
    Ok([before, after].concat().into())
}

/// Decodes a stored object.
pub(crate) fn decode(entry: &Entry) -> Result<Value, Status> {
    parse(&entry.value)
}

fn parse<T: Typed>(bytes: &[u8]) -> Result<T, Status> {
    T::from_json(bytes).map_err(|error| Status::internal(format!("a stored object is damaged: {error}")))
}

/// Reads and decodes an object, if it exists.
pub(crate) fn find<T: Typed>(
    snapshot: &Snapshot,
    storage: &str,
    namespace: Option<&str>,
    name: &str,
) -> Result<Option<T>, Status> {
    snapshot.get(&key(storage, namespace, name)).map(|entry| parse(&entry.value)).transpose()
}

/// Returns a stored object's bytes with another resourceVersion, as reported for a deletion.
pub(crate) fn restamped(entry: &Entry, revision: Revision) -> Bytes {
    let Some(at) = entry.stamp.and_then(|at| usize::try_from(at).ok()).filter(|&at| at <= entry.value.len()) else {
        return entry.value.clone();
    };
    let digits = entry.value[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    [&entry.value[..at], revision.to_string().as_bytes(), &entry.value[at + digits..]].concat().into()
}

/// Maximum size of a stored object: upstream's etcd request limit.
const MAX_OBJECT_BYTES: usize = 3 << 19;
/// Terminating objects may be larger, so that deletion metadata and conditions always fit.
const MAX_TERMINATING_OBJECT_BYTES: usize = 2 * MAX_OBJECT_BYTES;

/// Rejects an oversized object. The request body limit alone does not stop growth over many patches.
pub(crate) fn check_size(object: &Value, length: usize) -> Result<(), Status> {
    let limit =
        if object["metadata"]["deletionTimestamp"].is_null() { MAX_OBJECT_BYTES } else { MAX_TERMINATING_OBJECT_BYTES };
    if length <= limit {
        return Ok(());
    }
    let message = format!("Request entity too large: the object would have {length} bytes, and limit is {limit}");
    Err(Status::failure(413, "RequestEntityTooLarge", message))
}

/// Converts a store error. It has no `Retry-After`, on which client-go would repeat a write that may have taken effect.
pub(crate) fn unavailable(error: StoreError) -> Status {
    if let StoreError::TooLarge(why) = error {
        return Status::failure(413, "RequestEntityTooLarge", why);
    }
    let message = format!("the store is unavailable: {}", corten_base::chain(&error));
    let mut status = Status::failure(503, "ServiceUnavailable", message);
    status.details = Some(Value::Object(Map::new()));
    status
}

/// Decodes the objects of a resource, and skips those that are damaged.
pub(crate) fn objects(
    snapshot: &Snapshot,
    storage: &str,
    namespace: Option<&str>,
    matches: impl Fn(&Value) -> bool,
) -> Vec<Value> {
    let prefix = prefix(storage, namespace);
    snapshot.prefix(&prefix).filter_map(|(_, entry)| decode(entry).ok()).filter(matches).collect()
}

/// Adds the write of an object to a transaction, on the condition that its key is at `revision` (0 if it is absent).
pub(crate) fn put_at(txn: &mut Txn, key: Bytes, revision: Revision, object: &Value) -> Result<(), Status> {
    let (value, stamp) = encode(object)?;
    txn.compare.push(Compare::ModRevision(key.clone(), revision));
    txn.then.push(Op::Put { key, value, stamp: Some(stamp), lease: 0 });
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn clients_are_not_told_to_repeat_an_unconfirmed_write() {
        let response = crate::http::response::status(&unavailable(StoreError::Unknown(String::new())));
        assert_eq!((response.status().as_u16(), response.headers().get("retry-after")), (503, None));
    }

    #[test]
    fn the_stamp_lands_in_the_resource_version() {
        let object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "resourceVersion": "9"}, "spec": {"x": [1]}});
        let (bytes, at) = encode(&object).expect("encodes");
        let at = usize::try_from(at).expect("small");
        let stamped = [&bytes[..at], b"42", &bytes[at..]].concat();
        let read: Value = serde_json::from_slice(&stamped).expect("JSON");
        let expected = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "resourceVersion": "42"}, "spec": {"x": [1]}});
        assert_eq!(read, expected);
        let entry = Entry {
            value: stamped.into(),
            create_revision: 1,
            mod_revision: 42,
            version: 1,
            lease: 0,
            stamp: u32::try_from(at).ok(),
        };
        let read: Value = serde_json::from_slice(&restamped(&entry, 1000)).expect("JSON");
        assert_eq!(read["metadata"]["resourceVersion"], "1000");
    }
}
