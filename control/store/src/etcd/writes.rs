//! Transactions, compaction and key rotation.

use std::time::Duration;

use corten_grpc::etcd::{CompactionRequest, TxnRequest, TxnResponse};
use corten_grpc::tonic::{Code, Status};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use super::client::{Client, refused};
use super::connection::{self, request};
use super::record::Cluster;
use super::{deadline, translate};
use crate::error::StoreError;
use crate::machine::unstamped;
use crate::model::{Compare, Op, Outcome, Revision, Txn};

/// Values that a key rotation rewrites at the same time.
const CONCURRENT_REWRITES: usize = 16;

impl Client {
    /// Returns once the view has the transaction's revision.
    pub(super) async fn transact(&self, txn: &Txn) -> Result<Outcome, StoreError> {
        let deadline = deadline();
        loop {
            let cluster = self.cluster();
            let message = translate::txn(txn, &cluster, &self.options.encrypted_prefix)?;
            let response = self.send(deadline, &message).await?.map_err(|status| rejection(txn, &status))?;
            let revision = self.catch_up(deadline, connection::revision(response.header)).await;
            if response.succeeded {
                let revision = revision.ok_or_else(not_mirrored)?;
                let puts = translate::puts(txn, &response.responses, &cluster, revision);
                return Ok(Outcome::Committed { revision, puts });
            }
            let revision = revision.ok_or(StoreError::NoQuorum)?;
            // Nothing was written, so the loop can repeat if the revision is compacted or only the data keys changed.
            if let Ok(state) = self.view.snapshot_at(revision)
                && !txn.compare.iter().all(|compare| compare.holds(state.get(compare.key())))
            {
                let current = txn.compare.iter().map(|compare| state.get(compare.key()).cloned()).collect();
                return Ok(Outcome::Conflict { revision, current });
            }
        }
    }

    /// Discards etcd's history before a revision of the store.
    pub(super) async fn compact(&self, revision: Revision) -> Result<(), StoreError> {
        let Some(revision) = self.cluster().etcd_revision(revision) else { return Ok(()) };
        let message = CompactionRequest { revision, physical: false };
        let call = |connection: connection::Connection| async move { connection.kv().compact(request(message)).await };
        match self.write(deadline(), call).await? {
            // Out of range: another server was faster.
            Err(status) if status.code() != Code::OutOfRange => Err(refused(&status)),
            _ => Ok(()),
        }
    }

    /// Compacts etcd after each interval, to the revision at the start of that interval.
    pub(super) async fn compact_periodically(&self, interval: Duration) {
        let mut compacted = 0;
        while self.check().is_ok() {
            let revision = self.view.revision();
            tokio::time::sleep(interval).await;
            if revision > compacted {
                match self.compact(revision).await {
                    Ok(()) => compacted = revision,
                    Err(error) => tracing::warn!(%error, "cannot compact etcd"),
                }
            }
        }
    }

    /// Adds a data key, rewrites the encrypted values, and drops the old keys.
    ///
    /// No server can write with an old key after the first step, because such a write compares the record's revision.
    pub(super) async fn rotate_key(&self) -> Result<(), StoreError> {
        let current = self.cluster();
        let data_keys = current.data_keys.duplicate();
        let mut next = Cluster { record: current.record.clone(), written_at: current.written_at, data_keys };
        next.data_keys.add_key()?;
        next.written_at = self.write_record(&next).await?;
        let state = self.view.snapshot();
        let encrypted = state.prefix(&self.options.encrypted_prefix);
        let rewrites: Vec<Txn> = encrypted
            .map(|(key, entry)| Txn {
                compare: vec![Compare::ModRevision(key.clone(), entry.mod_revision)],
                then: vec![Op::Put {
                    key: key.clone(),
                    value: unstamped(entry),
                    stamp: entry.stamp,
                    lease: entry.lease,
                }],
            })
            .collect();
        // After a conflict the value is gone, or was written with the new key.
        let rewrite = |txn: Txn| async move { self.transact(&txn).await.map(drop) };
        stream::iter(rewrites).map(Ok).try_for_each_concurrent(CONCURRENT_REWRITES, rewrite).await?;
        next.data_keys.drop_old_keys();
        self.write_record(&next).await.map(drop)
    }

    async fn write_record(&self, cluster: &Cluster) -> Result<i64, StoreError> {
        let (compare, success) = (vec![cluster.is_unchanged()], vec![cluster.put(&self.master)?]);
        let (deadline, message) = (deadline(), TxnRequest { compare, success, failure: Vec::new() });
        let response = self.send(deadline, &message).await?.map_err(|status| refused(&status))?;
        if !response.succeeded {
            return Err(StoreError::Refused("another key rotation ran at the same time: try again".to_owned()));
        }
        let revision = connection::revision(response.header);
        self.catch_up(deadline, revision).await.map(|_| revision).ok_or_else(not_mirrored)
    }

    async fn send(&self, deadline: Instant, message: &TxnRequest) -> Result<Result<TxnResponse, Status>, StoreError> {
        self.write(deadline, |connection| async move { connection.kv().txn(request(message.clone())).await }).await
    }
}

pub(super) fn not_mirrored() -> StoreError {
    StoreError::Unknown("etcd's watch did not deliver it in time".to_owned())
}

fn rejection(txn: &Txn, status: &Status) -> StoreError {
    // etcd does not say which lease is missing.
    let lease = txn.then.iter().find_map(|op| match op {
        Op::Put { lease, .. } if *lease != 0 => Some(*lease),
        _ => None,
    });
    lease.filter(|_| status.code() == Code::NotFound).map_or_else(|| refused(status), StoreError::LeaseNotFound)
}
