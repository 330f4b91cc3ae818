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
use corten_base::Timestamp;
use corten_client::{Api, Client, Informer, Key, Next, Writes};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::context::{Context, Error, ignore_not_found};

/// Requeue delay while a namespace has remaining content, such as objects with finalizers.
const REQUEUE_DELAY: Duration = Duration::from_secs(2);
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
}

pub(crate) async fn run(cx: Context) {
    let (namespaces, pods) = (cx.informers.get::<Namespace>(), cx.informers.get::<Pod>());
    let queue = cx.queue.clone();
    namespaces.on_change(move |_, new| {
        if let Some(namespace) = new.filter(|namespace| namespace.metadata.deletion_timestamp.is_some()) {
            queue.add(Key::new("", namespace.name_any()));
        }
    });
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
    cx.run_workers(2, move |cx, key| sync(cx, namespaces.clone(), key)).await;
}

async fn sync(cx: Context, namespaces: Informer<Namespace>, key: Key) -> Result<Next, Error> {
    let Some(namespace) = namespaces.by_key(&key) else { return Ok(Next::Wait) };
    let has_finalizer =
        namespace.spec.iter().flat_map(|spec| spec.finalizers.iter().flatten()).any(|finalizer| finalizer == FINALIZER);
    if namespace.metadata.deletion_timestamp.is_none() || !has_finalizer {
        return Ok(Next::Wait);
    }
    let result = delete_content(&cx.client, &namespaced_paths(&cx.client, &key.name).await?).await;
    if !result.is_empty() {
        update_conditions(&cx, &namespaces, &namespace, &result).await?;
        // Failures need outside intervention, so return an error to get exponential backoff.
        return if result.failures.is_empty() {
            Ok(Next::RequeueAfter(REQUEUE_DELAY))
        } else {
            Err(result.failures.join(", ").into())
        };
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

impl DeletionResult {
    fn is_empty(&self) -> bool {
        self.remaining.is_empty() && self.failures.is_empty()
    }
}

/// Deletes the collections at these paths and returns what remains. Other resources are left alone while pods remain. A
/// resource that cannot be deleted does not block the others.
async fn delete_content(client: &Client, paths: &[String]) -> DeletionResult {
    let (pods, others): (Vec<&String>, Vec<&String>) = paths.iter().partition(|path| path.ends_with("/pods"));
    for paths in [pods, others] {
        let mut result = DeletionResult::default();
        for path in paths {
            let deleted = request(client, http::Method::DELETE, path, Vec::new()).await;
            let listed = request(client, http::Method::GET, &format!("{path}?limit={LIST_LIMIT}"), Vec::new()).await;
            let failure = match listed.map(|list| remaining_in(path, &list)) {
                Ok(None) => None,
                Ok(Some(remaining)) => {
                    result.remaining.push(remaining);
                    deleted.err()
                }
                Err(error) => Some(error),
            };
            result.failures.extend(failure.map(|error| format!("{}: {error}", resource_name(path))));
        }
        if !result.is_empty() {
            return result;
        }
    }
    DeletionResult::default()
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
    let DeletionResult { remaining: left, failures } = result;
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
    // Discovery has succeeded at this point; earlier failures are logged and retried.
    let desired = [
        ("NamespaceDeletionDiscoveryFailure", ("False", "ResourcesDiscovered", "all resources discovered".to_owned())),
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

/// Reports what blocks the deletion in the namespace's conditions.
async fn update_conditions(
    cx: &Context,
    namespaces: &Informer<Namespace>,
    namespace: &Namespace,
    result: &DeletionResult,
) -> Result<(), Error> {
    let Some(conditions) = conditions(namespace, result, cx.config.clock.now()) else { return Ok(()) };
    let metadata = json!({"uid": namespace.uid(), "resourceVersion": namespace.resource_version()});
    let patch = Patch::Merge(json!({"metadata": metadata, "status": {"conditions": conditions}}));
    let api: Api<Namespace> = Api::all(cx.client.clone());
    let patched = api.patch_status(&namespace.name_any(), &PatchParams::default(), &patch).await;
    let mut writes = Writes::default();
    ignore_not_found(patched)?.iter().for_each(|namespace| writes.record(namespaces, namespace));
    writes.wait_for_caches().await;
    Ok(())
}

/// Returns the collection paths of all deletable namespaced resources, from API discovery.
async fn namespaced_paths(client: &Client, namespace: &str) -> Result<Vec<String>, Error> {
    let mut roots = vec!["/api/v1".to_owned()];
    let groups = request(client, http::Method::GET, "/apis", Vec::new()).await?;
    for version in
        groups["groups"].as_array().into_iter().flatten().filter_map(|g| g["preferredVersion"]["groupVersion"].as_str())
    {
        roots.push(format!("/apis/{version}"));
    }
    let (mut paths, mut seen) = (Vec::new(), HashSet::new());
    for root in roots {
        let list = request(client, http::Method::GET, &root, Vec::new()).await?;
        for resource in list["resources"].as_array().into_iter().flatten() {
            let deletable = resource["verbs"].as_array().into_iter().flatten().any(|verb| verb == "deletecollection");
            // Skip other views of the same objects, identified by their storage version hash.
            let stored = resource["storageVersionHash"].as_str().unwrap_or_default().to_owned();
            let is_new = stored.is_empty() || seen.insert(stored);
            if resource["namespaced"] == true && deletable && is_new {
                paths.push(format!("{root}/namespaces/{namespace}/{}", resource["name"].as_str().unwrap_or_default()));
            }
        }
    }
    // Delete events last, because deleting the other objects creates more of them.
    paths.sort_by_key(|path| path.ends_with("/events"));
    Ok(paths)
}

async fn request(client: &Client, method: http::Method, path: &str, body: Vec<u8>) -> Result<Value, Error> {
    let request =
        http::Request::builder().method(method).uri(path).header("content-type", "application/json").body(body);
    let request = request.map_err(kube::Error::HttpError)?;
    Ok(client.request::<Value>(request).await?)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::ready;
    use std::sync::Arc;

    use kube::client::Body;
    use parking_lot::Mutex;

    use super::*;

    /// Returns a mock server that has only ConfigMaps and refuses to delete them, and its log of delete requests.
    fn server() -> (Client, Arc<Mutex<Vec<String>>>) {
        let deletions = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&deletions);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let path = request.uri().path().to_owned();
            let (is_deletion, is_protected) = (request.method() == http::Method::DELETE, path.ends_with("/configmaps"));
            let (code, body) = match (is_deletion, is_protected) {
                (true, true) => (403, json!({"status": "Failure", "message": "not these", "code": 403})),
                (false, true) => (200, json!({"items": [{}]})),
                (_, false) => (200, json!({"items": []})),
            };
            if is_deletion {
                log.lock().push(resource_name(&path));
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
        let paths = ["/api/v1/namespaces/n/configmaps", "/apis/apps/v1/namespaces/n/deployments"].map(str::to_owned);
        let result = delete_content(&client, &paths).await;
        assert_eq!(*deletions.lock(), ["configmaps", "deployments.apps"]);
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
    fn conditions_report_remaining_content_and_finalizers() {
        let list = json!({"metadata": {"remainingItemCount": 3}, "items": [{"metadata": {"finalizers": ["a/b"]}}, {}]});
        let pods = remaining_in("/api/v1/namespaces/n/pods", &list).expect("some are left");
        assert_eq!((pods.resource.as_str(), pods.count), ("pods", 5));
        assert_eq!(remaining_in("/api/v1/namespaces/n/secrets", &json!({"items": []})), None);
        let sets =
            remaining_in("/apis/apps/v1/namespaces/n/replicasets", &json!({"items": [{}]})).expect("one is left");

        let [pods, sets] =
            [pods, sets].map(|resource| DeletionResult { remaining: vec![resource], failures: Vec::new() });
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
