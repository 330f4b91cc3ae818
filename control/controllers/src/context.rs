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
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use parking_lot::Mutex;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::Config;
use crate::event::Event;

#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) informers: Informers,
    pub(crate) config: Config,
    pub(crate) cancel: CancellationToken,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) queue: Queue,
    name: &'static str,
    /// The writes of the current reconcile.
    writes: Arc<Mutex<Writes>>,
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
        Self { client, informers, config, cancel, recorder, queue: Queue::default(), name, writes: Arc::default() }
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
        let reconcile = move |key| {
            let cx = Self { writes: Arc::default(), ..self.clone() };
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

    /// Patches an object and records the write. Returns `None` if the object is gone.
    pub(crate) async fn patch<K: Kind>(&self, object: &K, patch: Patch<Value>) -> kube::Result<Option<K>> {
        let patched = self.api(object).patch(&object.name_any(), &PatchParams::default(), &patch).await;
        Ok(ignore_not_found(patched)?.inspect(|patched| self.record(patched)))
    }

    /// Patches an object's status and records the write. Returns `None` if the object is gone.
    pub(crate) async fn patch_status<K: Kind>(&self, object: &K, patch: Patch<Value>) -> kube::Result<Option<K>> {
        let patched = self.api(object).patch_status(&object.name_any(), &PatchParams::default(), &patch).await;
        Ok(ignore_not_found(patched)?.inspect(|patched| self.record(patched)))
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
