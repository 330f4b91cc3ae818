//! `/corten/v1/metrics`: the history of nodes, pods, routes and claims, combined from the nodes that recorded it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corten_api::selector::Labels;
use corten_api::status::Status;
use futures::StreamExt;
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::fan_out::{FanOut, NodeError};
use super::virtual_kinds::resource_metrics::GROUP;
use crate::authz::{Attributes, Authorizer, Resource};
use crate::http::request::{Query, Request};
use crate::http::response::{self, Response};
use crate::kubelet::NodeDialer;
use crate::storage::filter::ObjectAttributes;
use crate::storage::{self, Storage};

const SERIES: [&str; 7] = ["cpu", "memory", "networkReceive", "networkTransmit", "diskRead", "diskWrite", "diskUsed"];
/// `duration` is the time that the requests of one second took together. Unlike a mean, it can be summed.
const ROUTE_SERIES: [&str; 3] = ["requests", "errors", "duration"];
const CLAIMS: &str = "persistentvolumeclaims";
/// Seconds between the samples of a node.
const INTERVAL: u64 = 15;
/// Seconds that nodes get to write a sample before its point is served.
const WRITE_DELAY: u64 = 2;
const MAX_SINCE: u64 = 86_400;
const DEFAULT_SINCE: u64 = 3600;
const DEFAULT_POINTS: u64 = 240;
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

type Series = BTreeMap<String, Vec<Option<f64>>>;

/// A node's response for a route or a claim. For nodes and pods, it sends only the series.
#[derive(Deserialize)]
struct Part {
    series: Series,
    certificates: Vec<Certificate>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Certificate {
    hosts: Vec<String>,
    issuer: String,
    not_after: String,
}

/// Serves the path segments after `/corten/v1/metrics`.
pub(super) async fn serve(
    storage: &Storage,
    authorizer: &Authorizer,
    dialer: &dyn NodeDialer,
    request: &Request,
    path: &[&str],
) -> Result<Response, Status> {
    let (resource, namespace, name) = match path {
        ["nodes"] => ("nodes", None, None),
        ["nodes", name] => ("nodes", None, Some(*name)),
        ["namespaces", namespace, "pods"] => ("pods", Some(*namespace), None),
        ["namespaces", namespace, resource @ ("pods" | "ingresses" | "httproutes" | CLAIMS), name] => {
            (*resource, Some(*namespace), Some(*name))
        }
        _ => return Err(Status::no_such_path()),
    };
    if request.method != Method::GET {
        return Err(Status::method_not_allowed());
    }
    // The metrics API has only nodes and pods. Routes and claims are for those who see the usage of all their pods.
    let is_usage = matches!(resource, "nodes" | "pods");
    let checked_name = name.filter(|_| is_usage);
    let checked = if is_usage { resource } else { "pods" };
    let target = Resource::new(GROUP, checked, namespace.unwrap_or_default(), checked_name.unwrap_or_default());
    let verb = if checked_name.is_some() { "get" } else { "list" };
    authorizer.check(&request.user, &Attributes::for_resource(verb, target))?;

    let query = &request.query;
    let known: &[&str] = if name.is_some() { &["since", "points"] } else { &["since", "points", "selector"] };
    // `timeout` applies to every request.
    if let Some(unknown) = query.keys().find(|key| !known.contains(key) && *key != "timeout") {
        return Err(Status::bad_request(format!("unknown parameter {unknown:?}; use {}", known.join(", "))));
    }
    let selector = query.get("selector");
    let labels = Labels::parse(selector.unwrap_or_default())
        .map_err(|error| Status::bad_request(format!("invalid selector: {}", error.0)))?;
    let since = number(query, "since", DEFAULT_SINCE, MAX_SINCE)?;
    let max_points = number(query, "points", DEFAULT_POINTS, MAX_SINCE / INTERVAL)?;
    let now = u64::try_from(storage.clock().now().as_second()).unwrap_or(0);
    let (start, step, points) = grid(now, since, max_points);

    let fan_out = FanOut { storage, dialer, timeout: TIMEOUT };
    let subpath = if is_usage { String::new() } else { format!("/{resource}") };
    let name_key = if is_usage { "pod" } else { "name" };
    let mut path = format!("/stats/history{subpath}?start={start}&step={step}&points={points}");
    let nodes = if namespace.is_some() {
        for (key, value) in [("namespace", namespace), (name_key, name), ("selector", selector)] {
            path.extend(value.map(|value| format!("&{key}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))));
        }
        // Any node may have run a pod that has since been deleted.
        fan_out.all_nodes()
    } else {
        select_nodes(storage, name, &labels)?
    };
    let gaps = vec![None; usize::try_from(points).map_err(Status::internal)?];
    let names: &[&str] = match resource {
        _ if is_usage => &SERIES,
        CLAIMS => &["diskUsed"],
        _ => &ROUTE_SERIES,
    };
    // Each node that mounts a shared volume measures all of it.
    let combine: fn(f64, f64) -> f64 = if resource == CLAIMS { f64::max } else { std::ops::Add::add };
    let mut certificates = BTreeSet::new();
    let mut series: Series = names.iter().map(|name| ((*name).to_owned(), gaps.clone())).collect();
    let mut errors = Vec::new();
    let mut responses = fan_out.fetch_all(nodes, &path, MAX_RESPONSE_BYTES).boxed();
    while let Some(response) = responses.next().await {
        let parsed = response.and_then(|(node, body)| {
            let part = if is_usage {
                serde_json::from_slice(&body).map(|series| Part { series, certificates: Vec::new() })
            } else {
                serde_json::from_slice(&body)
            };
            part.map_err(|error| NodeError::new(&node, format!("invalid response: {error}")))
        });
        match parsed {
            Ok(part) => {
                merge(&mut series, &part.series, combine);
                certificates.extend(part.certificates);
            }
            Err(error) => errors.push(error),
        }
    }
    errors.sort_by(|left, right| left.node.cmp(&right.node));
    derive_latency(&mut series);
    let mut body = json!({"start": start, "step": step, "series": series, "errors": errors});
    if matches!(resource, "ingresses" | "httproutes") {
        body["certificates"] = json!(certificates);
    }
    Ok(response::plain(&body))
}

/// Replaces the total duration of a route's requests with their mean. A point without requests has none.
fn derive_latency(series: &mut Series) {
    let Some(durations) = series.remove("duration") else { return };
    let points = durations.into_iter().zip(&series["requests"]);
    let means = points.map(|(duration, requests)| Some(duration? / requests.filter(|rate| *rate > 0.0)?)).collect();
    series.insert("latency".to_owned(), means);
}

fn number(query: &Query, name: &str, default: u64, max: u64) -> Result<u64, Status> {
    let Some(text) = query.get(name) else { return Ok(default) };
    let value = text.parse().ok().filter(|value| (1..=max).contains(value));
    value.ok_or_else(|| Status::bad_request(format!("invalid {name} {text:?}: it must be a number from 1 to {max}")))
}

/// Returns the start, step and number of points. Points start at multiples of the step, so a refresh does not move them.
fn grid(now: u64, since: u64, max_points: u64) -> (u64, u64, u64) {
    let step = since.div_ceil(max_points).next_multiple_of(INTERVAL);
    let points = since.div_ceil(step);
    let last = now.saturating_sub(WRITE_DELAY) / step * step;
    (last.saturating_sub((points - 1) * step), step, points)
}

fn select_nodes(storage: &Storage, name: Option<&str>, labels: &Labels) -> Result<Vec<String>, Status> {
    let snapshot = storage.snapshot();
    if let Some(name) = name {
        let found = snapshot.get(&storage::key("minions", None, name)).map(|_| vec![name.to_owned()]);
        return found.ok_or_else(|| Status::failure(404, "NotFound", format!("nodes {name:?} not found")));
    }
    let prefix = storage::prefix("minions", None);
    let selected = snapshot.prefix(&prefix).filter(|(_, entry)| {
        let node = ObjectAttributes::parse(&entry.value);
        labels.matches_by(|key| node.label(key))
    });
    Ok(selected.map(|(key, _)| String::from_utf8_lossy(&key[prefix.len()..]).into_owned()).collect())
}

/// Merges a node's series into the total. A point stays a gap only if no node has it.
fn merge(total: &mut Series, part: &Series, combine: fn(f64, f64) -> f64) {
    for (name, sums) in total {
        for (sum, value) in sums.iter_mut().zip(part.get(name).into_iter().flatten()) {
            *sum = value.map(|value| combine(value, sum.unwrap_or(0.0))).or(*sum);
        }
    }
}
