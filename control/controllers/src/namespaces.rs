//! Namespace controller: deletes the content of terminating namespaces, then removes their finalizer.
//!
//! Pods are deleted first and everything else after them, so that nothing that protects a pod, such as a network
//! policy, disappears before it. The namespace's conditions report what blocks its deletion.
//!
//! Behaviour: pkg/controller/namespace of Kubernetes v1.36.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use corten_api::api::core::v1::{Namespace, NamespaceCondition, Pod};
use corten_api::meta::Time;
use corten_api::well_known::COMPOSE_PROJECT_LABEL;
use corten_base::Timestamp;
use corten_client::{Client, Informer, Key, Next};
use futures::future::join_all;
use kube::ResourceExt;
use kube::api::Patch;
use serde_json::{Value, json};

use crate::context::{Context, Error, ignore_not_found};
use crate::discovery::{self, Resource};

/// Time for which the content outlives the request to delete its namespace, as upstream. Manifests list the namespace
/// first, and `kubectl delete -f` fails if the objects that follow are gone already.
const START_DELAY: Duration = Duration::from_secs(5);
/// Requeue delay while a namespace has remaining content, such as objects with finalizers.
const REQUEUE_DELAY: Duration = Duration::from_secs(2);
/// Bounds for the delay after a failure, which otherwise equals the time since the deletion began.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// As upstream. A worker can be held up by a webhook or an aggregated API server.
const WORKERS: usize = 10;
const FINALIZER: &str = "kubernetes";
/// Objects per resource that are inspected for finalizers; the others are only counted.
const LIST_LIMIT: usize = 20;

/// The remaining objects of one resource.
#[derive(Debug, PartialEq, Eq)]
struct RemainingResource {
    /// Such as `deployments.apps`.
    resource: String,
    count: usize,
    finalizers: BTreeSet<String>,
}

/// Result of deleting a namespace's content.
#[derive(Debug, Default)]
struct DeletionResult {
    remaining: Vec<RemainingResource>,
    /// Resources that could not be deleted, with their errors.
    failures: Vec<String>,
    /// API versions whose resources are unknown, with their errors.
    undiscovered: Vec<String>,
}

/// The objects of one resource in a namespace.
struct Collection {
    path: String,
    /// Whether the resource supports `deletecollection`.
    has_bulk_delete: bool,
}

pub(crate) async fn run(cx: Context) {
    let (namespaces, pods) = (cx.informers.get::<Namespace>(), cx.informers.get::<Pod>());
    cx.enqueue_if(&namespaces, |namespace| namespace.metadata.deletion_timestamp.is_some());
    // Pods take the longest to delete.
    let (queue, namespace_cache) = (cx.queue.clone(), namespaces.clone());
    pods.on_change(move |old, new| {
        if let (Some(pod), None) = (old, new) {
            let namespace = pod.namespace().unwrap_or_default();
            if namespace_cache
                .get("", &namespace)
                .is_some_and(|namespace| namespace.metadata.deletion_timestamp.is_some())
            {
                queue.add(Key::new("", namespace));
            }
        }
    });
    namespaces.synced().await;
    cx.run_workers(WORKERS, move |cx, key| sync(cx, namespaces.clone(), key)).await;
}

async fn sync(cx: Context, namespaces: Informer<Namespace>, key: Key) -> Result<Next, Error> {
    let Some(namespace) = namespaces.by_key(&key) else { return Ok(Next::Wait) };
    let has_finalizer =
        namespace.spec.iter().flat_map(|spec| spec.finalizers.iter().flatten()).any(|finalizer| finalizer == FINALIZER);
    if !has_finalizer {
        return Ok(Next::Wait);
    }
    match time_until_start(&namespace, cx.config.clock.now()) {
        None => return Ok(Next::Wait),
        Some(delay) if !delay.is_zero() => return Ok(Next::RequeueAfter(delay)),
        Some(_) => {}
    }
    let (collections, undiscovered) = discover(&cx.client, &key.name).await?;
    let result = DeletionResult { undiscovered, ..delete_content(&cx.client, &collections).await };
    if !result.is_empty() {
        update_conditions(&cx, &namespace, &result).await?;
        if result.failures.is_empty() && result.undiscovered.is_empty() {
            return Ok(Next::RequeueAfter(REQUEUE_DELAY));
        }
        let age =
            namespace.metadata.deletion_timestamp.as_ref().map(|since| cx.config.clock.now().duration_since(since.0));
        let age = age.and_then(|age| Duration::try_from(age).ok()).unwrap_or_default();
        return Ok(Next::RequeueAfter(age.clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY)));
    }
    // Another finalizer may keep the namespace, so clear the conditions that reported a problem.
    let conditions = namespace.status.iter().flat_map(|status| status.conditions.iter().flatten());
    if conditions.count() > 0 && update_conditions(&cx, &namespace, &result).await? {
        return Ok(Next::RequeueAfter(Duration::ZERO));
    }
    let remaining = namespace
        .spec
        .iter()
        .flat_map(|spec| spec.finalizers.iter().flatten())
        .filter(|finalizer| *finalizer != FINALIZER);
    let body = json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": {"name": key.name, "resourceVersion": namespace.metadata.resource_version},
        "spec": {"finalizers": remaining.collect::<Vec<_>>()},
    });
    let path = format!("/api/v1/namespaces/{}/finalize", key.name);
    request(&cx.client, http::Method::PUT, &path, body.to_string().into_bytes()).await?;
    Ok(Next::Wait)
}

/// Returns the time until the namespace's content may be deleted, or `None` if the namespace is not terminating.
fn time_until_start(namespace: &Namespace, now: Timestamp) -> Option<Duration> {
    let requested = namespace.metadata.deletion_timestamp.as_ref()?.0;
    // `compose down` deletes its namespace last, and then waits for it.
    if namespace.labels().contains_key(COMPOSE_PROJECT_LABEL) {
        return Some(Duration::ZERO);
    }
    // The absolute difference bounds the wait if the clock has been set back.
    Some(START_DELAY.saturating_sub(now.duration_since(requested).unsigned_abs()))
}

impl DeletionResult {
    fn is_empty(&self) -> bool {
        self.remaining.is_empty() && self.failures.is_empty() && self.undiscovered.is_empty()
    }
}

/// Deletes the collections and returns what remains. Other resources are left alone while pods remain. A resource that
/// cannot be deleted does not block the others.
async fn delete_content(client: &Client, collections: &[Collection]) -> DeletionResult {
    let (pods, others): (Vec<_>, Vec<_>) =
        collections.iter().partition(|collection| resource_name(&collection.path) == "pods");
    for collections in [pods, others] {
        let mut result = DeletionResult::default();
        for collection in collections {
            if let Err(error) = collection.clear(client, &mut result.remaining).await {
                result.failures.push(format!("{}: {error}", resource_name(&collection.path)));
            }
        }
        if !result.is_empty() {
            return result;
        }
    }
    DeletionResult::default()
}

impl Collection {
    /// Deletes all objects, and adds those that still exist to `remaining`.
    async fn clear(&self, client: &Client, remaining: &mut Vec<RemainingResource>) -> Result<(), Error> {
        if self.remaining(client).await?.is_none() {
            return Ok(());
        }
        let deleted = self.delete(client).await;
        let Some(left) = self.remaining(client).await? else { return Ok(()) };
        remaining.push(left);
        deleted
    }

    async fn remaining(&self, client: &Client) -> Result<Option<RemainingResource>, Error> {
        Ok(remaining_in(&self.path, &self.list(client, &format!("limit={LIST_LIMIT}")).await?))
    }

    /// Returns null if the resource is no longer served.
    async fn list(&self, client: &Client, query: &str) -> Result<Value, Error> {
        let list = request(client, http::Method::GET, &format!("{}?{query}", self.path), Vec::new()).await;
        Ok(ignore_not_found(list)?.unwrap_or_default())
    }

    async fn delete(&self, client: &Client) -> Result<(), Error> {
        let delete = async |path: String| {
            ignore_not_found(request(client, http::Method::DELETE, &path, Vec::new()).await).map(drop)
        };
        if self.has_bulk_delete {
            return Ok(delete(self.path.clone()).await?);
        }
        let list = self.list(client, "").await?;
        let mut result = Ok(());
        for item in list["items"].as_array().map_or(&[][..], Vec::as_slice) {
            let Some(name) = item["metadata"]["name"].as_str() else { continue };
            result = result.and(delete(format!("{}/{name}", self.path)).await);
        }
        Ok(result?)
    }
}

/// Returns the resource name for a path, such as `deployments.apps`.
fn resource_name(path: &str) -> String {
    let plural = path.rsplit('/').next().unwrap_or_default();
    let group = path.strip_prefix("/apis/").and_then(|rest| rest.split('/').next());
    group.map_or_else(|| plural.to_owned(), |group| format!("{plural}.{group}"))
}

/// Summarizes the list response for a path; `None` if the list is empty.
fn remaining_in(path: &str, list: &Value) -> Option<RemainingResource> {
    let items = list["items"].as_array().filter(|items| !items.is_empty())?;
    let more = list["metadata"]["remainingItemCount"].as_u64().and_then(|more| usize::try_from(more).ok());
    let finalizers = items.iter().filter_map(|item| item["metadata"]["finalizers"].as_array());
    Some(RemainingResource {
        resource: resource_name(path),
        count: items.len() + more.unwrap_or(0),
        finalizers: finalizers.flatten().filter_map(|finalizer| finalizer.as_str().map(str::to_owned)).collect(),
    })
}

/// Returns the namespace's conditions for this result, or `None` if they are up to date.
fn conditions(namespace: &Namespace, result: &DeletionResult, now: Timestamp) -> Option<Vec<NamespaceCondition>> {
    let DeletionResult { remaining: left, failures, undiscovered } = result;
    let discovery = if undiscovered.is_empty() {
        ("False", "ResourcesDiscovered", "all resources discovered".to_owned())
    } else {
        let (count, errors) = (undiscovered.len(), undiscovered.join(", "));
        let cause = format!("unable to retrieve the complete list of server APIs: {errors}");
        ("True", "DiscoveryFailed", format!("Discovery failed for some groups, {count} failing: {cause}"))
    };
    let failed = if failures.is_empty() {
        ("False", "ContentDeleted", "all remaining content is being deleted".to_owned())
    } else {
        ("True", "ContentDeletionFailed", format!("cannot delete {}", failures.join(", ")))
    };
    let counts: Vec<String> = left.iter().map(|resource| format!("{} {}", resource.count, resource.resource)).collect();
    let content_remaining = if counts.is_empty() {
        ("False", "ContentRemoved", "no remaining content found".to_owned())
    } else {
        ("True", "SomeResourcesRemain", format!("remaining resources: {}", counts.join(", ")))
    };
    let finalizers: BTreeSet<&str> =
        left.iter().flat_map(|resource| &resource.finalizers).map(String::as_str).collect();
    let finalizers_remaining = if finalizers.is_empty() {
        ("False", "ContentHasNoFinalizers", "remaining content has no finalizers".to_owned())
    } else {
        let finalizers: Vec<&str> = finalizers.into_iter().collect();
        ("True", "SomeFinalizersRemain", format!("remaining finalizers: {}", finalizers.join(", ")))
    };
    let desired = [
        ("NamespaceDeletionDiscoveryFailure", discovery),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            ("False", "ParsedGroupVersions", "all group versions parsed".to_owned()),
        ),
        ("NamespaceDeletionContentFailure", failed),
        ("NamespaceContentRemaining", content_remaining),
        ("NamespaceFinalizersRemaining", finalizers_remaining),
    ];
    let before = namespace.status.clone().and_then(|status| status.conditions).unwrap_or_default();
    let mut after = before.clone();
    for (kind, (status, reason, message)) in desired {
        let index = before.iter().position(|condition| condition.type_ == kind);
        let same = index.map(|at| &before[at]).filter(|condition| condition.status == status);
        let condition = NamespaceCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: same.and_then(|condition| condition.last_transition_time.clone()).or(Some(Time(now))),
        };
        match index {
            Some(at) => after[at] = condition,
            None => after.push(condition),
        }
    }
    (after != before).then_some(after)
}

/// Reports what blocks the deletion in the namespace's conditions. Returns whether they changed.
async fn update_conditions(cx: &Context, namespace: &Namespace, result: &DeletionResult) -> Result<bool, Error> {
    let Some(conditions) = conditions(namespace, result, cx.config.clock.now()) else { return Ok(false) };
    let metadata = json!({"uid": namespace.uid(), "resourceVersion": namespace.resource_version()});
    let patch = Patch::Merge(json!({"metadata": metadata, "status": {"conditions": conditions}}));
    Ok(cx.patch_status(namespace, patch).await?.is_some())
}

/// Returns the collections of all deletable namespaced resources, and the discovery failures.
async fn discover(client: &Client, namespace: &str) -> Result<(Vec<Collection>, Vec<String>), Error> {
    let groups = discovery::groups(client).await?;
    let (mut resources, mut failures) = (Vec::new(), Vec::new());
    for discovered in join_all(groups.iter().map(|group| group.resources(client))).await {
        resources.extend(discovered.resources);
        failures.extend(discovered.failures);
    }
    resources.retain(|resource| resource.namespaced && resource.supports("list") && resource.supports("delete"));
    // Skip other views of the same objects.
    let mut seen = HashSet::new();
    resources.retain(|resource| resource.storage_hash.clone().is_none_or(|hash| seen.insert(hash)));
    // Delete events last, because deleting the other objects creates more of them.
    resources.sort_by_key(Resource::is_event);
    let collection = |resource: &Resource| {
        let (root, plural) = (discovery::root_path(&resource.names.api_version), &resource.names.plural);
        let path = format!("{root}/namespaces/{namespace}/{plural}");
        Collection { path, has_bulk_delete: resource.supports("deletecollection") }
    };
    Ok((resources.iter().map(collection).collect(), failures))
}

async fn request(client: &Client, method: http::Method, path: &str, body: Vec<u8>) -> kube::Result<Value> {
    let request =
        http::Request::builder().method(method).uri(path).header("content-type", "application/json").body(body);
    client.request(request.map_err(kube::Error::HttpError)?).await
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::ready;
    use std::sync::Arc;

    use kube::client::Body;
    use parking_lot::Mutex;

    use super::*;

    /// Returns a mock server with one object of each resource, and its log of delete requests. It refuses to delete
    /// ConfigMaps.
    fn server() -> (Client, Arc<Mutex<Vec<String>>>) {
        let deletions = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&deletions);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let path = request.uri().path().to_owned();
            let (is_deletion, is_protected) = (request.method() == http::Method::DELETE, path.ends_with("/configmaps"));
            let (code, body) = match (is_deletion, is_protected) {
                (true, true) => (403, json!({"status": "Failure", "message": "not these", "code": 403})),
                _ => (200, json!({"items": [{"metadata": {"name": "a"}}]})),
            };
            if is_deletion {
                log.lock().push(path);
            }
            let mut response = http::Response::new(Body::from(body.to_string().into_bytes()));
            *response.status_mut() = http::StatusCode::from_u16(code).expect("a code");
            ready(Ok::<_, Infallible>(response))
        });
        (Client::new(service, "default"), deletions)
    }

    #[tokio::test]
    async fn deletion_failure_is_reported_and_does_not_block_other_resources() {
        let (client, deletions) = server();
        let (maps, custom) = ("/api/v1/namespaces/n/configmaps", "/apis/example.com/v1/namespaces/n/pods");
        let collections = [(maps, true), (custom, false)]
            .map(|(path, has_bulk_delete)| Collection { path: path.to_owned(), has_bulk_delete });
        let result = delete_content(&client, &collections).await;
        assert_eq!(*deletions.lock(), [maps, &format!("{custom}/a")]);
        let reported = conditions(&Namespace::default(), &result, Timestamp::UNIX_EPOCH).expect("changed conditions");
        let failure = reported
            .iter()
            .find(|condition| condition.type_ == "NamespaceDeletionContentFailure")
            .expect("a condition");
        let (reason, message) = (failure.reason.as_deref(), failure.message.as_deref());
        assert_eq!(
            (failure.status.as_str(), reason, message),
            ("True", Some("ContentDeletionFailed"), Some("cannot delete configmaps: not these"))
        );
    }

    #[test]
    fn deletion_starts_after_a_delay_except_for_a_compose_project() {
        let at = |second| Timestamp::from_second(second).expect("a time");
        let mut namespace = Namespace::default();
        assert_eq!(time_until_start(&namespace, at(100)), None);
        namespace.metadata.deletion_timestamp = Some(Time(at(100)));
        for (now, remaining) in [(100, 5), (103, 2), (105, 0), (900, 0), (0, 0)] {
            assert_eq!(time_until_start(&namespace, at(now)), Some(Duration::from_secs(remaining)), "at {now}");
        }
        namespace.labels_mut().insert(COMPOSE_PROJECT_LABEL.to_owned(), "shop".to_owned());
        assert_eq!(time_until_start(&namespace, at(100)), Some(Duration::ZERO));
    }

    #[test]
    fn conditions_report_remaining_content_and_finalizers() {
        let list = json!({"metadata": {"remainingItemCount": 3}, "items": [{"metadata": {"finalizers": ["a/b"]}}, {}]});
        let pods = remaining_in("/api/v1/namespaces/n/pods", &list).expect("some are left");
        assert_eq!((pods.resource.as_str(), pods.count), ("pods", 5));
        assert_eq!(remaining_in("/api/v1/namespaces/n/secrets", &json!({"items": []})), None);
        let sets =
            remaining_in("/apis/apps/v1/namespaces/n/replicasets", &json!({"items": [{}]})).expect("one is left");

        let [pods, sets] =
            [pods, sets].map(|resource| DeletionResult { remaining: vec![resource], ..DeletionResult::default() });
        let mut namespace = Namespace::default();
        let mut lines = String::new();
        for (result, second) in [(&pods, 1), (&pods, 2), (&sets, 3)] {
            let reported = conditions(&namespace, result, Timestamp::from_second(second).expect("a time"));
            lines.push_str(&format!("{second}:\n"));
            for condition in reported.iter().flatten().filter(|condition| condition.type_.ends_with("Remaining")) {
                let since = condition.last_transition_time.as_ref().map(|time| time.0.as_second());
                let message = condition.message.as_deref().unwrap_or_default();
                lines.push_str(&format!("{} {} {message} {since:?}\n", condition.type_, condition.status));
            }
            if reported.is_some() {
                namespace.status.get_or_insert_default().conditions = reported;
            }
        }
        expect_test::expect![[r"
            1:
            NamespaceContentRemaining True remaining resources: 5 pods Some(1)
            NamespaceFinalizersRemaining True remaining finalizers: a/b Some(1)
            2:
            3:
            NamespaceContentRemaining True remaining resources: 1 replicasets.apps Some(1)
            NamespaceFinalizersRemaining False remaining content has no finalizers Some(3)
        "]]
        .assert_eq(&lines);
    }
}
