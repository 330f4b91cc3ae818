//! API requests within a project's namespace. Objects are plain JSON.

mod kind;
mod locate;
pub(crate) mod pods;
pub(crate) mod refusals;
mod session;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use corten_admin_api::routes::REPOSITORIES;
use corten_client::{Connection, RequestError};
use futures::{StreamExt, TryStreamExt};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::core::Request;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use crate::json::{is_terminating, items, name, text};
use crate::translate::{Scope, names};
pub(crate) use kind::Kind;
pub(crate) use session::exit_code;
pub(crate) use watch::Watcher;

/// Interval at which time limits are checked while nothing changes.
pub(crate) const RECHECK: Duration = Duration::from_secs(1);
/// How long past its grace period a pod may hold up the removal of its service.
const LEAVE_AFTER: Duration = Duration::from_secs(20);
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// The name of the Job that owns the objects of a preview.
pub(crate) const EXPIRY: &str = "compose-expiry";

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) api: Connection,
    pub(crate) namespace: String,
    /// Value of the project label.
    pub(crate) project: String,
    pub(crate) scope: Scope,
    /// Set once the namespace is known to exist; true if [`Self::ensure_namespace`] has created it.
    is_namespace_new: Arc<OnceCell<bool>>,
    expiry: Arc<OnceCell<Option<Value>>>,
}

impl Cluster {
    pub(crate) fn new(api: Connection, scope: Scope) -> Self {
        Self {
            api,
            namespace: scope.namespace.clone(),
            project: scope.project.clone(),
            scope,
            is_namespace_new: Arc::default(),
            expiry: Arc::default(),
        }
    }

    /// Returns the Job whose deletion removes the project, if that is a preview. It is read once.
    pub(crate) async fn expiry(&self) -> anyhow::Result<Option<&Value>> {
        if !self.scope.is_shared() {
            return Ok(None);
        }
        let name = self.scope.name(EXPIRY);
        Ok(self.expiry.get_or_try_init(|| self.get(Kind::Job, &name)).await?.as_ref())
    }

    /// Returns the namespace. If it is being deleted, waits until it is gone.
    pub(crate) async fn active_namespace(&self) -> anyhow::Result<Option<Value>> {
        let mut namespace = self.get(Kind::Namespace, &self.namespace).await?;
        if namespace.take_if(|namespace| is_terminating(namespace)).is_some() {
            self.wait_until_gone(Kind::Namespace, |object| name(object) == self.namespace).await?;
        }
        Ok(namespace)
    }

    /// Creates the namespace unless it exists.
    pub(crate) async fn ensure_namespace(&self) -> anyhow::Result<()> {
        let create = async || match self.active_namespace().await? {
            Some(_) => Ok(false),
            None => self.apply(&self.scope.namespace_object()).await.map(|_| true),
        };
        self.is_namespace_new.get_or_try_init(create).await.map(drop)
    }

    pub(crate) fn has_created_namespace(&self) -> bool {
        self.is_namespace_new.get() == Some(&true)
    }

    pub(crate) fn request(&self, kind: Kind) -> Request {
        Request::new(kind.path(Some(&self.namespace)))
    }

    /// Returns the label selector for the project's objects of a kind.
    fn selector(&self, kind: Kind) -> String {
        match kind {
            Kind::Slice => String::new(),
            // The Job of `run --detach --rm` is not a service.
            Kind::Job => format!("{}={},!{}", names::PROJECT, self.project, names::ONE_OFF),
            _ => format!("{}={}", names::PROJECT, self.project),
        }
    }

    pub(crate) async fn get(&self, kind: Kind, name: &str) -> anyhow::Result<Option<Value>> {
        let response = self.api.request(self.request(kind).get(name, &kube::api::GetParams::default())?).await;
        optional(response).with_context(|| format!("cannot read {} {name}", kind.name()))
    }

    /// Lists the project's objects of these kinds.
    pub(crate) async fn list(&self, kinds: &[Kind]) -> anyhow::Result<Vec<Value>> {
        let list = async |&kind: &Kind| {
            self.search(kind, Some(&self.namespace), &ListParams::default().labels(&self.selector(kind))).await
        };
        Ok(concurrently(kinds.iter().map(list)).await?.into_iter().flat_map(|(objects, _)| objects).collect())
    }

    /// Lists objects of any owner. Returns the resource version too.
    pub(crate) async fn search(
        &self,
        kind: Kind,
        namespace: Option<&str>,
        params: &ListParams,
    ) -> anyhow::Result<(Vec<Value>, String)> {
        let request = Request::new(kind.path(namespace)).list(params)?;
        let list: Value = self.api.request(request).await.with_context(|| format!("cannot list {}", kind.plural()))?;
        let mut objects = items(&list["items"]).to_vec();
        for object in &mut objects {
            object["apiVersion"] = kind.api_version().into();
            object["kind"] = kind.name().into();
        }
        Ok((objects, text(&list["metadata"]["resourceVersion"]).to_owned()))
    }

    /// Returns an object in the namespace that matches, of any owner and of any kind that the server stores.
    pub(crate) async fn find_any(&self, matches: impl Fn(&Value) -> bool) -> anyhow::Result<Option<Value>> {
        let groups = self.read::<Value>("/apis").await?;
        let versions = items(&groups["groups"]).iter().map(|group| text(&group["preferredVersion"]["groupVersion"]));
        for root in ["/api/v1".to_owned()].into_iter().chain(versions.map(|version| format!("/apis/{version}"))) {
            for resource in items(&self.read::<Value>(&root).await?["resources"]) {
                let allows = |verb: &str| items(&resource["verbs"]).iter().any(|allowed| allowed == verb);
                if resource["namespaced"] != true || !allows("list") || !allows("delete") {
                    continue;
                }
                let list = self
                    .read::<Value>(&format!("{root}/namespaces/{}/{}", self.namespace, text(&resource["name"])))
                    .await?;
                for mut object in items(&list["items"]).iter().cloned() {
                    object["kind"] = resource["kind"].clone();
                    if matches(&object) {
                        return Ok(Some(object));
                    }
                }
            }
        }
        Ok(None)
    }

    pub(crate) async fn read<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        self.api.get(path).await.with_context(|| format!("cannot read {path}"))
    }

    /// Applies an object on the server, and returns the result.
    pub(crate) async fn apply(&self, object: &Value) -> anyhow::Result<Value> {
        let mut object = object.clone();
        if Kind::of(&object) != Kind::Namespace
            && let Some(expiry) = self.expiry().await?
        {
            object["metadata"]["ownerReferences"] = owned_by(expiry);
        }
        self.patch(&object, &PatchParams::apply(names::MANAGER).force(), &Patch::Apply(&object)).await
    }

    /// Creates an object that must not exist, and returns the result.
    pub(crate) async fn create(&self, object: &Value) -> anyhow::Result<Value> {
        let kind = Kind::of(object);
        let request = self.request(kind).create(&PostParams::default(), serde_json::to_vec(object)?)?;
        let response = self.api.request(request).await;
        if response.is_ok() {
            let _ = self.is_namespace_new.set(false);
        }
        response.with_context(|| format!("cannot create {} {}", kind.name(), name(object)))
    }

    /// Has the server validate an object, and returns what it would store.
    pub(crate) async fn dry_run(&self, object: &Value) -> anyhow::Result<Value> {
        self.patch(object, &PatchParams::apply(names::MANAGER).force().dry_run(), &Patch::Apply(object)).await
    }

    /// Returns an object of the project with the fields of `body`.
    pub(crate) fn object(&self, kind: Kind, name: &str, mut body: Value) -> Value {
        body["apiVersion"] = kind.api_version().into();
        body["kind"] = kind.name().into();
        body["metadata"]["name"] = name.into();
        body["metadata"]["labels"][names::MANAGED_BY] = names::MANAGER.into();
        body["metadata"]["labels"][names::PROJECT] = self.project.as_str().into();
        body
    }

    /// Asks the cluster's registry about an image. Returns `None` if the name is of another registry, and otherwise
    /// the digest if the image is there.
    pub(crate) async fn resolve_image(&self, image: &str) -> anyhow::Result<Option<Option<String>>> {
        let query = [("image", Some(image)), ("namespace", Some(&self.namespace))];
        // A server of an earlier release has no such route and no role for it, or ignores the parameters.
        let response = match self.api.json::<Value>(http::Method::GET, REPOSITORIES.path(), &query).await {
            Err(RequestError::Refused { code: 403, is_unknown_route: true, .. }) => Ok(None),
            other => optional(other),
        };
        let found = response.with_context(|| format!("cannot look for {image} in the cluster's registry"))?;
        Ok(found.filter(|found| found["isLocal"] == true).map(|found| found["digest"].as_str().map(str::to_owned)))
    }

    pub(crate) async fn merge(&self, object: &Value, patch: &Value) -> anyhow::Result<()> {
        self.patch(object, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
    }

    async fn patch(&self, object: &Value, params: &PatchParams, patch: &Patch<&Value>) -> anyhow::Result<Value> {
        let (kind, name) = (Kind::of(object), name(object));
        let response = self.api.request(self.request(kind).patch(name, params, patch)?).await;
        response.with_context(|| format!("cannot apply {} {name}", kind.name()))
    }

    /// Deletes an object and, in the background, its dependents.
    pub(crate) async fn delete(&self, object: &Value) -> anyhow::Result<()> {
        self.delete_with(object, &DeleteParams::background()).await
    }

    pub(crate) async fn delete_with(&self, object: &Value, params: &DeleteParams) -> anyhow::Result<()> {
        let (kind, name) = (Kind::of(object), name(object));
        let response = self.api.request(self.request(kind).delete(name, params)?).await;
        optional::<IgnoredAny>(response).map(drop).with_context(|| format!("cannot delete {} {name}", kind.name()))
    }

    /// Waits until none of the project's objects of a kind matches.
    pub(crate) async fn wait_until_gone(&self, kind: Kind, matches: impl Fn(&Value) -> bool) -> anyhow::Result<()> {
        let is_gone = |watcher: &Watcher| Ok((!watcher.objects(kind).any(&matches)).then_some(()));
        Watcher::start(self, &[kind]).await?.until(is_gone).await
    }

    /// Waits until the project's pods that match are gone, except those that are still terminating `patience` after
    /// their grace period, which it returns. This uses only the observed time, because the clock may be wrong.
    pub(crate) async fn wait_until_stopped(
        &self,
        matches: impl Fn(&Value) -> bool,
        patience: Duration,
    ) -> anyhow::Result<Vec<Value>> {
        let mut watcher = Watcher::start(self, &[Kind::Pod]).await?;
        let mut terminating_since: BTreeMap<String, Instant> = BTreeMap::new();
        let has_stopped = |watcher: &Watcher| {
            let remaining: Vec<Value> = watcher.objects(Kind::Pod).filter(|pod| matches(pod)).cloned().collect();
            for pod in remaining.iter().filter(|pod| is_terminating(pod)) {
                terminating_since.entry(name(pod).to_owned()).or_insert_with(Instant::now);
            }
            let is_stuck = |pod: &Value| {
                terminating_since.get(name(pod)).is_some_and(|since| pods::is_stuck(pod, since.elapsed(), patience))
            };
            Ok(remaining.iter().all(is_stuck).then_some(remaining))
        };
        watcher.until(has_stopped).await
    }

    /// Like [`Self::wait_until_stopped`], with a warning for each pod that is left behind on a node that is down.
    pub(crate) async fn wait_or_leave(&self, matches: impl Fn(&Value) -> bool) -> anyhow::Result<Vec<Value>> {
        let left = self.wait_until_stopped(matches, LEAVE_AFTER).await?;
        left.iter().for_each(|pod| eprintln!("warning: {}", pods::describe_stuck(pod)));
        Ok(left)
    }

    /// Deletes Deployments and Jobs, and waits for their pods. Returns those that are left behind.
    pub(crate) async fn delete_workloads(&self, workloads: &[&Value]) -> anyhow::Result<Vec<Value>> {
        for workload in workloads {
            self.delete(workload).await?;
        }
        self.wait_or_leave(|pod| workloads.iter().any(|workload| pods::belongs_to(pod, name(workload)))).await
    }
}

/// Sends several requests at a time, and returns their results in order.
pub(crate) async fn concurrently<T>(
    requests: impl IntoIterator<Item = impl Future<Output = anyhow::Result<T>>>,
) -> anyhow::Result<Vec<T>> {
    futures::stream::iter(requests).buffered(MAX_CONCURRENT_REQUESTS).try_collect().await
}

/// Returns the `ownerReferences` of an object that is deleted with `owner`.
pub(crate) fn owned_by(owner: &Value) -> Value {
    json!([{"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": name(owner), "uid": owner["metadata"]["uid"]}])
}

fn optional<T>(response: Result<T, RequestError>) -> Result<Option<T>, RequestError> {
    match response {
        Err(error) if error.code() == Some(404) => Ok(None),
        other => other.map(Some),
    }
}
