//! API requests within a project's namespace.  

mod locate;
pub(crate) mod refusals;
mod session;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use corten_admin_api::routes::REPOSITORIES;
use corten_api::api::authentication::v1::SelfSubjectReview;
use corten_api::api::core::v1::ConfigMap;
use corten_api::meta::{APIGroupList, APIResourceList, ListMeta, ObjectMeta};
use corten_client::{Connection, RequestError};
use futures::{StreamExt, TryStreamExt};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::core::Request;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use crate::names;
use crate::object::{Kind, Object, pods};
use crate::translate::Scope;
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
    expiry: Arc<OnceCell<Option<Object>>>,
    user: Arc<OnceCell<String>>,
}

#[derive(Deserialize)]
struct List<T> {
    #[serde(default)]
    metadata: ListMeta,
    items: Option<Vec<T>>,
}

/// An object of any kind.
#[derive(Deserialize)]
struct Partial {
    #[serde(default)]
    metadata: ObjectMeta,
}

/// What the cluster's registry says about an image.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ImageLocation {
    #[serde(default)]
    is_local: bool,
    digest: Option<String>,
}

impl Cluster {
    pub(crate) fn new(api: Connection, scope: Scope) -> Self {
        let (namespace, project) = (scope.namespace.clone(), scope.project.clone());
        Self {
            api,
            namespace,
            project,
            scope,
            is_namespace_new: Arc::default(),
            expiry: Arc::default(),
            user: Arc::default(),
        }
    }

    /// Returns the name under which the server knows the user. It is asked once.
    pub(crate) async fn user(&self) -> &str {
        let ask = async || {
            let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
            let review = self.api.post::<SelfSubjectReview>(path, &SelfSubjectReview::default()).await.ok();
            review.and_then(|review| review.status?.user_info?.username).unwrap_or_else(|| "unknown".to_owned())
        };
        self.user.get_or_init(ask).await
    }

    /// Returns the Job whose deletion removes the project, if that is a preview. It is read once.
    pub(crate) async fn expiry(&self) -> anyhow::Result<Option<&Object>> {
        if !self.scope.is_shared() {
            return Ok(None);
        }
        let name = self.scope.name(EXPIRY);
        Ok(self.expiry.get_or_try_init(|| self.get(Kind::Job, &name)).await?.as_ref())
    }

    /// Returns the namespace. If it is being deleted, waits until it is gone.
    pub(crate) async fn active_namespace(&self) -> anyhow::Result<Option<Object>> {
        let mut namespace = self.get(Kind::Namespace, &self.namespace).await?;
        if namespace.take_if(|namespace| namespace.is_terminating()).is_some() {
            self.wait_until_gone(Kind::Namespace, |object| object.name() == self.namespace).await?;
        }
        Ok(namespace)
    }

    /// Creates the namespace unless it exists.
    pub(crate) async fn ensure_namespace(&self) -> anyhow::Result<()> {
        let create = async || match self.active_namespace().await? {
            Some(_) => Ok(false),
            None => self.apply(&self.scope.namespace_object()?).await.map(|_| true),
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

    pub(crate) async fn get(&self, kind: Kind, name: &str) -> anyhow::Result<Option<Object>> {
        let response = self.api.request(self.request(kind).get(name, &kube::api::GetParams::default())?).await;
        optional(response).with_context(|| format!("cannot read {} {name}", kind.name()))
    }

    /// Like [`Self::get`], but fails if the object is not part of the project.
    pub(crate) async fn get_own(&self, kind: Kind, name: &str) -> anyhow::Result<Option<Object>> {
        let object = self.get(kind, name).await?;
        let is_own = object.as_ref().is_none_or(|object| object.label(names::PROJECT) == self.project);
        ensure!(
            is_own,
            "{} {name} exists in namespace {}, and is not part of the project",
            kind.name(),
            self.namespace
        );
        Ok(object)
    }

    /// Lists the project's objects of these kinds.
    pub(crate) async fn list(&self, kinds: &[Kind]) -> anyhow::Result<Vec<Object>> {
        let list = async |&kind: &Kind| self.select(kind, &ListParams::default().labels(&self.selector(kind))).await;
        Ok(concurrently(kinds.iter().map(list)).await?.into_iter().flatten().collect())
    }

    /// Lists objects of any owner in the project's namespace.
    pub(crate) async fn select(&self, kind: Kind, params: &ListParams) -> anyhow::Result<Vec<Object>> {
        Ok(self.search(kind, Some(&self.namespace), params).await?.0)
    }

    /// Lists objects of any owner. Returns the resource version too.
    pub(crate) async fn search(
        &self,
        kind: Kind,
        namespace: Option<&str>,
        params: &ListParams,
    ) -> anyhow::Result<(Vec<Object>, String)> {
        let request = Request::new(kind.path(namespace)).list(params)?;
        let list: List<Value> = match self.api.request(request).await {
            // A project without a schedule needs no permission for them.
            Err(error) if kind == Kind::CronJob && error.code() == Some(403) => return Ok(Default::default()),
            response => response.with_context(|| format!("cannot list {}", kind.plural()))?,
        };
        let objects = list.items.into_iter().flatten().map(|item| Object::of(kind, item));
        Ok((objects.collect::<anyhow::Result<_>>()?, list.metadata.resource_version.unwrap_or_default()))
    }

    /// Returns the kind and name of an object in the namespace that matches, of any owner and of any kind that the
    /// server stores.
    pub(crate) async fn find_any(
        &self,
        matches: impl Fn(&str, &ObjectMeta) -> bool,
    ) -> anyhow::Result<Option<(String, String)>> {
        let groups = self.read::<APIGroupList>("/apis").await?.groups.into_iter();
        let roots = groups.filter_map(|group| Some(format!("/apis/{}", group.preferred_version?.group_version)));
        for root in ["/api/v1".to_owned()].into_iter().chain(roots) {
            for resource in self.read::<APIResourceList>(&root).await?.resources {
                let allows = |verb: &str| resource.verbs.iter().any(|allowed| allowed == verb);
                if !resource.namespaced || !allows("list") || !allows("delete") {
                    continue;
                }
                let list: List<Partial> =
                    self.read(&format!("{root}/namespaces/{}/{}", self.namespace, resource.name)).await?;
                if let Some(found) = list.items.into_iter().flatten().find(|it| matches(&resource.kind, &it.metadata)) {
                    return Ok(Some((resource.kind, found.metadata.name.unwrap_or_default())));
                }
            }
        }
        Ok(None)
    }

    pub(crate) async fn read<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        self.api.get(path).await.with_context(|| format!("cannot read {path}"))
    }

    /// Applies an object on the server, and returns the result.
    pub(crate) async fn apply(&self, object: &Object) -> anyhow::Result<Object> {
        let mut json = object.json().clone();
        if object.kind() != Kind::Namespace
            && let Some(expiry) = self.expiry().await?
        {
            json["metadata"]["ownerReferences"] = expiry.as_owner();
        }
        self.patch(object, &PatchParams::apply(names::MANAGER).force(), &Patch::Apply(&json)).await
    }

    /// Creates an object that must not exist, and returns the result.
    pub(crate) async fn create(&self, object: &Object) -> anyhow::Result<Object> {
        let kind = object.kind();
        let request = self.request(kind).create(&PostParams::default(), serde_json::to_vec(object)?)?;
        let response = self.api.request(request).await;
        if response.is_ok() {
            let _ = self.is_namespace_new.set(false);
        }
        response.with_context(|| format!("cannot create {} {}", kind.name(), object.name()))
    }

    /// Has the server validate an object, and returns what it would store.
    pub(crate) async fn dry_run(&self, object: &Object) -> anyhow::Result<Object> {
        self.patch(object, &PatchParams::apply(names::MANAGER).force().dry_run(), &Patch::Apply(object.json())).await
    }

    /// Returns an object of the project with the fields of `body`.
    pub(crate) fn object(&self, kind: Kind, name: &str, mut body: Value) -> anyhow::Result<Object> {
        body["metadata"]["name"] = name.into();
        body["metadata"]["labels"][names::MANAGED_BY] = names::MANAGER.into();
        body["metadata"]["labels"][names::PROJECT] = self.project.as_str().into();
        Object::of(kind, body)
    }

    /// Reads a ConfigMap with the commands' own state. It is empty if there is none.
    pub(crate) async fn read_record(&self, name: &str) -> anyhow::Result<BTreeMap<String, String>> {
        let record = self.get(Kind::ConfigMap, &self.scope.record(name)).await?;
        Ok(record.and_then(|record| record.typed::<ConfigMap>()?.data.clone()).unwrap_or_default())
    }

    /// Replaces such a record, or deletes it if `data` is empty. It has no project label, so nothing prunes it.
    pub(crate) async fn write_record(&self, name: &str, data: &BTreeMap<String, String>) -> anyhow::Result<()> {
        let record = Object::of(Kind::ConfigMap, json!({"metadata": {"name": self.scope.record(name)}, "data": data}))?;
        if data.is_empty() { self.delete(&record).await } else { self.apply(&record).await.map(drop) }
    }

    /// Asks the cluster's registry about an image. Returns `None` if the name is of another registry, and otherwise
    /// the digest if the image is there.
    pub(crate) async fn resolve_image(&self, image: &str) -> anyhow::Result<Option<Option<String>>> {
        let query = [("image", Some(image)), ("namespace", Some(&self.namespace))];
        // A server of an earlier release has no such route and no role for it, or ignores the parameters.
        let response = match self.api.json::<ImageLocation>(http::Method::GET, REPOSITORIES.path(), &query).await {
            Err(RequestError::Refused { code: 403, is_unknown_route: true, .. }) => Ok(None),
            other => optional(other),
        };
        let found = response.with_context(|| format!("cannot look for {image} in the cluster's registry"))?;
        Ok(found.filter(|found| found.is_local).map(|found| found.digest))
    }

    pub(crate) async fn merge(&self, object: &Object, patch: &Value) -> anyhow::Result<()> {
        self.patch(object, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)
    }

    async fn patch(&self, object: &Object, params: &PatchParams, patch: &Patch<&Value>) -> anyhow::Result<Object> {
        let (kind, name) = (object.kind(), object.name());
        let response = self.api.request(self.request(kind).patch(name, params, patch)?).await;
        response.with_context(|| format!("cannot apply {} {name}", kind.name()))
    }

    /// Deletes an object and, in the background, its dependents.
    pub(crate) async fn delete(&self, object: &Object) -> anyhow::Result<()> {
        self.delete_with(object, &DeleteParams::background()).await
    }

    pub(crate) async fn delete_with(&self, object: &Object, params: &DeleteParams) -> anyhow::Result<()> {
        let (kind, name) = (object.kind(), object.name());
        let response = self.api.request(self.request(kind).delete(name, params)?).await;
        optional::<IgnoredAny>(response).map(drop).with_context(|| format!("cannot delete {} {name}", kind.name()))
    }

    /// Deletes an object of the project, and waits until it is gone.
    pub(crate) async fn remove(&self, object: &Object) -> anyhow::Result<()> {
        self.delete(object).await?;
        self.wait_until_gone(object.kind(), |other| other.name() == object.name()).await
    }

    /// Waits until none of the project's objects of a kind matches.
    pub(crate) async fn wait_until_gone(&self, kind: Kind, matches: impl Fn(&Object) -> bool) -> anyhow::Result<()> {
        let is_gone = |watcher: &Watcher| Ok((!watcher.objects(kind).any(&matches)).then_some(()));
        Watcher::start(self, &[kind]).await?.until(is_gone).await
    }

    /// Waits until the project's pods that match are gone, except those that are still terminating `patience` after
    /// their grace period, which it returns. This uses only the observed time, because the clock may be wrong.
    pub(crate) async fn wait_until_stopped(
        &self,
        matches: impl Fn(&Object) -> bool,
        patience: Duration,
    ) -> anyhow::Result<Vec<Object>> {
        let mut watcher = Watcher::start(self, &[Kind::Pod]).await?;
        let mut terminating_since: BTreeMap<String, Instant> = BTreeMap::new();
        let has_stopped = |watcher: &Watcher| {
            let remaining: Vec<Object> = watcher.objects(Kind::Pod).filter(|pod| matches(pod)).cloned().collect();
            for pod in remaining.iter().filter(|pod| pod.is_terminating()) {
                terminating_since.entry(pod.name().to_owned()).or_insert_with(Instant::now);
            }
            let is_stuck = |pod: &Object| {
                terminating_since.get(pod.name()).is_some_and(|since| pods::is_stuck(pod, since.elapsed(), patience))
            };
            Ok(remaining.iter().all(is_stuck).then_some(remaining))
        };
        watcher.until(has_stopped).await
    }

    /// Like [`Self::wait_until_stopped`], with a warning for each pod that is left behind on a node that is down.
    pub(crate) async fn wait_or_leave(&self, matches: impl Fn(&Object) -> bool) -> anyhow::Result<Vec<Object>> {
        let left = self.wait_until_stopped(matches, LEAVE_AFTER).await?;
        left.iter().for_each(|pod| eprintln!("warning: {}", pods::describe_stuck(pod)));
        Ok(left)
    }

    /// Deletes workloads, and waits for their pods. Returns those that are left behind.
    pub(crate) async fn delete_workloads(&self, workloads: &[&Object]) -> anyhow::Result<Vec<Object>> {
        for workload in workloads {
            self.delete(workload).await?;
        }
        self.wait_or_leave(|pod| workloads.iter().any(|workload| pods::belongs_to(pod, workload.name()))).await
    }
}

/// Sends several requests at a time, and returns their results in order.
pub(crate) async fn concurrently<T>(
    requests: impl IntoIterator<Item = impl Future<Output = anyhow::Result<T>>>,
) -> anyhow::Result<Vec<T>> {
    futures::stream::iter(requests).buffered(MAX_CONCURRENT_REQUESTS).try_collect().await
}

fn optional<T>(response: Result<T, RequestError>) -> Result<Option<T>, RequestError> {
    match response {
        Err(error) if error.code() == Some(404) => Ok(None),
        other => other.map(Some),
    }
}
