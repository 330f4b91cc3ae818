//! A current view of a project's objects.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{self, LocalBoxStream, SelectAll};
use futures::{FutureExt, StreamExt};
use kube::api::{ListParams, WatchEvent, WatchParams};

use super::{Cluster, RECHECK};
use crate::object::{Kind, Object};

/// Delay before listing again after a watch has ended.
const RELIST_DELAY: Duration = Duration::from_millis(500);
/// Consecutive failures after which the API server counts as lost. They cover a restart.
const MAX_FAILURES: u32 = 60;

pub(crate) struct Watcher {
    objects: BTreeMap<Kind, BTreeMap<String, Object>>,
    changes: SelectAll<LocalBoxStream<'static, anyhow::Result<(Kind, Change)>>>,
}

enum Change {
    List(Vec<Object>),
    Apply(Object),
    Delete(Object),
}

impl Watcher {
    /// Returns once all kinds have been listed.
    pub(crate) async fn start(cluster: &Cluster, kinds: &[Kind]) -> anyhow::Result<Self> {
        let mut watcher = Self { objects: BTreeMap::new(), changes: SelectAll::new() };
        let open = async |&kind: &Kind| {
            let mut source = Source { cluster: cluster.clone(), kind, events: stream::empty().boxed_local() };
            anyhow::Ok((source.list().await?, source))
        };
        for (list, source) in super::concurrently(kinds.iter().map(open)).await? {
            watcher.record(source.kind, list);
            let changes = stream::unfold(source, async |mut source| {
                Some((source.next().await.map(|change| (source.kind, change)), source))
            });
            watcher.changes.push(changes.boxed_local());
        }
        Ok(watcher)
    }

    pub(crate) fn objects(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        self.objects.get(&kind).into_iter().flat_map(BTreeMap::values)
    }

    pub(crate) fn get(&self, kind: Kind, name: &str) -> Option<&Object> {
        self.objects.get(&kind)?.get(name)
    }

    /// Waits until a condition returns a value or fails. It is also checked while nothing changes, so it may depend on
    /// the time.
    pub(crate) async fn until<T>(
        &mut self,
        mut condition: impl FnMut(&Self) -> anyhow::Result<Option<T>>,
    ) -> anyhow::Result<T> {
        loop {
            if let Some(value) = condition(self)? {
                return Ok(value);
            }
            self.changed_or_due().await?;
        }
    }

    /// Waits for a change, or until time limits are to be checked again.
    pub(crate) async fn changed_or_due(&mut self) -> anyhow::Result<()> {
        tokio::time::timeout(RECHECK, self.changed()).await.unwrap_or(Ok(()))
    }

    /// Waits for a change, and takes in all that have arrived. Cancel-safe.
    pub(crate) async fn changed(&mut self) -> anyhow::Result<()> {
        let mut next = self.changes.next().await;
        while let Some(change) = next {
            let (kind, change) = change?;
            self.record(kind, change);
            next = self.changes.next().now_or_never().flatten();
        }
        Ok(())
    }

    fn record(&mut self, kind: Kind, change: Change) {
        let objects = self.objects.entry(kind).or_default();
        match change {
            Change::List(list) => {
                *objects = list.into_iter().map(|object| (object.name().to_owned(), object)).collect();
            }
            Change::Apply(object) => drop(objects.insert(object.name().to_owned(), object)),
            Change::Delete(object) => drop(objects.remove(object.name())),
        }
    }
}

/// The list and watch of one kind.
struct Source {
    cluster: Cluster,
    kind: Kind,
    events: LocalBoxStream<'static, kube::Result<WatchEvent<Object>>>,
}

impl Source {
    async fn list(&mut self) -> anyhow::Result<Change> {
        let (cluster, selector) = (&self.cluster, self.cluster.selector(self.kind));
        let (objects, version) =
            cluster.search(self.kind, Some(&cluster.namespace), &ListParams::default().labels(&selector)).await?;
        let request = cluster.request(self.kind).watch(&WatchParams::default().labels(&selector), &version)?;
        let events = cluster.api.client.request_events(request).await;
        self.events = events.map_err(|error| cluster.api.explain(error))?.boxed_local();
        Ok(Change::List(objects))
    }

    async fn next(&mut self) -> anyhow::Result<Change> {
        loop {
            match self.events.next().await {
                Some(Ok(WatchEvent::Added(object) | WatchEvent::Modified(object))) => return Ok(Change::Apply(object)),
                Some(Ok(WatchEvent::Deleted(object))) => return Ok(Change::Delete(object)),
                Some(Ok(WatchEvent::Bookmark(_))) => {}
                _ => break,
            }
        }
        let mut failures = 0;
        loop {
            tokio::time::sleep(RELIST_DELAY).await;
            match self.list().await {
                Err(_) if failures < MAX_FAILURES => failures += 1,
                result => return result,
            }
        }
    }
}
