//! Validates transactions, and converts them to the store's scripts.

use std::collections::BTreeSet;

use bytes::Bytes;
use corten_grpc::etcd::compare::{CompareResult, CompareTarget, TargetUnion};
use corten_grpc::etcd::request_op::Request;
use corten_grpc::etcd::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use corten_grpc::tonic::Status;
use corten_store::script::{Condition, KeyRange, Operand, Relation, Script};

use crate::errors::{self, EtcdError};
use crate::range;

/// etcd's default limit for the conditions and for each branch. Nested transactions share it.
const MAX_OPS: usize = 128;

/// Checks what can be checked without the store's state.
pub(crate) fn validate(request: &TxnRequest) -> Result<(), EtcdError> {
    validate_within(request, MAX_OPS)?;
    Changes::of_txn(request).map(drop)
}

fn validate_within(request: &TxnRequest, max_ops: usize) -> Result<(), EtcdError> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = max_ops.checked_sub(ops).ok_or(errors::TOO_MANY_OPS)?;
    request.compare.iter().try_for_each(|compare| validate_key(&compare.key))?;
    request.success.iter().chain(&request.failure).try_for_each(|op| match &op.request {
        Some(Request::RequestRange(range)) => range::validate(range),
        Some(Request::RequestPut(put)) => validate_put(put),
        Some(Request::RequestDeleteRange(delete)) => validate_key(&delete.key),
        Some(Request::RequestTxn(nested)) => validate_within(nested, left),
        None => Err(errors::KEY_NOT_FOUND),
    })
}

pub(crate) fn validate_key(key: &[u8]) -> Result<(), EtcdError> {
    if key.is_empty() { Err(errors::EMPTY_KEY) } else { Ok(()) }
}

pub(crate) fn validate_put(put: &PutRequest) -> Result<(), EtcdError> {
    validate_key(&put.key)?;
    match put {
        put if put.ignore_value && !put.value.is_empty() => Err(errors::VALUE_PROVIDED),
        put if put.ignore_lease && put.lease != 0 => Err(errors::LEASE_PROVIDED),
        _ => Ok(()),
    }
}

/// The keys that operations may change.
#[derive(Default)]
struct Changes {
    puts: BTreeSet<Bytes>,
    deletes: Vec<KeyRange>,
}

impl Changes {
    /// The two branches exclude each other, so they may change the same key.
    fn of_txn(request: &TxnRequest) -> Result<Self, EtcdError> {
        Ok(Self::of_branch(&request.success)?.union(Self::of_branch(&request.failure)?))
    }

    fn of_branch(ops: &[RequestOp]) -> Result<Self, EtcdError> {
        ops.iter().try_fold(Self::default(), |earlier, op| {
            let next = match &op.request {
                Some(Request::RequestPut(put)) => Self { puts: [put.key.clone()].into(), deletes: Vec::new() },
                Some(Request::RequestDeleteRange(delete)) => {
                    let range = KeyRange { start: delete.key.clone(), end: delete.range_end.clone() };
                    Self { puts: BTreeSet::new(), deletes: vec![range] }
                }
                Some(Request::RequestTxn(nested)) => Self::of_txn(nested)?,
                Some(Request::RequestRange(_)) | None => return Ok(earlier),
            };
            if !earlier.puts.is_disjoint(&next.puts) || earlier.deletes_put_of(&next) || next.deletes_put_of(&earlier) {
                return Err(errors::DUPLICATE_KEY);
            }
            Ok(earlier.union(next))
        })
    }

    fn deletes_put_of(&self, other: &Self) -> bool {
        !other.puts.is_empty() && self.deletes.iter().any(|range| other.puts.range(range.bounds()).next().is_some())
    }

    fn union(mut self, other: Self) -> Self {
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
        self
    }
}

/// Converts a valid transaction. `read` returns the step for a range request.
pub(crate) fn script(request: &TxnRequest, read: &mut dyn FnMut(&RangeRequest) -> Script) -> Result<Script, Status> {
    let mut branch = |ops: &[RequestOp]| -> Result<Vec<Script>, Status> {
        let step = |request: &Request| match request {
            Request::RequestRange(range) => Ok(read(range)),
            Request::RequestPut(request) => Ok(put(request)),
            Request::RequestDeleteRange(request) => Ok(delete(request)),
            Request::RequestTxn(nested) => script(nested, read),
        };
        ops.iter().filter_map(|op| op.request.as_ref()).map(step).collect()
    };
    let conditions = request.compare.iter().map(condition).collect::<Result<_, _>>()?;
    Ok(Script::If { conditions, then: branch(&request.success)?, otherwise: branch(&request.failure)? })
}

/// The key and the value are copied, because a slice would keep the request's whole buffer in memory.
pub(crate) fn put(request: &PutRequest) -> Script {
    Script::Put {
        key: Bytes::copy_from_slice(&request.key),
        value: (!request.ignore_value).then(|| Bytes::copy_from_slice(&request.value)),
        lease: (!request.ignore_lease).then_some(request.lease),
    }
}

pub(crate) fn delete(request: &DeleteRangeRequest) -> Script {
    Script::Delete(key_range(&request.key, &request.range_end))
}

pub(crate) fn key_range(start: &[u8], end: &[u8]) -> KeyRange {
    KeyRange { start: Bytes::copy_from_slice(start), end: Bytes::copy_from_slice(end) }
}

fn condition(compare: &Compare) -> Result<Condition, Status> {
    let unknown = |what: &str, number: i32| Status::invalid_argument(format!("unknown comparison {what} {number}"));
    let relation = match CompareResult::try_from(compare.result).map_err(|_| unknown("result", compare.result))? {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    };
    let target = CompareTarget::try_from(compare.target).map_err(|_| unknown("target", compare.target))?;
    // As in etcd, an operand that does not match the target counts as zero.
    let operand = match (target, &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(version))) => Operand::Version(*version),
        (CompareTarget::Version, _) => Operand::Version(0),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(revision))) => Operand::CreateRevision(*revision),
        (CompareTarget::Create, _) => Operand::CreateRevision(0),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(revision))) => Operand::ModRevision(*revision),
        (CompareTarget::Mod, _) => Operand::ModRevision(0),
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Operand::Value(Bytes::copy_from_slice(value)),
        (CompareTarget::Value, _) => Operand::Value(Bytes::new()),
        (CompareTarget::Lease, Some(TargetUnion::Lease(lease))) => Operand::Lease(*lease),
        (CompareTarget::Lease, _) => Operand::Lease(0),
    };
    Ok(Condition { range: key_range(&compare.key, &compare.range_end), relation, operand })
}
