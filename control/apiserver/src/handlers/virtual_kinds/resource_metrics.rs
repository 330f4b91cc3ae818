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
const PATIENCE: Duration = Duration::from_secs(10);
/// Maximum size of a kubelet response.
const MOST_BYTES: usize = 16 << 20;

/// Resource names for error messages.
static NODE_METRICS: Names = named("nodemetrics");
static POD_METRICS: Names = named("podmetrics");

const fn named(plural: &'static str) -> Names {
    Names { group: GROUP, version: "v1beta1", kind: "", plural, singular: "", short: &[], categories: &[] }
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
    let form = negotiate::accept(request.header(ACCEPT))?;
    let of_nodes = target.kind.names().plural == "nodes";
    let stored = stored(storage, request, target, if of_nodes { "minions" } else { "pods" })?;
    let items =
        if of_nodes { nodes(storage, dialer, stored).await } else { pods(storage, dialer, target, stored).await? };
    if verb == "list" {
        return encode::list(storage.clock(), request, form, target, &items, &json!({}));
    }
    let names = if of_nodes { &NODE_METRICS } else { &POD_METRICS };
    let item = items.first().ok_or_else(|| Status::not_found(names, target.name.as_deref().unwrap_or_default()))?;
    encode::object(storage.clock(), request, form, target.kind, item, StatusCode::OK, &Vec::new())
}

/// Returns the stored nodes or pods that the request selects.
fn stored(storage: &Storage, request: &Request, target: &Target, place: &str) -> Result<Vec<Bytes>, Status> {
    let (snapshot, namespace) = (storage.snapshot(), target.namespace.as_deref());
    if let Some(name) = &target.name {
        let found = snapshot.get(&storage::key(place, namespace, name));
        return Ok(found.map(|entry| entry.value.clone()).into_iter().collect());
    }
    let filter = Filter::parse(target.kind, &request.query)?;
    let prefix = storage::prefix(place, namespace);
    let all = snapshot.prefix(&prefix).map(|(_, entry)| &entry.value);
    Ok(all.filter(|object| filter.matches(object)).cloned().collect())
}

async fn nodes(storage: &Storage, dialer: &dyn NodeDialer, stored: Vec<Bytes>) -> Vec<Bytes> {
    let measure = |bytes: Bytes| async move {
        let (node, own): (Node, Stored) = (serde_json::from_slice(&bytes).ok()?, serde_json::from_slice(&bytes).ok()?);
        let told = ask(dialer, &node, "/stats/usage/node").await?;
        Some(item(storage, "NodeMetrics", own.metadata, told, "usage"))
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
    let mut places: Vec<&str> = pods.iter().filter_map(|pod| pod.spec.node_name.as_deref()).collect();
    places.sort_unstable();
    places.dedup();
    let snapshot = storage.snapshot();
    let mut asked = Vec::new();
    for place in places {
        asked.extend(storage::find::<Node>(&snapshot, "minions", None, place)?);
    }
    let encoded = |text: &String| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
    let narrow = [("namespace", &target.namespace), ("pod", &target.name)]
        .map(|(name, value)| value.as_ref().map_or_else(String::new, |value| format!("{name}={}&", encoded(value))));
    let path = format!("/stats/usage/pods?{}", narrow.concat());
    let answers = join_all(asked.iter().map(|node| ask(dialer, node, &path))).await;
    // Keyed by node, so that a node can report only on its own pods.
    let mut told: HashMap<(String, String), Value> = HashMap::new();
    for (node, answer) in asked.iter().zip(answers) {
        let Some(Value::Array(items)) = answer.map(|mut answer| answer["items"].take()) else { continue };
        let node = node.metadata.name.clone().unwrap_or_default();
        let items = items.into_iter().filter_map(|own| Some(((node.clone(), own["uid"].as_str()?.to_owned()), own)));
        told.extend(items);
    }
    let measured = pods.into_iter().filter_map(|pod| {
        let told = told.remove(&(pod.spec.node_name?, pod.metadata.uid.clone()))?;
        Some(item(storage, "PodMetrics", pod.metadata, told, "containers"))
    });
    Ok(measured.collect())
}

/// Builds a metrics object from reported usage and the metadata of its node or pod.
fn item(storage: &Storage, kind: &str, of: Metadata, mut told: Value, what: &str) -> Bytes {
    let mut metadata =
        BTreeMap::from([("name", Value::from(of.name)), ("creationTimestamp", meta::time(storage.clock().now()))]);
    metadata.extend(of.namespace.map(|namespace| ("namespace", namespace.into())));
    metadata.extend(of.labels.map(|labels| ("labels", labels.into())));
    let object = json!({
        "apiVersion": format!("{GROUP}/v1beta1"), "kind": kind, "metadata": metadata,
        "timestamp": told["timestamp"].take(), "window": told["window"].take(), what: told[what].take(),
    });
    object.to_string().into()
}

/// Fetches usage from a kubelet. Logs failures and returns `None`.
async fn ask(dialer: &dyn NodeDialer, node: &Node, path: &str) -> Option<Value> {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let answer = async {
        let headers = HeaderMap::new();
        let response = kubelet::send(dialer, node, Method::GET, path, &headers).await.map_err(|why| why.message)?;
        let code = response.status();
        let body = Limited::new(response.into_body(), MOST_BYTES).collect().await.map_err(|error| error.to_string())?;
        let bytes = body.to_bytes();
        if code != StatusCode::OK {
            return Err(format!("{code}: {}", String::from_utf8_lossy(&bytes)));
        }
        serde_json::from_slice::<Value>(&bytes).map_err(|error| error.to_string())
    };
    match tokio::time::timeout(PATIENCE, answer).await {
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
