//! The server's background tasks. They hold it weakly and end when it stops or is dropped.

use std::sync::{Arc, Weak};
use std::time::Duration;

use corten_api::status::Status;
use corten_store::{Revision, Store};
use serde_json::Value;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{Server, policy_status, shared_store};
use crate::authn::legacy_token_usage;
use crate::bootstrap::{self, Addresses, system_objects};
use crate::http::route::Target;
use crate::identity::Identity;
use crate::write::managed_fields::{FieldManager, Tracking};
use crate::write::{Pipeline, Write};
use crate::{definitions, flow_control, storage};

/// Loads the flow control configuration and starts the tasks.
pub(super) fn spawn(
    server: &Arc<Server>,
    addresses: Addresses,
    token_uses: mpsc::Receiver<legacy_token_usage::SecretRef>,
) {
    let store = server.storage().store().clone();
    let snapshot = store.snapshot();
    server.handlers.flows.reload(&snapshot);
    let (weak, stopping) = (Arc::downgrade(server), server.stopping.clone());
    tokio::spawn(record_token_uses(weak.clone(), token_uses));
    let shared = shared_store::run(weak.clone(), store.clone(), addresses.server.ip());
    tokio::spawn(stopping.clone().run_until_cancelled_owned(shared));
    let definitions = definitions::run(Arc::downgrade(&server.handlers.pipeline), Arc::clone(&server.handlers.metrics));
    tokio::spawn(stopping.clone().run_until_cancelled_owned(definitions));
    tokio::spawn(stopping.clone().run_until_cancelled_owned(policy_status::run(weak.clone(), store.clone())));
    tokio::spawn(reconcile_flow_control(weak, store, addresses, snapshot.revision(), stopping));
}

/// Writes the bootstrap objects once the store is available.
pub(super) fn retry_bootstrap(server: &Arc<Server>, addresses: Addresses) {
    const DELAY: Duration = Duration::from_millis(500);
    let weak = Arc::downgrade(server);
    tokio::spawn(server.stopping.clone().run_until_cancelled_owned(async move {
        while let Some(server) = weak.upgrade() {
            match bootstrap::run(&server.handlers.pipeline, &addresses, &server.handlers.health.post_start_hooks).await
            {
                Ok(()) => return tracing::info!("wrote the bootstrap objects"),
                Err(status) => tracing::debug!(error = status.message, "cannot write the bootstrap objects"),
            }
            tokio::time::sleep(DELAY).await;
        }
    }));
}

/// Reloads the flow control configuration when it changes after `revision`, and restores its default objects.
async fn reconcile_flow_control(
    server: Weak<Server>,
    store: Store,
    addresses: Addresses,
    mut revision: Revision,
    stopping: CancellationToken,
) {
    loop {
        let watch = |resource| store.watch(storage::prefix(resource, None), revision);
        // If the revision is compacted, reload at once.
        if let (Ok(mut schemas), Ok(mut levels)) = (watch(flow_control::SCHEMAS), watch(flow_control::LEVELS)) {
            tokio::select! {
                () = stopping.cancelled() => return,
                _ = schemas.next() => {}
                _ = levels.next() => {}
            }
        }
        let Some(server) = server.upgrade() else { return };
        let snapshot = store.snapshot();
        revision = snapshot.revision();
        server.handlers.flows.reload(&snapshot);
        if let Err(status) = system_objects::ensure(server.storage(), &addresses).await {
            tracing::warn!(error = status.message, "cannot restore the default flow schemas");
        }
    }
}

/// Writes the last-used label on the Secrets of legacy tokens.
async fn record_token_uses(server: Weak<Server>, mut uses: mpsc::Receiver<legacy_token_usage::SecretRef>) {
    while let Some((namespace, name)) = uses.recv().await {
        let Some(server) = server.upgrade() else { return };
        if let Err(status) = label_secret(&server.handlers.pipeline, &namespace, &name).await {
            tracing::debug!(namespace, name, error = status.message, "cannot record the use of a legacy token");
        }
    }
}

async fn label_secret(pipeline: &Pipeline, namespace: &str, name: &str) -> Result<(), Status> {
    let Some(kind) = corten_kinds::builtin("", "Secret") else { return Ok(()) };
    let (target, manager, admin) =
        (Target::object(kind, Some(namespace), name), FieldManager::server(), Identity::admin());
    let today = legacy_token_usage::day(pipeline.storage().clock().now());
    let label = |old: &Value| {
        let mut new = old.clone();
        new["metadata"]["labels"][legacy_token_usage::LAST_USED] = today.as_str().into();
        Ok((new, Vec::new()))
    };
    pipeline.update(&Write::new(&admin, &target, Tracking::Update(&manager)), &label).await.map(drop)
}
