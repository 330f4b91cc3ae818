//! Node heartbeat tracking.
//!
//! Heartbeat age is measured on the local monotonic clock, from when an update was observed. The node's own timestamps
//! are not trusted: clock skew and clock changes must not make a healthy node look unreachable, or the reverse.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::coordination::v1::Lease;
use corten_api::api::core::v1::Node;
use corten_api::meta::{MicroTime, Time};
use corten_client::Informer;
use kube::ResourceExt;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Time of the last heartbeat, by node name. Clones share state.
#[derive(Clone, Default)]
pub(super) struct Heartbeats(Arc<Mutex<HashMap<String, Instant>>>);

impl Heartbeats {
    /// Starts tracking heartbeats. Existing nodes count as having just sent one, because they could not while the
    /// control plane was down.
    pub(super) fn watch(nodes: &Informer<Node>, leases: &Informer<Lease>) -> Self {
        let heartbeats = Self::default();
        let handle = heartbeats.clone();
        leases.on_change(move |old, new| {
            if let Some(lease) = new.filter(|_| old.and_then(renew_time) != new.and_then(renew_time)) {
                handle.record(&lease.name_any());
            }
        });
        let handle = heartbeats.clone();
        // A status update is a heartbeat too: a returning node may not have renewed its lease yet.
        nodes.on_change(move |old, new| match new {
            None => old.into_iter().for_each(|node| {
                handle.0.lock().remove(&node.name_any());
            }),
            Some(node) if old.is_none_or(|old| last_heartbeat_time(old) != last_heartbeat_time(node)) => {
                handle.record(&node.name_any());
            }
            Some(_) => {}
        });
        heartbeats
    }

    /// Returns the time since a node's last heartbeat.
    pub(super) fn age(&self, node: &str) -> Duration {
        self.0.lock().get(node).map_or(Duration::ZERO, Instant::elapsed)
    }

    fn record(&self, node: &str) {
        self.0.lock().insert(node.to_owned(), Instant::now());
    }
}

fn renew_time(lease: &Lease) -> Option<&MicroTime> {
    lease.spec.as_ref()?.renew_time.as_ref()
}

fn last_heartbeat_time(node: &Node) -> Option<&Time> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == "Ready")?.last_heartbeat_time.as_ref()
}
