//! Reads what the rules need through the caller's client, within limits of time, requests and memory.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use corten_api::status::Status;
use corten_client::{Client, Resource};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::log::{Log, LogTail, PodOnNode};
use crate::object::{Decoder, Event, Page};
use crate::report::Report;
use crate::snapshot::{Data, Failure, Listing, Need, Snapshot, View};
use crate::{Facts, Subject, rules};

const TIMEOUT: Duration = Duration::from_secs(20);
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENCY: usize = 8;
const MAX_READS: usize = 2000;
const MAX_MEMORY_BYTES: usize = 64 << 20;
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// The code of a read whose response exceeds that limit.
const TOO_LARGE: u16 = 413;
const MAX_INCOMPLETE: usize = 50;
/// A page of pods then fits in the processor's cache.
const PAGE_SIZE: usize = 200;
const LOG_LINES: usize = 200;
const MAX_LOG_BYTES: usize = 1 << 20;

const JSON: &str = "application/json";
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

/// Examines `subject` with the permissions of `client`. Fails if the subject does not exist or may not be read.
pub fn diagnose(client: Client, subject: Subject, now: Timestamp) -> BoxFuture<'static, Result<Report, Status>> {
    diagnose_with(client, subject, None, now)
}

/// Like [`diagnose`], with what a server knows beyond the objects.
pub fn diagnose_with(
    client: Client,
    subject: Subject,
    facts: Option<Facts>,
    now: Timestamp,
) -> BoxFuture<'static, Result<Report, Status>> {
    Box::pin(async move {
        let deadline = Instant::now() + TIMEOUT;
        let resources = discover(&client).await?;
        let mut snapshot = Snapshot { resources: resources.clone(), reads: HashMap::new(), facts, now };
        let reader = Arc::new(Reader {
            client,
            resources,
            now,
            bytes: AtomicUsize::new(0),
            silent_nodes: Mutex::default(),
            is_targeted: subject.is_targeted(),
        });
        loop {
            let (result, gaps) = {
                let view = View::new(&snapshot);
                (rules::report(&view, &subject), view.gaps.into_inner())
            };
            let needs = gaps.iter().filter(|need| !snapshot.reads.contains_key(need));
            let needs: Vec<Need> = needs.take(MAX_READS - snapshot.reads.len()).cloned().collect();
            if needs.is_empty() || Instant::now() >= deadline {
                return finish(result?, &gaps, &snapshot);
            }
            let reads = stream::iter(needs).map(|need| Arc::clone(&reader).read_in_task(need, deadline));
            snapshot.reads.extend(reads.buffer_unordered(CONCURRENCY).collect::<Vec<_>>().await);
        }
    })
}

async fn discover(client: &Client) -> Result<Vec<Arc<Resource>>, Status> {
    let all = corten_client::discover(client).await;
    let all = all.map_err(|error| Status::failure(503, "ServiceUnavailable", format!("discovery failed: {error}")))?;
    let mut seen = HashSet::new();
    let preferred = all.into_iter().filter(|resource| seen.insert((resource.group.clone(), resource.plural.clone())));
    Ok(preferred.map(Arc::new).collect())
}

/// Adds the reads that the last pass of the rules missed. There is no report if the subject itself was missed.
fn finish(report: Option<Report>, gaps: &BTreeSet<Need>, snapshot: &Snapshot) -> Result<Report, Status> {
    let limit = failure("the limit of time or requests was reached; examine one namespace or object");
    let failures = gaps.iter().map(|need| (need, snapshot.reads.get(need).and_then(|read| read.as_ref().err())));
    let mut failures = failures.map(|(need, failure)| (need, failure.unwrap_or(&limit)));
    let Some(mut report) = report else {
        let failure = failures.next().map_or(&limit, |(_, failure)| failure);
        return Err(match failure.code {
            403 => Status::failure(403, "Forbidden", failure.message.clone()),
            _ => Status::failure(503, "ServiceUnavailable", failure.message.clone()),
        });
    };
    report.lacks_objects |= gaps.iter().any(|need| match need {
        // One broken extension must not make everything else unknown.
        Need::Get { resource, .. } | Need::List { resource, .. } => !rules::is_custom(&snapshot.resources[*resource]),
        need => matches!(need, Need::Events { .. }),
    });
    let undecodable = snapshot.objects().filter(|object| object.is_undecodable);
    let undecodable = Vec::from_iter(undecodable.map(|object| (object, format!("{} cannot be decoded", object.name))));
    report.lacks_objects |= undecodable.iter().any(|(object, _)| !rules::is_custom(&object.resource));
    let cluster = String::new();
    // One line for each namespace and reason, however many resources it applies to.
    let mut lines: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
    for (need, failure) in failures {
        let (what, namespace) = match need {
            Need::Get { resource, namespace, .. } | Need::List { resource, namespace, .. } => {
                (snapshot.resources[*resource].plural.as_str(), namespace)
            }
            Need::Events { namespace, .. } => ("events", namespace),
            Need::Named { resource, .. } => (snapshot.resources[*resource].plural.as_str(), &cluster),
            Need::Sockets(pod) | Need::DataDirectories(pod) | Need::Log(Log { pod, .. }) => {
                ("pods/log", &pod.namespace)
            }
        };
        let reason = if failure.code == 403 { "forbidden" } else { &failure.message };
        lines.entry((namespace, reason)).or_default().insert(what);
    }
    for (object, reason) in &undecodable {
        lines.entry((&object.namespace, reason)).or_default().insert(&object.resource.plural);
    }
    let omitted = lines.len().saturating_sub(MAX_INCOMPLETE);
    report.incomplete.extend(lines.into_iter().take(MAX_INCOMPLETE).map(|((namespace, reason), what)| {
        let scope =
            if namespace.is_empty() { "at the cluster scope".into() } else { format!("in namespace {namespace}") };
        format!("cannot read {} {scope}: {reason}", Vec::from_iter(what).join(", "))
    }));
    report.incomplete.extend((omitted > 0).then(|| format!("{omitted} more reads failed")));
    Ok(report)
}

#[derive(Deserialize)]
struct ErrorBody {
    message: String,
}

struct Reader {
    client: Client,
    resources: Vec<Arc<Resource>>,
    now: Timestamp,
    /// The estimated size of the snapshot.
    bytes: AtomicUsize,
    silent_nodes: Mutex<HashSet<String>>,
    is_targeted: bool,
}

impl Reader {
    /// Decoding takes most of the time, so reads run in parallel. The task ends when this future is dropped.
    async fn read_in_task(self: Arc<Self>, need: Need, deadline: Instant) -> (Need, Result<Data, Failure>) {
        let key = need.clone();
        let mut task = JoinSet::from_iter([async move { self.read(&need).await }]);
        match timeout_at(deadline, task.join_next()).await {
            Ok(Some(result)) => (key, result.unwrap_or_else(|error| Err(failure(error)))),
            _ => (key, Err(failure("the diagnosis timed out"))),
        }
    }

    async fn read(&self, need: &Need) -> Result<Data, Failure> {
        match need {
            Need::Get { resource, namespace, name } => self.get(&self.resources[*resource], namespace, name).await,
            Need::List { resource, namespace, selector } => {
                self.list(&self.resources[*resource], namespace, &format!("labelSelector={}", encode(selector))).await
            }
            Need::Named { resource, name } => {
                let query = format!("fieldSelector=metadata.name%3D{}", encode(name));
                self.list(&self.resources[*resource], "", &query).await
            }
            Need::Events { namespace, selector } => self.events(namespace, selector).await,
            Need::Sockets(pod) => self.inspect("sockets", pod).await.map(Data::Sockets),
            Need::DataDirectories(pod) => self.inspect("dataDirectories", pod).await.map(Data::Directories),
            Need::Log(log) => self.log(log).await,
        }
    }

    async fn get(&self, resource: &Arc<Resource>, namespace: &str, name: &str) -> Result<Data, Failure> {
        // These names are not path segments, and no object has them.
        if ["", ".", ".."].contains(&name) {
            return Err(Failure { code: 404, message: String::new() });
        }
        let uri = format!("{}/{}", path(resource, namespace), encode(name));
        let accept = if has_data(resource) && !self.is_targeted { METADATA } else { JSON };
        let body = self.request(&uri, accept).await?;
        let mut decoder = Decoder::new(Arc::clone(resource), self.now, self.is_targeted);
        decoder.one(&body).map_err(failure)?;
        self.charge(decoder.bytes)?;
        Ok(Data::Objects(Listing::new(decoder.objects)))
    }

    async fn list(&self, resource: &Arc<Resource>, namespace: &str, query: &str) -> Result<Data, Failure> {
        let uri = format!("{}?{query}", path(resource, namespace));
        let mut decoder = Decoder::new(Arc::clone(resource), self.now, self.is_targeted);
        self.pages(&uri, if has_data(resource) { METADATA_LIST } else { JSON }, |page| {
            let next = decoder.page(page).map_err(failure)?;
            self.charge(std::mem::take(&mut decoder.bytes)).map(|()| next)
        })
        .await?;
        Ok(Data::Objects(Listing::new(decoder.objects)))
    }

    async fn events(&self, namespace: &str, selector: &str) -> Result<Data, Failure> {
        let scope = if namespace.is_empty() { String::new() } else { format!("namespaces/{}/", encode(namespace)) };
        let uri = format!("/api/v1/{scope}events?fieldSelector={}", encode(selector));
        let mut events: HashMap<String, Vec<Event>> = HashMap::new();
        self.pages(&uri, JSON, |page| {
            let page: Page<Event> = serde_json::from_str(page).map_err(failure)?;
            let next = page.next_token();
            self.charge(page.items.iter().flatten().map(|event| event.message.len() + 400).sum())?;
            for event in page.items.into_iter().flatten() {
                events.entry(event.involved_object.uid.clone()).or_default().push(event);
            }
            Ok(next)
        })
        .await?;
        for events in events.values_mut() {
            // Times have a precision of one second; within it, the list is in the order of creation.
            events.sort_by_key(Event::time);
            events.reverse();
        }
        Ok(Data::Events(events))
    }

    async fn log(&self, log: &Log) -> Result<Data, Failure> {
        let Log { pod, container, previous, since_seconds } = log;
        let since = since_seconds.map(|seconds| format!("&sinceSeconds={seconds}")).unwrap_or_default();
        let query = format!(
            "container={}&previous={previous}&tailLines={LOG_LINES}&limitBytes={MAX_LOG_BYTES}{since}",
            encode(container)
        );
        let text = match self.request_of_node(pod, &query).await {
            // The container has no log, or has restarted since its status was read.
            Err(Failure { code: 400 | 404, .. }) => String::new(),
            result => result?,
        };
        let tail = LogTail::new(&text);
        self.charge(tail.bytes()).map(|()| Data::Log(tail))
    }

    /// Requests the `log` subresource, which the pod's node serves. A node that does not respond is not asked again.
    async fn request_of_node(&self, pod: &PodOnNode, query: &str) -> Result<String, Failure> {
        let PodOnNode { namespace, name, node } = pod;
        let uri = format!("/api/v1/namespaces/{}/pods/{}/log?{query}", encode(namespace), encode(name));
        if !self.silent_nodes.lock().await.contains(node) {
            if let Ok(response) = timeout(NODE_TIMEOUT, self.request(&uri, "*/*")).await {
                return response;
            }
            self.silent_nodes.lock().await.insert(node.to_owned());
        }
        Err(failure(format!("node {node} did not respond")))
    }

    async fn inspect<T: DeserializeOwned>(&self, aspect: &str, pod: &PodOnNode) -> Result<T, Failure> {
        let response = self.request_of_node(pod, &format!("{aspect}=true")).await;
        let body = response.map_err(|error| match error.code {
            404 => failure(format!("node {} no longer has a pod, or is too old to list its {aspect}", pod.node)),
            _ => error,
        })?;
        self.charge(4 * body.len())?;
        serde_json::from_str(&body).map_err(failure)
    }

    /// Passes each page of a list to `decode`, which returns the token of the next. Pages of large objects are shorter.
    async fn pages(
        &self,
        uri: &str,
        accept: &str,
        mut decode: impl FnMut(&str) -> Result<Option<String>, Failure>,
    ) -> Result<(), Failure> {
        let (mut next, mut limit) = (Some(String::new()), PAGE_SIZE);
        while let Some(token) = &next {
            let uri = format!("{uri}&limit={limit}&continue={}", encode(token));
            match self.request(&uri, accept).await {
                Err(Failure { code: TOO_LARGE, .. }) if limit > 1 => limit = limit.div_ceil(5),
                page => next = decode(&page?)?,
            }
            // An in-process request may complete without ever suspending.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn request(&self, uri: &str, accept: &str) -> Result<String, Failure> {
        let request = http::Request::get(uri).header(http::header::ACCEPT, accept);
        let request = request.body(kube::client::Body::empty()).map_err(failure)?;
        let response = self.client.send(request).await.map_err(failure)?;
        let code = response.status();
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await.map_err(|error| {
            match error.is::<LengthLimitError>() {
                true => {
                    Failure { code: TOO_LARGE, message: format!("a response exceeds {} MiB", MAX_RESPONSE_BYTES >> 20) }
                }
                false => failure(error),
            }
        })?;
        let body = String::from_utf8_lossy_owned(body.to_bytes().into());
        if code.is_success() {
            return Ok(body);
        }
        let message = serde_json::from_str(&body).map_or_else(|_| code.to_string(), |status: ErrorBody| status.message);
        Err(Failure { code: code.as_u16(), message: rules::shorten(&message) })
    }

    fn charge(&self, bytes: usize) -> Result<(), Failure> {
        if self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > MAX_MEMORY_BYTES {
            return Err(failure("the memory limit was reached; examine one namespace or object"));
        }
        Ok(())
    }
}

/// Whether the objects of a resource hold values, which are requested only to examine a named object.
fn has_data(resource: &Resource) -> bool {
    resource.group.is_empty() && ["Secret", "ConfigMap"].contains(&resource.kind.as_str())
}

fn path(resource: &Resource, namespace: &str) -> String {
    resource.path((!namespace.is_empty()).then(|| encode(namespace)).as_deref())
}

fn encode(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');
    utf8_percent_encode(text, RESERVED).to_string()
}

fn failure(error: impl std::fmt::Display) -> Failure {
    Failure { code: 503, message: error.to_string() }
}
