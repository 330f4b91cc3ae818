//! Evaluates range requests on a snapshot.

use std::cmp::Ordering;

use bytes::Bytes;
use corten_grpc::etcd::range_request::{SortOrder, SortTarget};
use corten_grpc::etcd::{KeyValue, RangeRequest, RangeResponse};
use corten_store::script::KeyRange;
use corten_store::{Entry, Revision, Snapshot, Store};

use crate::errors::{self, EtcdError};

pub(crate) fn validate(request: &RangeRequest) -> Result<(), EtcdError> {
    if request.key.is_empty() {
        return Err(errors::EMPTY_KEY);
    }
    let is_valid = SortOrder::try_from(request.sort_order).is_ok() && SortTarget::try_from(request.sort_target).is_ok();
    if is_valid { Ok(()) } else { Err(errors::INVALID_SORT) }
}

/// Returns the compaction revision as etcd defines it: the first whose events are available; 0 if all are.
///
/// The store keeps the state of its oldest revision but not the events, so that revision is hidden.
pub(crate) fn compaction_revision(store: &Store) -> Revision {
    match store.compacted() {
        (0 | 1, 0) => 0,
        (oldest, _) => oldest + 1,
    }
}

/// Returns the state that a request asks for, or `None` if it asks for the current one.
pub(crate) fn historical(store: &Store, request: &RangeRequest) -> Result<Option<Snapshot>, EtcdError> {
    let Some(revision) = u64::try_from(request.revision).ok().filter(|revision| *revision > 0) else { return Ok(None) };
    if revision < compaction_revision(store).min(store.revision()) {
        return Err(errors::COMPACTED);
    }
    Ok(Some(store.snapshot_at(revision)?))
}

/// Returns the response without its header.
pub(crate) fn evaluate(request: &RangeRequest, state: &Snapshot) -> RangeResponse {
    let bounds = KeyRange { start: request.key.clone(), end: request.range_end.clone() }.bounds();
    let count = state.range(bounds.clone()).count().try_into().unwrap_or(i64::MAX);
    if request.count_only {
        return RangeResponse { count, ..RangeResponse::default() };
    }
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let (target, descends) = (request.sort_target(), request.sort_order() == SortOrder::Descend);
    let is_sorted = target == SortTarget::Key && !descends;
    let matching = state.range(bounds).filter(|(_, entry)| {
        is_between(entry.mod_revision, request.min_mod_revision, request.max_mod_revision)
            && is_between(entry.create_revision, request.min_create_revision, request.max_create_revision)
    });
    let mut found: Vec<_> = matching.take(if is_sorted { limit.saturating_add(1) } else { usize::MAX }).collect();
    if !is_sorted {
        found.sort_by(|a, b| if descends { compare(target, b, a) } else { compare(target, a, b) });
    }
    let convert = |(key, entry): &(&Bytes, &Entry)| match key_value(key, entry) {
        pair if request.keys_only => KeyValue { value: Bytes::new(), ..pair },
        pair => pair,
    };
    RangeResponse {
        header: None,
        kvs: found.iter().take(limit).map(convert).collect(),
        more: found.len() > limit,
        count,
    }
}

pub(crate) fn key_value(key: &Bytes, entry: &Entry) -> KeyValue {
    KeyValue {
        key: key.clone(),
        create_revision: entry.create_revision.cast_signed(),
        mod_revision: entry.mod_revision.cast_signed(),
        version: entry.version.cast_signed(),
        value: entry.value.clone(),
        lease: entry.lease,
    }
}

/// A limit of 0 is none.
fn is_between(revision: Revision, min: i64, max: i64) -> bool {
    revision.cast_signed() >= min && (max == 0 || revision.cast_signed() <= max)
}

fn compare(target: SortTarget, (a_key, a): &(&Bytes, &Entry), (b_key, b): &(&Bytes, &Entry)) -> Ordering {
    match target {
        SortTarget::Key => a_key.cmp(b_key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}
