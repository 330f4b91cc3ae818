//! Probes the backend of an APIService, and keeps its `Available` condition.
//!
//! Reasons and messages: k8s.io/kube-aggregator/pkg/controllers/status/remote.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_api::status::Status;
use corten_base::{Backoff, Timestamp};
use corten_store::{Outcome, Txn};
use futures::FutureExt;
use http::header::{ACCEPT, USER_AGENT};
use serde_json::{Value, json};

use super::{API_SERVICES, Remote, resources, set_user};
use crate::identity::Identity;
use crate::meta;
use crate::outbound::{self, Resolved, ServiceRef, Unresolved};
use crate::storage::{self, Storage};

/// The interval, timeout and parallel attempts of probes are upstream's.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_PARALLEL_PROBES: usize = 5;
const RETRY: Backoff = Backoff::new(Duration::from_millis(250), 2, Duration::from_secs(10));
const MAX_DISCOVERY_BYTES: usize = 8 << 20;
const PASSED: &str = "Passed";

/// The result of a probe.
#[derive(Clone, Debug)]
pub(super) struct Condition {
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl Condition {
    pub(super) fn is_available(&self) -> bool {
        self.reason == PASSED
    }
}

/// Probes when the Service's endpoints change, and periodically while it has any.
pub(super) async fn run(storage: Arc<Storage>, remote: Arc<Remote>) {
    let service = &remote.backend.service;
    let mut retry = RETRY;
    loop {
        let resolved = service.resolve(&storage.snapshot());
        let condition = match &resolved {
            Ok(resolved) => probe(&remote, resolved).await,
            Err(why) => {
                remote.observed.lock().is_current = false;
                unresolved(service, why)
            }
        };
        remote.observed.lock().record(condition.clone());
        let reported = report(&storage, &remote, &condition).await;
        if let Err(status) = &reported {
            tracing::debug!(name = remote.name(), error = status.message, "cannot update the status of an APIService");
        }
        let delay = if reported.is_ok() && (condition.is_available() || resolved.is_err()) {
            retry.reset();
            PROBE_INTERVAL
        } else {
            retry.next_delay()
        };
        if tokio::time::timeout(delay, endpoints_changed(&storage, service, &resolved)).await.is_ok() {
            retry.reset();
        }
    }
}

async fn endpoints_changed(storage: &Storage, service: &ServiceRef, old: &Result<Resolved, Unresolved>) {
    loop {
        let snapshot = storage.snapshot();
        if service.resolve(&snapshot) != *old {
            return;
        }
        let revision = snapshot.revision();
        drop(snapshot);
        tokio::select! {
            () = storage::changed(storage.store(), service.service_key().into(), revision) => {}
            () = storage::changed(storage.store(), service.slices_prefix().into(), revision) => {}
        }
    }
}

fn unresolved(ServiceRef { namespace, name, port }: &ServiceRef, why: &Unresolved) -> Condition {
    let service = format!("service/{name} in {namespace:?}");
    let (reason, message) = match why {
        Unresolved::ServiceNotFound => ("ServiceNotFound", format!("{service} is not present")),
        Unresolved::PortNotFound => ("ServicePortError", format!("{service} is not listening on port {port}")),
        Unresolved::SlicesNotFound => ("EndpointsNotFound", format!("cannot find endpointslices for {service}")),
        Unresolved::NoReadyEndpoints { port_name } => {
            ("MissingEndpoints", format!("endpointslices for {service} have no addresses with port name {port_name:?}"))
        }
    };
    Condition { reason, message }
}

/// Reads the discovery documents. One endpoint that responds is enough.
async fn probe(remote: &Remote, resolved: &Resolved) -> Condition {
    let path = format!("/{}", remote.path());
    let attempts = match resolved {
        Resolved::Endpoints(all) => all.len().min(MAX_PARALLEL_PROBES),
        Resolved::ExternalName(_) => 1,
    };
    let document = match futures::future::select_ok((0..attempts).map(|_| get(remote, &path).boxed())).await {
        Ok((document, _)) => document,
        Err(why) => {
            remote.observed.lock().is_current = false;
            let message = format!("failing or missing response from {}: {why}", url(remote, &path));
            return Condition { reason: "FailedDiscoveryCheck", message };
        }
    };
    let index = get(remote, "/openapi/v3").await.ok();
    let resources = resources::convert(&document);
    let mut observed = remote.observed.lock();
    observed.openapi_url = index.and_then(|index| openapi_url(&index, &remote.path()));
    observed.is_current = resources.is_some();
    if let Some(resources) = resources {
        observed.resources = Arc::new(resources);
    }
    Condition { reason: PASSED, message: "all checks passed".to_owned() }
}

/// Finds a group version in a backend's OpenAPI v3 index. Only the hash is taken, so that a backend cannot send
/// clients to another path.
fn openapi_url(index: &[u8], path: &str) -> Option<String> {
    let index: Value = serde_json::from_slice(index).ok()?;
    let url = index["paths"][path]["serverRelativeURL"].as_str()?;
    let hash = url.split_once("?hash=").map(|(_, hash)| hash);
    let hash = hash.filter(|hash| hash.len() <= 256 && hash.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    Some(format!("/openapi/v3/{path}{}", hash.map(|hash| format!("?hash={hash}")).unwrap_or_default()))
}

fn url(remote: &Remote, path: &str) -> String {
    let service = &remote.backend.service;
    format!("https://{}:{}{path}", service.dns_name(), service.port)
}

async fn get(remote: &Remote, path: &str) -> Result<Bytes, String> {
    let failed = |why: &dyn std::fmt::Display| format!("Get \"{}\": {why}", url(remote, path));
    let request = http::Request::get(path).header(ACCEPT, "application/json").header(USER_AGENT, "kube-aggregator");
    let mut request = request.body(outbound::body(Bytes::new())).map_err(|error| failed(&error))?;
    let groups = vec!["system:masters".to_owned()];
    let user = Identity { name: "system:kube-aggregator".to_owned(), groups, ..Identity::default() };
    set_user(request.headers_mut(), &user).map_err(|status| status.message)?;
    let call = async {
        let response = remote.send(request).await.map_err(|error| failed(&error))?;
        if !response.status().is_success() {
            return Err(format!("bad status from {}: {}", url(remote, path), response.status().as_u16()));
        }
        outbound::read_body(response, MAX_DISCOVERY_BYTES).await.map_err(|error| failed(&error))
    };
    tokio::time::timeout(PROBE_TIMEOUT, call).await.unwrap_or_else(|_| Err(failed(&"context deadline exceeded")))
}

/// Stores the condition if it differs. This bypasses admission, whose webhooks may depend on the APIService.
async fn report(storage: &Storage, remote: &Remote, condition: &Condition) -> Result<(), Status> {
    let key = storage::key(API_SERVICES, None, &remote.name());
    let Some(entry) = storage.snapshot().get(&key).cloned() else { return Ok(()) };
    let mut object = storage::decode(&entry)?;
    let is_same = object["metadata"]["uid"] == remote.backend.uid && object["spec"]["service"].is_object();
    if !is_same || !set_condition(&mut object, condition, storage.clock().now()) {
        return Ok(());
    }
    let mut txn = Txn::default();
    storage::put_at(&mut txn, key, entry.mod_revision, &object)?;
    match storage.transact(txn).await? {
        Outcome::Conflict { .. } => Err(Status::internal("the APIService was modified")),
        _ => Ok(()),
    }
}

pub(super) fn available_condition(object: &Value) -> Option<&Value> {
    object["status"]["conditions"].as_array()?.iter().find(|condition| condition["type"] == "Available")
}

/// Sets the `Available` condition and keeps the others. Returns whether it changed.
fn set_condition(object: &mut Value, condition: &Condition, now: Timestamp) -> bool {
    let status = if condition.is_available() { "True" } else { "False" };
    let old = available_condition(object);
    let since = old.filter(|old| old["status"] == status).and_then(|old| old.get("lastTransitionTime"));
    let new = json!({
        "type": "Available", "status": status, "lastTransitionTime": since.cloned().unwrap_or_else(|| meta::time(now)),
        "reason": condition.reason, "message": condition.message,
    });
    if old == Some(&new) {
        return false;
    }
    let others = object["status"]["conditions"].as_array().into_iter().flatten();
    let others = others.filter(|other| other["type"] != "Available").cloned();
    object["status"]["conditions"] = [new].into_iter().chain(others).collect();
    true
}
