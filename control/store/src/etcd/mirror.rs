//! Keeps the view equal to etcd's prefix, and chooses the member that requests go to.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use corten_base::Clock;
use corten_grpc::etcd::event::EventType;
use corten_grpc::etcd::watch_request::RequestUnion;
use corten_grpc::etcd::{Event, RangeRequest, WatchCreateRequest, WatchRequest};
use futures::{StreamExt, stream};
use tokio::sync::{Notify, watch};

use super::client::{Client, Link};
use super::connection::{ATTEMPT_TIMEOUT, BULK_TIMEOUT, Connection, request, within};
use super::record::{self, Cluster};
use super::{Failure, PREFIX, PREFIX_END, RETRY_DELAY, translate, value};
use crate::error::OpenError;
use crate::keyring::Keyring;
use crate::machine::StateMachine;
use crate::members::Role;

const PAGE_KEYS: i64 = 512;
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a watch that lags behind etcd without any progress is replaced.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Time without a response from etcd after which the role is `Disconnected`.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Reads the whole prefix at one revision. Returns that revision of etcd too.
pub(super) async fn list(
    connection: &Connection,
    key_file: &Path,
    master: &Keyring,
) -> Result<(i64, Cluster, StateMachine), Failure> {
    let (revision, stored) = connection.record().await?;
    let cluster = Cluster::decode(&stored.ok_or_else(record_lost)?, key_file, master)?;
    let mut machine = StateMachine { revision: cluster.store_revision(revision), ..StateMachine::default() };
    let mut key = Bytes::from_static(PREFIX);
    loop {
        let range_end = Bytes::from_static(PREFIX_END);
        let range = RangeRequest { key, range_end, revision, limit: PAGE_KEYS, ..RangeRequest::default() };
        let page = within(BULK_TIMEOUT, connection.kv().range(request(range))).await?;
        for stored in page.kvs.iter().filter(|stored| translate::is_visible(&stored.key)) {
            machine.keys.insert(Bytes::copy_from_slice(&stored.key), value::decode(stored, &cluster)?);
        }
        match page.kvs.last().filter(|_| page.more) {
            Some(last) => key = [&last.key[..], b"\0"].concat().into(),
            None => return Ok((revision, cluster, machine)),
        }
    }
}

/// The task that follows etcd.
pub(super) struct Mirror {
    pub(super) client: Arc<Client>,
    pub(super) clock: Clock,
    /// etcd's revision of the view.
    pub(super) position: AtomicI64,
    /// Notified whenever a member with a quorum has responded.
    pub(super) contact: Notify,
}

impl Mirror {
    /// Runs until etcd no longer holds the cluster. `connection` leads to the endpoint with the index `first`.
    pub(super) async fn run(self, first: usize, connection: Connection, role: watch::Sender<Role>) {
        let report = |new: Role| role.send_if_modified(|old| std::mem::replace(old, new.clone()) != new);
        let monitor = async {
            loop {
                let contact = tokio::time::timeout(DISCONNECT_TIMEOUT, self.contact.notified()).await;
                report(contact.map_or(Role::Disconnected, |()| Role::Client));
            }
        };
        let error = tokio::select! {
            error = Box::pin(self.rotate(first, connection)) => error.to_string(),
            never = monitor => never,
        };
        self.client.link.send_replace(Link::Failed(error.clone()));
        report(Role::Failed(error));
    }

    async fn rotate(&self, mut index: usize, connection: Connection) -> OpenError {
        let (options, mut next) = (&self.client.options, Ok(connection));
        loop {
            let Err(failure) = match next {
                Ok(connection) => self.follow(&connection).await,
                Err(why) => Err(Failure::Transient(why)),
            };
            let was_connected = matches!(self.client.link.send_replace(Link::Connecting), Link::Connected(_));
            let endpoint = &options.endpoints[index];
            match failure {
                Failure::Fatal(error) => return error,
                Failure::Transient(error) if was_connected => tracing::warn!(%endpoint, error, "lost an etcd member"),
                Failure::Transient(error) => tracing::debug!(%endpoint, error, "cannot use an etcd member"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
            index = (index + 1) % options.endpoints.len();
            next = Connection::open(&options.endpoints[index], options.tls.as_ref()).await;
        }
    }

    async fn follow(&self, connection: &Connection) -> Result<Infallible, Failure> {
        self.probe(connection).await?;
        self.client.link.send_replace(Link::Connected(connection.clone()));
        loop {
            tokio::select! {
                result = Box::pin(self.watch(connection)) => result?,
                Err(failure) = self.monitor(connection) => return Err(failure),
                () = connection.broken.cancelled() => return Err(Failure::Transient("a request failed".to_owned())),
            }
            tracing::warn!("etcd compacted changes that this server had not received; reading all keys again");
            let key_file = &self.client.options.directory.key_file;
            let (revision, cluster, machine) = list(connection, key_file, &self.client.master).await?;
            self.adopt(cluster)?;
            self.position.store(revision, Ordering::Relaxed);
            self.client.view.replace(machine);
        }
    }

    /// Checks that the member has a quorum and still holds this cluster. Returns etcd's revision.
    async fn probe(&self, connection: &Connection) -> Result<i64, Failure> {
        let (position, known) = (self.position.load(Ordering::Relaxed), self.client.cluster());
        let (revision, stored) = connection.record().await?;
        let stored = stored.ok_or_else(record_lost)?;
        if revision < position {
            return Err(OpenError::Refused(format!(
                "etcd's revision went back from {position} to {revision}, as after a restore of etcd: restore it with \
                 `etcdutl snapshot restore --bump-revision 1000000000 --mark-compacted`, then restart every server"
            ))
            .into());
        }
        let key_file = &self.client.options.directory.key_file;
        if Cluster::decode(&stored, key_file, &self.client.master)?.record.id != known.record.id {
            return Err(record_lost().into());
        }
        self.contact.notify_one();
        Ok(revision)
    }

    /// Fails when the member or the watch stops working.
    async fn monitor(&self, connection: &Connection) -> Result<Infallible, Failure> {
        let (mut seen, mut since) = (0, tokio::time::Instant::now());
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let (revision, position) = (self.probe(connection).await?, self.position.load(Ordering::Relaxed));
            if position >= revision || position != seen {
                (seen, since) = (position, tokio::time::Instant::now());
            } else if since.elapsed() > STALL_TIMEOUT {
                return Err(Failure::Transient("the watch has stalled".to_owned()));
            }
        }
    }

    /// Applies changes, and returns when some are no longer available.
    ///
    /// The watch covers all keys. Every revision then has an event, so the position is exact without progress
    /// notifications, which older releases of etcd send too early.
    async fn watch(&self, connection: &Connection) -> Result<(), Failure> {
        let create = WatchCreateRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            start_revision: self.position.load(Ordering::Relaxed) + 1,
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = request(stream::iter([create]).chain(stream::pending()));
        let mut responses = within(ATTEMPT_TIMEOUT, connection.watch().watch(requests)).await?;
        let revision_of = |event: &Event| event.kv.as_ref().map_or(0, |stored| stored.mod_revision);
        let mut pending: Vec<Event> = Vec::new();
        while let Some(response) = responses.message().await? {
            if response.compact_revision != 0 {
                return Ok(());
            }
            if response.canceled && response.cancel_reason.contains("permission denied") {
                let why = "etcd does not let this client watch all keys: grant its user read access to all of them";
                return Err(Failure::Fatal(OpenError::Refused(why.to_owned())));
            }
            if response.canceled {
                return Err(Failure::Transient(format!("etcd cancelled the watch: {}", response.cancel_reason)));
            }
            pending.extend(response.events);
            // The last revision of a fragment may continue in the next one.
            let incomplete = pending.last().map(revision_of).filter(|_| response.fragment).unwrap_or(i64::MAX);
            let complete = pending.partition_point(|event| revision_of(event) < incomplete);
            for events in pending[..complete].chunk_by(|a, b| revision_of(a) == revision_of(b)) {
                let revision = revision_of(&events[0]);
                if revision != self.position.load(Ordering::Relaxed) + 1 {
                    return Ok(());
                }
                self.apply(revision, events)?;
            }
            pending.drain(..complete);
        }
        Err(Failure::Transient("etcd ended the watch".to_owned()))
    }

    fn apply(&self, revision: i64, events: &[Event]) -> Result<(), OpenError> {
        let (cluster, mut changes) = (self.client.cluster(), Vec::new());
        for (kind, stored) in events.iter().filter_map(|event| Some((event.r#type(), event.kv.as_ref()?))) {
            match kind {
                EventType::Delete if stored.key == record::KEY => return Err(record_lost()),
                EventType::Put if stored.key == record::KEY => {
                    self.adopt(Cluster::decode(stored, &self.client.options.directory.key_file, &self.client.master)?)?;
                }
                _ if !translate::is_visible(&stored.key) => {}
                EventType::Delete => changes.push((Bytes::copy_from_slice(&stored.key), None)),
                EventType::Put => {
                    changes.push((Bytes::copy_from_slice(&stored.key), Some(value::decode(stored, &cluster)?)));
                }
            }
        }
        self.position.store(revision, Ordering::Relaxed);
        self.client.view.mirror(cluster.store_revision(revision), changes, self.clock.now().as_millisecond());
        Ok(())
    }

    /// Switches to a later version of the record.
    fn adopt(&self, cluster: Cluster) -> Result<(), OpenError> {
        if cluster.record.id != self.client.cluster().record.id {
            return Err(record_lost());
        }
        *self.client.cluster.lock() = Arc::new(cluster);
        Ok(())
    }
}

fn record_lost() -> OpenError {
    OpenError::Refused(
        "the cluster's data was deleted from etcd or replaced: bring it back or run `corten snapshot restore`, then \
         restart every server"
            .to_owned(),
    )
}
