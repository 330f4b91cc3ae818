//! A remote APIService, and what this server knows about its backend.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::status::Status;
use parking_lot::Mutex;
use rustls::client::ResolvesClientCert;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;

use super::availability::{Condition, available_condition};
use crate::http::request::Incoming;
use crate::outbound::{BackendResponse, CallError, Destination, Host, Outbound, ServiceRef, Trust};

/// Maximum number of requests that wait for the response headers of one backend.
const MAX_WAITING_REQUESTS: usize = 400;

/// An APIService that names a Service. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ApiService {
    pub(crate) remote: Arc<Remote>,
    pub(crate) group_priority: i64,
    pub(crate) version_priority: i64,
    /// The stored condition, which any server may have written.
    is_reported_available: bool,
}

impl ApiService {
    pub(super) fn new(object: &Value, remote: Arc<Remote>) -> Self {
        Self {
            remote,
            group_priority: object["spec"]["groupPriorityMinimum"].as_i64().unwrap_or_default(),
            version_priority: object["spec"]["versionPriority"].as_i64().unwrap_or_default(),
            is_reported_available: available_condition(object).is_some_and(|condition| condition["status"] == "True"),
        }
    }

    /// Admits a request, unless neither this server nor another has found the backend available, or too many requests
    /// wait for it.
    pub(crate) fn admit(&self) -> Result<SemaphorePermit<'_>, Status> {
        let remote = &self.remote;
        match &remote.observed.lock().condition {
            _ if self.is_reported_available => {}
            Some(condition) if condition.is_available() => {}
            Some(Condition { reason, message }) => return Err(remote.unavailable(&format!("{reason}: {message}"))),
            None => return Err(remote.unavailable("it has not been checked yet")),
        }
        remote.waiting.try_acquire().map_err(|_| {
            let message =
                format!("too many requests are waiting for APIService {}, please try again later", remote.name());
            Status::failure(429, "TooManyRequests", message)
        })
    }
}

/// The part of an APIService whose change invalidates what was observed.
#[derive(PartialEq, Eq)]
pub(crate) struct Backend {
    pub(super) uid: String,
    pub(crate) group: String,
    pub(crate) version: String,
    pub(super) service: ServiceRef,
    pub(super) trust: Trust,
}

/// The results of the probes.
#[derive(Clone, Default)]
pub(crate) struct Observed {
    /// `None` before the first probe.
    pub(super) condition: Option<Condition>,
    /// The number of changes from available to unavailable, by reason.
    pub(super) outages: BTreeMap<&'static str, u64>,
    /// The resources in the format of aggregated discovery, as last read.
    pub(crate) resources: Arc<Vec<Value>>,
    /// Whether the last probe read `resources`.
    pub(crate) is_current: bool,
    /// The URL of the backend's OpenAPI v3 document, if it has one.
    pub(crate) openapi_url: Option<String>,
}

impl Observed {
    pub(super) fn record(&mut self, condition: Condition) {
        if !condition.is_available() && self.condition.as_ref().is_some_and(Condition::is_available) {
            *self.outages.entry(condition.reason).or_default() += 1;
        }
        self.condition = Some(condition);
    }
}

/// An extension API server.
pub(crate) struct Remote {
    pub(crate) backend: Backend,
    /// Fires when the APIService is deleted or gets another backend, and when this server stops.
    pub(crate) removed: CancellationToken,
    pub(super) observed: Mutex<Observed>,
    destination: Destination,
    outbound: Arc<Outbound>,
    waiting: Semaphore,
}

impl Remote {
    pub(super) fn new(
        backend: Backend,
        outbound: Arc<Outbound>,
        client_certificate: Arc<dyn ResolvesClientCert>,
        removed: CancellationToken,
    ) -> Self {
        let destination = Destination {
            host: Host::Service(backend.service.clone()),
            trust: backend.trust.clone(),
            client_certificate: Some(client_certificate),
        };
        let waiting = Semaphore::new(MAX_WAITING_REQUESTS);
        Self { backend, removed, observed: Mutex::default(), destination, outbound, waiting }
    }

    /// The name of the APIService.
    pub(crate) fn name(&self) -> String {
        format!("{}.{}", self.backend.version, self.backend.group)
    }

    /// The path of the group version, without a leading slash.
    pub(crate) fn path(&self) -> String {
        format!("apis/{}/{}", self.backend.group, self.backend.version)
    }

    pub(crate) fn serves(&self, group: &str, version: &str) -> bool {
        self.backend.group == group && self.backend.version == version
    }

    pub(crate) fn observed(&self) -> Observed {
        self.observed.lock().clone()
    }

    /// Sends a request with the front-proxy certificate. The backend trusts its `X-Remote-*` headers.
    pub(crate) async fn send(&self, request: http::Request<Incoming>) -> Result<BackendResponse, CallError> {
        self.outbound.send(&self.destination, request).await
    }

    /// Creates a 503 that names the APIService. Its details leave out `Retry-After`, on which client-go would retry
    /// for ten seconds.
    pub(crate) fn unavailable(&self, why: &str) -> Status {
        let message = format!("service unavailable: APIService {}: {why}", self.name());
        let mut status = Status::failure(503, "ServiceUnavailable", message);
        status.details = Some(json!({"name": self.name(), "group": "apiregistration.k8s.io", "kind": "apiservices"}));
        status
    }
}
