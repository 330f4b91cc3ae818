//! The backend of a store on disk. While it is the only member, its log defines the order and Raft does not run.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use corten_base::{Clock, blocking, try_blocking};
use futures::future::join_all;
use tokio::sync::{Mutex, RwLock, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::command::{Command, LogEntry};
use crate::disk::directory::{self, Format};
use crate::disk::manifest::Identity;
use crate::disk::writer::Writer;
use crate::disk::{self, Disk, SIZES};
use crate::error::{OpenError, StoreError};
use crate::history::Retention;
use crate::keyring::{Keyring, random_id};
use crate::machine::{Applied, StateMachine};
use crate::members::{Invitation, MemberStatus, PeerConfig, Role};
use crate::model::{Directory, LeaseId};
use crate::options::{Location, Options};
use crate::proposal::REQUEST_TIMEOUT;
use crate::raft::{self, Replica};
use crate::view::View;

/// With less free space, the disk counts as full.
const MIN_FREE_BYTES: u64 = 1 << 20;
const ROTATION_POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Local {
    pub(crate) view: Arc<View>,
    dir: PathBuf,
    writer: Writer,
    identity: Identity,
    clock: Clock,
    role: watch::Sender<Role>,
    /// A standalone write holds the read lock, so none is in flight during the switch to Raft.
    mode: RwLock<Mode>,
    replica: OnceLock<Replica>,
    rotation: Mutex<()>,
}

enum Mode {
    /// With the task that expires leases.
    Standalone(AbortOnDropHandle<Infallible>),
    /// There are other members, and Raft has not started yet. Holds the entries that are not known to be committed.
    Recovered(VecDeque<LogEntry>),
    Replicated,
}

impl Local {
    pub(crate) async fn open(
        directory: &Directory,
        options: &Options,
        role: watch::Sender<Role>,
    ) -> Result<Arc<Self>, OpenError> {
        let (owned, retention, dir) = (directory.clone(), Retention::from(options), directory.path.clone());
        let (disk, tail) = try_blocking(move || Disk::open(&owned, retention, SIZES)).await?;
        let (view, identity, clock) = (Arc::clone(&disk.view), disk.identity(), options.clock.clone());
        let writer = Writer::start(disk, clock.clone()).map_err(OpenError::io("start the writer thread for", &dir))?;
        let mode = match tail {
            Some(tail) => {
                let is_voter = view.read(|inner| inner.machine.membership.1.is_voter(identity.member));
                role.send_replace(if is_voter { Role::Follower } else { Role::Learner });
                Mode::Recovered(tail)
            }
            None => Mode::Standalone(AbortOnDropHandle::new(tokio::spawn(expire(Arc::clone(&view), writer.clone())))),
        };
        let (mode, replica, rotation) = (RwLock::new(mode), OnceLock::new(), Mutex::default());
        Ok(Arc::new(Self { view, dir, writer, identity, clock, role, mode, replica, rotation }))
    }

    pub(crate) async fn join(
        directory: Directory,
        config: PeerConfig,
        invitation: Invitation,
    ) -> Result<(), OpenError> {
        let identity = Identity { cluster: invitation.cluster, member: random_id(), seeds: invitation.addresses };
        let Directory { path, key_file, .. } = directory.clone();
        let create = move || {
            let _lock = directory::lock(&path)?;
            if directory::format(&path)? != Format::Empty {
                return Err(OpenError::Refused(format!("{} holds a store already", path.display())));
            }
            directory::rewrite(&path, &Keyring::load(&key_file)?, &StateMachine::default(), identity, SIZES.segment)
        };
        try_blocking(create).await?;
        let (location, clock) = (Location::Disk(directory.clone()), Clock::system());
        let options = Options { location, history: Duration::ZERO, history_bytes: 0, clock };
        let local = Self::open(&directory, &options, watch::Sender::new(Role::Learner)).await?;
        let joined = async {
            local.replicate(config, false).await?;
            local.replica().await.ok_or(StoreError::Closed)?.join().await
        };
        let result = joined.await;
        local.close().await;
        result.map_err(|error| OpenError::Refused(corten_base::chain(&error)))
    }

    pub(crate) async fn propose(&self, command: Command) -> Applied {
        if self.writer.health.is_full.load(Ordering::Relaxed)
            && self.view.read(|inner| command.needs_space(&inner.machine.keys))
            && self.writer.is_full().await
        {
            return Err(StoreError::NoSpace);
        }
        if self.replica.get().is_none()
            && let Mode::Standalone(_) = &*self.mode.read().await
        {
            return self.writer.propose(command).await;
        }
        self.replica.get().ok_or(StoreError::NoQuorum)?.propose(command).await
    }

    pub(crate) async fn read_barrier(&self) -> Result<(), StoreError> {
        self.replica().await.ok_or(StoreError::NoQuorum)?.read_barrier().await
    }

    pub(crate) async fn lease_remaining(&self, id: LeaseId, renew: bool) -> Result<Option<Duration>, StoreError> {
        if let Mode::Standalone(_) = &*self.mode.read().await {
            return Ok(self.view.deadlines.remaining(id, renew));
        }
        self.replica.get().ok_or(StoreError::NoQuorum)?.lease_remaining(id, renew).await
    }

    /// Returns the Raft member, after waiting for a switch that is under way.
    pub(crate) async fn replica(&self) -> Option<&Replica> {
        if self.replica.get().is_none() {
            drop(self.mode.read().await);
        }
        self.replica.get()
    }

    /// Starts Raft. With `is_serving`, this member keeps its address up to date and asks to become a voter.
    pub(crate) async fn replicate(&self, config: PeerConfig, is_serving: bool) -> Result<(), StoreError> {
        let mut mode = self.mode.write().await;
        let started = async {
            let tail = match std::mem::replace(&mut *mode, Mode::Replicated) {
                Mode::Replicated => return Ok(()),
                Mode::Recovered(tail) => tail,
                Mode::Standalone(expiry) => {
                    expiry.abort();
                    let _ = expiry.await;
                    let peer = config.peer.clone();
                    self.writer.run(move |disk| disk.start_replication(peer)).await?;
                    self.role.send_replace(Role::Leader);
                    VecDeque::new()
                }
            };
            let parts = raft::Parts {
                view: Arc::clone(&self.view),
                writer: self.writer.clone(),
                identity: self.identity.clone(),
                vote: self.writer.run(|disk| Ok(disk.vote)).await?,
                tail,
                clock: self.clock.clone(),
                role: self.role.clone(),
                is_serving,
            };
            let replica = Replica::start(parts, config).await?;
            self.replica.get_or_init(|| replica);
            Ok(())
        };
        started.await.inspect_err(|error: &StoreError| {
            self.role.send_replace(Role::Failed(format!("cannot start replication: {}", corten_base::chain(error))));
        })
    }

    pub(crate) fn status(&self) -> MemberStatus {
        let status = raft::status(&self.view, &self.writer, &self.identity);
        match self.replica.get() {
            Some(replica) => replica.with_leader(status),
            None => MemberStatus { leader: Some(self.identity.member), ..status },
        }
    }

    pub(crate) async fn check_disk(&self) -> Result<(), StoreError> {
        if let Some(failure) = self.writer.health.failure.lock().clone() {
            return Err(std::io::Error::other(failure).into());
        }
        let dir = self.dir.clone();
        let free = blocking(move || disk::free_bytes(&dir)).await.unwrap_or(u64::MAX);
        if free < MIN_FREE_BYTES || self.writer.is_full().await { Err(StoreError::NoSpace) } else { Ok(()) }
    }

    pub(crate) async fn rotate_key(&self) -> Result<(), StoreError> {
        let _rotating = self.rotation.lock().await;
        self.check_disk().await?;
        let first = self.writer.run(|disk| disk.rotate_key().map(|()| disk.last_segment())).await?;
        let deadline = tokio::time::Instant::now() + REQUEST_TIMEOUT;
        while !self.writer.run(move |disk| disk.drop_old_keys(first)).await? {
            if tokio::time::Instant::now() > deadline {
                return Err(StoreError::NoQuorum);
            }
            tokio::time::sleep(ROTATION_POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(crate) async fn close(&self) {
        if let Some(replica) = self.replica().await {
            replica.close().await;
        }
        if let Mode::Standalone(expiry) = &*self.mode.read().await {
            expiry.abort();
        }
        self.writer.close().await;
    }
}

async fn expire(view: Arc<View>, writer: Writer) -> Infallible {
    let writer = &writer;
    let revoke = |ids: Vec<LeaseId>| async move {
        join_all(ids.into_iter().map(|id| writer.propose(Command::Revoke { id }))).await;
    };
    view.deadlines.expire(revoke).await
}
