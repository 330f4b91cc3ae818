//! `/corten/v1/metrics`: the history of node and pod resource usage, summed over the nodes that recorded it.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::selector::Labels;
use corten_api::status::Status;
use futures::StreamExt;
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::json;

use super::fan_out::{FanOut, NodeError};
use super::virtual_kinds::resource_metrics::GROUP;
use crate::authz::{Attributes, Authorizer, Resource};
use crate::http::request::{Query, Request};
use crate::http::response::{self, Response};
use crate::kubelet::NodeDialer;
use crate::storage::{self, Storage};

const SERIES: [&str; 7] = ["cpu", "memory", "networkReceive", "networkTransmit", "diskRead", "diskWrite", "diskUsed"];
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
        ["namespaces", namespace, "pods", name] => ("pods", Some(*namespace), Some(*name)),
        _ => return Err(Status::no_such_path()),
    };
    if request.method != Method::GET {
        return Err(Status::method_not_allowed());
    }
    let target = Resource {
        group: GROUP,
        resource,
        namespace: namespace.unwrap_or_default(),
        name: name.unwrap_or_default().into(),
        ..Resource::default()
    };
    authorizer.check(&request.user, &Attributes::for_resource(if name.is_some() { "get" } else { "list" }, target))?;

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
    let mut path = format!("/stats/history?start={start}&step={step}&points={points}");
    let nodes = if namespace.is_some() {
        for (key, value) in [("namespace", namespace), ("pod", name), ("selector", selector)] {
            path.extend(value.map(|value| format!("&{key}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))));
        }
        // Any node may have run a pod that has since been deleted.
        fan_out.all_nodes()
    } else {
        select_nodes(storage, name, &labels)?
    };
    let gaps = vec![None; usize::try_from(points).map_err(Status::internal)?];
    let mut series: Series = SERIES.iter().map(|name| ((*name).to_owned(), gaps.clone())).collect();
    let mut errors = Vec::new();
    let mut responses = fan_out.fetch_all(nodes, &path, MAX_RESPONSE_BYTES).boxed();
    while let Some(response) = responses.next().await {
        let parsed = response.and_then(|(node, body)| {
            serde_json::from_slice(&body).map_err(|error| NodeError::new(&node, format!("invalid response: {error}")))
        });
        match parsed {
            Ok(part) => add(&mut series, &part),
            Err(error) => errors.push(error),
        }
    }
    errors.sort_by(|left, right| left.node.cmp(&right.node));
    Ok(response::plain(&json!({"start": start, "step": step, "series": series, "errors": errors})))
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
    #[derive(Deserialize)]
    struct Node {
        metadata: Metadata,
    }
    #[derive(Deserialize)]
    struct Metadata {
        name: String,
        labels: Option<BTreeMap<String, String>>,
    }
    let snapshot = storage.snapshot();
    if let Some(name) = name {
        let found = snapshot.get(&storage::key("minions", None, name)).map(|_| vec![name.to_owned()]);
        return found.ok_or_else(|| Status::failure(404, "NotFound", format!("nodes {name:?} not found")));
    }
    let prefix = storage::prefix("minions", None);
    let nodes = snapshot.prefix(&prefix).filter_map(|(_, entry)| serde_json::from_slice::<Node>(&entry.value).ok());
    let selected = nodes.filter(|node| labels.matches_optional(node.metadata.labels.as_ref()));
    Ok(selected.map(|node| node.metadata.name).collect())
}

/// Adds a node's series to the total. A point stays a gap only if no node has it.
fn add(total: &mut Series, part: &Series) {
    for (name, sums) in total {
        for (sum, value) in sums.iter_mut().zip(part.get(name).into_iter().flatten()) {
            *sum = value.map(|value| value + sum.unwrap_or(0.0)).or(*sum);
        }
    }
}
