//! API aggregation: the group versions that extension API servers serve.
//!
//! This module follows the APIServices that name a Service. `availability` probes each of them, which also yields its
//! discovery documents. `handlers::proxy` forwards their requests, and `bootstrap` registers the local APIServices.
//!
//! Spec: <https://kubernetes.io/docs/tasks/extend-kubernetes/configure-aggregation-layer/>
//!
//! Invariant: no request waits for a probe, and nothing is probed while all APIServices are local.

mod availability;
mod headers;
pub(crate) mod metrics;
mod remote;
mod resources;

use std::sync::Arc;

use corten_store::{Revision, Snapshot};
use parking_lot::RwLock;
use rustls::client::ResolvesClientCert;
use serde_json::Value;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::outbound::{Outbound, ServiceRef, Trust};
use crate::storage::{self, Storage};

pub(crate) use headers::{EXTRA_PREFIX, GROUP_HEADER, UID_HEADER, USER_HEADER, set_user};
pub(crate) use remote::{ApiService, Remote};

/// The storage name of APIServices.
pub(crate) const API_SERVICES: &str = "apiregistration.k8s.io/apiservices";
/// Groups that are always served here, so that a faulty APIService can be removed.
const ALWAYS_LOCAL: [&str; 2] = ["", "apiregistration.k8s.io"];

/// The remote APIServices. Its tasks end when it is dropped.
pub(crate) struct Aggregator {
    shared: Arc<Shared>,
    _stop: DropGuard,
}

struct Shared {
    storage: Arc<Storage>,
    outbound: Arc<Outbound>,
    client_certificate: Arc<dyn ResolvesClientCert>,
    services: RwLock<Arc<[ApiService]>>,
    stopping: CancellationToken,
}

impl Aggregator {
    /// Loads the APIServices, and follows their changes until `stopping` fires.
    pub(crate) fn start(
        storage: Arc<Storage>,
        outbound: Arc<Outbound>,
        client_certificate: Arc<dyn ResolvesClientCert>,
        stopping: &CancellationToken,
    ) -> Self {
        let stopping = stopping.child_token();
        let services = RwLock::default();
        let shared = Arc::new(Shared { storage, outbound, client_certificate, services, stopping: stopping.clone() });
        let mut revision = shared.reload();
        let follower = Arc::clone(&shared);
        tokio::spawn(stopping.clone().run_until_cancelled_owned(async move {
            loop {
                storage::changed(follower.storage.store(), storage::prefix(API_SERVICES, None), revision).await;
                revision = follower.reload();
            }
        }));
        Self { shared, _stop: stopping.drop_guard() }
    }

    /// Runs a task for as long as the aggregator.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.shared.stopping.clone().run_until_cancelled_owned(task));
    }

    /// Returns the remote APIServices, sorted by name.
    pub(crate) fn services(&self) -> Arc<[ApiService]> {
        Arc::clone(&self.shared.services.read())
    }

    /// Returns the APIService that serves a path: its API, or its OpenAPI v3 document.
    pub(crate) fn route(&self, path: &str) -> Option<ApiService> {
        let services = self.shared.services.read();
        if services.is_empty() {
            return None;
        }
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        let (["apis", group, version, ..] | ["openapi", "v3", "apis", group, version]) = parts.as_slice() else {
            return None;
        };
        services.iter().find(|service| service.remote.serves(group, version)).cloned()
    }
}

impl Shared {
    /// Reads the APIServices. One whose backend is unchanged keeps its state, its probe and its watches.
    fn reload(&self) -> Revision {
        let snapshot = self.storage.snapshot();
        let old = Arc::clone(&self.services.read());
        let new: Arc<[ApiService]> = remote_objects(&snapshot).filter_map(|object| self.load(&object, &old)).collect();
        *self.services.write() = Arc::clone(&new);
        let is_in = |all: &[ApiService], remote| all.iter().any(|service| Arc::ptr_eq(&service.remote, remote));
        for ApiService { remote, .. } in old.iter().filter(|service| !is_in(&new, &service.remote)) {
            remote.removed.cancel();
        }
        // After the swap, so that an APIService is routed before it is reported as available.
        for ApiService { remote, .. } in new.iter().filter(|service| !is_in(&old, &service.remote)) {
            let probe = availability::run(Arc::clone(&self.storage), Arc::clone(remote));
            tokio::spawn(remote.removed.clone().run_until_cancelled_owned(probe));
        }
        snapshot.revision()
    }

    fn load(&self, object: &Value, old: &[ApiService]) -> Option<ApiService> {
        let spec = &object["spec"];
        let group = spec["group"].as_str().filter(|group| !ALWAYS_LOCAL.contains(group))?;
        let backend = remote::Backend {
            uid: object["metadata"]["uid"].as_str()?.to_owned(),
            group: group.to_owned(),
            version: spec["version"].as_str()?.to_owned(),
            service: ServiceRef::from_json(&spec["service"])?,
            trust: Trust::from_json(spec),
        };
        let remote = match old.iter().find(|service| service.remote.backend == backend) {
            Some(service) => Arc::clone(&service.remote),
            None => {
                let (outbound, certificate) = (Arc::clone(&self.outbound), Arc::clone(&self.client_certificate));
                Arc::new(Remote::new(backend, outbound, certificate, self.stopping.child_token()))
            }
        };
        Some(ApiService::new(object, remote))
    }
}

fn remote_objects(snapshot: &Snapshot) -> impl Iterator<Item = Value> {
    // Most APIServices are local, and need not be decoded.
    let may_be_remote = |bytes: &[u8]| str::from_utf8(bytes).is_ok_and(|text| text.contains("\"service\":"));
    let prefix = storage::prefix(API_SERVICES, None);
    let entries = snapshot.prefix(&prefix).filter(|(_, entry)| may_be_remote(&entry.value));
    entries.filter_map(|(_, entry)| storage::decode(entry).ok()).collect::<Vec<_>>().into_iter()
}
