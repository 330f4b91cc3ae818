//! Per-namespace locks that serialize writes that charge a quota, which would otherwise conflict.
//!
//! Quotas are namespaced, so writes in different namespaces never wait for each other.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::OwnedMutexGuard;

/// One lock for each namespace that has a holder or waiter.
#[derive(Default)]
pub(crate) struct QuotaLocks(Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl QuotaLocks {
    /// Locks a namespace until the guard is dropped.
    pub(crate) async fn lock(&self, namespace: &str) -> OwnedMutexGuard<()> {
        self.mutex_for(namespace).lock_owned().await
    }

    fn mutex_for(&self, namespace: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(lock) = all.get(namespace).and_then(Weak::upgrade) {
            return lock;
        }
        // Remove unused locks.
        all.retain(|_, lock| lock.strong_count() > 0);
        let lock = Arc::default();
        all.insert(namespace.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn locks_are_per_namespace() {
        let locks = QuotaLocks::default();
        let guard = locks.lock("a").await;
        assert!(locks.lock("a").now_or_never().is_none(), "the namespace is locked");
        let other = locks.lock("b").now_or_never().expect("another namespace is not locked");
        drop(guard);
        assert!(locks.lock("a").now_or_never().is_some());
        let _third = locks.lock("c").await;
        let known = || locks.0.lock().expect("not poisoned").keys().cloned().collect::<std::collections::BTreeSet<_>>();
        assert_eq!(known(), ["b", "c"].map(str::to_owned).into(), "unused locks are removed");
        drop(other);
    }
}
