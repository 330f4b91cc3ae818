//! Executes a build.
//!
//! Cancellation is cooperative: every long wait watches one token, and no operation of the engine is dropped halfway.
//! When the stages have returned, nothing is running, and the sandboxes and files can be removed.

mod confinement;
mod copy;
mod fetch;
mod image;
mod inline_cache;
mod mounts;
mod run;
mod sandbox;
mod sources;
mod ssh;
mod stages;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tracing::{Instrument, Span};

use corten_base::{blocking, try_blocking};
use futures::FutureExt;
use futures::future::{BoxFuture, select};
use image::Snapshot;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, RwLock, Semaphore, SetOnce};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::built::BuildLease;
use crate::files::{ListMemory, Root, remove_directory};
use crate::plan::Plan;
use crate::shared::Shared;
use crate::{Built, Client, Error, Event, Finding, Outcome, Request, Result, Step, cache, dockerfile};

/// The state of one build.
pub(crate) struct Build {
    shared: Arc<Shared>,
    request: Request,
    client: Arc<dyn Client>,
    cancel: CancellationToken,
    id: String,
    lease: Arc<BuildLease>,
    counter: AtomicU64,
    /// The error that cancelled the other steps.
    failure: Mutex<Option<Error>>,
    /// The cache entries of finished steps, which are protected until the build ends.
    used: Mutex<Vec<cache::Use>>,
    imported: OnceCell<inline_cache::Imported>,
    /// The cache mounts that this build has emptied.
    emptied: Mutex<BTreeSet<String>>,
    sandboxes: Mutex<sandbox::Sandboxes>,
    /// Removals of temporary files, which overlap with later steps.
    removals: TaskTracker,
    /// The size of the layers that it has written.
    layer_bytes: AtomicU64,
    /// A confined step outside its pod's cgroup runs alone, so that the build keeps the pod's limits.
    steps: RwLock<()>,
    /// Limits the steps that run at a time.
    parallelism: Semaphore,
    lists: ListMemory,
    /// The cache mounts that its steps have used.
    cache_mounts: Mutex<BTreeSet<String>>,
    /// It was stopped to protect the disk's reserve.
    has_filled_disk: AtomicBool,
}

/// The plan of a build, and the file systems that its steps read.
pub(crate) struct Graph {
    plan: Plan,
    images: BTreeMap<String, Snapshot>,
    contexts: BTreeMap<String, OnceCell<Result<Root>>>,
    /// The result of each stage.
    stages: Vec<SetOnce<Snapshot>>,
}

/// The action that a build runs on its planned graph.
pub(crate) type Goal<T> = for<'a> fn(&'a Arc<Build>, &'a Graph) -> BoxFuture<'a, Result<T>>;

pub(crate) const BUILD: Goal<Built> = |build, graph| Box::pin(build.execute(graph));
pub(crate) const CHECK: Goal<Vec<Finding>> = |_, graph| Box::pin(std::future::ready(Ok(graph.plan.findings.clone())));

pub(crate) async fn run<T>(
    shared: Arc<Shared>,
    request: Request,
    client: Arc<dyn Client>,
    cancel: CancellationToken,
    goal: Goal<T>,
) -> Result<T> {
    static BUILDS: AtomicU64 = AtomicU64::new(0);
    let store = shared.config.store.clone();
    let lease = Arc::new(BuildLease::new(blocking(move || store.leases().temporary()).await??));
    let id = digest(&[&shared.clock.now().to_string(), &BUILDS.fetch_add(1, Ordering::Relaxed).to_string()])[..16]
        .to_owned();
    let span = tracing::debug_span!("build", %id);
    tracing::debug!(parent: &span, tags = ?Vec::from_iter(request.tags.iter().map(ToString::to_string)), "starting build");
    let is_confined = request.confinement.is_some();
    let build = Arc::new(Build {
        parallelism: Semaphore::new(if is_confined { confinement::MAX_PARALLEL_STEPS } else { Semaphore::MAX_PERMITS }),
        lists: ListMemory::new(is_confined.then_some(confinement::MAX_LIST_BYTES)),
        cache_mounts: Mutex::default(),
        has_filled_disk: AtomicBool::new(false),
        shared,
        request,
        client,
        cancel,
        id,
        lease,
        counter: AtomicU64::new(0),
        failure: Mutex::default(),
        used: Mutex::default(),
        imported: OnceCell::new(),
        emptied: Mutex::default(),
        sandboxes: Mutex::default(),
        removals: TaskTracker::new(),
        layer_bytes: AtomicU64::new(0),
        steps: RwLock::default(),
    });
    let work = Box::pin(async { goal(&build, &build.plan().await?).await });
    let work = select(work, Box::pin(build.watch_disk())).map(|either| either.factor_first().0);
    let work = async {
        build.keep_reserve().await?;
        work.await
    };
    let result = AssertUnwindSafe(work).catch_unwind().instrument(span.clone()).await;
    build.clean_up().instrument(span.clone()).await;
    let result = result.unwrap_or_else(|_| Err(Error::failed("internal error: the build panicked")));
    match &result {
        Ok(_) => tracing::debug!(parent: &span, "build finished"),
        // Not the message, which may quote a command.
        Err(_) => tracing::debug!(parent: &span, "build failed"),
    }
    result.map_err(|error| build.failure.lock().take().unwrap_or(error))
}

impl Build {
    async fn plan(self: &Arc<Self>) -> Result<Graph> {
        self.rlimits()?;
        if self.request.dockerfile.is_empty() {
            return Err(Error::invalid("the Dockerfile cannot be empty"));
        }
        let parse = |Self { request, .. }: &Self| {
            let name = Some(request.dockerfile_name.as_str()).filter(|name| !name.is_empty());
            dockerfile::parse(name.unwrap_or("Dockerfile"), &request.dockerfile)
        };
        let graph = self.resolve(Arc::new(self.blocking(parse).await?)).await?;
        tracing::debug!(stages = graph.plan.stages.len(), "planned build");
        Ok(graph)
    }

    async fn execute(self: &Arc<Self>, graph: &Graph) -> Result<Built> {
        for (message, location) in graph.plan.warnings.clone() {
            self.report(Event::Warning { message, location }).await;
        }
        self.run_stages(graph).await?;
        tokio::join!(self.export(graph), self.remove_sandboxes()).0
    }

    async fn clean_up(&self) {
        self.remove_sandboxes().await;
        self.removals.close();
        self.removals.wait().await;
        self.remove_later(self.shared.temporary_dir.join(&self.id));
        self.remove_later(self.shared.config.run_dir.join(&self.id));
        self.removals.wait().await;
        self.used.lock().clear();
        self.free_reserve().await;
    }

    fn remove_later(&self, directory: PathBuf) {
        self.removals.spawn_blocking(move || {
            if let Err(error) = remove_directory(&directory) {
                tracing::warn!(%error, "cannot remove the temporary files of a build");
            }
        });
    }

    /// Returns 64 hexadecimal digits that no other call returns.
    fn unique_id(&self) -> String {
        digest(&[&self.id, &self.counter.fetch_add(1, Ordering::Relaxed).to_string()])
    }

    /// Returns the path for a new temporary directory.
    fn temporary_path(&self) -> PathBuf {
        self.shared.temporary_dir.join(&self.id).join(self.counter.fetch_add(1, Ordering::Relaxed).to_string())
    }

    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let build = Arc::clone(self);
        try_blocking(move || work(&build)).await
    }

    /// Waits for a future, unless the build is cancelled.
    async fn or_cancel<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        self.cancel.run_until_cancelled(future).await.ok_or_else(cancelled)
    }

    async fn report(&self, event: Event) {
        let _ = self.or_cancel(self.client.progress(event)).await;
    }

    /// Runs a step in `span` and reports its progress. A failure cancels the build.
    async fn step<T>(&self, step: Step, span: Span, work: impl Future<Output = Result<(T, Outcome)>>) -> Result<T> {
        let id = step.id.clone();
        self.or_cancel(self.client.progress(Event::Started(step))).await?;
        tracing::debug!(parent: &span, "starting step");
        let (result, outcome) = match work.instrument(span.clone()).await {
            Ok((value, outcome)) => (Ok(value), outcome),
            Err(error) => (Err(error.clone()), Outcome::Failed(error.message)),
        };
        tracing::debug!(parent: &span, succeeded = result.is_ok(), cached = outcome == Outcome::Cached, "step finished");
        self.report(Event::Finished { step: id, outcome }).await;
        result.inspect_err(|error| self.fail(error))
    }

    /// Runs a step that has no instruction.
    async fn internal_step<T>(&self, name: String, work: impl Future<Output = Result<T>>) -> Result<T> {
        let span = tracing::debug_span!("step", name);
        let step = Step { id: format!("sha256:{}", self.unique_id()), name, instruction: None, is_metadata: false };
        self.step(step, span, work.map(|result| result.map(|value| (value, Outcome::Done)))).await
    }

    /// Cancels the other steps. The first error becomes the build's.
    fn fail(&self, error: &Error) {
        self.failure.lock().get_or_insert_with(|| error.clone());
        self.cancel.cancel();
    }
}

fn cancelled() -> Error {
    Error::failed("the build was cancelled")
}

/// Returns the SHA-256 of a list of strings, in hexadecimal.
fn digest(parts: &[&str]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    hex::encode(hash.finalize())
}

/// Returns the JSON of a step, for its cache key.
fn describe(step: &impl serde::Serialize) -> Result<String> {
    serde_json::to_string(step).map_err(Error::context("cannot compute a cache key"))
}
