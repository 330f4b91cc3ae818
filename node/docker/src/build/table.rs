//! Sessions and builds by ID. Clients send their requests concurrently, so a lookup may precede the registration.

use std::collections::HashMap;
use std::time::Duration;

use tokio::sync::watch;

use crate::error::{Error, Result};

/// Time for which one request of a client waits for another.
pub(super) const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Table<T>(watch::Sender<HashMap<String, T>>);

/// Removes its entry when dropped.
pub(super) struct Registration<T> {
    table: watch::Sender<HashMap<String, T>>,
    id: String,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self(watch::Sender::new(HashMap::new()))
    }
}

impl<T: Clone> Table<T> {
    pub(super) fn insert(&self, id: &str, value: T) -> Result<Registration<T>> {
        if self.0.send_if_modified(|map| !map.contains_key(id) && map.insert(id.to_owned(), value).is_none()) {
            return Ok(Registration { table: self.0.clone(), id: id.to_owned() });
        }
        Err(Error::conflict(format!("the ID {id} is already in use")))
    }

    pub(super) fn get(&self, id: &str) -> Option<T> {
        self.0.borrow().get(id).cloned()
    }

    /// Waits up to [`ARRIVAL_TIMEOUT`] for an entry.
    pub(super) async fn wait(&self, id: &str) -> Option<T> {
        let mut changes = self.0.subscribe();
        let found = async { changes.wait_for(|map| map.contains_key(id)).await.ok()?.get(id).cloned() };
        tokio::time::timeout(ARRIVAL_TIMEOUT, found).await.ok()?
    }
}

impl<T> Drop for Registration<T> {
    fn drop(&mut self) {
        self.table.send_modify(|map| drop(map.remove(&self.id)));
    }
}
