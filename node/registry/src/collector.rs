//! Garbage collection: removes blobs that no manifest refers to, and the untagged dependents of deleted manifests.
//!
//! A blob becomes a candidate when it is pushed or a manifest that refers to it is deleted, and is examined after a
//! grace period. Candidates are not saved, so after a start all blobs are examined once.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::error::Result;
use crate::manifest::Manifest;
use crate::names::{Digest, Name};
use crate::repository::Repository;
use crate::storage::Storage;

/// Delay of a collection, so that one serves all candidates that are due at about the same time.
const BATCH_DELAY: Duration = Duration::from_millis(500);

/// The candidates of all repositories. Those of a repository are changed only under its lock.
#[derive(Default)]
pub(crate) struct Collector {
    repositories: Mutex<HashMap<Name, Candidates>>,
    changed: Notify,
}

/// The candidates of one repository, each with the end of its grace period.
#[derive(Default)]
struct Candidates {
    blobs: HashMap<Digest, Instant>,
    /// Deleted manifests, with their children.
    deleted: HashMap<Digest, (Instant, Vec<Digest>)>,
    all_blobs: Option<Instant>,
}

impl Candidates {
    fn next_due(&self) -> Option<Instant> {
        self.blobs.values().chain(self.deleted.values().map(|(due, _)| due)).chain(&self.all_blobs).min().copied()
    }

    fn take_due(&mut self, now: Instant) -> Self {
        Self {
            blobs: self.blobs.extract_if(|_, due| *due <= now).collect(),
            deleted: self.deleted.extract_if(|_, (due, _)| *due <= now).collect(),
            all_blobs: self.all_blobs.take_if(|due| *due <= now),
        }
    }
}

impl Collector {
    /// Keeps a blob for at least `grace`.
    pub(crate) fn keep(&self, name: &Name, digest: &Digest, grace: Duration) {
        let until = Instant::now() + grace;
        self.update(name, |candidates| {
            let due = candidates.blobs.entry(digest.clone()).or_insert(until);
            *due = until.max(*due);
        });
    }

    /// Records that a manifest now refers to its blobs.
    pub(crate) fn manifest_pushed(&self, name: &Name, digest: &Digest, manifest: &Manifest) {
        self.update(name, |candidates| {
            for blob in manifest.blobs.iter().chain([digest]) {
                candidates.blobs.remove(blob);
            }
            candidates.deleted.remove(digest);
            for (_, children) in candidates.deleted.values_mut() {
                children.retain(|child| child != digest);
            }
        });
    }

    /// Records a deletion. `manifest` is `None` if it was damaged.
    pub(crate) fn manifest_deleted(&self, name: &Name, digest: &Digest, manifest: Option<Manifest>, grace: Duration) {
        let (blobs, children) = manifest.map(|manifest| (manifest.blobs, manifest.children)).unwrap_or_default();
        blobs.iter().chain([digest]).for_each(|blob| self.keep(name, blob, grace));
        self.update(name, |candidates| {
            candidates.deleted.insert(digest.clone(), (Instant::now() + grace, children));
        });
    }

    /// Records that a blob was unlinked, which may have left the repository empty.
    pub(crate) fn blob_deleted(&self, name: &Name, digest: &Digest) {
        self.update(name, |candidates| {
            candidates.blobs.insert(digest.clone(), Instant::now());
        });
    }

    fn update<T>(&self, name: &Name, change: impl FnOnce(&mut Candidates) -> T) -> T {
        let result = change(self.repositories.lock().entry(name.clone()).or_default());
        self.changed.notify_one();
        result
    }

    /// Collects until it is dropped. The blobs of an earlier process are examined after `grace`.
    pub(crate) async fn run(self: Arc<Self>, storage: Arc<Storage>, grace: Duration) {
        if storage.exists() {
            let names = storage.repositories(|_| Ok(true)).await;
            let names = names.inspect_err(|error| tracing::error!(error = error.message, "cannot open the registry"));
            for name in names.unwrap_or_default() {
                self.update(&name, |candidates| candidates.all_blobs = Some(Instant::now() + grace));
            }
        }
        loop {
            let Some((due, name)) = self.next_due() else {
                self.changed.notified().await;
                continue;
            };
            if due + BATCH_DELAY > Instant::now() {
                let _ = timeout_at(due + BATCH_DELAY, self.changed.notified()).await;
                continue;
            }
            let collector = Arc::clone(&self);
            if let Err(error) = storage.write(&name, move |repository| collector.collect(repository)).await {
                tracing::warn!(repository = %name, error = error.message, "cannot remove unreferenced blobs");
                self.update(&name, |candidates| {
                    candidates.take_due(Instant::now());
                    candidates.all_blobs = Some(Instant::now() + grace);
                });
            }
        }
    }

    fn next_due(&self) -> Option<(Instant, Name)> {
        let mut repositories = self.repositories.lock();
        repositories.retain(|_, candidates| candidates.next_due().is_some());
        let first = repositories.iter().filter_map(|(name, candidates)| Some((candidates.next_due()?, name))).min();
        first.map(|(due, name)| (due, name.clone()))
    }

    fn collect(&self, repository: &Repository) -> Result<()> {
        let due = self.update(&repository.name, |candidates| candidates.take_due(Instant::now()));
        let mut manifests = BTreeMap::new();
        for digest in repository.manifest_digests()? {
            manifests.extend(repository.manifest(&digest)?.map(|manifest| (digest, Links::from(manifest))));
        }
        let tagged = repository.tags_by_manifest()?.into_keys().collect();
        let deleted = due.deleted.into_iter().map(|(digest, (_, children))| (digest, children)).collect();
        let mut blobs: BTreeSet<_> = due.blobs.into_keys().collect();
        for (digest, links) in take_orphans(&mut manifests, &tagged, deleted) {
            repository.remove_manifest(&digest)?;
            blobs.extend(links.blobs.into_iter().chain([digest]));
        }
        if due.all_blobs.is_some() {
            blobs.extend(repository.blobs()?);
        }
        for used in manifests.iter().flat_map(|(digest, links)| links.blobs.iter().chain([digest])) {
            blobs.remove(used);
        }
        self.update(&repository.name, |waiting| blobs.retain(|blob| !waiting.blobs.contains_key(blob)));
        repository.unlink(&blobs)?;
        repository.remove_if_empty()
    }
}

/// The references of a manifest.
struct Links {
    blobs: Vec<Digest>,
    children: Vec<Digest>,
    subject: Option<Digest>,
}

impl From<Manifest> for Links {
    fn from(Manifest { blobs, children, subject, .. }: Manifest) -> Self {
        Self { blobs, children, subject }
    }
}

/// Removes and returns the children and referrers of deleted manifests, recursively. A manifest stays if it has a tag,
/// an index or a subject.
fn take_orphans(
    manifests: &mut BTreeMap<Digest, Links>,
    tagged: &BTreeSet<Digest>,
    mut deleted: Vec<(Digest, Vec<Digest>)>,
) -> Vec<(Digest, Links)> {
    let mut orphans = Vec::new();
    while let Some((gone, mut dependents)) = deleted.pop() {
        let referrers = manifests.iter().filter(|(_, links)| links.subject.as_ref() == Some(&gone));
        dependents.extend(referrers.map(|(digest, _)| digest.clone()));
        for digest in dependents {
            let subject = manifests.get(&digest).and_then(|links| links.subject.as_ref());
            let is_used = tagged.contains(&digest)
                || subject.is_some_and(|subject| manifests.contains_key(subject))
                || manifests.values().any(|links| links.children.contains(&digest));
            if !is_used && let Some(links) = manifests.remove(&digest) {
                deleted.push((digest.clone(), links.children.clone()));
                orphans.push((digest, links));
            }
        }
    }
    orphans
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_dependents_of_a_deleted_index_are_orphans() {
        let digest = |name: &str| Digest::of(name.as_bytes());
        // Name, children, subject, and whether it is an orphan.
        let rows = [
            ("amd64", "", None, true),
            ("attestation", "", Some("amd64"), true),
            ("nested", "leaf", None, true),
            ("leaf", "", None, true),
            ("signature", "", Some("index"), true),
            ("tagged", "", None, false),
            ("shared", "", None, false),
            ("other index", "shared", None, false),
            ("sbom", "", Some("tagged"), false),
            ("early referrer", "", Some("not pushed yet"), false),
        ];
        let list = |names: &str| names.split_whitespace().map(digest).collect::<Vec<_>>();
        let mut manifests = BTreeMap::from(rows.map(|(name, children, subject, _)| {
            (digest(name), Links { blobs: Vec::new(), children: list(children), subject: subject.map(digest) })
        }));
        let deleted = vec![(digest("index"), list("attestation amd64 nested tagged shared sbom"))];
        assert_eq!(take_orphans(&mut manifests, &[digest("tagged")].into(), deleted).len(), 5);
        for (name, _, _, is_orphan) in rows {
            assert_eq!(manifests.contains_key(&digest(name)), !is_orphan, "{name}");
        }
    }
}
