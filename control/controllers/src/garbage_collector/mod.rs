//! Garbage collector: deletes objects whose owners no longer exist.
//!
//! Maintains a dependency graph by UID from the metadata of every served kind. An object is deleted when all its
//! owners are gone. Foreground deletion waits for the dependents; orphan deletion removes their owner references.
//!
//! Spec: <https://kubernetes.io/docs/concepts/architecture/garbage-collection/> Invariant: an owner counts as deleted
//! only if the API server confirms it; absence from the graph or from discovery is not enough.

mod collect;
mod graph;
mod limiter;
mod plan;
mod startup;
mod watches;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corten_client::{Key, Queue};
use parking_lot::Mutex;

use crate::context::Context;
use crate::discovery;
use graph::Graph;
use startup::Startup;
use watches::Watch;

const FOREGROUND: &str = "foregroundDeletion";
const ORPHAN: &str = "orphan";
/// Enough to make progress while three API groups hang.
const WORKERS: usize = 4 * limiter::MAX_REQUESTS;
const DISCOVERY_WORKERS: usize = 16;

/// State shared by the watches and the workers.
struct Collector {
    /// Its queue holds UIDs.
    cx: Context,
    /// Names of the API groups to discover.
    groups: Queue,
    graph: Mutex<Graph>,
    startup: Mutex<Startup>,
    /// Running watches by group.
    watches: Mutex<HashMap<String, Vec<Watch>>>,
}

impl Collector {
    fn enqueue(&self, uids: Vec<String>) {
        uids.into_iter().for_each(|uid| self.cx.queue.add(Key::new("", uid)));
    }
}

pub(crate) async fn run(cx: Context) {
    let groups = loop {
        match discovery::groups(&cx.client).await {
            Ok(groups) => break groups,
            Err(error) => {
                tracing::warn!(%error, "API discovery failed; retrying");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    };
    let collector = Arc::new(Collector {
        cx: cx.clone(),
        groups: Queue::default(),
        graph: Mutex::default(),
        startup: Mutex::default(),
        watches: Mutex::default(),
    });
    groups.into_iter().for_each(|group| collector.discover_later(&group.name));
    let (for_groups, for_objects) = (Arc::clone(&collector), Arc::clone(&collector));
    tokio::join!(
        cx.with_queue("garbage-collector-discovery", collector.groups.clone())
            .run_workers(DISCOVERY_WORKERS, move |_, key| Arc::clone(&for_groups).sync_group(key.name)),
        cx.run_workers(WORKERS, move |_, key| Arc::clone(&for_objects).collect(key.name)),
    );
}
