//! Converts the store's transactions to etcd's, and their results back.

use bytes::Bytes;
use corten_grpc::etcd::compare::{CompareTarget, TargetUnion};
use corten_grpc::etcd::request_op::Request;
use corten_grpc::etcd::response_op::Response;
use corten_grpc::etcd::{self as pb, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest};

use super::record::{self, Cluster};
use super::{PREFIX, value};
use crate::error::StoreError;
use crate::machine::stamped;
use crate::model::{Compare, Entry, LeaseId, Op, Revision, Txn};

/// Whether a key belongs to the store's users.
pub(super) fn is_visible(key: &[u8]) -> bool {
    key.starts_with(PREFIX) && key != record::KEY
}

pub(super) fn check_key(key: &[u8]) -> Result<(), StoreError> {
    let refusal = || format!("the key {} is reserved or outside {}", key.escape_ascii(), PREFIX.escape_ascii());
    if is_visible(key) { Ok(()) } else { Err(StoreError::Refused(refusal())) }
}

/// Converts a transaction. If it encrypts a value, it also requires that the data keys are still current.
pub(super) fn txn(txn: &Txn, cluster: &Cluster, encrypted_prefix: &[u8]) -> Result<TxnRequest, StoreError> {
    let mut request = TxnRequest::default();
    for condition in &txn.compare {
        check_key(condition.key())?;
        request.compare.push(compare(condition, cluster));
    }
    let mut encrypts = false;
    for op in &txn.then {
        let key = op.key();
        check_key(key)?;
        let op = match op {
            Op::Put { value, stamp, lease, .. } => {
                let keys = key.starts_with(encrypted_prefix).then_some(&cluster.data_keys);
                encrypts |= keys.is_some();
                let (key, value) = (key.clone(), value::encode(value, *stamp, keys)?);
                Request::RequestPut(PutRequest { key, value, lease: *lease, prev_kv: true, ..PutRequest::default() })
            }
            Op::Delete { .. } => {
                Request::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() })
            }
        };
        request.success.push(RequestOp { request: Some(op) });
    }
    request.compare.extend(encrypts.then(|| cluster.is_unchanged()));
    Ok(request)
}

/// Returns the entries that a committed transaction wrote.
pub(super) fn puts(txn: &Txn, responses: &[pb::ResponseOp], cluster: &Cluster, revision: Revision) -> Vec<Entry> {
    let entry = |(op, response): (&Op, &pb::ResponseOp)| {
        let (Op::Put { value, stamp, lease, .. }, Some(Response::ResponsePut(response))) = (op, &response.response)
        else {
            return None;
        };
        let previous = response.prev_kv.as_ref();
        Some(Entry {
            value: stamp.map_or_else(|| value.clone(), |at| stamped(value, at, revision)),
            create_revision: previous.map_or(revision, |previous| cluster.store_revision(previous.create_revision)),
            mod_revision: revision,
            version: previous.map_or(0, |previous| previous.version.cast_unsigned()) + 1,
            lease: *lease,
            stamp: *stamp,
        })
    };
    txn.then.iter().zip(responses).filter_map(entry).collect()
}

pub(super) fn put(key: Bytes, value: Bytes, lease: LeaseId) -> RequestOp {
    RequestOp { request: Some(Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })) }
}

/// etcd's TTLs are whole seconds.
pub(super) fn grant(id: LeaseId, ttl_millis: u64) -> LeaseGrantRequest {
    LeaseGrantRequest { id, ttl: ttl_millis.div_ceil(1000).cast_signed() }
}

fn compare(condition: &Compare, cluster: &Cluster) -> pb::Compare {
    // No key has revision -1.
    let operand = |revision: Revision| if revision == 0 { 0 } else { cluster.etcd_revision(revision).unwrap_or(-1) };
    let (target, operand) = match condition {
        Compare::ModRevision(_, revision) => (CompareTarget::Mod, TargetUnion::ModRevision(operand(*revision))),
        Compare::CreateRevision(_, revision) => {
            (CompareTarget::Create, TargetUnion::CreateRevision(operand(*revision)))
        }
    };
    pb::Compare {
        key: condition.key().clone(),
        target: target.into(),
        target_union: Some(operand),
        ..Default::default()
    }
}
