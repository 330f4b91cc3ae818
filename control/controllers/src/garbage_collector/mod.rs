//! Garbage collector: deletes objects whose owners no longer exist.
//!
//! Maintains a dependency graph by UID from the metadata of every discovered kind. An object is deleted when all its
//! owners are gone. Foreground deletion waits for the dependents; orphan deletion removes their owner references.
//!
//! Spec: <https://kubernetes.io/docs/concepts/architecture/garbage-collection/> Invariant: an owner counts as deleted
//! only if the API server confirms it; absence from the graph is not enough.

mod plan;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::ObjectReference;
use corten_api::meta::{ObjectMeta, OwnerReference};
use corten_client::{Key, Next};
use futures::{StreamExt, TryStreamExt, stream};
use kube::api::{Api, DeleteParams, Patch, PatchParams, Preconditions};
use kube::core::{ApiResource, DynamicObject, GroupVersionKind, PartialObjectMeta};
use kube::discovery::Scope;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event};
use parking_lot::Mutex;
use serde_json::json;

use crate::context::{Context, Error, ignore_not_found};
use plan::{Action, Dependents, OwnerState, plan};

const FOREGROUND: &str = "foregroundDeletion";
const ORPHAN: &str = "orphan";
/// Capacity of the absent owner cache.
const MAX_ABSENT_OWNERS: usize = 500;
/// Requeue delay after a write conflict.
const CONFLICT_RETRY: Duration = Duration::from_millis(50);
/// Requeue delay for an owner that exists but is not in the graph yet: it may be deleted before it is ever observed.
const UNOBSERVED_OWNER_RETRY: Duration = Duration::from_secs(10);
/// Concurrent workers, as upstream.
const WORKERS: usize = 20;

/// A discovered kind.
#[derive(Debug)]
struct Kind {
    resource: ApiResource,
    namespaced: bool,
    /// Whether its objects eventually appear in the graph.
    watched: bool,
}

/// Kinds by group, version and kind, for every served version.
type Kinds = Arc<HashMap<GroupVersionKind, Arc<Kind>>>;

/// An object in the dependency graph.
#[derive(Debug)]
struct Node {
    kind: Arc<Kind>,
    namespace: String,
    name: String,
    owners: Vec<OwnerReference>,
    finalizers: Vec<String>,
    deleting: bool,
}

impl Node {
    fn waits_for_dependents(&self) -> bool {
        self.deleting && self.finalizers.iter().any(|finalizer| finalizer == FOREGROUND)
    }

    /// Whether this object blocks the foreground deletion of `owner`.
    fn blocks(&self, owner: &str) -> bool {
        self.owners.iter().any(|reference| reference.uid == owner && reference.block_owner_deletion == Some(true))
    }

    /// Whether the fields relevant to garbage collection are equal.
    fn is_equivalent(&self, other: &Self) -> bool {
        self.owners == other.owners && self.finalizers == other.finalizers && self.deleting == other.deleting
    }
}

/// An owner that was not found: its namespace (empty if cluster-scoped) and reference. The UID alone is not a
/// sufficient key, because an invalid reference can carry the UID of an existing object.
type AbsentOwner = (String, OwnerReference);

#[derive(Debug, Default)]
struct Graph {
    nodes: HashMap<String, Arc<Node>>,
    /// UIDs of the dependents, by owner UID.
    dependents: HashMap<String, HashSet<String>>,
    /// Owners recently confirmed absent. UIDs are never reused.
    absent_owners: VecDeque<AbsentOwner>,
}

impl Graph {
    fn get(&self, uid: &str) -> Option<Arc<Node>> {
        self.nodes.get(uid).cloned()
    }

    fn set(&mut self, uid: String, node: Arc<Node>) {
        self.unlink(&uid);
        for owner in &node.owners {
            self.dependents.entry(owner.uid.clone()).or_default().insert(uid.clone());
        }
        self.nodes.insert(uid, node);
    }

    fn remove(&mut self, uid: &str) {
        self.unlink(uid);
        self.nodes.remove(uid);
    }

    fn unlink(&mut self, uid: &str) {
        let Some(node) = self.nodes.get(uid) else { return };
        for owner in &node.owners {
            if let Some(dependents) = self.dependents.get_mut(&owner.uid) {
                dependents.remove(uid);
                if dependents.is_empty() {
                    self.dependents.remove(&owner.uid);
                }
            }
        }
    }

    /// Caches an absent owner, because its other dependents will look it up next.
    fn cache_absent_owner(&mut self, absent: AbsentOwner) {
        if self.absent_owners.len() == MAX_ABSENT_OWNERS {
            self.absent_owners.pop_front();
        }
        self.absent_owners.push_back(absent);
    }

    fn state_of_dependents(&self, uid: &str) -> Dependents {
        let state = |node: &Node| if node.waits_for_dependents() { Dependents::Waiting } else { Dependents::Living };
        self.dependents_of(uid).map(|(_, node)| state(node)).max().unwrap_or(Dependents::None)
    }

    /// Iterates by reference, because there may be tens of thousands.
    fn dependents_of(&self, uid: &str) -> impl Iterator<Item = (&String, &Arc<Node>)> {
        let uids = self.dependents.get(uid).into_iter().flatten();
        uids.filter_map(|uid| Some((uid, self.nodes.get(uid)?)))
    }
}

type SharedGraph = Arc<Mutex<Graph>>;

pub(crate) async fn run(cx: Context) {
    let graph = SharedGraph::default();
    let (watched, kinds) = loop {
        match discover(&cx).await {
            Ok(found) => break found,
            Err(error) => {
                tracing::warn!(%error, "API discovery failed; retrying");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    };
    let mut watches = tokio::task::JoinSet::new();
    for kind in watched {
        watches.spawn(watch(cx.clone(), Arc::clone(&graph), kind));
    }
    cx.run_workers(WORKERS, move |cx, key| collect(cx, Arc::clone(&graph), Arc::clone(&kinds), key.name)).await;
}

/// Returns each watchable and deletable kind once, and all kinds that owner references may name. Events are skipped:
/// they are numerous, and neither owners nor dependents.
async fn discover(cx: &Context) -> Result<(Vec<Arc<Kind>>, Kinds), Error> {
    let discovery = kube::Discovery::new(cx.client.clone()).run().await?;
    let (mut watched, mut kinds) = (Vec::new(), HashMap::new());
    for group in discovery.groups() {
        let recommended: Vec<ApiResource> =
            group.recommended_resources().into_iter().map(|(resource, _)| resource).collect();
        for version in group.versions() {
            for (resource, capabilities) in group.versioned_resources(version) {
                let supports = |verb: &str| capabilities.operations.iter().any(|operation| operation == verb);
                let name = GroupVersionKind::gvk(&resource.group, &resource.version, &resource.kind);
                let collects = supports("watch") && supports("delete") && resource.kind != "Event";
                let watches = collects && recommended.contains(&resource);
                let namespaced = capabilities.scope == Scope::Namespaced;
                let kind = Arc::new(Kind { resource, namespaced, watched: collects });
                if watches {
                    watched.push(Arc::clone(&kind));
                }
                if supports("get") {
                    kinds.insert(name, kind);
                }
            }
        }
    }
    Ok((watched, Arc::new(kinds)))
}

async fn watch(cx: Context, graph: SharedGraph, kind: Arc<Kind>) {
    let api: Api<PartialObjectMeta<DynamicObject>> = Api::all_with(cx.client.clone(), &kind.resource);
    let mut events = Box::pin(watcher::watcher(api, watcher::Config::default()).default_backoff());
    let mut listed: HashSet<String> = HashSet::new();
    loop {
        let event = tokio::select! {
            () = cx.cancel.cancelled() => return,
            event = events.next() => event,
        };
        match event {
            None => return,
            Some(Err(error)) => {
                tracing::debug!(kind = kind.resource.kind, %error, "garbage collector watch failed");
            }
            Some(Ok(Event::Init)) => listed.clear(),
            Some(Ok(Event::InitApply(object))) => {
                listed.extend(object.metadata.uid.clone());
                on_apply(&cx, &graph, &kind, &object.metadata);
            }
            Some(Ok(Event::InitDone)) => {
                let stale: Vec<String> = {
                    let graph = graph.lock();
                    let of_kind = graph.nodes.iter().filter(|(_, node)| Arc::ptr_eq(&node.kind, &kind));
                    of_kind.map(|(uid, _)| uid.clone()).filter(|uid| !listed.contains(uid)).collect()
                };
                stale.iter().for_each(|uid| on_delete(&cx, &graph, uid));
                // Free the set, which may be large and is no longer needed.
                listed = HashSet::new();
            }
            Some(Ok(Event::Apply(object))) => on_apply(&cx, &graph, &kind, &object.metadata),
            Some(Ok(Event::Delete(object))) => on_delete(&cx, &graph, &object.metadata.uid.unwrap_or_default()),
        }
    }
}

fn on_apply(cx: &Context, graph: &SharedGraph, kind: &Arc<Kind>, meta: &ObjectMeta) {
    let Some(uid) = meta.uid.clone() else { return };
    let node = Node {
        kind: Arc::clone(kind),
        namespace: meta.namespace.clone().unwrap_or_default(),
        name: meta.name.clone().unwrap_or_default(),
        owners: meta.owner_references.clone().unwrap_or_default(),
        finalizers: meta.finalizers.clone().unwrap_or_default(),
        deleting: meta.deletion_timestamp.is_some(),
    };
    let mut graph = graph.lock();
    let before = graph.get(&uid);
    if before.as_ref().is_some_and(|before| before.is_equivalent(&node)) {
        return;
    }
    let mut work: Vec<String> = Vec::new();
    // A removed owner may have been waiting only for this object.
    let owners = before.iter().flat_map(|before| &before.owners);
    work.extend(owners.filter(|owner| !node.owners.contains(owner)).map(|owner| owner.uid.clone()));
    if node.waits_for_dependents() && !before.is_some_and(|before| before.waits_for_dependents()) {
        work.extend(graph.dependents_of(&uid).map(|(dependent, _)| dependent.clone()));
    }
    if !node.owners.is_empty() || node.deleting {
        work.push(uid.clone());
    }
    graph.set(uid, Arc::new(node));
    drop(graph);
    work.into_iter().for_each(|uid| cx.queue.add(Key::new("", uid)));
}

fn on_delete(cx: &Context, graph: &SharedGraph, uid: &str) {
    let mut graph = graph.lock();
    let owners: Vec<String> = graph
        .nodes
        .get(uid)
        .map(|node| node.owners.iter().map(|owner| owner.uid.clone()).collect())
        .unwrap_or_default();
    graph.remove(uid);
    let dependents = graph.dependents.get(uid).cloned().unwrap_or_default();
    drop(graph);
    // Enqueue the dependents, and the owners that may be waiting for this object.
    dependents.into_iter().chain(owners).for_each(|uid| cx.queue.add(Key::new("", uid)));
}

fn api(cx: &Context, kind: &Kind, namespace: &str) -> Api<DynamicObject> {
    if kind.namespaced {
        Api::namespaced_with(cx.client.clone(), namespace, &kind.resource)
    } else {
        Api::all_with(cx.client.clone(), &kind.resource)
    }
}

fn api_of(cx: &Context, node: &Node) -> Api<DynamicObject> {
    api(cx, &node.kind, &node.namespace)
}

async fn collect(cx: Context, graph: SharedGraph, kinds: Kinds, uid: String) -> Result<Next, Error> {
    let lookup = |uid: &str| graph.lock().get(uid);
    let Some(node) = lookup(&uid) else { return Ok(Next::Wait) };
    if node.deleting {
        return process_finalizers(&cx, &graph, &uid, &node).await;
    }
    let mut owners = Vec::new();
    for owner in &node.owners {
        // An owner is cluster-scoped or in its dependent's namespace.
        let is_in_scope = |candidate: &Arc<Node>| !candidate.kind.namespaced || candidate.namespace == node.namespace;
        let cached = lookup(&owner.uid);
        if cached.as_ref().is_some_and(|candidate| !is_in_scope(candidate)) {
            warn_invalid_namespace(&cx, &uid, &node, owner);
        }
        let state = match cached.filter(is_in_scope) {
            Some(candidate) if candidate.waits_for_dependents() => OwnerState::Waiting,
            Some(_) => OwnerState::Present,
            None => fetch_owner_state(&cx, &graph, &kinds, &node, owner).await?,
        };
        owners.push((owner, state));
    }
    if owners.iter().all(|(_, state)| state.is_live()) {
        let is_unseen = owners.iter().any(|(_, state)| *state == OwnerState::Unobserved);
        return Ok(if is_unseen { Next::RequeueAfter(UNOBSERVED_OWNER_RETRY) } else { Next::Wait });
    }
    // Each kind has its own watch, so an owner's deletion may arrive before the update that orphans its dependents.
    let live = api_of(&cx, &node).get_metadata_opt(&node.name).await?.map(|live| live.metadata);
    let Some(live) = live.filter(|live| live.uid.as_ref() == Some(&uid)) else { return Ok(Next::Wait) };
    if live.owner_references.unwrap_or_default() != node.owners {
        // The pending watch event will enqueue it again.
        return Ok(Next::Wait);
    }
    let dependents = graph.lock().state_of_dependents(&uid);
    let (api, resource_version) = (api_of(&cx, &node), live.resource_version);
    match plan(&owners, &live.finalizers.unwrap_or_default(), dependents) {
        Action::SetOwners(owners) => {
            let meta = json!({"uid": uid, "resourceVersion": resource_version, "ownerReferences": owners});
            requeue_on_conflict(
                api.patch(&node.name, &PatchParams::default(), &Patch::Merge(json!({"metadata": meta}))).await,
            )
        }
        Action::Delete(policy) => {
            let preconditions = Some(Preconditions { uid: Some(uid), resource_version });
            let params = DeleteParams { preconditions, propagation_policy: Some(policy), ..DeleteParams::default() };
            requeue_on_conflict(api.delete(&node.name, &params).await)
        }
    }
}

/// Records a warning that an owner reference crosses namespaces, which can get the object deleted.
fn warn_invalid_namespace(cx: &Context, uid: &str, node: &Node, owner: &OwnerReference) {
    let (kind, namespace) = (&node.kind.resource, &node.namespace);
    let object = ObjectReference {
        api_version: Some(kind.api_version.clone()),
        kind: Some(kind.kind.clone()),
        namespace: Some(namespace.clone()).filter(|namespace| !namespace.is_empty()),
        name: Some(node.name.clone()),
        uid: Some(uid.to_owned()),
        ..ObjectReference::default()
    };
    let OwnerReference { api_version, kind, name, uid, .. } = owner;
    let named = format!("[{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}]");
    let message = format!("ownerRef {named} does not exist in namespace {namespace:?}");
    cx.recorder.warning(&cx.config.clock, object, "OwnerRefInvalidNamespace", message);
}

/// Maps the result of a conditional write, requeuing on a conflict.
fn requeue_on_conflict<T>(result: Result<T, kube::Error>) -> Result<Next, Error> {
    match ignore_not_found(result) {
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(Next::RequeueAfter(CONFLICT_RETRY)),
        result => Ok(result.map(|_| Next::Wait)?),
    }
}

/// Returns the kind of an owner, if it is served.
fn kind_of<'a>(kinds: &'a Kinds, owner: &OwnerReference) -> Option<&'a Arc<Kind>> {
    let (group, version) = owner.api_version.split_once('/').unwrap_or(("", &owner.api_version));
    kinds.get(&GroupVersionKind::gvk(group, version, &owner.kind))
}

/// Looks up an owner that is not in the graph at the API server.
async fn fetch_owner_state(
    cx: &Context,
    graph: &SharedGraph,
    kinds: &Kinds,
    dependent: &Node,
    owner: &OwnerReference,
) -> Result<OwnerState, Error> {
    // If the kind is not served, the owner cannot be confirmed absent.
    let Some(kind) = kind_of(kinds, owner) else { return Ok(OwnerState::Present) };
    if kind.namespaced && !dependent.kind.namespaced {
        // A cluster-scoped object cannot identify a namespaced owner.
        return Ok(OwnerState::Present);
    }
    let namespace = if kind.namespaced { dependent.namespace.clone() } else { String::new() };
    // These fields do not affect whether the owner exists.
    let normalized = OwnerReference { controller: None, block_owner_deletion: None, ..owner.clone() };
    let absent = (namespace, normalized);
    if graph.lock().absent_owners.contains(&absent) {
        return Ok(OwnerState::Absent);
    }
    let found = api(cx, kind, &dependent.namespace).get_metadata_opt(&owner.name).await?;
    if found.is_none_or(|found| found.metadata.uid.as_ref() != Some(&owner.uid)) {
        graph.lock().cache_absent_owner(absent);
        return Ok(OwnerState::Absent);
    }
    Ok(if kind.watched { OwnerState::Unobserved } else { OwnerState::Present })
}

/// Processes the orphan and foreground deletion finalizers of a terminating object.
async fn process_finalizers(cx: &Context, graph: &SharedGraph, uid: &str, node: &Node) -> Result<Next, Error> {
    let has = |name: &str| node.finalizers.iter().any(|finalizer| finalizer == name);
    if has(ORPHAN) {
        let dependents: Vec<(String, Arc<Node>)> = {
            let graph = graph.lock();
            graph.dependents_of(uid).map(|(uid, node)| (uid.clone(), Arc::clone(node))).collect()
        };
        let released = dependents.into_iter().map(|(dependent, node)| orphan_dependent(cx, uid, dependent, node));
        let released: Vec<Next> = stream::iter(released).buffer_unordered(WORKERS).try_collect().await?;
        return match released.into_iter().find(|next| *next != Next::Wait) {
            Some(next) => Ok(next),
            None => remove_finalizer(cx, uid, node, ORPHAN).await,
        };
    }
    if has(FOREGROUND) {
        // The dependents were enqueued when the owner started waiting, or when they were first observed.
        let is_blocked = {
            let graph = graph.lock();
            graph.dependents_of(uid).any(|(_, dependent)| dependent.blocks(uid))
        };
        if !is_blocked {
            return remove_finalizer(cx, uid, node, FOREGROUND).await;
        }
    }
    Ok(Next::Wait)
}

/// Removes the reference to `owner` from a dependent.
async fn orphan_dependent(cx: &Context, owner: &str, uid: String, node: Arc<Node>) -> Result<Next, Error> {
    let api = api_of(cx, &node);
    let live = api.get_metadata_opt(&node.name).await?.map(|live| live.metadata);
    let Some(live) = live.filter(|live| live.uid.as_ref() == Some(&uid)) else { return Ok(Next::Wait) };
    let mut remaining = live.owner_references.unwrap_or_default();
    remaining.retain(|reference| reference.uid != owner);
    let meta = json!({"uid": uid, "resourceVersion": live.resource_version, "ownerReferences": remaining});
    requeue_on_conflict(api.patch(&node.name, &PatchParams::default(), &Patch::Merge(json!({"metadata": meta}))).await)
}

async fn remove_finalizer(cx: &Context, uid: &str, node: &Node, name: &str) -> Result<Next, Error> {
    let remaining: Vec<&String> = node.finalizers.iter().filter(|finalizer| *finalizer != name).collect();
    let patch = Patch::Merge(json!({"metadata": {"uid": uid, "finalizers": remaining}}));
    ignore_not_found(api_of(cx, node).patch(&node.name, &PatchParams::default(), &patch).await)?;
    Ok(Next::Wait)
}
