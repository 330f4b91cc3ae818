//! Leases, which etcd keeps and expires.

use std::time::Duration;

use corten_grpc::etcd::{LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use corten_grpc::tonic::{Code, Response, Status};
use futures::stream;
use imbl::OrdSet;
use tokio::time::Instant;

use super::client::{Client, refused};
use super::connection::{self, Connection, request};
use super::{deadline, translate, writes};
use crate::error::StoreError;
use crate::machine::{Lease, StateMachine};
use crate::model::LeaseId;

/// The TTL that a backup records if etcd is unreachable: that of Events.
const FALLBACK_TTL_MILLIS: u64 = 3_600_000;

impl Client {
    pub(super) async fn grant(&self, id: LeaseId, ttl_millis: u64) -> Result<(), StoreError> {
        let message = translate::grant(id, ttl_millis);
        let call = |connection: Connection| async move { connection.lease().lease_grant(request(message)).await };
        self.write(deadline(), call).await?.map(drop).map_err(|status| match status.code() {
            Code::FailedPrecondition => StoreError::LeaseExists(id),
            _ => refused(&status),
        })
    }

    pub(super) async fn revoke(&self, id: LeaseId) -> Result<(), StoreError> {
        let (deadline, message) = (deadline(), LeaseRevokeRequest { id });
        let call = |connection: Connection| async move { connection.lease().lease_revoke(request(message)).await };
        let response = self.write(deadline, call).await?.map_err(|status| match status.code() {
            Code::NotFound => StoreError::LeaseNotFound(id),
            _ => refused(&status),
        })?;
        self.catch_up(deadline, connection::revision(response.header)).await.map(drop).ok_or_else(writes::not_mirrored)
    }

    /// Restarts a lease's TTL, and returns it.
    pub(super) async fn renew(&self, id: LeaseId) -> Result<Option<Duration>, StoreError> {
        let call = |connection: Connection| async move {
            let requests = request(stream::iter([LeaseKeepAliveRequest { id }]));
            let response = connection.lease().lease_keep_alive(requests).await?.into_inner().message().await?;
            response.map(Response::new).ok_or_else(|| Status::unavailable("etcd ended the stream"))
        };
        let ttl = self.read(deadline(), call).await?.ttl;
        Ok((ttl > 0).then(|| Duration::from_secs(ttl.cast_unsigned())))
    }

    pub(super) async fn remaining(&self, id: LeaseId) -> Result<Option<Duration>, StoreError> {
        Ok(u64::try_from(self.time_to_live(deadline(), id).await?.ttl).ok().map(Duration::from_secs))
    }

    /// Adds the leases that the keys are attached to.
    pub(super) async fn with_leases(&self, mut machine: StateMachine) -> StateMachine {
        let deadline = deadline();
        let leased = machine.keys.iter().filter(|(_, entry)| entry.lease != 0);
        let leased: Vec<_> = leased.map(|(key, entry)| (entry.lease, key.clone())).collect();
        for (id, key) in leased {
            if !machine.leases.contains_key(&id) {
                let seconds = self.time_to_live(deadline, id).await.map(|lease| lease.granted_ttl.max(1));
                let ttl_millis = seconds.map_or(FALLBACK_TTL_MILLIS, |seconds| seconds.cast_unsigned() * 1000);
                machine.leases.insert(id, Lease { ttl_millis, keys: OrdSet::new() });
            }
            if let Some(lease) = machine.leases.get_mut(&id) {
                lease.keys.insert(key);
            }
        }
        machine
    }

    async fn time_to_live(&self, deadline: Instant, id: LeaseId) -> Result<LeaseTimeToLiveResponse, StoreError> {
        let message = LeaseTimeToLiveRequest { id, keys: false };
        let call =
            |connection: Connection| async move { connection.lease().lease_time_to_live(request(message)).await };
        self.read(deadline, call).await
    }
}
