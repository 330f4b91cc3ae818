//! The services of compose projects, as containers whose life cycle belongs to the cluster. Only a pod with the option
//! `dockerView` sees them.
//!
//! - `describe` converts pods to records, and `changes` the difference between records to events. Both are pure.
//! - `view` watches the pods for one client, `cache` holds them, and `logs` reads their logs.
//! - `local` signals those of this node, and runs commands in them.
//!
//! Invariant: a client that may have a view gets all of it or an error. A proxy keeps its routes after an error, but
//! drops them after an incomplete list.

mod cache;
mod changes;
mod describe;
mod local;
mod logs;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::pod_options::PodOptions;
use corten_base::blocking;
use http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};

use super::record::Record;
use super::{Containers, exec, inspect, spec};
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};
use crate::volumes::Volume;
pub(super) use local::LocalContainer;
use view::Snapshot;

/// Time limit for the node to find a client's pod, and for the first list of its view.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The views, by the UID of their pod.
#[derive(Default)]
pub(super) struct Views(Mutex<BTreeMap<String, watch::Receiver<Snapshot>>>);

/// The process that opened a connection to the containers' socket. An extension of its requests.
#[derive(Clone)]
pub(crate) struct Peer {
    pid: i32,
    /// The UID of its pod.
    pod: Arc<OnceCell<Option<String>>>,
}

impl Peer {
    pub(crate) fn new(pid: i32) -> Self {
        Self { pid, pod: Arc::default() }
    }
}

/// Returns the UID of the client's pod if that has a view, once its changes are being recorded as events.
pub(crate) fn audience<'a>(
    containers: &'a Arc<Containers>,
    request: &Request,
) -> impl Future<Output = Result<Option<String>>> + use<'a> {
    let view = open(containers, peer(request));
    async { Ok(view.await?.map(|(uid, _)| uid)) }
}

/// Returns the services' containers that the client sees.
pub(super) fn visible<'a>(
    containers: &'a Arc<Containers>,
    request: &Request,
) -> impl Future<Output = Result<Vec<Record>>> + use<'a> {
    let view = open(containers, peer(request));
    async { Ok(view.await?.map(|(_, records)| records.to_vec()).unwrap_or_default()) }
}

/// Returns the volumes of those containers.
pub(crate) fn volumes<'a>(
    containers: &'a Arc<Containers>,
    request: &Request,
) -> impl Future<Output = Result<Vec<Volume>>> + use<'a> {
    let view = open(containers, peer(request));
    async { Ok(view.await?.map(|(_, records)| describe::volumes(&records)).unwrap_or_default()) }
}

/// Finds a container by name, by the name of its pod, which is its default host name, or by a prefix of its ID.
pub(super) fn find<'a>(
    containers: &'a Arc<Containers>,
    request: &Request,
    text: &'a str,
) -> impl Future<Output = Result<Option<Record>>> + use<'a> {
    let view = open(containers, peer(request));
    async move {
        let Some((_, records)) = view.await? else { return Ok(None) };
        let has_name = |record: &&Record| record.name == text || record.pod.iter().any(|pod| pod.name == text);
        let by_id: Vec<&Record> = records.iter().filter(|record| record.id.starts_with(text)).collect();
        match (records.iter().find(has_name), &by_id[..]) {
            (Some(record), _) | (None, &[record]) => Ok(Some(record.clone())),
            (None, []) => Ok(None),
            (None, _) => Err(Error::bad_request(format!("multiple IDs found with provided prefix: {text}"))),
        }
    }
}

/// Serves a request below `/containers/ID`.
pub(super) async fn handle(
    containers: &Arc<Containers>,
    record: Record,
    action: &[&str],
    request: Request,
) -> Result<Response> {
    let audience = audience(containers, &request).await?.unwrap_or_default();
    match (request.method.as_str(), action) {
        ("GET", ["json"]) => inspect::describe(containers, &record, request).await,
        ("GET", ["logs"]) => logs::handle(containers.config.informers.client(), &record, request).await,
        ("POST", ["exec"]) => {
            exec::create_in_service(containers, LocalContainer::new(containers, &record, audience)?, request).await
        }
        ("POST", ["kill"]) => {
            let signal = request.param("signal").map_or(Ok(libc::SIGKILL), spec::signal)?;
            LocalContainer::new(containers, &record, audience)?.kill(&containers.events, signal).await?;
            Ok(response::no_content())
        }
        _ => Err(Error::new(
            StatusCode::NOT_IMPLEMENTED,
            format!(
                "{} belongs to `corten compose`, for whose containers this API has only `ps`, `inspect`, `events`, \
                 `logs`, `exec` and `kill`: use that command or kubectl",
                record.name
            ),
        )),
    }
}

fn peer(request: &Request) -> Option<Peer> {
    request.inner.extensions().get().cloned()
}

/// Returns the UID of the peer's pod and its current view, if it has one.
async fn open(containers: &Arc<Containers>, peer: Option<Peer>) -> Result<Option<(String, Arc<[Record]>)>> {
    let Some(Peer { pid, pod }) = peer else { return Ok(None) };
    let root = containers.config.pod_cgroup_root.clone();
    let identify = || async move {
        let found = blocking(move || corten_runtime::pod_of_process(&root, pid)).await?;
        found.map_err(Error::io("identify the client"))
    };
    let Some(uid) = pod.get_or_try_init(identify).await? else { return Ok(None) };
    let unavailable = |why: &str| {
        Error::new(StatusCode::SERVICE_UNAVAILABLE, format!("cannot read the containers of compose projects: {why}"))
    };
    let running = containers.views.0.lock().get(uid).cloned();
    let mut view = match running {
        Some(view) => view,
        None => {
            let pod = tokio::time::timeout(TIMEOUT, containers.config.pods.find(uid)).await;
            let pod = pod.map_err(|_| unavailable("the node has not loaded its pods yet"))?;
            if PodOptions::of(&pod).docker_view != Some(true) {
                return Ok(None);
            }
            let namespace = pod.metadata.namespace.clone().unwrap_or_default();
            containers.views.0.lock().entry(uid.clone()).or_insert_with(|| start(containers, uid, namespace)).clone()
        }
    };
    // After a timeout, the snapshot has the reason.
    drop(tokio::time::timeout(TIMEOUT, view.wait_for(Result::is_ok)).await);
    let snapshot = view.borrow().clone();
    Ok(Some((uid.clone(), snapshot.map_err(|why| unavailable(&why))?)))
}

/// Starts a view, which lasts as long as its pod.
fn start(containers: &Arc<Containers>, uid: &str, namespace: String) -> watch::Receiver<Snapshot> {
    let (sender, receiver) = watch::channel(Err("the API server does not respond".to_owned()));
    let (containers, uid) = (Arc::clone(containers), uid.to_owned());
    tokio::spawn(async move {
        tokio::select! {
            () = Box::pin(view::run(&containers, &uid, &namespace, &sender)) => {}
            () = containers.config.pods.removed(&uid) => {}
            () = containers.cancel.cancelled() => {}
        }
        containers.views.0.lock().remove(&uid);
    });
    receiver
}
