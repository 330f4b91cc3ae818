//! Deduplicating queue of changed objects.

use std::collections::HashSet;

use corten_client::Key;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// An object that decisions depend on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Id {
    Pod(Key),
    Node(String),
    Namespace(String),
    Claim(Key),
    Volume(String),
    Class(String),
    CsiNode(String),
    Driver(String),
    Capacity(Key),
    Budget(Key),
    Service(Key),
    ReplicaSet(Key),
    StatefulSet(Key),
    ReplicationController(Key),
}

#[derive(Default)]
pub(super) struct Inbox {
    /// In order of first change.
    changed: Mutex<(Vec<Id>, HashSet<Id>)>,
    notify: Notify,
}

impl Inbox {
    pub(super) fn add(&self, id: Id) {
        let mut changed = self.changed.lock();
        if changed.1.insert(id.clone()) {
            changed.0.push(id);
            drop(changed);
            self.notify.notify_one();
        }
    }

    /// Returns the objects that changed since the last call.
    pub(super) fn drain(&self) -> Vec<Id> {
        std::mem::take(&mut *self.changed.lock()).0
    }

    /// Waits until an object has changed since the last drain.
    pub(super) async fn changed(&self) {
        self.notify.notified().await;
    }
}
