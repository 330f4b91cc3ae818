//! Keeps the blobs of each manifest on enough servers: before a push is acknowledged, and after a server is lost.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use corten_base::Backoff;
use corten_jobs::{Job, Next, RunsOn, async_trait};
use corten_store::Changes;
use futures::future::OptionFuture;
use tokio::time::{Instant, sleep_until};

use super::records::{self, Names, REPOSITORIES, Records};
use super::{Members, Replica, plan};
use crate::error::{Code, Result};
use crate::names::{Digest, Name};
use crate::repository::Repository;

/// Time for which the copies on an absent member still count, so that a restart causes no transfers.
const ABSENCE_GRACE: Duration = Duration::from_secs(30);

/// Mirrors every change, and restores the number of copies.
pub(crate) struct Repair {
    replica: Arc<Replica>,
    changes: Changes,
    absent_since: BTreeMap<String, Instant>,
    /// The members, and the holders whose copies count.
    basis: (Members, Names),
    /// The head of each repository that needed nothing more, given `basis`.
    settled: HashMap<Name, u64>,
}

impl Repair {
    pub(crate) fn start(replica: &Arc<Replica>) {
        let cluster = &replica.ledger.cluster;
        let changes = Changes::of(&cluster.store, &[cluster.servers.keys(), vec![REPOSITORIES]].concat());
        let (absent_since, basis, settled) = Default::default();
        let repair = Self { replica: Arc::clone(replica), changes, absent_since, basis, settled };
        cluster.jobs.add("registry-copies", RunsOn::Each, repair);
    }
}

#[async_trait]
impl Job for Repair {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        let (ledger, now) = (&self.replica.ledger, Instant::now());
        if !ledger.is_active() {
            self.absent_since.clear();
            return Ok(Next::OnChange);
        }
        let members = ledger.members(&ledger.cluster.store.snapshot());
        let absent = members.iter().filter(|(_, is_alive)| !**is_alive).map(|(server, _)| server);
        self.absent_since =
            absent.map(|server| (server.clone(), *self.absent_since.get(server).unwrap_or(&now))).collect();
        let counts = |server: &&String| self.absent_since.get(*server).is_none_or(|since| now < *since + ABSENCE_GRACE);
        let basis = (members.clone(), members.keys().filter(counts).cloned().collect());
        if basis != self.basis {
            self.basis = basis;
            self.settled.clear();
            // This also ends the backoff, because other servers may succeed where the previous ones have failed.
            return Ok(Next::After(Duration::ZERO));
        }
        self.replica.repair_all(&self.basis.1, &mut self.settled).await.map(|()| Next::OnChange)
    }

    async fn changed(&mut self) {
        let counted = self.absent_since.iter().filter(|(server, _)| self.basis.1.contains(*server));
        let expiry = counted.map(|(_, since)| *since + ABSENCE_GRACE).min();
        tokio::select! {
            () = self.changes.next() => {}
            () = self.replica.invalidated.notified() => {}
            Some(()) = OptionFuture::from(expiry.map(sleep_until)) => {}
        }
    }

    /// A failed pass may have transferred whole layers.
    fn backoff(&self) -> Backoff {
        Backoff::new(Duration::from_millis(500), 2, Duration::from_mins(5))
    }
}

impl Replica {
    /// Has a manifest that was just pushed copied to other servers. The error says why there are fewer copies than the
    /// live servers should allow.
    pub(crate) async fn replicate(&self, name: &Name, digest: &Digest) -> Result<()> {
        let records = self.ledger.read(name).await?;
        let Some(holders) = records.manifests.get(digest).and_then(|record| record.holders()) else { return Ok(()) };
        let count = records.alive(holders).count();
        self.add_copies(name, digest, &records, holders, count).await
    }

    /// Makes this server a holder of a manifest.
    pub(crate) async fn copy(&self, name: &Name, digest: &Digest) -> Result<()> {
        drop(self.lock(name).await?);
        let wanted = digest.clone();
        let manifest = self.storage.with_manifests(name, move |repository| repository.manifest(&wanted)).await?;
        let manifest = manifest.ok_or_else(|| Code::ManifestUnknown.error(format!("{name}@{digest}")))?;
        let peers = self.peers();
        for blob in &manifest.blobs {
            let is_required = manifest.required_blobs.contains(blob);
            // The push has proven access to the required blobs, so those of other repositories and images will do.
            let is_stored = is_required && self.link_stored(name, blob).await?;
            if !is_stored && !self.fetch_blob(&peers, name, blob).await? && is_required {
                return Err(Code::BlobUnknown.error(format!("no live server has {blob}")));
            }
        }
        self.collector.manifest_pushed(name, digest, &manifest);
        let server = self.ledger.server();
        let claim = |records: &Records| Ok(plan::claim(records, digest, server, true).into_iter().collect());
        let _mirror = self.lock(name).await?;
        let wanted = digest.clone();
        if !self.storage.with_manifests(name, move |repository| Ok(repository.is_complete(&wanted))).await? {
            return Err(Code::ManifestUnknown.error(format!("{name}@{digest} was deleted while it was copied")));
        }
        self.ledger.update(name, claim).await.map(drop)
    }

    /// Repairs the repositories that are not `settled`, and returns the last failure.
    async fn repair_all(&self, counted: &Names, settled: &mut HashMap<Name, u64>) -> anyhow::Result<()> {
        let snapshot = self.ledger.snapshot().await.map_err(|error| anyhow!(error.message))?;
        let mut names: BTreeSet<Name> = records::repositories(&snapshot).collect();
        let mut result = Ok(());
        if self.storage.exists() {
            match self.storage.repositories(|_| Ok(true)).await {
                Ok(stored) => names.extend(stored),
                Err(error) => result = Err(anyhow!("cannot list the repositories: {}", error.message)),
            }
        }
        settled.retain(|name, head| *head == records::head(&snapshot, name) && self.ledger.mirrored(name).is_some());
        drop(snapshot);
        for name in names {
            if settled.contains_key(&name) {
                continue;
            }
            match self.repair(&name, counted).await {
                Ok(head) => drop(settled.insert(name, head)),
                Err(error) => {
                    tracing::warn!(repository = %name, error = error.message, "cannot replicate a repository; will retry");
                    result = Err(anyhow!("cannot replicate {name}: {}", error.message));
                }
            }
        }
        result
    }

    /// Updates a mirror, and adds copies of the manifests whose first live holder is this server. Returns the head that
    /// it examined.
    async fn repair(&self, name: &Name, counted: &Names) -> Result<u64> {
        drop(self.lock(name).await?);
        let records = self.ledger.read(name).await?;
        let mirrored = self.ledger.mirrored(name).map_or(0, |mirrored| mirrored.head);
        let stored = self.storage.read(name, Repository::manifest_digests).await?;
        let mut result = Ok(mirrored.min(records.head));
        for (digest, holders) in Vec::from_iter(records.present()) {
            let Some(first) = records.alive(holders).next() else { continue };
            if first == self.ledger.server() {
                let count = holders.intersection(counted).count();
                result = self.add_copies(name, digest, &records, holders, count).await.and(result);
            } else if mirrored == records.head && stored.binary_search(digest).is_err() {
                result = Err(Code::Unavailable.error(format!("cannot get the manifest {digest} from {first}")));
            }
        }
        result
    }

    /// Asks one server after another until `count` has reached the wanted number of copies.
    async fn add_copies(
        &self,
        name: &Name,
        digest: &Digest,
        records: &Records,
        holders: &Names,
        mut count: usize,
    ) -> Result<()> {
        let wanted = self.ledger.cluster.copies;
        let mut result = Ok(());
        let mut targets = plan::targets(records, name, holders).into_iter();
        while count < wanted {
            let Some(server) = targets.next() else { return result };
            match self.request_copy(&server, name, digest).await {
                Ok(()) => count += 1,
                Err(error) => result = Err(error),
            }
        }
        Ok(())
    }

    /// Adds a blob that the image store has already. Returns false if it has not.
    async fn link_stored(&self, name: &Name, digest: &Digest) -> Result<bool> {
        let digest = digest.clone();
        let link = move |repository: &Repository| {
            Ok(repository.blob(&digest)?.is_some()
                || (digest.is_sha256() && repository.mount(&digest, &repository.name)?))
        };
        self.storage.write(name, link).await
    }
}
