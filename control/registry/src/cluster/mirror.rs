//! Keeps a repository's manifests and tags on this server's disk equal to the records, and records pushes and deletions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_admin_api::images::{LOST, UNAVAILABLE};
use corten_base::Clock;
use tokio::sync::OwnedMutexGuard;

use super::Replica;
use super::ledger::{Committed, MAX_ATTEMPTS, Mirrored, contended};
use super::plan::{self, Disk};
use super::records::{self, Pushed, Records};
use crate::error::{Code, Result};
use crate::names::{Digest, Name, Reference, Tag};
use crate::repository::Repository;

/// Exclusive access to a mirror that was current when it was locked.
pub(crate) struct Mirror<'a> {
    replica: &'a Replica,
    name: &'a Name,
    _guard: OwnedMutexGuard<()>,
}

impl Replica {
    /// Prepares a repository for reading. Without a quorum, the mirror is served as it is, and false is returned.
    pub(crate) async fn catch_up(&self, name: &Name) -> Result<bool> {
        match self.ledger.snapshot().await.map(|snapshot| self.ledger.is_current(&snapshot, name)) {
            Ok(true) => Ok(true),
            Ok(false) => self.lock(name).await.map(|_| true),
            Err(_) => Ok(false),
        }
    }

    /// Prepares all repositories for reading.
    pub(crate) async fn catch_up_all(&self) -> Result<()> {
        let Ok(snapshot) = self.ledger.snapshot().await else { return Ok(()) };
        let outdated: Vec<_> =
            records::repositories(&snapshot).filter(|name| !self.ledger.is_current(&snapshot, name)).collect();
        drop(snapshot);
        for name in &outdated {
            self.lock(name).await?;
        }
        Ok(())
    }

    /// Brings a mirror up to date, and locks it.
    pub(crate) async fn lock<'a>(&'a self, name: &'a Name) -> Result<Mirror<'a>> {
        let mirror = Mirror { replica: self, name, _guard: self.mirrors.lock(name.as_str()).await };
        Box::pin(mirror.sync()).await.map(|()| mirror)
    }

    /// Has a repository's disk compared with the records again, after a change that they do not show.
    pub(crate) async fn invalidate(&self, name: &Name) {
        let _guard = self.mirrors.lock(name.as_str()).await;
        self.ledger.set_mirrored(name, None);
        self.invalidated.notify_one();
    }

    /// Returns whether a live server holds a manifest. If only others do, or none, it fails as for an unknown one, so
    /// that a client pushes it again.
    pub(crate) fn check_holders(&self, name: &Name, reference: &Reference) -> Result<bool> {
        let snapshot = self.ledger.cluster.store.snapshot();
        let members = self.ledger.members(&snapshot);
        let Some(Pushed { holders, .. }) = records::find(&snapshot, &members, name.as_str(), reference.as_str()) else {
            return Ok(false);
        };
        if holders.values().any(|is_alive| *is_alive) {
            return Ok(true);
        }
        let problem = if holders.is_empty() { LOST } else { UNAVAILABLE };
        Err(Code::ManifestUnknown.error(format!("{} of {name}: {problem}; push it again", reference.as_str())))
    }

    /// Returns the lowest number of live servers that hold one of a repository's manifests.
    pub(crate) fn fewest_copies(&self, name: &Name) -> Option<usize> {
        let records = self.ledger.records(&self.ledger.cluster.store.snapshot(), name);
        records.present().map(|(_, holders)| records.alive(holders).count()).min()
    }
}

impl Mirror<'_> {
    /// Runs `store`, which puts a manifest on the disk without its tags, and then records the push.
    pub(crate) async fn push<T>(
        &self,
        tags: &[Tag],
        store: impl Future<Output = Result<(Digest, T)>>,
    ) -> Result<(Digest, T)> {
        let ledger = &self.replica.ledger;
        // If this is cancelled or fails, the disk may have a manifest that the records lack.
        ledger
            .set_mirrored(self.name, ledger.mirrored(self.name).map(|state| Mirrored { is_complete: false, ..state }));
        let (digest, rest) = store.await?;
        let now = u64::try_from(Clock::system().now().as_microsecond()).unwrap_or(0);
        ledger.update(self.name, |records| Ok(plan::push(records, &digest, tags, ledger.server(), now))).await?;
        Box::pin(self.sync()).await?;
        Ok((digest, rest))
    }

    /// Writes the tombstones of a tag or manifest. Returns whether it existed.
    pub(crate) async fn delete(&self, reference: &Reference) -> Result<bool> {
        self.replica.ledger.update(self.name, |records| Ok(plan::delete(records, reference))).await
    }

    async fn sync(&self) -> Result<()> {
        let ledger = &self.replica.ledger;
        let name = self.name;
        let mut since = ledger.mirrored(name).map(|mirrored| mirrored.head);
        let must_verify = since.is_none();
        let mut examined = BTreeMap::new();
        let mut conflicts = 0;
        while conflicts < MAX_ATTEMPTS {
            let snapshot = ledger.snapshot().await?;
            if ledger.is_current(&snapshot, name) {
                return Ok(());
            }
            let records = Arc::new(ledger.records(&snapshot, name));
            drop(snapshot);
            let fetched = self.fetch_missing(&records).await?;
            let disk;
            (disk, examined) = self.update_disk(Arc::clone(&records), since, must_verify, fetched, examined).await?;
            since = since.map(|_| records.head);
            let changes = plan::publish(&disk, &records, ledger.server(), &examined);
            match ledger.commit(name, &records, &changes).await? {
                Committed::All(head) => {
                    let is_complete = records
                        .present()
                        .all(|(digest, holders)| holders.is_empty() || disk.manifests.contains(digest));
                    // Nothing is remembered about names that clients have only asked for.
                    let exists = records::head(&ledger.cluster.store.snapshot(), name) != 0;
                    ledger.set_mirrored(name, exists.then_some(Mirrored { head, is_complete }));
                    return Ok(());
                }
                Committed::Some => {}
                Committed::Conflict => conflicts += 1,
            }
        }
        Err(contended(name))
    }

    /// Copies the manifests that the disk lacks from their holders, and returns those that it got.
    async fn fetch_missing(&self, records: &Records) -> Result<BTreeSet<Digest>> {
        let stored = self.replica.storage.read(self.name, Repository::manifest_digests).await?;
        let mut fetched = BTreeSet::new();
        // One timeout for each server that has just died, and not one for each manifest.
        let mut failed = BTreeSet::from([self.replica.ledger.server().to_owned()]);
        let missing: Vec<_> = records.present().filter(|(digest, _)| stored.binary_search(digest).is_err()).collect();
        for (digest, holders) in missing {
            for holder in Vec::from_iter(records.alive(holders)) {
                if !failed.contains(holder) {
                    match Box::pin(self.replica.fetch_manifest(holder, self.name, digest)).await {
                        Ok(true) => {
                            fetched.insert(digest.clone());
                            break;
                        }
                        Ok(false) => {}
                        Err(error) => {
                            tracing::warn!(repository = %self.name, holder, error = error.message, "cannot copy a manifest");
                            failed.insert(holder.clone());
                        }
                    }
                }
            }
        }
        Ok(fetched)
    }

    /// Applies the records to the disk. Returns its new state, and adds to `examined` whether the new and unrecorded
    /// manifests have their blobs; with `must_verify`, all manifests.
    async fn update_disk(
        &self,
        records: Arc<Records>,
        since: Option<u64>,
        must_verify: bool,
        fetched: BTreeSet<Digest>,
        mut examined: BTreeMap<Digest, bool>,
    ) -> Result<(Disk, BTreeMap<Digest, bool>)> {
        let collector = Arc::clone(&self.replica.collector);
        let grace = self.replica.limits.delete_grace;
        let update = move |repository: &Repository| {
            let mut disk = read_disk(repository)?;
            let updates = plan::updates(&disk, &records, since);
            updates.pushed.iter().try_for_each(|digest| repository.mark_pushed(digest))?;
            for (tag, target) in &updates.tags {
                match target {
                    Some((digest, time)) => repository.set_tag(tag, digest, *time)?,
                    None => drop(repository.remove_tag(tag)?),
                }
            }
            for digest in &updates.deleted {
                // The server that deleted it also deletes its dependents.
                let blobs = repository.delete_manifest(digest)?.map(|manifest| manifest.blobs).unwrap_or_default();
                blobs.iter().chain([digest]).for_each(|blob| collector.keep(&repository.name, blob, grace));
            }
            if !updates.tags.is_empty() || !updates.deleted.is_empty() {
                disk = read_disk(repository)?;
            }
            for digest in &disk.manifests {
                let is_new = must_verify || !records.manifests.contains_key(digest);
                if fetched.contains(digest) || (is_new && !examined.contains_key(digest)) {
                    examined.insert(digest.clone(), repository.is_complete(digest));
                }
            }
            Ok((disk, examined))
        };
        self.replica.storage.with_manifests(self.name, update).await
    }
}

fn read_disk(repository: &Repository) -> Result<Disk> {
    Ok(Disk { manifests: repository.manifest_digests()?.into_iter().collect(), tags: repository.dated_tags()? })
}
