//! Keeps the revocation list of this process and that of the store equal, and streams it to the nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_admin_api::routes::REVOCATIONS;
use corten_api::status::Status;
use corten_revocation::Revocations;
use corten_store::{Role, Store};
use futures::{FutureExt, StreamExt};
use http::Method;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::{Server, commit};
use crate::authn::revocation;
use crate::http::response::{self, Response};
use crate::identity::Identity;
use crate::storage::{self, Storage};

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// An external etcd limits the size of a transaction.
const MAX_WRITES: usize = 64;

pub(super) fn start(server: &Server) {
    let storage = Arc::clone(&server.handlers.authenticator.storage);
    let store = storage.store().clone();
    let list = Arc::clone(server.revocations());
    let stopping = server.stopping.clone();
    list.merge(revocation::all_stored(&store.snapshot()));
    let shared = Arc::clone(&list);
    tokio::spawn(stopping.clone().run_until_cancelled_owned(async move {
        let store = storage.store();
        tokio::join!(follow(store, &shared), write_back(&storage, &shared), disconnect_without_quorum(store, &shared));
    }));
    server.add_route(REVOCATIONS, move |request| {
        let is_known = request.method == Method::GET && request.path.is_empty();
        let response = is_known.then(|| stream(&store, Arc::clone(&list), stopping.clone()));
        std::future::ready(response.unwrap_or_else(|| Err(Status::no_such_path()))).boxed()
    });
}

async fn follow(store: &Store, list: &Revocations) {
    loop {
        let revision = store.revision();
        list.merge(revocation::all_stored(&store.snapshot()));
        storage::changed(store, revocation::PREFIX.into(), revision).await;
    }
}

/// Stores the revocations that this machine had saved, and that a restore or a recovery has lost. An external etcd
/// can be restored while the server runs.
async fn write_back(storage: &Storage, list: &Revocations) {
    loop {
        let known = list.list();
        let snapshot = storage.snapshot();
        let lost = known.into_iter().filter(|(name, record)| revocation::stored(&snapshot, name) < Some(*record));
        let records: Vec<_> =
            lost.take(MAX_WRITES).map(|(name, record)| (revocation::key(&name), json!(record))).collect();
        let count = records.len();
        if count == 0 {
            let revision = snapshot.revision();
            drop(snapshot);
            storage::changed(storage.store(), revocation::PREFIX.into(), revision).await;
            continue;
        }
        match commit(storage, &snapshot, &[], records).await {
            Ok(true) => tracing::info!(count, "stored revocations that the store had lost"),
            _ => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

/// A server without a quorum may miss a revocation. The administrator stays connected, to repair the cluster.
async fn disconnect_without_quorum(store: &Store, list: &Revocations) {
    let admin = Identity::admin().name;
    let mut role = store.role();
    while role.changed().await.is_ok() {
        if *role.borrow() == Role::Disconnected {
            list.disconnect(|name| !revocation::is_component(name) && name != admin);
        }
    }
}

/// Sends the list now and after each change. Without a quorum it ends, so that the node asks another server.
fn stream(store: &Store, list: Arc<Revocations>, stopping: CancellationToken) -> Result<Response, Status> {
    let mut role = store.role();
    if *role.borrow() == Role::Disconnected {
        return Err(storage::unavailable(corten_store::StoreError::NoQuorum));
    }
    let mut changes = list.subscribe();
    changes.mark_changed();
    let lines = futures::stream::unfold((list, changes), |(list, mut changes)| async move {
        changes.changed().await.ok()?;
        Some((Bytes::from(format!("{}\n", json!(list.list()))), (list, changes)))
    });
    let disconnected = async move { drop(role.wait_for(|role| *role == Role::Disconnected).await) };
    Ok(Response::new(response::stream(lines.take_until(stopping.run_until_cancelled_owned(disconnected)))))
}
