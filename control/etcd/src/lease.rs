//! The Lease service.

use std::time::Duration;

use corten_grpc::etcd::lease_server::Lease;
use corten_grpc::etcd::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use corten_grpc::tonic::{self, Request, Response, Status, Streaming};
use futures::stream::{self, BoxStream, StreamExt};

use crate::Server;
use crate::errors::{self, from_store};

/// A shorter TTL is raised to this, so that a lease outlives an election.
const MIN_TTL_SECONDS: i64 = 2;
const MAX_TTL_SECONDS: i64 = 9_000_000_000;

#[tonic::async_trait]
impl Lease for Server {
    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>;

    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> Result<Response<LeaseGrantResponse>, Status> {
        let LeaseGrantRequest { id, ttl } = request.into_inner();
        if ttl > MAX_TTL_SECONDS {
            return Err(errors::TTL_TOO_LARGE.into());
        }
        let ttl = ttl.max(MIN_TTL_SECONDS);
        let duration = Duration::from_secs(ttl.cast_unsigned());
        let granted = match id {
            0 => self.store.grant(duration).await,
            id => self.store.grant_with_id(id, duration).await.map(|()| id),
        };
        let (id, header) = (granted.map_err(from_store)?, self.header(self.store.revision()));
        Ok(Response::new(LeaseGrantResponse { header, id, ttl, error: String::new() }))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        self.store.revoke(request.into_inner().id).await.map_err(from_store)?;
        Ok(Response::new(LeaseRevokeResponse { header: self.header(self.store.revision()) }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let responses = stream::try_unfold((self.clone(), request.into_inner()), |(server, mut requests)| async move {
            let Some(LeaseKeepAliveRequest { id }) = requests.message().await? else { return Ok(None) };
            // A TTL of 0 means that the lease is gone.
            let ttl = server.store.keep_alive(id).await.map_err(from_store)?.map_or(0, seconds);
            let response = LeaseKeepAliveResponse { header: server.header(server.store.revision()), id, ttl };
            Ok(Some((response, (server, requests))))
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let LeaseTimeToLiveRequest { id, keys: with_keys } = request.into_inner();
        self.store.read_barrier().await.map_err(from_store)?;
        let remaining = self.store.time_to_live(id).await.map_err(from_store)?;
        let (ttl, granted_ttl, keys) = match remaining.zip(self.store.lease(id)) {
            Some((left, (granted, keys))) => {
                (seconds(left), seconds(granted), if with_keys { keys } else { Vec::new() })
            }
            None => (-1, 0, Vec::new()),
        };
        let header = self.header(self.store.revision());
        Ok(Response::new(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys }))
    }

    async fn lease_leases(&self, _: Request<LeaseLeasesRequest>) -> Result<Response<LeaseLeasesResponse>, Status> {
        self.store.read_barrier().await.map_err(from_store)?;
        let leases = self.store.leases().into_iter().map(|id| LeaseStatus { id }).collect();
        Ok(Response::new(LeaseLeasesResponse { header: self.header(self.store.revision()), leases }))
    }
}

fn seconds(duration: Duration) -> i64 {
    duration.as_secs().cast_signed()
}
