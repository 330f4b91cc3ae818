//! An asynchronous mutex per key.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// One fair asynchronous mutex for each key. Keys that are neither locked nor awaited are dropped when a key is added.
#[derive(Debug, Default)]
pub struct KeyedMutex(Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl KeyedMutex {
    /// Locks `key` until the guard is dropped.
    pub async fn lock(&self, key: &str) -> OwnedMutexGuard<()> {
        self.mutex(key).lock_owned().await
    }

    fn mutex(&self, key: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut mutexes = self.0.lock();
        if let Some(mutex) = mutexes.get(key).and_then(Weak::upgrade) {
            return mutex;
        }
        mutexes.retain(|_, mutex| mutex.strong_count() > 0);
        let mutex = Arc::default();
        mutexes.insert(key.to_owned(), Arc::downgrade(&mutex));
        mutex
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_same_key_blocks_and_idle_keys_are_dropped() {
        let locks = KeyedMutex::default();
        let try_lock = async |key| timeout(Duration::from_secs(1), locks.lock(key)).await.ok();
        let a = locks.lock("a").await;
        assert!(try_lock("a").await.is_none());
        let _b = try_lock("b").await.expect("another key is free");
        drop(a);
        assert!(try_lock("a").await.is_some());
        let _c = locks.lock("c").await;
        let mut keys: Vec<String> = locks.0.lock().keys().cloned().collect();
        keys.sort();
        assert_eq!(keys, ["b", "c"]);
    }
}
