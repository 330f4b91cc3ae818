//! Request metrics, served at `/metrics`.
//!
//! Names and labels: k8s.io/apiserver/pkg/endpoints/metrics. A request costs one lock and a few additions.

pub(crate) mod collect;
pub(crate) mod current;

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use corten_api::names::Names;
use corten_base::metrics::{Exposition, Histogram};
use http::Method;
use http::header::CONTENT_TYPE;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::http::request::Request;
use crate::http::response::{Body, Response};
use crate::http::route::{Target, subresource_name};
use crate::storage::kinds::Kinds;

/// Bucket upper bounds of request durations, in seconds.
const DURATION_BUCKETS: [f64; 23] = [
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0,
    45.0, 60.0,
];
/// Bucket upper bounds of the latency SLI, in seconds.
const SLI_BUCKETS: [f64; 21] =
    [0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0, 45.0, 60.0];
/// Bucket upper bounds of response sizes, in bytes.
const SIZE_BUCKETS: [f64; 7] = [1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];

/// Group, version and plural of a kind, separated by slashes; empty for a non-resource request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Resource(String);

impl Resource {
    fn new(names: &Names<'_>) -> Self {
        Self([names.group, names.version, names.plural].join("/"))
    }

    fn parts(&self) -> [&str; 3] {
        let mut parts = self.0.split('/');
        std::array::from_fn(|_| parts.next().unwrap_or_default())
    }
}

/// Labels of request metrics.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Labels {
    pub(crate) verb: &'static str,
    resource: Resource,
    pub(crate) subresource: &'static str,
    pub(crate) scope: &'static str,
    pub(crate) dry_run: bool,
}

impl Labels {
    /// Returns the labels of a resource request.
    pub(crate) fn for_resource(verb: &'static str, request: &Request, target: &Target) -> Self {
        let names = target.kind.names();
        let subresource = target.subresource.map_or("", subresource_name);
        let connects = ["attach", "exec", "portforward", "proxy"].contains(&subresource);
        Self {
            verb: match verb {
                _ if connects => "CONNECT",
                "get" => "GET",
                "list" => "LIST",
                "watch" => "WATCH",
                "create" => "POST",
                "update" => "PUT",
                "patch" if request.header(CONTENT_TYPE).is_some_and(|kind| kind.contains("apply-patch")) => "APPLY",
                "patch" => "PATCH",
                "delete" => "DELETE",
                "deletecollection" => "DELETECOLLECTION",
                _ => "other",
            },
            resource: Resource::new(names),
            subresource,
            scope: match (&target.name, &target.namespace) {
                _ if verb == "create" => "resource",
                (Some(_), _) => "resource",
                (None, Some(_)) => "namespace",
                (None, None) => "cluster",
            },
            dry_run: request.query.has("dryRun"),
        }
    }

    /// Returns the labels of a non-resource request. Unknown paths share one series.
    pub(crate) fn for_path(request: &Request) -> Self {
        const KNOWN: [&str; 8] = ["/api", "/apis", "/healthz", "/livez", "/metrics", "/openapi", "/readyz", "/version"];
        let top = KNOWN.iter().rev().find(|known| request.path.starts_with(**known));
        let verb = if request.method == Method::GET { "GET" } else { "other" };
        Self {
            verb,
            resource: Resource::default(),
            subresource: top.copied().unwrap_or_default(),
            scope: "",
            dry_run: false,
        }
    }

    fn mutates(&self) -> bool {
        !matches!(self.verb, "GET" | "LIST" | "WATCH" | "CONNECT" | "other")
    }

    /// Whether the request is a watch or a stream.
    fn is_long_running(&self) -> bool {
        matches!(self.verb, "WATCH" | "CONNECT") || self.subresource == "log"
    }
}

#[derive(Clone, Default)]
struct Series {
    /// Request counts by status code.
    codes: Vec<(u16, u64)>,
    seconds: Histogram<{ DURATION_BUCKETS.len() }>,
    sli_seconds: Histogram<{ SLI_BUCKETS.len() }>,
    /// Counts of terminated requests by status code.
    terminations: Vec<(u16, u64)>,
    bytes: Histogram<{ SIZE_BUCKETS.len() }>,
    /// Number of open long-running requests.
    running: i64,
}

fn count_code(counts: &mut Vec<(u16, u64)>, code: u16) {
    match counts.iter_mut().find(|(existing, _)| *existing == code) {
        Some((_, count)) => *count += 1,
        None => counts.push((code, 1)),
    }
}

/// Appends the metrics of another component in this process.
pub(crate) type Source = Box<dyn Fn(&mut Exposition) + Send + Sync>;

/// All request metrics.
#[derive(Default)]
pub(crate) struct Metrics {
    series: Mutex<HashMap<Labels, Series>>,
    pub(crate) sources: Mutex<Vec<Source>>,
    mutating: AtomicI64,
    reading: AtomicI64,
    /// Events that watches sent, by (group, version, resource).
    watch_events: Mutex<HashMap<Resource, Arc<AtomicU64>>>,
}

impl Metrics {
    /// Starts measuring a request.
    pub(crate) fn begin(self: &Arc<Self>, labels: Labels) -> RequestTimer {
        if labels.is_long_running() {
            self.change(&labels, |series| series.running += 1);
        } else {
            self.in_flight(&labels).fetch_add(1, Ordering::Relaxed);
        }
        RequestTimer { metrics: Arc::clone(self), labels, began: Instant::now(), code: 0, bytes: None }
    }

    /// The counter of the events that watches of this kind send.
    pub(crate) fn watch_events(&self, names: &Names<'_>) -> Arc<AtomicU64> {
        let mut all = self.watch_events.lock();
        Arc::clone(all.entry(Resource::new(names)).or_default())
    }

    /// Drops the series of resources that are no longer served, except those with open requests.
    pub(crate) fn retain_served(&self, kinds: &Kinds) {
        let is_served = |resource: &Resource| {
            let [group, version, plural] = resource.parts();
            plural.is_empty() || kinds.find(group, version, plural).is_some()
        };
        self.series.lock().retain(|labels, series| series.running > 0 || is_served(&labels.resource));
        self.watch_events.lock().retain(|resource, _| is_served(resource));
    }

    fn in_flight(&self, labels: &Labels) -> &AtomicI64 {
        if labels.mutates() { &self.mutating } else { &self.reading }
    }

    fn change(&self, labels: &Labels, change: impl FnOnce(&mut Series)) {
        let mut all = self.series.lock();
        match all.get_mut(labels) {
            Some(series) => change(series),
            None => change(all.entry(labels.clone()).or_default()),
        }
    }
}

/// Measures a request until dropped.
pub(crate) struct RequestTimer {
    metrics: Arc<Metrics>,
    labels: Labels,
    began: Instant,
    /// 0 until there is a response.
    code: u16,
    bytes: Option<u64>,
}

impl RequestTimer {
    /// Records the response. A long-running request is measured until its body is dropped.
    pub(crate) fn finish(mut self, response: Response) -> Response {
        self.code = response.status().as_u16();
        self.bytes = response.body().size_hint().exact();
        if !self.labels.is_long_running() || self.bytes.is_some() {
            return response;
        }
        let (parts, body) = response.into_parts();
        Response::from_parts(parts, TimedBody { body, _timer: self }.boxed_unsync())
    }
}

impl Drop for RequestTimer {
    fn drop(&mut self) {
        let seconds = self.began.elapsed().as_secs_f64();
        let long = self.labels.is_long_running();
        if !long {
            self.metrics.in_flight(&self.labels).fetch_sub(1, Ordering::Relaxed);
        }
        let (code, bytes, reported) = (self.code, self.bytes, current::reported());
        self.metrics.change(&self.labels, |series| {
            if long {
                series.running -= 1;
            }
            // The client disconnected before the response.
            if code == 0 {
                return;
            }
            count_code(&mut series.codes, code);
            if reported.is_terminated {
                count_code(&mut series.terminations, code);
            }
            if !long {
                series.sli_seconds.observe(&SLI_BUCKETS, (seconds - reported.waited.as_secs_f64()).max(0.0));
            }
            series.seconds.observe(&DURATION_BUCKETS, seconds);
            if let Some(bytes) = bytes {
                #[expect(clippy::cast_precision_loss, reason = "response sizes are far below 2^52")]
                series.bytes.observe(&SIZE_BUCKETS, bytes as f64);
            }
        });
    }
}

/// A body that ends its request's measurement when dropped.
struct TimedBody {
    body: Body,
    _timer: RequestTimer,
}

impl http_body::Body for TimedBody {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
