//! metrics.k8s.io: node and pod resource usage, fetched from kubelets on each request and not cached.
//!
//! Behaviour: metrics-server. An unreachable node has no metrics, and neither do its pods.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use corten_api::api::core::v1::Node;
use corten_api::names::Names;
use corten_api::status::Status;
use futures::future::join_all;
use http::header::ACCEPT;
use http::{HeaderMap, Method, StatusCode};
use http_body_util::{BodyExt, Limited};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::encoding::encode;
use crate::handlers::fan_out::is_unreachable;
use crate::http::negotiate;
use crate::http::request::Request;
use crate::http::response::Response;
use crate::http::route::Target;
use crate::kubelet::{self, NodeDialer};
use crate::meta;
use crate::storage::filter::Filter;
use crate::storage::{self, Storage};

pub(crate) const GROUP: &str = "metrics.k8s.io";
/// Timeout of a kubelet request, which may have to take two samples.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a kubelet response.
const MAX_BYTES: usize = 16 << 20;

/// Resource names for error messages.
static NODE_METRICS: Names = named("nodemetrics");
static POD_METRICS: Names = named("podmetrics");

const fn named(plural: &'static str) -> Names<'static> {
    Names::new(GROUP, "v1beta1", "", plural)
}

/// The fields that are needed of a stored node or pod.
#[derive(Deserialize)]
struct Stored {
    metadata: Metadata,
    #[serde(default)]
    spec: Spec,
}

#[derive(Deserialize)]
struct Metadata {
    name: String,
    #[serde(default)]
    namespace: Option<String>,
    #[serde(default)]
    uid: String,
    #[serde(default)]
    labels: Option<Map<String, Value>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    #[serde(default)]
    node_name: Option<String>,
}

/// Handles get and list of both kinds.
pub(crate) async fn serve(
    storage: &Storage,
    dialer: &dyn NodeDialer,
    request: &Request,
    target: &Target,
    verb: &str,
) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(ACCEPT))?;
    let of_nodes = target.kind.names().plural == "nodes";
    let stored = select_objects(storage, request, target, if of_nodes { "minions" } else { "pods" })?;
    let items =
        if of_nodes { nodes(storage, dialer, stored).await } else { pods(storage, dialer, target, stored).await? };
    if verb == "list" {
        return encode::list(storage.clock(), None, request, format, target, &items, &json!({}));
    }
    let names = if of_nodes { &NODE_METRICS } else { &POD_METRICS };
    let item = items.first().ok_or_else(|| Status::not_found(names, target.name()))?;
    encode::object(storage.clock(), request, format, &*target.kind, item, StatusCode::OK)
}

/// Returns the stored nodes or pods that the request selects.
fn select_objects(storage: &Storage, request: &Request, target: &Target, resource: &str) -> Result<Vec<Bytes>, Status> {
    let (snapshot, namespace) = (storage.snapshot(), target.namespace.as_deref());
    if let Some(name) = &target.name {
        let found = snapshot.get(&storage::key(resource, namespace, name));
        return Ok(found.map(|entry| entry.value.clone()).into_iter().collect());
    }
    let filter = Filter::parse(&target.kind, &request.query)?;
    if resource == "pods" {
        return Ok(storage.select_pods(namespace, &filter));
    }
    let prefix = storage::prefix(resource, namespace);
    let all = snapshot.prefix(&prefix).map(|(_, entry)| &entry.value);
    Ok(all.filter(|object| filter.matches(object)).cloned().collect())
}

async fn nodes(storage: &Storage, dialer: &dyn NodeDialer, stored: Vec<Bytes>) -> Vec<Bytes> {
    let measure = |bytes: Bytes| async move {
        let (node, object): (Node, Stored) =
            (serde_json::from_slice(&bytes).ok()?, serde_json::from_slice(&bytes).ok()?);
        let usage = fetch_usage(dialer, &node, "/stats/usage/node").await?;
        Some(item(storage, "NodeMetrics", object.metadata, usage, "usage"))
    };
    join_all(stored.into_iter().map(measure)).await.into_iter().flatten().collect()
}

async fn pods(
    storage: &Storage,
    dialer: &dyn NodeDialer,
    target: &Target,
    stored: Vec<Bytes>,
) -> Result<Vec<Bytes>, Status> {
    let pods: Vec<Stored> = stored.iter().filter_map(|bytes| serde_json::from_slice(bytes).ok()).collect();
    let mut node_names: Vec<&str> = pods.iter().filter_map(|pod| pod.spec.node_name.as_deref()).collect();
    node_names.sort_unstable();
    node_names.dedup();
    let snapshot = storage.snapshot();
    let mut targets = Vec::new();
    for node_name in node_names {
        targets.extend(storage::find::<Node>(&snapshot, "minions", None, node_name)?);
    }
    let encoded = |text: &String| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let narrow = [("namespace", &target.namespace), ("pod", &target.name)]
        .map(|(name, value)| value.as_ref().map_or_else(String::new, |value| format!("{name}={}&", encoded(value))));
    let path = format!("/stats/usage/pods?{}", narrow.concat());
    let responses = join_all(targets.iter().map(|node| fetch_usage(dialer, node, &path))).await;
    // Keyed by node, so that a node can report only on its own pods.
    let mut usage_by_pod: HashMap<(String, String), Value> = HashMap::new();
    for (node, response) in targets.iter().zip(responses) {
        let Some(Value::Array(items)) = response.map(|mut response| response["items"].take()) else { continue };
        let node = node.metadata.name.clone().unwrap_or_default();
        let items =
            items.into_iter().filter_map(|entry| Some(((node.clone(), entry["uid"].as_str()?.to_owned()), entry)));
        usage_by_pod.extend(items);
    }
    let measured = pods.into_iter().filter_map(|pod| {
        let usage = usage_by_pod.remove(&(pod.spec.node_name?, pod.metadata.uid.clone()))?;
        Some(item(storage, "PodMetrics", pod.metadata, usage, "containers"))
    });
    Ok(measured.collect())
}

/// Builds a metrics object from reported usage and the metadata of its node or pod.
fn item(storage: &Storage, kind: &str, source: Metadata, mut usage: Value, field: &str) -> Bytes {
    let mut metadata =
        BTreeMap::from([("name", Value::from(source.name)), ("creationTimestamp", meta::time(storage.clock().now()))]);
    metadata.extend(source.namespace.map(|namespace| ("namespace", namespace.into())));
    metadata.extend(source.labels.map(|labels| ("labels", labels.into())));
    let object = json!({
        "apiVersion": format!("{GROUP}/v1beta1"), "kind": kind, "metadata": metadata,
        "timestamp": usage["timestamp"].take(), "window": usage["window"].take(), field: usage[field].take(),
    });
    object.to_string().into()
}

/// Fetches usage from a kubelet. Logs failures and returns `None`.
async fn fetch_usage(dialer: &dyn NodeDialer, node: &Node, path: &str) -> Option<Value> {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    // A dead node would delay every request, including those of autoscalers, by the whole timeout.
    if is_unreachable(node) {
        return None;
    }
    let fetch = async {
        let headers = HeaderMap::new();
        let response = kubelet::send(dialer, node, Method::GET, path, &headers).await.map_err(|why| why.message)?;
        let code = response.status();
        let body = Limited::new(response.into_body(), MAX_BYTES).collect().await.map_err(|error| error.to_string())?;
        let bytes = body.to_bytes();
        if code != StatusCode::OK {
            return Err(format!("{code}: {}", String::from_utf8_lossy(&bytes)));
        }
        serde_json::from_slice::<Value>(&bytes).map_err(|error| error.to_string())
    };
    match tokio::time::timeout(TIMEOUT, fetch).await {
        // A kubelet that has no samples yet returns null.
        Ok(Ok(value)) => Some(value).filter(|value| !value.is_null()),
        Ok(Err(error)) => {
            tracing::warn!(node = name, error, "cannot fetch resource usage from kubelet");
            None
        }
        Err(_) => {
            tracing::warn!(node = name, "timed out fetching resource usage from kubelet");
            None
        }
    }
}
