//! `/stats/history[/RESOURCE]`: this node's part of the metrics history.

use corten_api::selector::Labels;
use http::StatusCode;
use serde_json::json;

use super::json_response;
use crate::metrics_history::{self, Grid, Kind, Selection};
use crate::serve::{HttpResponse, Node, Query, text};

/// A day at the sampling interval.
const MAX_POINTS: u64 = 5760;

pub(super) async fn handle(node: &Node, subpath: &[&str], query: &Query) -> HttpResponse {
    let kind = match subpath {
        [] => Kind::Usage,
        ["ingresses"] => Kind::Ingress,
        ["httproutes"] => Kind::HttpRoute,
        ["persistentvolumeclaims"] => Kind::Claim,
        _ => return text(StatusCode::NOT_FOUND, "the node records no history of this resource"),
    };
    if node.config.node.metrics_history_bytes == 0 {
        return text(StatusCode::SERVICE_UNAVAILABLE, "the node records no metrics history (--metrics-history-size 0)");
    }
    let (selection, grid) = match parse(kind, query) {
        Ok(parsed) => parsed,
        Err(message) => return text(StatusCode::BAD_REQUEST, message),
    };
    let route = match (kind, &selection.name) {
        (Kind::Ingress, Some(name)) => Some(format!("Ingress/{}/{name}", selection.namespace)),
        (Kind::HttpRoute, Some(name)) => Some(format!("HTTPRoute/{}/{name}", selection.namespace)),
        _ => None,
    };
    let certificates = node.stats.ingress_proxy.get().zip(route).map(|(proxy, route)| proxy.certificates(&route));
    match metrics_history::query(&node.config, selection, grid).await {
        Ok(series) if kind == Kind::Usage => json_response(&json!(series)),
        Ok(series) => json_response(&json!({"series": series, "certificates": certificates.unwrap_or_default()})),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("cannot read the metrics history: {error}")),
    }
}

fn parse(kind: Kind, query: &Query) -> Result<(Selection, Grid), String> {
    let number = |name: &str, max: u64| {
        let value = query.first(name).and_then(|text| text.parse().ok()).filter(|value| (1..=max).contains(value));
        value.ok_or_else(|| format!("{name} must be a number from 1 to {max}"))
    };
    let points = usize::try_from(number("points", MAX_POINTS)?).map_err(|error| error.to_string())?;
    let grid = Grid { start: number("start", u64::MAX)?, step: number("step", u64::MAX)?, points };
    let selection = Selection {
        kind,
        namespace: query.first("namespace").unwrap_or_default().to_owned(),
        name: query.first(if kind == Kind::Usage { "pod" } else { "name" }).map(str::to_owned),
        labels: Labels::parse(query.first("selector").unwrap_or_default()).map_err(|error| error.0)?,
    };
    Ok((selection, grid))
}
