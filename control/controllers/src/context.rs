//! Shared controller context and error handling.

use std::fmt::{self, Display};
use std::future::Future;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use corten_client::{
    Api, Client, Informer, Informers, Key, Kind, Next, Queue, Recorder, Writes, reference, run_controller,
};
use futures::FutureExt;
use futures::future::BoxFuture;
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::Config;
use crate::event::Event;
use crate::overwrites::{Overwrites, Write};

#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) informers: Informers,
    pub(crate) config: Config,
    pub(crate) cancel: CancellationToken,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) queue: Queue,
    /// The controller's name in `disable-controllers`.
    controller: &'static str,
    /// The name of its queue.
    name: &'static str,
    /// The key of the current reconcile.
    key: Key,
    /// The writes of the current reconcile.
    writes: Arc<Mutex<Writes>>,
    /// `None` if the controller never backs off.
    overwrites: Option<Arc<Mutex<Overwrites>>>,
}

impl Context {
    pub(crate) fn new(
        client: Client,
        informers: Informers,
        config: Config,
        cancel: CancellationToken,
        name: &'static str,
    ) -> Self {
        let recorder = Recorder::new(client.clone(), &format!("{name}-controller"), None);
        let (queue, key, writes, overwrites) = (Queue::default(), Key::default(), Arc::default(), Some(Arc::default()));
        Self { client, informers, config, cancel, recorder, queue, controller: name, name, key, writes, overwrites }
    }

    /// Returns a copy that repeats a write however often another writer undoes it.
    pub(crate) fn without_backoff(self) -> Self {
        Self { overwrites: None, ..self }
    }

    /// Whether the controller is disabled, and runs only to release its finalizers.
    pub(crate) fn is_disabled(&self) -> bool {
        self.config.disabled.iter().any(|name| name == self.controller)
    }

    /// Returns a copy with another work queue, for a second type of key. `name` identifies it in logs and metrics.
    pub(crate) fn with_queue(&self, name: &'static str, queue: Queue) -> Self {
        Self { queue, name, ..self.clone() }
    }

    /// Enqueues each object that is added or changed and satisfies the predicate.
    pub(crate) fn enqueue_if<K: Kind>(
        &self,
        objects: &Informer<K>,
        predicate: impl Fn(&K) -> bool + Send + Sync + 'static,
    ) {
        let queue = self.queue.clone();
        objects.on_change(move |_, new| {
            if let Some(object) = new.filter(|object| predicate(object)) {
                queue.add(Key::from_object(object));
            }
        });
    }

    /// Reconciles the keys of the queue until cancelled. A reconcile ends when the caches reflect the writes that it
    /// recorded, even after a failure, so that the next one does not plan them again.
    pub(crate) async fn run_workers<F, R>(self, workers: usize, work: F)
    where
        F: Fn(Self, Key) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Next, Error>> + Send + 'static,
    {
        let (name, queue, cancel) = (self.name, self.queue.clone(), self.cancel.clone());
        let reconcile = move |key: Key| {
            let cx = Self { key: key.clone(), writes: Arc::default(), ..self.clone() };
            let writes = Arc::clone(&cx.writes);
            work(cx, key).then(move |result| take(&mut *writes.lock()).wait_for_caches().map(|()| result))
        };
        run_controller(name, queue, workers, cancel, reconcile).await;
    }

    /// Records an object as the API server returned it. This starts the informer of its whole kind, if none runs.
    pub(crate) fn record<K: Kind>(&self, written: &K) {
        self.writes.lock().record(&self.informers.get(), written);
    }

    /// Waits until the caches reflect the writes recorded so far.
    pub(crate) async fn wait_for_caches(&self) {
        let writes = take(&mut *self.writes.lock());
        writes.wait_for_caches().await;
    }

    /// Returns the API for the object's kind and namespace.
    pub(crate) fn api<K: Kind>(&self, object: &K) -> Api<K> {
        Api::for_object(self.client.clone(), object)
    }

    /// Patches an object and records the write. Returns `None` if the object is gone, or if the write is withheld
    /// because another writer keeps undoing it. The key is then requeued.
    pub(crate) async fn patch<K: Kind>(&self, object: &K, patch: Patch<Value>) -> kube::Result<Option<K>> {
        let (api, name, params) = (self.api(object), object.name_any(), PatchParams::default());
        self.write(object, identify(object, "", body(&patch)), api.patch(&name, &params, &patch).boxed()).await
    }

    /// Like [`Self::patch`], for the status.
    pub(crate) async fn patch_status<K: Kind>(&self, object: &K, patch: Patch<Value>) -> kube::Result<Option<K>> {
        let (api, name, params) = (self.api(object), object.name_any(), PatchParams::default());
        let request = api.patch_status(&name, &params, &patch).boxed();
        self.write(object, identify(object, "status", body(&patch)), request).await
    }

    /// Like [`Self::patch`], with the whole object.
    pub(crate) async fn replace<K: Kind + Serialize>(&self, object: &K) -> kube::Result<Option<K>> {
        let (api, name, params) = (self.api(object), object.name_any(), PostParams::default());
        let write = identify(object, "", &serde_json::to_value(object).map_err(kube::Error::SerdeError)?);
        self.write(object, write, api.replace(&name, &params, object).boxed()).await
    }

    async fn write<K: Kind>(
        &self,
        object: &K,
        write: Write,
        request: BoxFuture<'_, kube::Result<K>>,
    ) -> kube::Result<Option<K>> {
        if let Some(Err(withheld)) = self.overwrites.as_ref().map(|it| it.lock().admit(write, Instant::now())) {
            self.queue.add_after(self.key.clone(), withheld.delay);
            if withheld.must_report {
                let message = format!(
                    "Another writer keeps undoing the changes of the built-in controller, which now repeats them only \
                     rarely; stop that writer, or add {} to the option disable-controllers",
                    self.controller
                );
                self.warning(object, "ControllerConflict", message);
            }
            return Ok(None);
        }
        let Some(written) = ignore_not_found(request.await)? else { return Ok(None) };
        if let Some(overwrites) = &self.overwrites {
            overwrites.lock().record(write, written.meta().resource_version.as_deref(), Instant::now());
        }
        self.record(&written);
        Ok(Some(written))
    }

    /// Deletes an object, but not a successor with its name. Returns `None` if it was already gone, and otherwise the
    /// object if the response has one.
    pub(crate) async fn delete<K: Kind>(
        &self,
        object: &K,
        mut params: DeleteParams,
    ) -> kube::Result<Option<Option<K>>> {
        params.preconditions.get_or_insert_default().uid = object.uid();
        ignore_not_found(self.api(object).delete(&object.name_any(), &params).await)
    }

    /// Like [`Self::delete`], but fails with a conflict if the object has changed since it was read.
    pub(crate) async fn delete_unchanged<K: Kind>(
        &self,
        object: &K,
        params: DeleteParams,
    ) -> kube::Result<Option<Option<K>>> {
        self.delete(
            object,
            params.preconditions(Preconditions { uid: None, resource_version: object.resource_version() }),
        )
        .await
    }

    /// Records a `Normal` event.
    pub(crate) fn normal<K: Kind>(&self, object: &K, reason: &str, message: impl Into<String>) {
        self.recorder.normal(&self.config.clock, reference(object), reason, message);
    }

    /// Records a `Warning` event.
    pub(crate) fn warning<K: Kind>(&self, object: &K, reason: &str, message: impl Into<String>) {
        self.recorder.warning(&self.config.clock, reference(object), reason, message);
    }

    /// Records an event that a plan asks for.
    pub(crate) fn emit<K: Kind>(&self, object: &K, Event { warning, reason, message }: &Event) {
        if *warning { self.warning(object, reason, message) } else { self.normal(object, reason, message) }
    }
}

fn identify<K: Kind>(object: &K, subresource: &str, body: &Value) -> Write {
    let metadata = object.meta();
    Write::new((metadata.uid.as_deref(), subresource), metadata.resource_version.as_deref(), body)
}

fn body(patch: &Patch<Value>) -> &Value {
    match patch {
        Patch::Apply(body) | Patch::Merge(body) | Patch::Strategic(body) => body,
        _ => &Value::Null,
    }
}

/// Ends a reconcile that read these objects. If they are many, it waits, so that the next one covers many changes.
/// Otherwise each object's change would cause a read of all others.
pub(crate) async fn pace<T>(objects: Vec<T>) {
    const DELAY_PER_OBJECT: Duration = Duration::from_micros(200);
    const MAX_DELAY: Duration = Duration::from_secs(2);
    const MIN_OBJECTS: u32 = 50;
    let count = objects.len().try_into().unwrap_or(u32::MAX);
    drop(objects);
    if count >= MIN_OBJECTS {
        tokio::time::sleep(MAX_DELAY.min(DELAY_PER_OBJECT * count)).await;
    }
}

/// A reconcile error; the key is retried.
#[derive(Debug)]
pub(crate) struct Error(String);

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        Self(corten_client::error_message(&error))
    }
}

impl From<String> for Error {
    fn from(error: String) -> Self {
        Self(error)
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self(error.to_string())
    }
}

/// Whether a create failed because the namespace is terminating.
pub(crate) fn is_namespace_terminating(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else { return false };
    status.details.iter().flat_map(|details| &details.causes).any(|cause| cause.reason == "NamespaceTerminating")
}

/// Maps a `NotFound` error to `Ok(None)`.
pub(crate) fn ignore_not_found<T>(result: Result<T, kube::Error>) -> Result<Option<T>, kube::Error> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        Err(error) => Err(error),
    }
}

/// Maps an `AlreadyExists` error to `Ok(None)`.
pub(crate) fn ignore_already_exists<T>(result: Result<T, kube::Error>) -> Result<Option<T>, kube::Error> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => Ok(None),
        Err(error) => Err(error),
    }
}
