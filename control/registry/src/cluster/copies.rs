//! Keeps the blobs of each manifest on enough servers: before a push is acknowledged, and after a server is lost.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use corten_base::Backoff;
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
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), 2, Duration::from_secs(5 * 60));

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

    /// Mirrors every change, and restores the number of copies, until it is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let store = &self.ledger.cluster.store;
        let mut absent_since: BTreeMap<String, Instant> = BTreeMap::new();
        // The head of each repository that needed nothing more, given these members and the holders that count.
        let mut settled: HashMap<Name, u64> = HashMap::new();
        let mut basis = (Members::new(), Names::new());
        let mut backoff = RETRY;
        let mut changes = Changes::of(store, &[self.ledger.cluster.servers.keys(), vec![REPOSITORIES]].concat());
        loop {
            let mut wake_at = None;
            if self.ledger.is_active() {
                let now = Instant::now();
                let members = self.ledger.members(&store.snapshot());
                let absent = members.iter().filter(|(_, is_alive)| !**is_alive);
                absent_since = absent
                    .map(|(server, _)| (server.clone(), absent_since.get(server).copied().unwrap_or(now)))
                    .collect();
                let counts =
                    |server: &&String| absent_since.get(*server).is_none_or(|since| now < *since + ABSENCE_GRACE);
                let current = (members.clone(), members.keys().filter(counts).cloned().collect());
                if current != basis {
                    basis = current;
                    settled.clear();
                    backoff.reset();
                }
                let retry_at = match Box::pin(self.repair_all(&basis.1, &mut settled)).await {
                    true => None,
                    false => Some(Instant::now() + backoff.next_delay()),
                };
                if retry_at.is_none() {
                    backoff.reset();
                }
                let expiries = absent_since.values().map(|since| *since + ABSENCE_GRACE).filter(|expiry| *expiry > now);
                wake_at = expiries.chain(retry_at).min();
            }
            tokio::select! {
                () = changes.next() => {}
                () = self.invalidated.notified() => {}
                Some(()) = OptionFuture::from(wake_at.map(sleep_until)) => {}
            }
        }
    }

    /// Returns whether all repositories are settled.
    async fn repair_all(&self, counted: &Names, settled: &mut HashMap<Name, u64>) -> bool {
        let Ok(snapshot) = self.ledger.snapshot().await else { return false };
        let mut names: BTreeSet<Name> = records::repositories(&snapshot).collect();
        let mut is_settled = true;
        if self.storage.exists() {
            let stored = self.storage.repositories(|_| Ok(true)).await;
            is_settled = stored.is_ok();
            names.extend(stored.unwrap_or_default());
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
                    is_settled = false;
                }
            }
        }
        is_settled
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
