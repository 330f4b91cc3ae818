//! Reconciles one object: looks up its owners and executes the plan, or processes its deletion finalizers.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::ObjectReference;
use corten_api::meta::{ObjectMeta, OwnerReference};
use corten_client::Next;
use futures::{StreamExt, TryStreamExt, stream};
use kube::api::{Api, DeleteParams, Patch, PatchParams, Preconditions};
use kube::core::DynamicObject;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::graph::{Kind, Node};
use super::limiter::MAX_REQUESTS;
use super::plan::{Action, OwnerState, plan};
use super::{Collector, FOREGROUND, ORPHAN};
use crate::context::Error;

/// Requeue delay after a write conflict.
const CONFLICT_RETRY: Duration = Duration::from_millis(50);
/// Requeue delay for an owner that exists but is not in the graph yet: it may be deleted before it is ever observed.
const UNOBSERVED_OWNER_RETRY: Duration = Duration::from_secs(10);

impl Collector {
    pub(super) async fn collect(self: Arc<Self>, uid: String) -> Result<Next, Error> {
        let Some(node) = self.graph.lock().get(&uid) else { return Ok(Next::Wait) };
        if node.deleting {
            return self.process_finalizers(&uid, &node).await;
        }
        let mut owners = Vec::new();
        for owner in &node.owners {
            owners.push((owner, self.owner_state(&uid, &node, owner).await?));
        }
        if owners.iter().all(|(_, state)| state.is_live()) {
            let is_unseen = owners.iter().any(|(_, state)| *state == OwnerState::Unobserved);
            return Ok(if is_unseen { Next::RequeueAfter(UNOBSERVED_OWNER_RETRY) } else { Next::Wait });
        }
        // Each kind has its own watch, so an owner's deletion may arrive before the update that orphans its dependents.
        let Some(live) = self.fetch(&node.kind, &node.namespace, &node.name, &uid).await? else {
            return Ok(Next::Wait);
        };
        if live.owner_references.unwrap_or_default() != node.owners {
            // The pending watch event will enqueue it again.
            return Ok(Next::Wait);
        }
        let dependents = self.graph.lock().state_of_dependents(&uid);
        let resource_version = live.resource_version;
        match plan(&owners, &live.finalizers.unwrap_or_default(), dependents) {
            Action::SetOwners(owners) => {
                let meta = json!({"uid": uid, "resourceVersion": resource_version, "ownerReferences": owners});
                self.patch_metadata(&node, meta).await
            }
            Action::Delete(policy) => {
                let preconditions = Some(Preconditions { uid: Some(uid), resource_version });
                let params =
                    DeleteParams { preconditions, propagation_policy: Some(policy), ..DeleteParams::default() };
                let _permit = node.kind.limiter.acquire().await?;
                requeue_on_conflict(self.api(&node.kind, &node.namespace).delete(&node.name, &params).await)
            }
        }
    }

    async fn owner_state(&self, uid: &str, dependent: &Node, owner: &OwnerReference) -> Result<OwnerState, Error> {
        let cached = self.graph.lock().get(&owner.uid);
        match cached {
            Some(cached) if !cached.can_own(dependent) => self.warn_invalid_namespace(uid, dependent, owner),
            Some(cached) if cached.waits_for_dependents() => return Ok(OwnerState::Waiting),
            Some(_) => return Ok(OwnerState::Present),
            None if self.graph.lock().was_deleted(owner, dependent) => return Ok(OwnerState::Absent),
            None => {}
        }
        // If the kind is not served, the owner cannot be confirmed absent.
        let Some(kind) = self.graph.lock().resolve_kind(uid, owner) else { return Ok(OwnerState::Present) };
        if kind.resource.namespaced && !dependent.kind.resource.namespaced {
            // A cluster-scoped object cannot identify a namespaced owner.
            return Ok(OwnerState::Present);
        }
        let namespace = if kind.resource.namespaced { dependent.namespace.clone() } else { String::new() };
        // These fields do not affect whether the owner exists.
        let absent = (namespace, OwnerReference { controller: None, block_owner_deletion: None, ..owner.clone() });
        if self.graph.lock().is_absent(&absent) {
            return Ok(OwnerState::Absent);
        }
        if self.fetch(&kind, &dependent.namespace, &owner.name, &owner.uid).await?.is_none() {
            self.graph.lock().cache_absent_owner(absent);
            return Ok(OwnerState::Absent);
        }
        Ok(if kind.is_watched() { OwnerState::Unobserved } else { OwnerState::Present })
    }

    /// Processes the orphan and foreground deletion finalizers of a terminating object.
    async fn process_finalizers(&self, uid: &str, node: &Node) -> Result<Next, Error> {
        let Some(finalizer) = [ORPHAN, FOREGROUND].into_iter().find(|name| node.has_finalizer(name)) else {
            return Ok(Next::Wait);
        };
        if let Some(delay) = self.startup.lock().delay(uid, Instant::now()) {
            return Ok(Next::RequeueAfter(delay));
        }
        if finalizer == ORPHAN {
            let dependents: Vec<(String, Arc<Node>)> =
                self.graph.lock().dependents_of(uid).map(|(uid, node)| (uid.clone(), Arc::clone(node))).collect();
            let released = dependents.into_iter().map(|(dependent, node)| self.orphan(uid, dependent, node));
            let released: Vec<Next> = stream::iter(released).buffer_unordered(MAX_REQUESTS).try_collect().await?;
            if let Some(next) = released.into_iter().find(|next| *next != Next::Wait) {
                return Ok(next);
            }
        } else if self.graph.lock().dependents_of(uid).any(|(_, dependent)| dependent.blocks(uid)) {
            // The dependents were enqueued when the owner started waiting, or when they were first observed.
            return Ok(Next::Wait);
        }
        let remaining: Vec<&String> = node.finalizers.iter().filter(|other| *other != finalizer).collect();
        self.patch_metadata(node, json!({"uid": uid, "finalizers": remaining})).await
    }

    /// Removes the reference to `owner` from a dependent.
    async fn orphan(&self, owner: &str, uid: String, node: Arc<Node>) -> Result<Next, Error> {
        let Some(live) = self.fetch(&node.kind, &node.namespace, &node.name, &uid).await? else {
            return Ok(Next::Wait);
        };
        let mut remaining = live.owner_references.unwrap_or_default();
        remaining.retain(|reference| reference.uid != owner);
        let meta = json!({"uid": uid, "resourceVersion": live.resource_version, "ownerReferences": remaining});
        self.patch_metadata(&node, meta).await
    }

    fn api(&self, kind: &Kind, namespace: &str) -> Api<DynamicObject> {
        if kind.resource.namespaced {
            Api::namespaced_with(self.cx.client.clone(), namespace, &kind.resource.names)
        } else {
            Api::all_with(self.cx.client.clone(), &kind.resource.names)
        }
    }

    /// Reads the metadata of an object; `None` if the API server confirms that it no longer exists.
    async fn fetch(&self, kind: &Kind, namespace: &str, name: &str, uid: &str) -> Result<Option<ObjectMeta>, Error> {
        let _permit = kind.limiter.acquire().await?;
        match self.api(kind, namespace).get_metadata(name).await {
            Ok(live) => Ok(Some(live.metadata).filter(|live| live.uid.as_deref() == Some(uid))),
            Err(error) if is_object_not_found(&error) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn patch_metadata(&self, node: &Node, metadata: Value) -> Result<Next, Error> {
        let (api, patch) = (self.api(&node.kind, &node.namespace), Patch::Merge(json!({"metadata": metadata})));
        let _permit = node.kind.limiter.acquire().await?;
        requeue_on_conflict(api.patch(&node.name, &PatchParams::default(), &patch).await)
    }

    /// Records a warning that an owner reference crosses namespaces, which can get the object deleted.
    fn warn_invalid_namespace(&self, uid: &str, node: &Node, owner: &OwnerReference) {
        let (kind, namespace) = (&node.kind.resource.names, &node.namespace);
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
        self.cx.recorder.warning(&self.cx.config.clock, object, "OwnerRefInvalidNamespace", message);
    }
}

/// Whether an error is a 404 that names an object. Any other 404 means that the kind is not served, and its objects may
/// still exist.
fn is_object_not_found(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else { return false };
    status.code == 404 && status.details.as_ref().is_some_and(|details| !details.name.is_empty())
}

/// Maps the result of a conditional write, requeuing on a conflict.
fn requeue_on_conflict<T>(result: Result<T, kube::Error>) -> Result<Next, Error> {
    match result {
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(Next::RequeueAfter(CONFLICT_RETRY)),
        Err(error) if !is_object_not_found(&error) => Err(error.into()),
        _ => Ok(Next::Wait),
    }
}
