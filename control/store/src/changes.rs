//! Wakes a loop that reads the store when its keys change.

use bytes::Bytes;
use futures::FutureExt;

use crate::store::Store;
use crate::watch::Watch;

/// A subscription to the keys with some prefixes. It reports that they have changed, and not how.
pub struct Changes {
    store: Store,
    prefixes: Vec<Bytes>,
    /// `None` if the history was compacted before they were opened.
    watches: Option<Vec<Watch>>,
}

impl Changes {
    /// Subscribes to the changes after the current revision.
    #[must_use]
    pub fn of(store: &Store, prefixes: &[&str]) -> Self {
        let prefixes = prefixes.iter().map(|prefix| Bytes::copy_from_slice(prefix.as_bytes())).collect();
        let mut changes = Self { store: store.clone(), prefixes, watches: None };
        changes.mark_seen();
        changes
    }

    /// Returns once a key may have changed since the last return. A read after that sees the change. Cancel-safe.
    pub async fn next(&mut self) {
        if let Some(watches) = &mut self.watches {
            futures::future::select_all(watches.iter_mut().map(|watch| watch.next().map(drop).boxed())).await;
        }
        self.mark_seen();
    }

    fn mark_seen(&mut self) {
        let revision = self.store.revision();
        self.watches = self.prefixes.iter().map(|prefix| self.store.watch(prefix.clone(), revision).ok()).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Op, Txn};

    #[tokio::test]
    async fn several_changes_wake_the_subscriber_once_and_other_keys_never() {
        let store = Store::in_memory();
        let mut changes = Changes::of(&store, &["/a", "/b"]);
        for (keys, wakes) in [(&["/c"][..], false), (&["/b", "/a/1", "/b"], true), (&[], false)] {
            for key in keys {
                let put = Op::Put { key: (*key).into(), value: Bytes::new(), stamp: None, lease: 0 };
                store.transact(Txn { compare: Vec::new(), then: vec![put] }).await.unwrap();
            }
            assert_eq!(changes.next().now_or_never().is_some(), wakes, "{keys:?}");
        }
    }
}
