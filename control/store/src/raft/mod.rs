//! Replication with openraft.
//!
//! All of it runs on one thread of its own, so that a busy API server cannot delay heartbeats. A follower forwards its
//! writes to the leader, and takes their results from its own state machine.

mod client;
mod log_store;
mod maintenance;
mod membership;
mod network;
mod pending;
mod protocol;
mod requests;
mod server;
mod state_machine;
#[cfg(test)]
mod storage_suite;
mod types;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corten_base::Clock;
use openraft::{Raft, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;

use crate::barrier::{ReadBarrier, Readers};
use crate::command::{Command, LogEntry, Membership, Vote};
use crate::disk::manifest::Identity;
use crate::disk::writer::Writer;
use crate::error::StoreError;
use crate::machine::Applied;
use crate::members::{Invitation, Member, MemberStatus, Peer, PeerConfig, Role};
use crate::model::LeaseId;
use crate::proposal::{Budget, Proposal, REQUEST_TIMEOUT};
use crate::view::View;
use client::{Clients, Dialer, Lane};
use log_store::LogStore;
use pending::Pending;
use protocol::{Request, Response};
use state_machine::Applier;
use types::Types;

const HEARTBEAT_MILLIS: u64 = 250;
/// A follower campaigns after the maximum plus a random time in this range without a heartbeat.
const ELECTION_MILLIS: (u64, u64) = (500, 800);
/// Limit for a join or a removal.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The recovered state that a member starts from.
pub(crate) struct Parts {
    pub(crate) view: Arc<View>,
    pub(crate) writer: Writer,
    pub(crate) identity: Identity,
    pub(crate) vote: Vote,
    /// The entries after the applied ones.
    pub(crate) tail: VecDeque<LogEntry>,
    pub(crate) clock: Clock,
    pub(crate) role: watch::Sender<Role>,
    /// Whether the member stays, and so should become a voter.
    pub(crate) is_serving: bool,
}

/// A running member. Dropping it stops its thread.
pub(crate) struct Replica {
    node: Arc<Node>,
    runtime: Handle,
    /// Bounded by `budget`.
    proposals: mpsc::UnboundedSender<Proposal>,
    budget: Budget,
    barrier: ReadBarrier,
    stop: CancellationToken,
    stopped: CancellationToken,
    _stop_on_drop: DropGuard,
}

/// The state that the member's tasks share.
struct Node {
    identity: Identity,
    peer: Peer,
    raft: Raft<Types, Applier>,
    log: LogStore,
    view: Arc<View>,
    writer: Writer,
    clients: Arc<Clients>,
    pending: Arc<Pending>,
    clock: Clock,
    state: watch::Sender<State>,
    role: watch::Sender<Role>,
    /// When a leader was last heard from or elected.
    last_contact: Mutex<Instant>,
    /// Held during a membership change.
    changing: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct State {
    /// The leader's term and ID.
    leader: Option<(u64, u64)>,
    /// The latest membership in the log, committed or not.
    membership: Membership,
}

impl State {
    fn name_of(&self, id: u64) -> String {
        self.membership.members.get(&id).map_or_else(|| format!("{id:x}"), |peer| peer.name.clone())
    }
}

impl Replica {
    pub(crate) async fn start(parts: Parts, config: PeerConfig) -> Result<Self, StoreError> {
        let (stop, stopped) = (CancellationToken::new(), CancellationToken::new());
        let stop_on_drop = stop.clone().drop_guard();
        let runtime = start_thread(stop.clone(), stopped.clone().drop_guard()).await?;
        let ((proposals, queue), (barrier, readers)) = (mpsc::unbounded_channel(), ReadBarrier::new());
        let node = runtime.spawn(Node::start(parts, config, queue, readers)).await.map_err(io::Error::other)??;
        Ok(Self {
            node,
            runtime,
            proposals,
            budget: Budget::default(),
            barrier,
            stop,
            stopped,
            _stop_on_drop: stop_on_drop,
        })
    }

    pub(crate) async fn propose(&self, command: Command) -> Applied {
        let result = self.budget.propose(command, |proposal| self.proposals.send(proposal).is_ok());
        let unconfirmed = |_| Err(StoreError::Unknown(StoreError::NoQuorum.to_string()));
        timeout(REQUEST_TIMEOUT, result).await.unwrap_or_else(unconfirmed)
    }

    pub(crate) async fn read_barrier(&self) -> Result<(), StoreError> {
        let wait = async {
            self.node.view.wait_for_index(self.barrier.position().await?).await;
            Ok(())
        };
        timeout(REQUEST_TIMEOUT, wait).await.unwrap_or(Err(StoreError::NoQuorum))
    }

    pub(crate) async fn lease_remaining(&self, id: LeaseId, renew: bool) -> Result<Option<Duration>, StoreError> {
        match self.ask_leader(Lane::Reads, REQUEST_TIMEOUT, move || Request::Lease { id, renew }).await? {
            Response::Lease(remaining) => Ok(remaining),
            response => Err(refused(response)),
        }
    }

    /// Asks the cluster to add this member as a learner.
    pub(crate) async fn join(&self) -> Result<(), StoreError> {
        let join = |node: Arc<Node>| async move {
            loop {
                match node.announce(false).await {
                    Ok(Response::Done) => return Ok(()),
                    Ok(Response::Retry | Response::Failed(_)) => tokio::time::sleep(Duration::from_millis(100)).await,
                    Ok(response) => return Err(refused(response)),
                    Err(why) => return Err(StoreError::Refused(format!("{why}: open that TCP port on the servers"))),
                }
            }
        };
        self.run(CHANGE_TIMEOUT, join).await?
    }

    pub(crate) async fn remove(&self, id: u64) -> Result<(), StoreError> {
        self.read_barrier().await?;
        match self.ask_leader(Lane::Membership, CHANGE_TIMEOUT, move || Request::Remove(id)).await? {
            Response::Done => Ok(()),
            response => Err(refused(response)),
        }
    }

    pub(crate) async fn members(&self) -> Vec<Member> {
        self.run(REQUEST_TIMEOUT, |node| async move { node.members().await }).await.unwrap_or_default()
    }

    pub(crate) fn peers(&self) -> Vec<Peer> {
        self.node.state.borrow().membership.members.values().cloned().collect()
    }

    pub(crate) fn invitation(&self) -> Invitation {
        let addresses = self.node.state.borrow().membership.members.values().map(|peer| peer.address).collect();
        Invitation { cluster: self.node.identity.cluster, addresses }
    }

    pub(crate) fn with_leader(&self, status: MemberStatus) -> MemberStatus {
        self.node.with_leader(status)
    }

    /// Hands over the leadership, and stops.
    pub(crate) async fn close(&self) {
        let _ = self.run(REQUEST_TIMEOUT, |node| async move { node.transfer_leadership(false).await }).await;
        self.stop.cancel();
        self.stopped.cancelled().await;
    }

    async fn ask_leader(
        &self,
        lane: Lane,
        limit: Duration,
        request: impl Fn() -> Request + Send + 'static,
    ) -> Result<Response, StoreError> {
        let ask = move |node: Arc<Node>| async move {
            loop {
                if let Some(response) = node.ask_leader(lane, request()).await {
                    return response;
                }
            }
        };
        self.run(limit, ask).await
    }

    /// Runs a task on the member's thread.
    async fn run<F>(&self, limit: Duration, task: impl FnOnce(Arc<Node>) -> F) -> Result<F::Output, StoreError>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let task = AbortOnDropHandle::new(self.runtime.spawn(task(Arc::clone(&self.node))));
        timeout(limit, task).await.map_err(|_| StoreError::NoQuorum)?.map_err(|_| StoreError::Closed)
    }
}

impl Node {
    async fn start(
        parts: Parts,
        config: PeerConfig,
        proposals: mpsc::UnboundedReceiver<Proposal>,
        readers: Readers,
    ) -> io::Result<Arc<Self>> {
        let Parts { view, writer, identity, vote, tail, clock, role, is_serving } = parts;
        let PeerConfig { peer, listener, server_tls, client_tls, server_name } = config;
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let (applied, membership) = view.read(|inner| (inner.machine.applied, inner.machine.membership.1.clone()));
        let state = watch::Sender::new(State { leader: None, membership });
        let dialer = Dialer {
            cluster: identity.cluster,
            view: Arc::clone(&view),
            tls: client_tls.into(),
            server_name,
            state: state.subscribe(),
            announced: Arc::default(),
        };
        let (clients, pending) = (Arc::new(Clients::new(dialer)), Arc::new(Pending::new()));
        let log = LogStore::new(applied, tail, vote, writer.clone());
        let applier = Applier { view: Arc::clone(&view), writer: writer.clone(), pending: Arc::clone(&pending) };
        let network = network::Factory(Arc::clone(&clients), log.clone());
        let raft = Raft::new(identity.member, raft_config()?, network, log.clone(), applier).await;
        let raft = raft.map_err(io::Error::other)?;
        // The metrics are empty until openraft has handled a request.
        raft.is_initialized().await.map_err(io::Error::other)?;
        let node = Self {
            identity,
            peer,
            raft,
            log,
            view,
            writer,
            clients,
            pending,
            clock,
            state,
            role,
            last_contact: Mutex::new(Instant::now()),
            changing: Arc::default(),
        };
        let node = Arc::new(node);

        tokio::spawn(Arc::clone(&node).follow_state());
        tokio::spawn(Arc::clone(&node).tick());
        tokio::spawn(Arc::clone(&node).lead());
        tokio::spawn(server::serve(Arc::clone(&node), listener, server_tls.into()));
        tokio::spawn(requests::propose_all(Arc::clone(&node), proposals));
        tokio::spawn(Arc::clone(&node).serve_readers(readers));
        if is_serving {
            tokio::spawn(Arc::clone(&node).maintain_membership());
        }
        Ok(node)
    }

    async fn serve_readers(self: Arc<Self>, readers: Readers) {
        let read_index = || async {
            // The limit lets the barrier forget readers that have given up.
            match timeout(REQUEST_TIMEOUT, self.ask_leader(Lane::Reads, Request::ReadIndex)).await {
                Ok(Some(Response::Index(index))) => Some(index),
                _ => None,
            }
        };
        readers.serve(read_index).await;
    }

    fn status(&self) -> MemberStatus {
        self.with_leader(status(&self.view, &self.writer, &self.identity))
    }

    fn with_leader(&self, status: MemberStatus) -> MemberStatus {
        let leader = self.state.borrow().leader.filter(|_| *self.role.borrow() != Role::Disconnected);
        MemberStatus { leader: leader.map(|(_, id)| id), term: leader.map_or(status.term, |(term, _)| term), ..status }
    }
}

/// Returns a member's status, without its leader.
pub(crate) fn status(view: &View, writer: &Writer, identity: &Identity) -> MemberStatus {
    let (applied, revision) = view.read(|inner| (inner.machine.applied, inner.machine.revision));
    MemberStatus {
        cluster: identity.cluster,
        id: identity.member,
        leader: None,
        term: applied.term,
        applied: applied.index,
        revision,
        is_disk_full: writer.health.is_full.load(Ordering::Relaxed),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

fn raft_config() -> io::Result<Arc<openraft::Config>> {
    let config = openraft::Config {
        heartbeat_interval: HEARTBEAT_MILLIS,
        election_timeout_min: ELECTION_MILLIS.0,
        election_timeout_max: ELECTION_MILLIS.1,
        enable_pre_vote: Some(true),
        // A leader that reaches only a minority pauses its heartbeats, so that the others can elect a new one.
        quorum_loss_probe_interval: Some(2 * ELECTION_MILLIS.1),
        // A restarted leader may not know all that it had committed.
        enable_leader_restore: Some(false),
        // Lets the leader refill a member that was started from an old copy of its disk, as the next leader would.
        // Without it, that member would stay behind and still vote. See docs/adr/0015-replication.md.
        allow_log_reversion: Some(true),
        // Purging follows bytes instead of entries: see `LogStore`.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        backoff: Some("100ms 200ms ...400ms".to_owned()),
        ..openraft::Config::default()
    };
    config.validate().map(Arc::new).map_err(io::Error::other)
}

/// Starts a thread with a runtime of its own, which runs until `stop` fires and then drops `stopped`.
async fn start_thread(stop: CancellationToken, stopped: DropGuard) -> io::Result<Handle> {
    let (sender, handle) = oneshot::channel();
    std::thread::Builder::new().name("store-raft".to_owned()).spawn(move || {
        let _stopped = stopped;
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = sender.send(Ok(runtime.handle().clone()));
                runtime.block_on(stop.cancelled());
            }
            Err(error) => drop(sender.send(Err(error))),
        }
    })?;
    handle.await.map_err(io::Error::other)?
}

fn refused(response: Response) -> StoreError {
    match response {
        Response::Refused(why) => StoreError::Refused(why),
        other => StoreError::Unknown(format!("unexpected response {other:?}")),
    }
}
