//! Reads and changes the records, and remembers which of them this server has mirrored.

use std::collections::HashMap;
use std::time::Duration;

use corten_store::cluster_version::{self, IMAGE_COPIES};
use corten_store::{Outcome, Role, Snapshot};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::records::{self, Change, ManifestRecord, Records};
use super::{Cluster, Members, plan};
use crate::error::{Code, Error, Result};
use crate::graph::Digests;
use crate::names::{Name, Reference};
use crate::repository::Repository;

/// Shorter than the time that a node gives a server, so that one without a quorum can still serve a pull.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// An external etcd accepts 128 operations in a transaction. The largest push needs 102.
pub(crate) const MAX_CHANGES: usize = 120;
/// Each conflict means that another server has changed the repository.
pub(super) const MAX_ATTEMPTS: usize = 64;

pub(crate) struct Ledger {
    pub(super) cluster: Cluster,
    mirrored: Mutex<HashMap<Name, Mirrored>>,
}

/// The state of a repository's mirror. Without one, all claims of this server must be verified.
#[derive(Clone, Copy)]
pub(super) struct Mirrored {
    /// The repository's last change that the disk reflects.
    pub(super) head: u64,
    /// Whether the disk lacks no manifest that another server may have.
    pub(super) is_complete: bool,
}

/// The result of [`Ledger::commit`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Committed {
    /// All changes were made, at this revision.
    All(u64),
    /// The remaining changes must be planned again.
    Some,
    /// The repository has changed since the records were read.
    Conflict,
}

impl Ledger {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self { cluster, mirrored: Mutex::default() }
    }

    /// Returns this server's name.
    pub(crate) fn server(&self) -> &str {
        &self.cluster.name
    }

    /// Whether the registry is replicated. That of a machine which has always been alone is only on its disk.
    pub(crate) fn is_active(&self) -> bool {
        let snapshot = self.cluster.store.snapshot();
        cluster_version::of(&snapshot) >= IMAGE_COPIES
            && (records::is_recorded(&snapshot)
                || self.members(&snapshot).len() > 1
                || (self.cluster.copies > 1 && self.cluster.servers.has_workers(&snapshot)))
    }

    pub(super) fn members(&self, snapshot: &Snapshot) -> Members {
        let mut members = self.cluster.servers.members(snapshot);
        members.insert(self.cluster.name.clone(), true);
        members
    }

    /// Returns a state that has every acknowledged change.
    pub(super) async fn snapshot(&self) -> Result<Snapshot> {
        let store = &self.cluster.store;
        if *store.role().borrow() == Role::Disconnected {
            // An election takes less time.
            let connected = async { store.role().wait_for(|role| *role != Role::Disconnected).await.map(drop) };
            timeout(READ_TIMEOUT, connected).await.map_err(no_quorum)?.map_err(no_quorum)?;
        }
        timeout(READ_TIMEOUT, store.read()).await.map_err(no_quorum)?.map_err(no_quorum)
    }

    pub(super) async fn read(&self, name: &Name) -> Result<Records> {
        Ok(self.records(&self.snapshot().await?, name))
    }

    pub(super) fn records(&self, snapshot: &Snapshot, name: &Name) -> Records {
        Records::read(snapshot, name, self.members(snapshot))
    }

    /// Makes as many of the changes as fit into a transaction.
    pub(super) async fn commit(&self, name: &Name, records: &Records, changes: &[Change]) -> Result<Committed> {
        if changes.is_empty() {
            return Ok(Committed::All(records.head));
        }
        let txn = records.transaction(name, &changes[..changes.len().min(MAX_CHANGES)]);
        Ok(match self.cluster.store.transact(txn).await.map_err(no_quorum)? {
            Outcome::Committed { revision, .. } if changes.len() <= MAX_CHANGES => Committed::All(revision),
            Outcome::Committed { .. } => Committed::Some,
            Outcome::Conflict { .. } => Committed::Conflict,
        })
    }

    /// Plans changes from the current records until all are made. Returns whether there were any.
    pub(super) async fn update(&self, name: &Name, plan: impl Fn(&Records) -> Result<Vec<Change>>) -> Result<bool> {
        let mut conflicts = 0;
        while conflicts < MAX_ATTEMPTS {
            let records = self.read(name).await?;
            let changes = plan(&records)?;
            match self.commit(name, &records, &changes).await? {
                Committed::All(_) => return Ok(!changes.is_empty()),
                Committed::Some => {}
                Committed::Conflict => conflicts += 1,
            }
        }
        Err(contended(name))
    }

    /// Writes the tombstones of manifests that this server's mirror shows to be unused. Fails if the mirror is not
    /// current, because another server may have accepted a push that needs them. Blocks.
    pub(crate) fn record_removal(&self, repository: &Repository, manifests: &Digests) -> Result<()> {
        if manifests.is_empty() || !self.is_active() {
            return Ok(());
        }
        let name = &repository.name;
        let stored: Digests = repository.manifest_digests()?.into_iter().collect();
        let head = self.mirrored(name).map_or(0, |mirrored| mirrored.head);
        let is_unseen = |records: &Records, digest, record: &ManifestRecord| match record {
            ManifestRecord::Present { holders, pushed } => {
                let is_obtainable = holders.iter().any(|holder| records.members.contains_key(holder));
                *pushed >= head || (is_obtainable && !stored.contains(&digest))
            }
            ManifestRecord::Deleted { .. } => false,
        };
        let plan = |records: &Records| {
            let has_unseen =
                records.manifests.iter().any(|(digest, record)| is_unseen(records, digest.clone(), record));
            if has_unseen || records.tagged > head {
                return Err(
                    Code::Unavailable.error(format!("this server has not seen all pushes to {name}; try again"))
                );
            }
            Ok(manifests.iter().flat_map(|digest| plan::delete(records, &Reference::Digest(digest.clone()))).collect())
        };
        Handle::current().block_on(Box::pin(self.update(name, plan))).map(drop)
    }

    pub(super) fn mirrored(&self, name: &Name) -> Option<Mirrored> {
        self.mirrored.lock().get(name).copied()
    }

    pub(super) fn set_mirrored(&self, name: &Name, state: Option<Mirrored>) {
        match state {
            Some(state) => self.mirrored.lock().insert(name.clone(), state),
            None => self.mirrored.lock().remove(name),
        };
    }

    /// Whether the disk reflects all records of a repository.
    pub(super) fn is_current(&self, snapshot: &Snapshot, name: &Name) -> bool {
        self.mirrored(name)
            .is_some_and(|mirrored| mirrored.is_complete && mirrored.head == records::head(snapshot, name))
    }
}

pub(super) fn contended(name: &Name) -> Error {
    Code::Unavailable.error(format!("other servers keep changing {name}; try again"))
}

fn no_quorum(error: impl std::fmt::Display) -> Error {
    Code::Unavailable.error(format!("this server cannot reach a quorum of the servers ({error}); try another one"))
}
