//! The backend for an external etcd cluster.
//!
//! `bootstrap` finds, creates or imports the cluster. `mirror` then feeds the view from a watch, and owns the connection
//! that `client` sends requests over. `record` and `value` define what is stored.

mod bootstrap;
mod client;
mod connection;
mod leases;
mod mirror;
mod record;
mod translate;
mod value;
mod writes;

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use corten_grpc::tonic::{Response, Status};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, timeout_at};

use self::bootstrap::Bootstrap;
use self::client::{Client, Link};
use self::connection::Connection;
use self::mirror::Mirror;
use self::record::Cluster;
use crate::barrier::ReadBarrier;
use crate::command::Command;
use crate::disk::directory;
use crate::endpoint::Endpoint;
use crate::error::{OpenError, StoreError};
use crate::keyring::Keyring;
use crate::machine::{Applied, Reply, StateMachine};
use crate::members::Role;
use crate::model::LeaseId;
use crate::options::{EtcdOptions, Options};
use crate::proposal::REQUEST_TIMEOUT;
use crate::view::{Inner, View};

/// The range of keys that the store owns.
const PREFIX: &[u8] = b"/registry/";
const PREFIX_END: &[u8] = b"/registry0";
/// Time during which opening starts new attempts. Each endpoint gets at least one.
const OPEN_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const MIN_COMPACTION_INTERVAL: Duration = Duration::from_secs(1);

/// A store in an external etcd. Dropping it stops its tasks.
pub(crate) struct External {
    pub(crate) view: Arc<View>,
    client: Arc<Client>,
    barrier: ReadBarrier,
    /// The tasks, and the lock of the directory.
    running: Mutex<Option<(JoinSet<()>, File)>>,
}

/// Why work with one member ended.
enum Failure {
    /// Another member or a later attempt may succeed.
    Transient(String),
    Fatal(OpenError),
}

/// The first connection, and what it read.
struct Connected {
    endpoint: usize,
    connection: Connection,
    listed: (i64, Cluster, StateMachine),
}

impl External {
    pub(crate) async fn open(
        etcd: &EtcdOptions,
        options: &Options,
        role: watch::Sender<Role>,
    ) -> Result<Self, OpenError> {
        let files = etcd.directory.clone();
        let read = move || -> Result<_, OpenError> {
            Ok((directory::lock(&files.path)?, Keyring::load(&files.key_file)?, bootstrap::read_local(&files)?))
        };
        let (lock, master, local) = spawn_blocking(read).await??;
        let Connected { endpoint, connection, listed } = Box::pin(connect(etcd, &master, local.as_ref())).await?;
        if local.is_some() {
            let (files, now) = (etcd.directory.clone(), options.clock.now());
            spawn_blocking(move || bootstrap::retire_local(&files, now)).await??;
        }
        let (position, cluster, machine) = listed;
        let view = View::new(Inner::new(machine, options.into()));
        let client = Arc::new(Client {
            options: etcd.clone(),
            master,
            cluster: Mutex::new(Arc::new(cluster)),
            link: watch::Sender::new(Link::Connected(connection.clone())),
            view: Arc::clone(&view),
        });
        role.send_replace(Role::Client);

        let (mut tasks, (barrier, readers)) = (JoinSet::new(), ReadBarrier::new());
        let (clock, position) = (options.clock.clone(), position.into());
        let mirror = Mirror { client: Arc::clone(&client), clock, position, contact: Notify::new() };
        tasks.spawn(mirror.run(endpoint, connection, role));
        let reader = Arc::clone(&client);
        tasks.spawn(readers.serve(move || current_revision(Arc::clone(&reader))));
        let (compactor, interval) = (Arc::clone(&client), options.history.max(MIN_COMPACTION_INTERVAL));
        tasks.spawn(async move { compactor.compact_periodically(interval).await });
        Ok(Self { view, client, barrier, running: Mutex::new(Some((tasks, lock))) })
    }

    pub(crate) async fn propose(&self, command: Command) -> Applied {
        match command {
            Command::Txn(txn) => return self.client.transact(&txn).await.map(Reply::Txn),
            Command::Grant { id, ttl_millis } => self.client.grant(id, ttl_millis).await?,
            Command::Revoke { id } => self.client.revoke(id).await?,
            Command::Compact { revision } => {
                let revision = revision.min(self.view.revision());
                self.client.compact(revision).await?;
                self.view.compact(revision);
            }
            Command::Script(_) => {
                return Err(StoreError::Refused("the data is in an external etcd: send the request there".to_owned()));
            }
        }
        Ok(Reply::Done)
    }

    /// Waits until the view has every write that was acknowledged before the call.
    pub(crate) async fn read_barrier(&self) -> Result<(), StoreError> {
        self.client.check()?;
        let wait = async {
            self.view.wait_for_revision(self.barrier.position().await?).await;
            Ok(())
        };
        timeout_at(deadline(), wait).await.unwrap_or(Err(StoreError::NoQuorum))
    }

    /// Returns the time that a lease has left, after restarting its TTL if `renew` is set.
    pub(crate) async fn lease_remaining(&self, id: LeaseId, renew: bool) -> Result<Option<Duration>, StoreError> {
        if renew { self.client.renew(id).await } else { self.client.remaining(id).await }
    }

    /// Returns the state for a backup.
    pub(crate) async fn machine(&self) -> StateMachine {
        self.client.with_leases(self.view.machine()).await
    }

    /// Replaces the data key. The key file stays the same.
    pub(crate) async fn rotate_key(&self) -> Result<(), StoreError> {
        self.read_barrier().await?;
        Box::pin(self.client.rotate_key()).await
    }

    pub(crate) async fn close(&self) {
        let running = self.running.lock().take();
        if let Some((mut tasks, _lock)) = running {
            tasks.shutdown().await;
            self.client.link.send_replace(Link::Closed);
        }
    }
}

/// Tries the endpoints in turn until one has set up and listed the cluster.
async fn connect(etcd: &EtcdOptions, master: &Keyring, local: Option<&StateMachine>) -> Result<Connected, OpenError> {
    if etcd.endpoints.is_empty() || etcd.tls.is_none() && etcd.endpoints.iter().any(Endpoint::is_tls) {
        return Err(OpenError::Refused("etcd needs at least one endpoint, and a CA certificate for https".to_owned()));
    }
    let (start, mut errors) = (Instant::now(), vec![String::new(); etcd.endpoints.len()]);
    for (attempt, (index, endpoint)) in etcd.endpoints.iter().enumerate().cycle().enumerate() {
        if attempt >= etcd.endpoints.len() && start.elapsed() > OPEN_TIMEOUT {
            break;
        }
        let attempt = async {
            let connection = Connection::open(endpoint, etcd.tls.as_ref()).await.map_err(Failure::Transient)?;
            Bootstrap { connection: &connection, options: etcd, master, local }.run().await?;
            let listed = mirror::list(&connection, &etcd.directory.key_file, master).await?;
            Ok(Connected { endpoint: index, connection, listed })
        };
        match attempt.await {
            Ok(connected) => return Ok(connected),
            Err(Failure::Fatal(error)) => return Err(error),
            Err(Failure::Transient(error)) => errors[index] = format!("{endpoint}: {error}"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    // With TLS 1.3, a member that requires a certificate closes the connection only after the handshake.
    if etcd.tls.as_ref().is_some_and(|tls| !tls.client_auth_cert_resolver.has_certs()) {
        errors.push("no client certificate was given".to_owned());
    }
    Err(OpenError::Refused(format!(
        "cannot use etcd ({}): check that a majority of its members runs, and check --datastore-endpoint, \
         --datastore-cafile, --datastore-certfile and --datastore-keyfile",
        errors.join("; ")
    )))
}

/// Returns the store's revision according to a linearizable read.
async fn current_revision(client: Arc<Client>) -> Option<u64> {
    let call = |connection: Connection| async move { connection.record().await.map(Response::new) };
    let Ok((revision, _)) = client.read(deadline(), call).await else {
        tokio::time::sleep(RETRY_DELAY).await;
        return None;
    };
    Some(client.cluster().store_revision(revision))
}

fn deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT
}

impl From<OpenError> for Failure {
    fn from(error: OpenError) -> Self {
        Self::Fatal(error)
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Transient(connection::describe(&status))
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Fatal(OpenError::Refused(format!("cannot encrypt the data for etcd: {error}")))
    }
}
