//! The store transaction that writes one object together with its claims and quota charges.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use corten_api::status::Status;
use corten_kinds::AnyKind;
use corten_store::{Compare, Entry, Op, Outcome, Revision, Snapshot, Store, Txn};
use serde_json::Value;

use super::{Storage, check_size, claims, encode, put_at, unavailable};

/// A write of one object.
pub(crate) struct Commit<'a> {
    pub(crate) kind: &'a dyn AnyKind,
    pub(crate) key: Bytes,
    /// The stored object and revision that the write is based on.
    pub(crate) old: Option<(&'a Value, Revision)>,
    /// The new object; `None` deletes.
    pub(crate) new: Option<&'a Value>,
    pub(crate) time_to_live: Option<Duration>,
    /// Quota updates to write in the same transaction.
    pub(crate) charges: &'a Charges,
    /// The key and revision of a custom object's definition.
    pub(crate) definition: Option<(Bytes, Revision)>,
}

/// The result of a commit.
pub(crate) enum CommitResult {
    /// Committed: the new entry (`None` for a deletion) and the revision.
    Done(Option<Entry>, Revision),
    /// The object changed concurrently.
    ObjectConflict,
    /// Another object holds one of its claims.
    AlreadyAllocated(String),
    /// A quota changed concurrently.
    QuotaConflict,
    /// The definition of a custom object changed concurrently.
    DefinitionConflict,
}

/// A quota usage update, committed with the write only if the quota is still at `revision`.
pub(crate) struct Charge {
    pub(crate) key: Bytes,
    pub(crate) revision: Revision,
    pub(crate) quota: Value,
}

/// All quota updates of a write.
#[derive(Default)]
pub(crate) struct Charges {
    pub(crate) list: Vec<Charge>,
    /// The fence of the namespace, if the object is counted.
    pub(crate) fence: Option<Fence>,
}

/// A key that is written whenever a quota of its namespace starts to limit something new, so that concurrent writes
/// conflict.
pub(crate) struct Fence {
    pub(crate) key: Bytes,
    /// The key's revision when the charges were computed.
    pub(crate) revision: Revision,
    /// Whether this write updates the key.
    pub(crate) moves: bool,
}

impl Fence {
    pub(crate) fn read(snapshot: &Snapshot, namespace: &str, moves: bool) -> Self {
        let key = claims::bare_key(&format!("quotas/{namespace}"));
        let revision = snapshot.get(&key).map_or(0, |entry| entry.mod_revision);
        Self { key, revision, moves }
    }
}

/// Commits a write together with the object's claims and quota charges.
pub(crate) async fn commit(storage: &Storage, commit: Commit<'_>) -> Result<CommitResult, Status> {
    let Commit { kind, key, old, new, time_to_live, charges, definition } = commit;
    let held = |object: Option<&Value>| object.map_or_else(BTreeSet::new, |o| kind.claims(o).into_iter().collect());
    let (before, after): (BTreeSet<String>, BTreeSet<String>) = (held(old.map(|(value, _)| value)), held(new));
    let expected = old.map_or(0, |(_, revision)| revision);
    let mut txn = Txn { compare: vec![Compare::ModRevision(key.clone(), expected)], then: Vec::new() };
    match new {
        Some(object) => {
            let (value, stamp) = encode(object)?;
            check_size(object, value.len())?;
            let lease = match time_to_live {
                Some(time_to_live) => Box::pin(storage.lease(time_to_live, value.len())).await?,
                None => 0,
            };
            txn.then.push(Op::Put { key: key.clone(), value, stamp: Some(stamp), lease });
        }
        None => txn.then.push(Op::Delete { key: key.clone() }),
    }
    let gained: Vec<&String> = after.difference(&before).collect();
    for claim in &gained {
        txn.compare.push(Compare::ModRevision(claims::key(claim), 0));
        txn.then.push(claims::allocate(storage, claim, &key, new.unwrap_or(&Value::Null))?);
    }
    for claim in before.difference(&after) {
        // Releasing a claim is rare. The snapshot is short-lived, so that it is not held during the transaction.
        if claims::is_held(&storage.snapshot(), claim, &key) {
            txn.then.push(Op::Delete { key: claims::key(claim) });
        }
    }
    for charge in &charges.list {
        put_at(&mut txn, charge.key.clone(), charge.revision, &charge.quota)?;
    }
    if let Some(Fence { key, revision, moves }) = &charges.fence {
        txn.compare.push(Compare::ModRevision(key.clone(), *revision));
        if *moves {
            txn.then.push(Op::Put { key: key.clone(), value: Bytes::new(), stamp: None, lease: 0 });
        }
    }
    txn.compare.extend(definition.clone().map(|(key, revision)| Compare::ModRevision(key, revision)));

    match storage.transact(txn).await? {
        Outcome::Committed { revision, puts } => {
            Ok(CommitResult::Done(puts.into_iter().next().filter(|_| new.is_some()), revision))
        }
        Outcome::Conflict { current, .. } => {
            let actual = current.first().and_then(Option::as_ref).map_or(0, |entry| entry.mod_revision);
            let last = current.last().and_then(Option::as_ref).map_or(0, |entry| entry.mod_revision);
            let taken = current.iter().skip(1).take(gained.len()).position(Option::is_some);
            Ok(match taken.and_then(|index| gained.get(index)) {
                Some(claim) => CommitResult::AlreadyAllocated((*claim).clone()),
                None if definition.is_some_and(|(_, revision)| revision != last) => CommitResult::DefinitionConflict,
                None if actual == expected => CommitResult::QuotaConflict,
                None => CommitResult::ObjectConflict,
            })
        }
    }
}

/// Removes an undecodable object and the claims that name its key. Returns `None` on conflict.
pub(crate) async fn remove(
    store: &Store,
    snapshot: &Snapshot,
    key: &Bytes,
    revision: Revision,
) -> Result<Option<Revision>, Status> {
    let keys = claims::held_by(snapshot, key).into_iter().chain([key.clone()]);
    let then = keys.map(|key| Op::Delete { key }).collect();
    let txn = Txn { compare: vec![Compare::ModRevision(key.clone(), revision)], then };
    match store.transact(txn).await.map_err(unavailable)? {
        Outcome::Committed { revision, .. } => Ok(Some(revision)),
        Outcome::Conflict { .. } => Ok(None),
    }
}
