//! Keeps one metadata watch for each served kind.
//!
//! CustomResourceDefinitions and APIServices are among these kinds. An event for one of them repeats the discovery of
//! the group that it names, which starts and stops that group's watches.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use corten_api::meta::ObjectMeta;
use corten_client::{Key, Next};
use futures::StreamExt;
use futures::future::join_all;
use kube::runtime::watcher::{self, Event};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::Collector;
use super::graph::{Kind, Node};
use super::limiter::Limiter;
use super::startup::Step;
use crate::context::Error;
use crate::discovery::{self, Discovered, Resource};

/// Time for the watch of a removed kind to deliver the deletions of its last objects.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A running watch, which stops when dropped.
pub(super) struct Watch {
    kind: Arc<Kind>,
    /// Once cancelled, the watch ends instead of reconnecting.
    draining: CancellationToken,
    task: AbortOnDropHandle<()>,
}

impl Collector {
    /// Schedules the discovery of a group.
    pub(super) fn discover_later(&self, group: &str) {
        self.startup.lock().begin(Step::Discovery(group.to_owned()), Instant::now());
        self.groups.add(Key::new("", group));
    }

    /// Discovers a group and updates its watches. One group is never processed concurrently.
    pub(super) async fn sync_group(self: Arc<Self>, group: String) -> Result<Next, Error> {
        let client = &self.cx.client;
        let Discovered { resources, failures } = discovery::group(client, &group).await?.resources(client).await;
        let kinds = merge_kinds(&self.graph.lock().kinds_of(&group), resources, failures.is_empty());
        self.enqueue(self.graph.lock().set_kinds(&group, kinds.clone()));

        let running = self.watches.lock().remove(&group).unwrap_or_default();
        let watched: Vec<&Arc<Kind>> = kinds.iter().filter(|kind| kind.is_watched()).collect();
        let (mut watches, removed): (Vec<Watch>, Vec<Watch>) =
            running.into_iter().partition(|watch| watched.iter().any(|kind| kind.is_same_resource(&watch.kind)));
        // When a resource changes its version, the list of the new watch updates the objects of the old one.
        watches.retain(|watch| watched.iter().any(|kind| Arc::ptr_eq(kind, &watch.kind)));
        for kind in watched {
            if !watches.iter().any(|watch| Arc::ptr_eq(kind, &watch.kind)) {
                watches.push(self.start_watch(kind));
            }
        }
        if !watches.is_empty() {
            self.watches.lock().insert(group.clone(), watches);
        }
        if failures.is_empty() {
            self.complete(&Step::Discovery(group));
        }
        join_all(removed.into_iter().map(|watch| self.stop_watch(watch))).await;
        if failures.is_empty() { Ok(Next::Wait) } else { Err(failures.join(", ").into()) }
    }

    fn complete(&self, step: &Step) {
        self.enqueue(self.startup.lock().complete(step, Instant::now()));
    }

    fn start_watch(self: &Arc<Self>, kind: &Arc<Kind>) -> Watch {
        self.startup.lock().begin(first_list(kind), Instant::now());
        let draining = CancellationToken::new();
        let task = tokio::spawn(Arc::clone(self).watch(Arc::clone(kind), draining.clone()));
        Watch { kind: Arc::clone(kind), draining, task: AbortOnDropHandle::new(task) }
    }

    async fn stop_watch(&self, mut watch: Watch) {
        watch.draining.cancel();
        if tokio::time::timeout(DRAIN_TIMEOUT, &mut watch.task).await.is_err() {
            watch.task.abort();
            let _ = watch.task.await;
        }
        let mut graph = self.graph.lock();
        for uid in graph.uids_where(|kind| kind.is_same_resource(&watch.kind)) {
            self.enqueue(graph.forget(&uid));
        }
        drop(graph);
        self.complete(&first_list(&watch.kind));
    }

    async fn watch(self: Arc<Self>, kind: Arc<Kind>, draining: CancellationToken) {
        let names = &kind.resource.names;
        let mut events = corten_client::metadata_events(self.cx.client.clone(), names);
        let (mut listed, mut is_failing) = (HashSet::new(), false);
        loop {
            let event = tokio::select! {
                () = self.cx.cancel.cancelled() => return,
                () = draining.cancelled(), if is_failing => return,
                event = events.next() => event,
            };
            is_failing = matches!(event, Some(Err(_)));
            match event {
                None => return,
                Some(Err(error)) => {
                    tracing::debug!(kind = names.kind, %error, "garbage collector watch failed");
                    // The event that removed the kind may have been missed.
                    if is_not_found(&error) {
                        self.groups.add(Key::new("", &names.group));
                    }
                }
                Some(Ok(Event::Init)) => listed.clear(),
                Some(Ok(Event::InitApply(object))) => {
                    listed.extend(object.uid.clone());
                    self.on_apply(&kind, object);
                }
                // Taking the set frees it.
                Some(Ok(Event::InitDone)) => self.on_listed(&kind, &std::mem::take(&mut listed)),
                Some(Ok(Event::Apply(object))) => self.on_apply(&kind, object),
                Some(Ok(Event::Delete(object))) => self.on_delete(&object.uid.unwrap_or_default()),
            }
        }
    }

    fn on_apply(&self, kind: &Arc<Kind>, mut meta: ObjectMeta) {
        let Some(uid) = meta.uid.take() else { return };
        let node = Node::new(kind, meta);
        if let Some(group) = defined_group(&node) {
            self.discover_later(group);
        }
        self.enqueue(self.graph.lock().apply(uid, node));
    }

    fn on_delete(&self, uid: &str) {
        let node = self.graph.lock().get(uid);
        if let Some(group) = node.as_deref().and_then(defined_group) {
            self.discover_later(group);
        }
        self.enqueue(self.graph.lock().delete(uid));
    }

    /// Removes the objects that were deleted while the watch was down.
    fn on_listed(&self, kind: &Kind, listed: &HashSet<String>) {
        let known = self.graph.lock().uids_where(|other| other.is_same_resource(kind));
        known.iter().filter(|uid| !listed.contains(*uid)).for_each(|uid| self.on_delete(uid));
        self.complete(&first_list(kind));
    }
}

fn first_list(kind: &Kind) -> Step {
    Step::List(kind.resource.names.group.clone(), kind.resource.names.plural.clone())
}

/// Returns the API group that a CustomResourceDefinition (`PLURAL.GROUP`) or an APIService (`VERSION.GROUP`) adds to.
fn defined_group(node: &Node) -> Option<&str> {
    let is_definition = matches!(&*node.kind.resource.names.group, "apiextensions.k8s.io" | "apiregistration.k8s.io");
    node.name.split_once('.').filter(|_| is_definition).map(|(_, group)| group)
}

/// Returns the kinds of a group after a discovery, reusing the unchanged ones. An incomplete discovery removes none.
fn merge_kinds(known: &[Arc<Kind>], resources: Vec<Resource>, is_complete: bool) -> Vec<Arc<Kind>> {
    let limiter = known.first().map_or_else(|| Arc::new(Limiter::new()), |kind| Arc::clone(&kind.limiter));
    let reuse = |resource| {
        let unchanged = known.iter().find(|kind| kind.resource == resource).cloned();
        unchanged.unwrap_or_else(|| Arc::new(Kind { resource, limiter: Arc::clone(&limiter) }))
    };
    let mut kinds: Vec<Arc<Kind>> = resources.into_iter().map(reuse).collect();
    for old in known.iter().filter(|_| !is_complete) {
        if !kinds.iter().any(|kind| kind.is_same_resource(old)) {
            kinds.push(Arc::clone(old));
        }
    }
    kinds
}

fn is_not_found(error: &watcher::Error) -> bool {
    use watcher::Error::{InitialListFailed, WatchError, WatchFailed, WatchStartFailed};
    match error {
        InitialListFailed(kube::Error::Api(status))
        | WatchStartFailed(kube::Error::Api(status))
        | WatchFailed(kube::Error::Api(status))
        | WatchError(status) => status.code == 404,
        _ => false,
    }
}
