//! Sends requests over the mirror's connection, with retries and a timeout.

use std::sync::Arc;

use corten_grpc::tonic::{Code, Response, Status};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::connection::{self, ATTEMPT_TIMEOUT, Connection, within};
use super::record::Cluster;
use crate::error::StoreError;
use crate::keyring::Keyring;
use crate::model::Revision;
use crate::options::EtcdOptions;
use crate::view::View;

/// The state of the connection to etcd.
#[derive(Clone, Debug)]
pub(super) enum Link {
    Connecting,
    Connected(Connection),
    /// etcd no longer holds the cluster; with the cause and the remedy.
    Failed(String),
    Closed,
}

/// State shared by the mirror and the requests.
pub(super) struct Client {
    pub(super) options: EtcdOptions,
    /// The keys of the key file.
    pub(super) master: Keyring,
    /// The record, at least as new as the view.
    pub(super) cluster: Mutex<Arc<Cluster>>,
    pub(super) link: watch::Sender<Link>,
    pub(super) view: Arc<View>,
}

impl Client {
    pub(super) fn cluster(&self) -> Arc<Cluster> {
        Arc::clone(&self.cluster.lock())
    }

    /// Fails if the store has stopped.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        self.link.borrow().usable().map(drop)
    }

    /// Sends a request that may be repeated.
    pub(super) async fn read<T, F>(&self, deadline: Instant, call: impl Fn(Connection) -> F) -> Result<T, StoreError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        loop {
            let connection = self.connection(deadline).await?;
            let timeout = ATTEMPT_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
            match within(timeout, Box::pin(call(connection.clone()))).await {
                Ok(response) => return Ok(response),
                Err(status) if is_rejection(&status) => return Err(refused(&status)),
                Err(_) => connection.broken.cancel(),
            }
        }
    }

    /// Sends a request that must take effect at most once. The inner error is etcd's rejection.
    pub(super) async fn write<T, F>(
        &self,
        deadline: Instant,
        call: impl Fn(Connection) -> F,
    ) -> Result<Result<T, Status>, StoreError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        loop {
            let connection = self.connection(deadline).await?;
            let timeout = deadline.saturating_duration_since(Instant::now());
            let status = match within(timeout, Box::pin(call(connection.clone()))).await {
                Err(status) if !is_rejection(&status) => status,
                result => return Ok(result),
            };
            // etcd reports this also for the write that exceeded the quota, which it applies.
            if status.message() == "etcdserver: mvcc: database space exceeded" {
                let why = "etcd's database is full: compact and defragment it, then run `etcdctl alarm disarm`";
                return Err(StoreError::Unknown(why.to_owned()));
            }
            connection.broken.cancel();
            if !connection::was_not_proposed(&status) {
                return Err(StoreError::Unknown(format!("etcd: {}", connection::describe(&status))));
            }
        }
    }

    /// Waits until the view has a revision of etcd, and returns it as the store's.
    pub(super) async fn catch_up(&self, deadline: Instant, revision: i64) -> Option<Revision> {
        let revision = self.cluster().store_revision(revision);
        timeout_at(deadline, self.view.wait_for_revision(revision)).await.ok().map(|()| revision)
    }

    async fn connection(&self, deadline: Instant) -> Result<Connection, StoreError> {
        let mut link = self.link.subscribe();
        while Instant::now() < deadline {
            let usable = link.borrow_and_update().usable();
            if let Some(connection) = usable? {
                return Ok(connection);
            }
            let _ = timeout_at(deadline, link.changed()).await;
        }
        Err(StoreError::NoQuorum)
    }
}

pub(super) fn refused(status: &Status) -> StoreError {
    let (why, limit) = (format!("etcd refused the request: {}", status.message()), StoreError::TooLarge);
    match status.message() {
        "etcdserver: too many operations in txn request" => limit(format!("{why}; raise its --max-txn-ops")),
        // The second is for a request so large that etcd's gRPC server does not read it.
        message if message == "etcdserver: request is too large" || message.contains("message larger than max") => {
            limit(format!("{why}; raise its --max-request-bytes"))
        }
        _ => StoreError::Refused(why),
    }
}

/// Whether etcd examined the request and changed nothing.
fn is_rejection(status: &Status) -> bool {
    use Code::{FailedPrecondition, InvalidArgument, NotFound, OutOfRange, PermissionDenied, Unauthenticated};
    matches!(status.code(), InvalidArgument | NotFound | FailedPrecondition | OutOfRange)
        || matches!(status.code(), PermissionDenied | Unauthenticated)
        || status.message().starts_with("grpc: received message larger than max")
}

impl Link {
    /// Returns the connection, unless it is being replaced.
    fn usable(&self) -> Result<Option<Connection>, StoreError> {
        match self {
            Self::Connected(connection) if !connection.broken.is_cancelled() => Ok(Some(connection.clone())),
            Self::Connected(_) | Self::Connecting => Ok(None),
            Self::Failed(why) => Err(StoreError::Refused(why.clone())),
            Self::Closed => Err(StoreError::Closed),
        }
    }
}
