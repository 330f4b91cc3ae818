//! Shared controller context and error handling.

use std::fmt::{self, Display};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use corten_client::{Client, Informers, Key, Next, Queue, Recorder, run_controller};
use tokio_util::sync::CancellationToken;

use crate::Config;

#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) informers: Informers,
    pub(crate) config: Config,
    pub(crate) cancel: CancellationToken,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) queue: Queue,
    name: &'static str,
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
        Self { client, informers, config, cancel, recorder, queue: Queue::default(), name }
    }

    /// Returns a copy with another work queue, for a second type of key. `name` identifies it in logs and metrics.
    pub(crate) fn with_queue(&self, name: &'static str, queue: Queue) -> Self {
        Self { queue, name, ..self.clone() }
    }

    /// Reconciles the keys of the queue until cancelled.
    pub(crate) async fn run_workers<F, R>(self, workers: usize, work: F)
    where
        F: Fn(Self, Key) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Next, Error>> + Send + 'static,
    {
        let (name, queue, cancel) = (self.name, self.queue.clone(), self.cancel.clone());
        run_controller(name, queue, workers, cancel, move |key| work(self.clone(), key)).await;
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
