//! Keeps the revocation list of this process and that of the store equal, and streams it to the nodes.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use corten_admin_api::routes::REVOCATIONS;
use corten_api::status::Status;
use corten_revocation::{Revocations, Version};
use corten_store::{Changes, Role, Store};
use futures::FutureExt;
use http::Method;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::{Server, commit};
use crate::authn::revocation::{self, REVOKED};
use crate::identity::Identity;
use crate::server::FeedSource;
use crate::storage::Storage;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// An external etcd limits the size of a transaction.
const MAX_WRITES: usize = 64;

pub(super) fn start(server: &Arc<Server>) {
    let storage = Arc::clone(&server.handlers.authenticator.storage);
    let store = storage.store().clone();
    let list = Arc::clone(server.revocations());
    list.merge(revocation::all_stored(&store.snapshot()));
    let shared = Arc::clone(&list);
    tokio::spawn(server.stopping.clone().run_until_cancelled_owned(async move {
        let store = storage.store();
        tokio::join!(follow(store, &shared), write_back(&storage, &shared), disconnect_without_quorum(store, &shared));
    }));
    let weak = Arc::downgrade(server);
    server.add_route(REVOCATIONS, move |request| {
        let server = weak.upgrade().filter(|_| request.method == Method::GET && request.path.is_empty());
        let source = Box::new(Source(Arc::clone(&list), list.subscribe()));
        std::future::ready(server.ok_or_else(Status::no_such_path).and_then(|server| server.feed(source))).boxed()
    });
}

async fn follow(store: &Store, list: &Revocations) {
    let mut changes = Changes::of(store, &[REVOKED.key()]);
    loop {
        list.merge(revocation::all_stored(&store.snapshot()));
        changes.next().await;
    }
}

/// Stores the revocations that this machine had saved, and that a restore or a recovery has lost. An external etcd
/// can be restored while the server runs.
async fn write_back(storage: &Storage, list: &Revocations) {
    let mut changes = Changes::of(storage.store(), &[REVOKED.key()]);
    loop {
        let (known, snapshot) = (list.list(), storage.snapshot());
        let lost = known.iter().filter_map(|(name, revocation)| {
            let stored = REVOKED.named(name);
            let is_lost = stored.read(&snapshot).is_ok_and(|found| found < Some(*revocation));
            is_lost.then(|| (stored.unchanged(&snapshot), stored.put(revocation)))
        });
        let (unchanged, writes): (Vec<_>, Vec<_>) = lost.take(MAX_WRITES).unzip();
        drop((known, snapshot));
        match writes.len() {
            0 => changes.next().await,
            count => match commit(storage, unchanged, writes).await {
                Ok(true) => tracing::info!(count, "stored revocations that the store had lost"),
                _ => tokio::time::sleep(RETRY_DELAY).await,
            },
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

/// The feed of the list.
struct Source(Arc<Revocations>, watch::Receiver<Version>);

#[async_trait]
impl FeedSource for Source {
    async fn current(&mut self) -> Result<Value, Status> {
        Ok(json!(self.0.list()))
    }

    async fn changed(&mut self) {
        // The list holds the sender.
        let _ = self.1.changed().await;
    }
}
