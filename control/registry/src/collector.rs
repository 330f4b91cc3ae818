//! Garbage collection: removes blobs that no manifest refers to, and the untagged dependents of deleted manifests.
//!
//! A blob becomes a candidate when it is pushed or a manifest that refers to it is deleted, and is examined after a
//! grace period. Candidates are not saved, so after a start all blobs are examined once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::Workloads;
use crate::error::Result;
use crate::graph::{Digests, Graph, without_parts};
use crate::manifest::Manifest;
use crate::names::{Digest, Name};
use crate::repository::Repository;
use crate::storage::Storage;

/// Delay of a collection, so that one serves all candidates that are due at about the same time.
const BATCH_DELAY: Duration = Duration::from_millis(500);

/// Tells the cluster that these manifests are about to be removed. Blocks.
type RecordRemoval = Box<dyn Fn(&Repository, &Digests) -> Result<()> + Send + Sync>;

/// The candidates of all repositories. Those of a repository are changed only under its lock.
pub(crate) struct Collector {
    pub(crate) workloads: Arc<dyn Workloads>,
    record_removal: RecordRemoval,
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
    pub(crate) fn new(workloads: Arc<dyn Workloads>, record_removal: RecordRemoval) -> Arc<Self> {
        Arc::new(Self { workloads, record_removal, repositories: Mutex::default(), changed: Notify::new() })
    }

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
            if let Err(error) = storage.with_manifests(&name, move |repository| collector.collect(repository)).await {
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
        let graph = Graph::read(repository)?;
        let deleted = due.deleted.iter().flat_map(|(digest, (_, children))| children.iter().chain([digest]));
        let orphans = graph.unreferenced(&graph.reachable(deleted));
        let orphans = graph.unused(&orphans, &*self.workloads)?;
        let blobs = match due.all_blobs {
            Some(_) => repository.blobs()?.into_iter().collect(),
            None => due.blobs.into_keys().collect(),
        };
        self.remove(repository, &self.garbage(repository, &graph, orphans, blobs)?)
    }

    /// Adds the parts of `manifests` to `blobs`, and leaves out those that another manifest or a push needs.
    pub(crate) fn garbage(
        &self,
        repository: &Repository,
        graph: &Graph,
        manifests: Digests,
        mut blobs: Digests,
    ) -> Result<Garbage> {
        let all: Digests = repository.blobs()?.into_iter().collect();
        blobs.extend(&all - &without_parts(repository, all.clone(), &manifests)?);
        self.update(&repository.name, |waiting| blobs.retain(|blob| !waiting.blobs.contains_key(blob)));
        Ok(Garbage { blobs: without_parts(repository, blobs, &(&graph.manifests - &manifests))?, manifests })
    }

    /// Removes garbage from this server, and its manifests from all others.
    pub(crate) fn remove(&self, repository: &Repository, garbage: &Garbage) -> Result<()> {
        (self.record_removal)(repository, &garbage.manifests)?;
        garbage.manifests.iter().try_for_each(|digest| repository.remove_manifest(digest))?;
        repository.unlink(&garbage.blobs)?;
        repository.remove_if_empty()
    }
}

/// Content that nothing needs.
pub(crate) struct Garbage {
    pub(crate) manifests: Digests,
    pub(crate) blobs: Digests,
}
