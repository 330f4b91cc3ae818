//! BuildKit's service `Control`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bollard_buildkit_proto::moby::buildkit::v1::types::{BuildkitVersion, WorkerRecord};
use bollard_buildkit_proto::moby::buildkit::v1::{
    BytesMessage, DiskUsageRequest, DiskUsageResponse, InfoResponse, ListWorkersResponse, PruneRequest, SolveRequest,
    SolveResponse, StatusRequest, StatusResponse, UsageRecord,
};
use bollard_buildkit_proto::pb::Platform;
use bytes::Bytes;
use corten_build::Built;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::io::{ReaderStream, StreamReader};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use super::trace::{Trace, timestamp};
use super::{Exports, Messages, frontend};
use crate::build::cache::{self, Record, Selection};
use crate::build::progress::{self, Reporter, Updates};
use crate::build::table::ARRIVAL_TIMEOUT;
use crate::build::{Builds, session};
use crate::error::{Error, Result};

const TUNNEL_BUFFER_BYTES: usize = 64 << 10;
/// buildx replaces `host-gateway` in `--add-host` with this label of the worker.
const HOST_GATEWAY_LABEL: &str = "org.mobyproject.buildkit.worker.moby.host-gateway-ip";

/// An open call of `Control/Solve`.
pub(in crate::build) struct Solve {
    pub(super) id: String,
    pub(super) session: String,
    pub(super) exports: Exports,
    pub(super) reporter: Reporter,
    /// Fires when the call ends.
    pub(super) done: CancellationToken,
    /// The result of the frontend.
    pub(super) built: Mutex<Option<Built>>,
    /// Takes the outcome of `LLBBridge/Return`.
    pub(super) returned: Mutex<Option<oneshot::Sender<Result<(), Status>>>>,
    /// The progress, until `Control/Status` takes it and fires `followed`.
    updates: Mutex<Option<Updates>>,
    followed: CancellationToken,
}

pub(super) async fn solve(builds: Arc<Builds>, request: SolveRequest) -> Result<SolveResponse, Status> {
    let (done, exports) = (builds.cancel.child_token(), exports(&request));
    let _done = done.clone().drop_guard();
    let ((reporter, updates), (sender, returned)) = (progress::channel(done.clone()), oneshot::channel());
    // A refused build is registered too, so that the client's other calls end at once.
    let solve = Arc::new(Solve {
        id: request.r#ref.clone(),
        session: request.session.clone(),
        exports: exports.clone().unwrap_or_default(),
        reporter,
        done,
        built: Mutex::default(),
        returned: Mutex::new(Some(sender)),
        updates: Mutex::new(Some(updates)),
        followed: CancellationToken::new(),
    });
    if exports.is_err() {
        solve.done.cancel();
    }
    register(&builds, &solve)?;
    let mut recording = builds.history.start(&request);
    let result = async {
        exports?;
        Box::pin(run(&builds, &solve, &request, returned)).await
    };
    let result = result.await;
    recording.error = result.as_ref().err().cloned();
    result
}

/// Waits for the result of a build, or runs its frontend, and then exports the result.
async fn run(
    builds: &Arc<Builds>,
    solve: &Solve,
    request: &SolveRequest,
    returned: oneshot::Receiver<Result<(), Status>>,
) -> Result<SolveResponse, Status> {
    if request.frontend.is_empty() {
        returned.await.map_err(|_| Status::cancelled("context canceled"))??;
    } else {
        Box::pin(frontend::run(builds, solve, &request.frontend, &request.frontend_attrs, &BTreeMap::new())).await?;
    }
    let Some(built) = solve.built.lock().clone() else { return Ok(SolveResponse::default()) };
    let session = builds.sessions.get(&solve.session);
    Box::pin(solve.exports.send(builds, session.as_ref(), &built, &solve.reporter)).await?;
    Ok(SolveResponse { exporter_response: solve.exports.response(&built) })
}

fn exports(request: &SolveRequest) -> Result<Exports> {
    if request.definition.as_ref().is_some_and(|definition| !definition.def.is_empty()) {
        return Err(frontend::llb_unsupported());
    }
    if request.source_policy.as_ref().is_some_and(|policy| !policy.rules.is_empty())
        || !request.source_policy_session.is_empty()
    {
        return Err(Error::unsupported("a source policy"));
    }
    if let Some(export) = request.cache.iter().flat_map(|cache| &cache.exports).find(|export| export.r#type != "inline")
    {
        return Err(Error::unsupported(format_args!("the cache exporter {}", export.r#type)));
    }
    let old = (request.exporters.is_empty() && !request.exporter_deprecated.is_empty())
        .then(|| (request.exporter_deprecated.clone(), request.exporter_attrs_deprecated.clone()));
    let mut exports = Exports::parse(
        request.exporters.iter().map(|exporter| (exporter.r#type.clone(), exporter.attrs.clone())).chain(old),
    )?;
    exports.inline_cache = request.cache.as_ref().is_some_and(|cache| !cache.exports.is_empty());
    Ok(exports)
}

/// Keeps a build registered until it has ended and `Control/Status`, which may come after a short build, has arrived.
fn register(builds: &Builds, solve: &Arc<Solve>) -> Result<()> {
    let (registration, solve) = (builds.solves.insert(&solve.id, Arc::clone(solve))?, Arc::clone(solve));
    tokio::spawn(async move {
        let _ = tokio::time::timeout(ARRIVAL_TIMEOUT, solve.followed.cancelled()).await;
        solve.updates.lock().take();
        solve.done.cancelled().await;
        solve.built.lock().take();
        // Calls that were sent meanwhile must fail at once instead of waiting for the build to appear.
        tokio::time::sleep(ARRIVAL_TIMEOUT).await;
        drop(registration);
    });
    Ok(())
}

pub(super) async fn find(builds: &Builds, id: &str) -> Result<Arc<Solve>, Status> {
    builds.solves.wait(id).await.ok_or_else(|| Status::not_found(format!("no such job {id}")))
}

pub(super) async fn status(builds: Arc<Builds>, request: StatusRequest) -> Result<Messages<StatusResponse>, Status> {
    let no_log = || Status::failed_precondition("Corten keeps no logs of builds: their progress can be read only once");
    if builds.solves.get(&request.r#ref).is_none() && builds.history.is_complete(&request.r#ref) {
        return Err(no_log());
    }
    let solve = find(&builds, &request.r#ref).await?;
    let updates = solve.updates.lock().take();
    solve.followed.cancel();
    let updates = updates.ok_or_else(no_log)?;
    let updates = stream::unfold(updates, |mut updates| async { updates.next().await.map(|update| (update, updates)) });
    let mut trace = Trace::new(&builds.config);
    let responses = updates.filter_map(move |update| std::future::ready(trace.update(update)));
    Ok(responses.inspect(move |response| builds.history.count(&request.r#ref, response)).map(Ok).boxed())
}

/// Serves a session whose connection is tunnelled in the messages of this call.
pub(super) fn session(
    builds: Arc<Builds>,
    names: session::Names,
    messages: Streaming<BytesMessage>,
) -> Messages<BytesMessage> {
    let input = StreamReader::new(messages.map_ok(|message| Bytes::from(message.data)).map_err(std::io::Error::other));
    let (output, sent) = tokio::io::duplex(TUNNEL_BUFFER_BYTES);
    tokio::spawn(session::serve(builds, names, tokio::io::join(input, output)));
    ReaderStream::new(sent).map_ok(|chunk| BytesMessage { data: chunk.into() }).map_err(Status::from).boxed()
}

pub(super) fn workers(builds: &Builds) -> ListWorkersResponse {
    let architecture = corten_image::architecture().to_owned();
    let worker = WorkerRecord {
        id: "corten".to_owned(),
        platforms: vec![Platform { os: "linux".to_owned(), architecture, ..Platform::default() }],
        labels: builds
            .networks
            .host_gateway()
            .map(|it| (HOST_GATEWAY_LABEL.to_owned(), it.to_string()))
            .into_iter()
            .collect(),
        buildkit_version: info().buildkit_version,
        ..WorkerRecord::default()
    };
    ListWorkersResponse { record: vec![worker] }
}

pub(super) fn info() -> InfoResponse {
    let (package, version) = ("corten".to_owned(), concat!("v0.0.0+corten.", env!("CARGO_PKG_VERSION")).to_owned());
    InfoResponse { buildkit_version: Some(BuildkitVersion { package, version, ..BuildkitVersion::default() }) }
}

pub(super) async fn disk_usage(builds: Arc<Builds>, request: DiskUsageRequest) -> Result<DiskUsageResponse, Status> {
    let unused_for = Duration::from_nanos(unsigned(request.age_limit));
    let records =
        cache::list(&builds, &Selection { filters: request.filter, unused_for, ..Selection::default() }).await?;
    Ok(DiskUsageResponse { record: records.into_iter().map(usage_record).collect() })
}

pub(super) async fn prune(builds: Arc<Builds>, request: PruneRequest) -> Result<Messages<UsageRecord>, Status> {
    let selection = Selection {
        filters: request.filter,
        unused_for: Duration::from_nanos(unsigned(request.keep_duration)),
        reserved_space: unsigned(request.reserved_space),
        max_used_space: unsigned(request.max_used_space),
        min_free_space: unsigned(request.min_free_space),
    };
    Ok(stream::iter(cache::prune(&builds, &selection).await?).map(usage_record).map(Ok).boxed())
}

fn unsigned(number: i64) -> u64 {
    number.max(0).unsigned_abs()
}

fn usage_record(record: Record) -> UsageRecord {
    UsageRecord {
        mutable: record.is_mutable(),
        record_type: record.kind.to_owned(),
        id: record.entry.id,
        in_use: record.entry.in_use,
        size: record.entry.size.cast_signed(),
        created_at: timestamp(record.entry.created),
        last_used_at: timestamp(record.entry.last_used),
        usage_count: record.entry.usage_count.cast_signed(),
        description: record.entry.description,
        ..UsageRecord::default()
    }
}
