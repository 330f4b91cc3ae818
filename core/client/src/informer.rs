//! Informers: shared object caches, each maintained by one watch.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corten_base::chain;
use futures::StreamExt;
use kube::runtime::watcher::{self, Event};
use kube::{Client, Resource};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::key::{Key, Kind};
use crate::raw::{Events, sized_events};
use crate::store::Store;
use crate::trim::{shrink_lists, trim};

/// Minimum time between two warnings about the same failing watch.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Event handler; receives the old and the new object.
type Listener<K> = Box<dyn Fn(Option<&Arc<K>>, Option<&Arc<K>>) + Send + Sync>;

/// The cache of one kind, shared by clones. Listeners added through this clone are dropped after its token is
/// cancelled.
///
/// Objects not used recently are compressed (`store.rs`), which adds a few microseconds to a read. To find a few
/// objects among many, use a targeted query instead of listing all.
pub struct Informer<K: 'static>(Arc<Shared<K>>, CancellationToken);

impl<K> Clone for Informer<K> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0), self.1.clone())
    }
}

struct Shared<K: 'static> {
    objects: RwLock<Store<K>>,
    listeners: RwLock<Vec<(CancellationToken, Listener<K>)>>,
    progress: watch::Sender<Progress>,
}

/// Sync progress of a cache.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// The newest resourceVersion; `None` before the first list is complete.
    version: Option<u64>,
    /// Number of lists started, and the number of the last completed one.
    lists_started: u64,
    last_completed_list: u64,
    /// Whether the watch has missed changes, until a list replaces them.
    is_stale: bool,
}

impl<K: Kind> Informer<K> {
    /// Returns once the first list is complete.
    pub async fn synced(&self) {
        // `self` owns the sender, so waiting cannot fail.
        let _ = self.0.progress.subscribe().wait_for(|seen| seen.version.is_some()).await;
    }

    /// Returns once the cache reflects the write with this resourceVersion, usually the caller's own.
    pub async fn wait_for_version(&self, version: u64) {
        let mut progress = self.0.progress.subscribe();
        let begun = progress.borrow().lists_started;
        // A list that starts after this point reflects the write, even if the object has been deleted since.
        let is_visible =
            |seen: &Progress| seen.version.is_some_and(|seen| seen >= version) || seen.last_completed_list > begun;
        let _ = progress.wait_for(is_visible).await;
    }

    /// Calls `listener` for every existing object, then for every change with the old and new object. It must be fast.
    pub fn on_change(&self, listener: impl Fn(Option<&K>, Option<&K>) + Send + Sync + 'static) {
        self.on_shared_change(Box::new(move |old, new| listener(old.map(Arc::as_ref), new.map(Arc::as_ref))));
    }

    /// Like [`Self::on_change`], for a listener that keeps the objects.
    pub fn on_shared_change(&self, listener: Listener<K>) {
        // Hold the lock so that no change is missed between the replay and the registration.
        let mut listeners = self.0.listeners.write();
        let existing = self.read().all(None);
        for object in existing.iter().filter_map(|(_, cached)| cached.decode()) {
            listener(None, Some(&object));
        }
        // Drop the listeners of earlier leadership terms.
        listeners.retain(|(end, _)| !end.is_cancelled());
        listeners.push((self.1.clone(), listener));
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Store<K>> {
        self.0.objects.read()
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Store<K>> {
        self.0.objects.write()
    }

    fn new() -> Self {
        let (objects, listeners) = (RwLock::default(), RwLock::default());
        let shared = Shared { objects, listeners, progress: watch::Sender::default() };
        Self(Arc::new(shared), CancellationToken::new())
    }

    /// Creates an already synced cache with these objects, for tests.
    #[must_use]
    pub fn fixed(objects: Vec<K>) -> Self {
        let informer = Self::new();
        let newest = objects.into_iter().map(|object| informer.set((object, 0))).max();
        informer.complete(newest.unwrap_or(0));
        informer
    }

    /// Stores an object with the length of its JSON, notifies the listeners and returns its resourceVersion.
    fn set(&self, (object, length): (K, usize)) -> u64 {
        let version = version_of(&object);
        let (key, object) = (Key::from_object(&object), Arc::new(object));
        let listeners = self.0.listeners.read();
        let before = self.write().insert(key, Arc::clone(&object), length);
        if !listeners.is_empty() {
            let before = before.and_then(|cached| cached.decode());
            listeners.iter().for_each(|(_, listener)| listener(before.as_ref(), Some(&object)));
        }
        version
    }

    fn remove(&self, key: &Key) {
        let listeners = self.0.listeners.read();
        let before = self.write().remove(key);
        if let Some(before) = before.and_then(|cached| cached.decode()) {
            listeners.iter().for_each(|(_, listener)| listener(Some(&before), None));
        }
    }

    /// Completes a list at this version and removes the objects it did not contain.
    fn complete(&self, newest: u64) {
        let stale = self.read().stale_keys();
        stale.iter().for_each(|key| self.remove(key));
        self.0.progress.send_modify(|seen| {
            seen.version = seen.version.max(Some(newest));
            seen.last_completed_list = seen.lists_started;
            seen.is_stale = false;
        });
    }

    fn begin_list(&self) {
        self.write().begin_list();
        self.0.progress.send_modify(|seen| seen.lists_started += 1);
    }

    fn advance(&self, version: u64) {
        self.0.progress.send_if_modified(|seen| match &mut seen.version {
            Some(seen) if *seen < version => {
                *seen = version;
                true
            }
            _ => false,
        });
    }

    async fn run(self, mut events: Events<Event<(K, usize)>>, transform: fn(&mut K)) {
        let transform = |(mut object, length)| {
            transform(&mut object);
            (object, length)
        };
        let (mut newest, mut last_warning) = (0, None::<Instant>);
        while let Some(event) = events.next().await {
            if matches!(&event, Err(watcher::Error::WatchError(status)) if status.code == 410) {
                self.0.progress.send_modify(|seen| seen.is_stale = true);
            }
            match event {
                Ok(Event::Init) => {
                    newest = 0;
                    self.begin_list();
                }
                Ok(Event::InitApply(object)) => newest = newest.max(self.set(transform(object))),
                Ok(Event::InitDone) => self.complete(newest),
                Ok(Event::Apply(object)) => self.advance(self.set(transform(object))),
                Ok(Event::Delete((object, _))) => {
                    self.remove(&Key::from_object(&object));
                    self.advance(version_of(&object));
                }
                Err(_) if last_warning.is_some_and(|time| time.elapsed() < WARNING_INTERVAL) => {}
                Err(error) => {
                    last_warning = Some(Instant::now());
                    tracing::warn!(kind = %K::kind(&()), error = chain(&error), "watch failed; restarting");
                }
            }
        }
    }
}

/// Returns the resourceVersion of an object as a number; 0 if it has none.
fn version_of<K: Resource>(object: &K) -> u64 {
    object.meta().resource_version.as_deref().and_then(|version| version.parse().ok()).unwrap_or(0)
}

/// Caches by type and field selector.
type InformerMap = HashMap<(TypeId, String), (Box<dyn Any + Send>, watch::Receiver<Progress>)>;

/// Shared informer factory: all caches of a process. Clones share them.
#[derive(Clone)]
pub struct Informers {
    client: Client,
    cancel: CancellationToken,
    /// Lifetime of the listeners added through informers from this factory.
    listening: CancellationToken,
    informers: Arc<Mutex<InformerMap>>,
}

impl Informers {
    /// Creates a factory whose informers run until `cancel` fires. Each starts on first use.
    #[must_use]
    pub fn new(client: Client, cancel: CancellationToken) -> Self {
        Self { client, listening: cancel.clone(), cancel, informers: Arc::default() }
    }

    /// Returns a handle to the same caches whose listeners are dropped after `end` is cancelled.
    #[must_use]
    pub fn until(&self, end: CancellationToken) -> Self {
        Self { listening: end, ..self.clone() }
    }

    /// Waits for the caches whose watches have missed changes to list again. A new leader must not act on them before.
    pub async fn wait_for_relists(&self) {
        let all: Vec<_> = self.informers.lock().values().map(|(_, progress)| progress.clone()).collect();
        for mut progress in all {
            let _ = progress.wait_for(|seen| !seen.is_stale).await;
        }
    }

    /// Returns the underlying client.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the informer for all objects of a kind. Fields that no plan reads are dropped (`trim.rs`), so patch
    /// these objects; never write one back.
    #[must_use]
    pub fn get<K: Kind>(&self) -> Informer<K> {
        self.filtered("")
    }

    /// Returns the informer for the objects that match a field selector. Only `managedFields` is dropped from them. An
    /// empty selector is the same as [`Self::get`].
    #[must_use]
    pub fn filtered<K: Kind>(&self, fields: &str) -> Informer<K> {
        let mut informers = self.informers.lock();
        let key = (TypeId::of::<K>(), fields.to_owned());
        if let Some(informer) = informers.get(&key).and_then(|(any, _)| any.downcast_ref::<Informer<K>>()) {
            return Informer(Arc::clone(&informer.0), self.listening.clone());
        }
        let informer = Informer(Informer::new().0, self.listening.clone());
        informers.insert(key, (Box::new(informer.clone()), informer.0.progress.subscribe()));
        let mut config = watcher::Config::default();
        let mut transform: fn(&mut K) = trim;
        if !fields.is_empty() {
            config = config.fields(fields);
            transform = shrink_lists;
        }
        let events = sized_events::<K>(self.client.clone(), config);
        let (task, cancel) = (informer.clone().run(events, transform), self.cancel.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = cancel.cancelled() => {}
                () = task => {}
            }
        });
        informer
    }
}

#[cfg(test)]
mod tests {
    use corten_api::api::core::v1::ConfigMap;
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn write_is_visible_after_a_list_started_later() {
        let cache = Informer::<ConfigMap>::fixed(Vec::new());
        cache.begin_list();
        let mut reached = Box::pin(cache.wait_for_version(7));
        assert!((&mut reached).now_or_never().is_none());
        cache.complete(0);
        assert!((&mut reached).now_or_never().is_none(), "this list may predate the write");
        cache.begin_list();
        cache.complete(0);
        reached.await;
    }

    #[tokio::test]
    async fn a_cache_is_stale_between_an_expired_watch_and_the_next_list() {
        let cache = Informer::<ConfigMap>::fixed(Vec::new());
        let feed = |events: Vec<_>| cache.clone().run(futures::stream::iter(events).boxed(), |_| {});
        let expired = serde_json::from_value(serde_json::json!({"code": 410})).unwrap();
        feed(vec![Err(watcher::Error::WatchError(expired)), Ok(Event::Init)]).await;
        assert!(cache.0.progress.borrow().is_stale);
        feed(vec![Ok(Event::InitDone)]).await;
        assert!(!cache.0.progress.borrow().is_stale);
    }
}
