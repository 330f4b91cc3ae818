//! The public store handle.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_base::Clock;
use futures::future::{BoxFuture, FutureExt};
use tokio::sync::watch;

use crate::backup::Backup;
use crate::command::Command;
use crate::error::{OpenError, RevisionError, StoreError};
use crate::etcd::External;
use crate::keyring::random_id;
use crate::local::Local;
use crate::machine::{Applied, Reply};
use crate::members::{Invitation, Member, MemberStatus, Peer, PeerConfig, Role};
use crate::memory::InMemory;
use crate::model::{Directory, LeaseId, Outcome, Revision, Txn};
use crate::options::{Location, Options};
use crate::script::{Script, ScriptResult};
use crate::snapshot::Snapshot;
use crate::topics::Interest;
use crate::view::View;
use crate::watch::Watch;

/// As in etcd; a deadline this far away cannot overflow.
const MAX_TTL: Duration = Duration::from_secs(9_000_000_000);

/// A handle to a store. Clones share the same store.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
}

struct Shared {
    view: Arc<View>,
    backend: Backend,
    role: watch::Receiver<Role>,
    clock: Clock,
}

/// Orders the writes and feeds the view.
enum Backend {
    Memory(Arc<InMemory>),
    Local(Arc<Local>),
    Etcd(Box<External>),
}

impl Store {
    /// Opens a store and recovers its state. Only one process may have a directory open. If the store
    /// [has other members](Self::is_shared), it serves requests only after [`Self::replicate`].
    pub fn open(options: Options) -> BoxFuture<'static, Result<Self, OpenError>> {
        async move {
            let (role_sender, role) = watch::channel(Role::Standalone);
            let (view, backend) = match &options.location {
                Location::Memory => {
                    let memory = InMemory::start(&options, role_sender);
                    (Arc::clone(&memory.view), Backend::Memory(memory))
                }
                Location::Disk(directory) => {
                    let local = Local::open(directory, &options, role_sender).await?;
                    (Arc::clone(&local.view), Backend::Local(local))
                }
                Location::Etcd(etcd) => {
                    role_sender.send_replace(Role::Client);
                    let external = External::open(etcd, &options, role_sender).await?;
                    (Arc::clone(&external.view), Backend::Etcd(Box::new(external)))
                }
            };
            Ok(Self { shared: Arc::new(Shared { view, backend, role, clock: options.clock }) })
        }
        .boxed()
    }

    /// Creates an empty store for a test.
    #[must_use]
    pub fn in_memory() -> Self {
        let (role_sender, role) = watch::channel(Role::Standalone);
        let (history, history_bytes, clock) = (Duration::from_secs(60), 1 << 20, Clock::system());
        let options = Options { location: Location::Memory, history, history_bytes, clock: clock.clone() };
        let memory = InMemory::start(&options, role_sender);
        let view = Arc::clone(&memory.view);
        Self { shared: Arc::new(Shared { view, backend: Backend::Memory(memory), role, clock }) }
    }

    /// Makes an empty directory a learner of a cluster. Once opened and replicating, it catches up and becomes a voter.
    pub fn join(
        directory: Directory,
        config: PeerConfig,
        invitation: Invitation,
    ) -> BoxFuture<'static, Result<(), OpenError>> {
        Local::join(directory, config, invitation).boxed()
    }

    /// The newest state applied here, which may lag behind other members.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        self.shared.view.snapshot()
    }

    /// The state at `revision`.
    pub fn snapshot_at(&self, revision: Revision) -> Result<Snapshot, RevisionError> {
        self.shared.view.snapshot_at(revision)
    }

    /// The newest revision applied here.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.shared.view.revision()
    }

    /// Rises with every restore, repair and recovery, and is 0 before the first. Of two stores with a common past, the
    /// one with the lower epoch was abandoned. `None` on a new member that has not received the data yet.
    #[must_use]
    pub fn epoch(&self) -> Option<u64> {
        let is_member = self.is_shared() && self.local().is_ok();
        self.shared.view.read(|inner| (!is_member || inner.machine.applied.index > 0).then(|| inner.machine.epoch()))
    }

    /// The oldest revision that can be read, and the highest one that [`Self::compact`] was called with.
    #[must_use]
    pub fn compacted(&self) -> (Revision, Revision) {
        self.shared.view.read(|inner| (inner.history.oldest(), inner.machine.compacted))
    }

    /// Waits until everything acknowledged anywhere before this call is applied here.
    pub async fn read_barrier(&self) -> Result<(), StoreError> {
        match &self.shared.backend {
            Backend::Local(local) if self.is_shared() => local.read_barrier().boxed().await,
            Backend::Etcd(external) => external.read_barrier().boxed().await,
            Backend::Memory(_) | Backend::Local(_) => Ok(()),
        }
    }

    /// Returns the newest state after a [`Self::read_barrier`].
    pub async fn read(&self) -> Result<Snapshot, StoreError> {
        self.read_barrier().await.map(|()| self.snapshot())
    }

    /// Waits until `revision` is applied here.
    pub async fn wait_for_revision(&self, revision: Revision) {
        self.shared.view.wait_for_revision(revision).await;
    }

    /// Watches keys that start with `prefix` for changes at revisions greater than `after`.
    pub fn watch(&self, prefix: Bytes, after: Revision) -> Result<Watch, RevisionError> {
        self.watch_for(prefix, Interest::Prefix, after)
    }

    /// Like [`Self::watch`], but changes that are of no interest cost the watcher nothing while it keeps up.
    pub fn watch_for(&self, prefix: Bytes, interest: Interest<'_>, after: Revision) -> Result<Watch, RevisionError> {
        Watch::new(Arc::clone(&self.shared.view), prefix, interest, after)
    }

    /// Executes a transaction. Returns when it is durable and applied here.
    pub async fn transact(&self, txn: Txn) -> Result<Outcome, StoreError> {
        match self.propose(Command::Txn(txn)).await? {
            Reply::Txn(outcome) => Ok(outcome),
            reply => Err(unexpected(&reply)),
        }
    }

    /// Runs a script, and returns the revision after it. One that cannot write sees the local state, so it is
    /// linearizable only after a [`Self::read_barrier`].
    pub async fn run(&self, script: Script) -> Result<(Revision, ScriptResult), StoreError> {
        if !script.writes() {
            let mut machine = self.shared.view.machine();
            return script.run(&mut machine, &mut Vec::new()).map(|result| (machine.revision, result));
        }
        match self.propose(Command::Script(script)).await? {
            Reply::Script(revision, result) => Ok((revision, result)),
            reply => Err(unexpected(&reply)),
        }
    }

    /// Compacts history before `revision`.
    pub async fn compact(&self, revision: Revision) -> Result<(), StoreError> {
        self.propose(Command::Compact { revision }).await.map(drop)
    }

    /// Grants a lease that expires `ttl` after its last renewal, deleting its keys.
    pub async fn grant(&self, ttl: Duration) -> Result<LeaseId, StoreError> {
        let id = random_id().cast_signed();
        self.grant_with_id(id, ttl).await.map(|()| id)
    }

    /// Grants a lease with a chosen ID other than 0.
    pub async fn grant_with_id(&self, id: LeaseId, ttl: Duration) -> Result<(), StoreError> {
        let ttl_millis = u64::try_from(ttl.min(MAX_TTL).as_millis()).unwrap_or(u64::MAX);
        self.propose(Command::Grant { id, ttl_millis }).await.map(drop)
    }

    /// Renews a lease and returns its TTL; `None` if it has expired or was revoked.
    pub async fn keep_alive(&self, id: LeaseId) -> Result<Option<Duration>, StoreError> {
        self.lease_remaining(id, true).await
    }

    /// Returns the time until a lease expires; `None` if it has expired or was revoked.
    pub async fn time_to_live(&self, id: LeaseId) -> Result<Option<Duration>, StoreError> {
        self.lease_remaining(id, false).await
    }

    /// Revokes a lease, deleting its keys.
    pub async fn revoke(&self, id: LeaseId) -> Result<(), StoreError> {
        self.propose(Command::Revoke { id }).await.map(drop)
    }

    /// Returns the IDs of the leases in the local state. An external etcd's are not included.
    #[must_use]
    pub fn leases(&self) -> Vec<LeaseId> {
        self.shared.view.machine().leases.keys().copied().collect()
    }

    /// Returns the granted TTL and the keys of one of [`Self::leases`].
    #[must_use]
    pub fn lease(&self, id: LeaseId) -> Option<(Duration, Vec<Bytes>)> {
        let lease = self.shared.view.read(|inner| inner.machine.leases.get(&id).cloned())?;
        Some((Duration::from_millis(lease.ttl_millis), lease.keys.into_iter().collect()))
    }

    /// Whether other processes may write to the store.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        *self.shared.role.borrow() != Role::Standalone
    }

    /// Subscribes to this process's role.
    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        self.shared.role.clone()
    }

    /// Starts the peer protocol. A standalone store becomes the leader of a cluster of one, without interruption.
    pub async fn replicate(&self, config: PeerConfig) -> Result<(), StoreError> {
        let local = Arc::clone(self.local()?);
        // The switch must complete even if the caller stops waiting.
        tokio::spawn(async move { local.replicate(config, true).await }).await.map_err(|_| StoreError::Closed)?
    }

    /// Returns what a new member needs for [`Self::join`]; `None` before [`Self::replicate`].
    pub async fn invitation(&self) -> Option<Invitation> {
        Some(self.local().ok()?.replica().await?.invitation())
    }

    /// Asks all members for their status. Empty before [`Self::replicate`].
    pub async fn members(&self) -> Vec<Member> {
        let Ok(local) = self.local() else { return Vec::new() };
        let Some(replica) = local.replica().await else { return Vec::new() };
        replica.members().await
    }

    /// Returns all members without asking them. Empty before [`Self::replicate`].
    pub async fn peers(&self) -> Vec<Peer> {
        let Ok(local) = self.local() else { return Vec::new() };
        local.replica().await.map(|replica| replica.peers()).unwrap_or_default()
    }

    /// Removes a member, unless the remaining ones would lack a quorum.
    pub async fn remove_member(&self, id: u64) -> Result<(), StoreError> {
        let only = || StoreError::Refused("this is the only member".to_owned());
        self.local()?.replica().await.ok_or_else(only)?.remove(id).await
    }

    /// Returns this member's status. Without a directory, it has only the revision.
    #[must_use]
    pub fn status(&self) -> MemberStatus {
        let revision = || MemberStatus { revision: self.revision(), ..MemberStatus::default() };
        self.local().map_or_else(|_| revision(), |local| local.status())
    }

    /// Fails if the disk cannot take writes, or soon will not.
    pub async fn check_disk(&self) -> Result<(), StoreError> {
        match self.local() {
            Ok(local) => local.check_disk().await,
            Err(_) => Ok(()),
        }
    }

    /// Returns the whole state, and whether a quorum confirmed that it is current.
    pub async fn backup(&self) -> Result<(Backup, bool), StoreError> {
        let is_current = self.read_barrier().await.is_ok();
        let machine = match &self.shared.backend {
            Backend::Etcd(external) => external.machine().boxed().await,
            Backend::Memory(_) | Backend::Local(_) => self.shared.view.machine(),
        };
        if machine.keys.is_empty() && !is_current {
            return Err(StoreError::NoQuorum);
        }
        Ok((Backup::new(machine, self.shared.clock.now()), is_current))
    }

    /// Encrypts the data with a new key and forgets the old ones: this member's files, or an external etcd's values.
    pub async fn rotate_key(&self) -> Result<(), StoreError> {
        match &self.shared.backend {
            Backend::Etcd(external) => external.rotate_key().boxed().await,
            Backend::Memory(_) | Backend::Local(_) => self.local()?.rotate_key().await,
        }
    }

    /// Hands over the leadership, flushes and stops; later writes fail with `Closed`.
    pub async fn close(&self) {
        match &self.shared.backend {
            Backend::Memory(memory) => memory.close(),
            Backend::Local(local) => local.close().await,
            Backend::Etcd(external) => external.close().boxed().await,
        }
    }

    fn local(&self) -> Result<&Arc<Local>, StoreError> {
        match &self.shared.backend {
            Backend::Local(local) => Ok(local),
            _ => {
                Err(StoreError::Refused("the data is in an external etcd: manage its members with etcdctl".to_owned()))
            }
        }
    }

    fn propose(&self, command: Command) -> BoxFuture<'_, Applied> {
        match &self.shared.backend {
            Backend::Memory(memory) => std::future::ready(memory.propose(command)).boxed(),
            Backend::Local(local) => local.propose(command).boxed(),
            Backend::Etcd(external) => external.propose(command).boxed(),
        }
    }

    fn lease_remaining(&self, id: LeaseId, renew: bool) -> BoxFuture<'_, Result<Option<Duration>, StoreError>> {
        match &self.shared.backend {
            Backend::Memory(_) => std::future::ready(Ok(self.shared.view.deadlines.remaining(id, renew))).boxed(),
            Backend::Local(local) => local.lease_remaining(id, renew).boxed(),
            Backend::Etcd(external) => external.lease_remaining(id, renew).boxed(),
        }
    }
}

fn unexpected(reply: &Reply) -> StoreError {
    StoreError::Unknown(format!("unexpected result {reply:?}"))
}
