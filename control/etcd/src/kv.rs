//! The KV service.

use bytes::Bytes;
use corten_grpc::etcd::kv_server::Kv;
use corten_grpc::etcd::request_op::Request as Op;
use corten_grpc::etcd::response_op::Response as OpResponse;
use corten_grpc::etcd::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use corten_grpc::tonic::{self, Request, Response, Status};
use corten_store::script::{Script, ScriptResult};
use corten_store::{Entry, Snapshot, StoreError};
use prost::Message;

use crate::errors::{self, EtcdError, from_store};
use crate::range::{self, key_value};
use crate::{MAX_REQUEST_BYTES, Server, txn};

#[tonic::async_trait]
impl Kv for Server {
    async fn range(&self, request: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        let request = request.into_inner();
        range::validate(&request)?;
        if !request.serializable {
            self.store.read_barrier().await.map_err(from_store)?;
        }
        let (historical, current) = (range::historical(&self.store, &request)?, self.store.snapshot());
        let response = range::evaluate(&request, historical.as_ref().unwrap_or(&current));
        Ok(Response::new(RangeResponse { header: self.header(current.revision()), ..response }))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let request = request.into_inner();
        txn::validate_put(&request)?;
        check_size(&request)?;
        match self.store.run(txn::put(&request)).await.map_err(from_store)? {
            (revision, ScriptResult::Put(previous)) => {
                Ok(Response::new(put_response(&request, previous.as_ref(), self.header(revision))))
            }
            _ => Err(mismatch()),
        }
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let request = request.into_inner();
        txn::validate_key(&request.key)?;
        check_size(&request)?;
        match self.store.run(txn::delete(&request)).await.map_err(from_store)? {
            (revision, ScriptResult::Delete(deleted)) => {
                Ok(Response::new(delete_response(&request, &deleted, self.header(revision))))
            }
            _ => Err(mismatch()),
        }
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let request = request.into_inner();
        txn::validate(&request)?;
        check_size(&request)?;
        let mut ranges = Vec::new();
        let writes = collect_ranges(&request, &mut ranges);
        let is_serializable = !ranges.is_empty() && ranges.iter().all(|range| range.serializable);
        // A write is ordered by the log, but its reads of old revisions are resolved before it.
        let needs_barrier = if writes { ranges.iter().any(|range| range.revision > 0) } else { !is_serializable };
        if needs_barrier {
            self.store.read_barrier().await.map_err(from_store)?;
        }
        let (mut historical, mut unavailable) = (Vec::new(), None);
        let script = txn::script(&request, &mut |range| match range::historical(&self.store, range) {
            Ok(state) => {
                historical.extend(state);
                Script::Read
            }
            // This fails the transaction only if its branch is taken: the empty key never exists.
            Err(error) => {
                unavailable.get_or_insert(error);
                Script::Put { key: Bytes::new(), value: None, lease: None }
            }
        })?;
        let (revision, result) = self.store.run(script).await.map_err(|error| match (error, unavailable) {
            (StoreError::KeyNotFound, Some(error)) => error.into(),
            (error, _) => from_store(error),
        })?;
        txn_response(&request, &result, &historical, self.header(revision)).map(Response::new)
    }

    async fn compact(&self, request: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        let revision = u64::try_from(request.into_inner().revision).map_err(|_| errors::COMPACTED)?;
        self.store.read_barrier().await.map_err(from_store)?;
        if revision > self.store.revision() {
            return Err(errors::FUTURE_REVISION.into());
        }
        if revision <= range::compaction_revision(&self.store) {
            return Err(errors::COMPACTED.into());
        }
        // The events of the compaction revision must stay available.
        self.store.compact(revision - 1).await.map_err(from_store)?;
        Ok(Response::new(CompactionResponse { header: self.header(self.store.revision()) }))
    }
}

fn check_size(request: &impl Message) -> Result<(), EtcdError> {
    if request.encoded_len() > MAX_REQUEST_BYTES { Err(errors::TOO_LARGE) } else { Ok(()) }
}

/// Collects the range requests of all branches. Returns whether there are other operations.
fn collect_ranges<'a>(request: &'a TxnRequest, ranges: &mut Vec<&'a RangeRequest>) -> bool {
    let mut writes = false;
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Op::RequestRange(range)) => ranges.push(range),
            Some(Op::RequestTxn(nested)) => writes |= collect_ranges(nested, ranges),
            _ => writes = true,
        }
    }
    writes
}

/// `historical` has the states of the earlier revisions that the transaction reads.
fn txn_response(
    request: &TxnRequest,
    result: &ScriptResult,
    historical: &[Snapshot],
    header: Option<ResponseHeader>,
) -> Result<TxnResponse, Status> {
    let ScriptResult::If(succeeded, results) = result else { return Err(mismatch()) };
    let respond = |(op, result): (&RequestOp, &ScriptResult)| {
        let response = match (&op.request, result) {
            (Some(Op::RequestRange(range)), ScriptResult::Read(current)) => {
                let state = historical.iter().find(|state| state.revision().cast_signed() == range.revision);
                OpResponse::ResponseRange(RangeResponse { header, ..range::evaluate(range, state.unwrap_or(current)) })
            }
            (Some(Op::RequestPut(put)), ScriptResult::Put(previous)) => {
                OpResponse::ResponsePut(put_response(put, previous.as_ref(), header))
            }
            (Some(Op::RequestDeleteRange(delete)), ScriptResult::Delete(deleted)) => {
                OpResponse::ResponseDeleteRange(delete_response(delete, deleted, header))
            }
            (Some(Op::RequestTxn(nested)), result) => {
                OpResponse::ResponseTxn(txn_response(nested, result, historical, header)?)
            }
            _ => return Err(mismatch()),
        };
        Ok(ResponseOp { response: Some(response) })
    };
    let ops = if *succeeded { &request.success } else { &request.failure };
    let responses = ops.iter().zip(results).map(respond).collect::<Result<_, _>>()?;
    Ok(TxnResponse { header, succeeded: *succeeded, responses })
}

fn put_response(request: &PutRequest, previous: Option<&Entry>, header: Option<ResponseHeader>) -> PutResponse {
    PutResponse { header, prev_kv: previous.filter(|_| request.prev_kv).map(|entry| key_value(&request.key, entry)) }
}

fn delete_response(
    request: &DeleteRangeRequest,
    deleted: &[(Bytes, Entry)],
    header: Option<ResponseHeader>,
) -> DeleteRangeResponse {
    let previous = deleted.iter().take_while(|_| request.prev_kv).map(|(key, entry)| key_value(key, entry));
    DeleteRangeResponse { header, deleted: deleted.len().try_into().unwrap_or(i64::MAX), prev_kvs: previous.collect() }
}

fn mismatch() -> Status {
    Status::internal("the store's result does not match the request")
}
